//! The step *run the metadata server*, on the Master. The founder starts the server from its own
//! metadata while it holds the VIP. Once the nodes vote, only the failover manager starts or stops
//! it.

use std::time::Duration;

use anyhow::Result;
use cias_host::clock;

use super::super::account::{account, is_owned};
use super::super::daemon::{Daemon, master_turn};
use super::super::decide::{Origin, origin};
use super::super::dialect::Dialect;
use super::super::{DATA, auth, found, metadata, restore, shutdown, web};
use super::{Node, Part, require_master};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::state::role;
use crate::state::step::Finding;

/// How long keepalived may take to assign the VIP. Its health script must pass twice, and then it
/// listens for other Masters.
const ADDRESS: Duration = Duration::from_secs(30);

pub(super) struct Master;

fn serves_web(node: &Node) -> bool {
    node.net.answers(web::HOST, web::PORT)
}

/// Waits until this node holds the VIP, at which all nodes look for the metadata server.
fn await_address(node: &Node, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    // A failed query is retried. If it keeps failing, the final check reports why.
    let has_vip = || node.net.has(vip).unwrap_or(false);
    if Wait::new(system.runner, ADDRESS).until(|| Ok(has_vip()))? {
        return Ok(());
    }
    require_address(node)
}

fn require_address(node: &Node) -> Result<()> {
    let vip = node.site.network.vip;
    if node.net.has(vip)? {
        return Ok(());
    }
    Err(Class::TryLater.error(format!(
        "the Master's address {vip} is not on this node, so that no metadata server runs here: \
         `cias check-master` and /var/log/syslog tell why"
    )))
}

/// Waits for the VIP. If it does not come, stops a running metadata server, because only the Master
/// may run one.
fn require_or_end(node: &Node, system: &System) -> Result<()> {
    let result = await_address(node, system);
    if result.is_err() && !role::is_voting(&system.root) && Daemon::Master.runs(system.runner)? {
        shutdown::end_master(system)?;
    }
    result
}

fn start(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    require_master(&system.root, node.site.network.vip)?;
    await_address(node, system)?;

    let _lock = master_turn(&system.root)?;
    // The agent starts the server when the VIP arrives, and may have been first. Never restore
    // while a server is running.
    if Daemon::Master.runs(system.runner)? {
        return Ok(());
    }
    if role::is_voting(&system.root) {
        return Err(Class::TryLater.error(
            "mfsmaster does not run, and the node that gets the votes starts it: `cias status` \
             shows them",
        ));
    }
    // The VIP may have left while we waited for the lock. Nobody would then stop the server again.
    require_address(node)?;

    match origin(&found::look(system, &node.place)?)? {
        Origin::Ended => {}
        Origin::Running => restore::restore(system, dialect, account(&system.root)?)?,
        Origin::Empty => make_empty(node, dialect, system)?,
    }

    // After a power cut, or if an administrator put it there, the file may belong to root.
    let saved_file = format!("{DATA}/{}", metadata::ENDED);
    let account = account(&system.root)?;
    if !is_owned(&system.root, &saved_file, account) {
        files::set_owner(&system.root.path(&saved_file), account)?;
    }
    Daemon::Master.start(system)
}

/// Creates an empty file system, after recording that in the cluster.
fn make_empty(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    let root = &system.root;
    // This must precede the record: a record without this marker means that nobody authenticates.
    if dialect.can_authenticate() {
        auth::set_required(root, true)?;
    }
    found::begin(root, &node.place)?;

    set_aside(system)?;
    files::write(
        &root.path(&format!("{DATA}/{}", metadata::ENDED)),
        metadata::EMPTY,
        0o640,
    )?;
    log::info!("MooseFS: a new, empty file system is made");
    Ok(())
}

/// Moves the leftovers of an interrupted creation to a separate directory, so that they do not mix
/// with the new metadata.
fn set_aside(system: &System) -> Result<()> {
    let names = metadata::names(&system.root, DATA)?;
    let leftovers = metadata::known(names.iter().map(String::as_str));
    if leftovers.is_empty() {
        return Ok(());
    }

    let now = clock::unix_now();
    let directory = format!("{DATA}/cut-off.{now}");
    files::make_folder(&system.root.path(&directory), 0o750)?;
    for name in leftovers {
        files::rename(
            &system.root.path(&format!("{DATA}/{name}")),
            &system.root.path(&format!("{directory}/{name}")),
        )?;
    }
    Ok(())
}

impl Part for Master {
    fn name(&self) -> &'static str {
        "run the metadata server"
    }

    fn check(&self, node: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        let mut finding = Finding::done();
        let vip = node.site.network.vip;
        if !node.net.has(vip)? {
            finding.todo.push(format!(
                "wait until this node has the Master's address {vip}"
            ));
        }
        if let Some(action) = Daemon::Master.missing(system)? {
            finding.todo.push(Daemon::Master.sentence(action));
        }

        if web::lacks_python(&system.root) {
            finding.warnings.push(format!(
                "MooseFS: found no Python, so there is no web view on port {}: install python2.7, \
                 then `cias run` starts it",
                web::PORT
            ));
        } else if !serves_web(node) {
            finding.todo.push(format!(
                "start mfscgiserv, the web view on port {}",
                web::PORT
            ));
        }
        Ok(finding)
    }

    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        require_or_end(node, system)?;
        match Daemon::Master.missing(system)? {
            Some("start") => start(node, dialect, system)?,
            Some(action) => Daemon::Master.has_it(system, action, true)?,
            None => {}
        }
        if !serves_web(node) {
            web::start(system, dialect, || serves_web(node))?;
        }

        // A cluster that grows from one node to two briefly loses quorum, and its Master then loses
        // the VIP.
        require_address(node)?;
        Ok(Vec::new())
    }
}

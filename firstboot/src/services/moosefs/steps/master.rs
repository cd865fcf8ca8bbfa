//! The step *run the metadata server*, on the Master. The founder starts it while it has the role address,
//! from its own metadata. Once the nodes vote, only the steward starts or ends it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;

use super::super::daemon::{Daemon, master_turn};
use super::super::decide::{Origin, origin};
use super::super::dialect::Dialect;
use super::super::{DATA, auth, found, metadata, restore, web};
use super::{Node, Part, account, is_owned, require_master};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::host::wait::await_until;
use crate::services::moosefs::shutdown;
use crate::state::role;
use crate::state::step::Finding;

/// How long keepalived may take to set the role address: its health script must pass twice, and then it
/// listens for other Masters.
const ADDRESS: Duration = Duration::from_secs(30);

pub(super) struct Master;

fn serves_web(node: &Node) -> bool {
    node.net.answers(web::HOST, web::PORT)
}

/// Waits until this node has the role address, by which all others find the metadata server.
fn await_address(node: &Node, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    let look = || node.net.has(vip).is_ok_and(|here| here).then_some(());
    match await_until(system.runner, ADDRESS, look)? {
        Some(()) => Ok(()),
        None => require_address(node),
    }
}

fn require_address(node: &Node) -> Result<()> {
    let vip = node.site.network.vip;
    if node.net.has(vip)? {
        return Ok(());
    }
    Err(Class::TryLater.error(format!(
        "the Master's address {vip} is not on this node, so that no metadata server runs here: `cias check-master` and /var/log/syslog tell why"
    )))
}

/// Stops a metadata server that runs without the role address: only the Master may run one.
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
    let _turn = master_turn(&system.root)?;
    // The agent starts it when the address comes, and may have been first: never restore beside a running
    // server.
    if Daemon::Master.runs(system.runner)? {
        return Ok(());
    }
    if role::is_voting(&system.root) {
        return Err(Class::TryLater.error(
            "mfsmaster does not run, and the node that gets the votes starts it: `cias status` shows them",
        ));
    }
    // The address may have left during the wait for the lock. Nobody would then stop the server again.
    require_address(node)?;
    match origin(&found::look(system, &node.place)?)? {
        Origin::Ended => {}
        Origin::Running => restore::restore(system, dialect, account(&system.root)?)?,
        Origin::Empty => make_empty(node, dialect, system)?,
    }
    // After a power cut, or if a person put it there, the file may belong to root.
    let ended = format!("{DATA}/{}", metadata::ENDED);
    let account = account(&system.root)?;
    if !is_owned(&system.root, &ended, account) {
        files::set_owner(&system.root.path(&ended), account)?;
    }
    Daemon::Master.has_it(system, "start", true)
}

/// Makes an empty file system. The cluster's record comes first.
fn make_empty(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    let root = &system.root;
    // Before the record, which without this marker means a cluster that does not authenticate.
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
    system.log.say("MooseFS: a new, empty file system is made");
    Ok(())
}

/// Moves what an interrupted founding left to a separate folder, so that it does not mix with the new
/// metadata.
fn set_aside(system: &System) -> Result<()> {
    let names = metadata::names(&system.root, DATA)?;
    let known = metadata::known(names.iter().map(String::as_str));
    if known.is_empty() {
        return Ok(());
    }
    let at = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_secs());
    let folder = format!("{DATA}/cut-off.{at}");
    files::make_folder(&system.root.path(&folder), 0o750)?;
    for name in known {
        files::rename(
            &system.root.path(&format!("{DATA}/{name}")),
            &system.root.path(&format!("{folder}/{name}")),
        )?;
    }
    Ok(())
}

impl Part for Master {
    fn name(&self) -> &'static str {
        "run the metadata server"
    }

    fn check(&self, node: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        let server = Daemon::Master
            .missing(system)?
            .map(|word| Daemon::Master.sentence(word));
        let lacks_python = web::lacks_python(&system.root);
        let web = (!lacks_python && !serves_web(node))
            .then(|| format!("start mfscgiserv, the web view on port {}", web::PORT));
        let warnings = Vec::from_iter(lacks_python.then(|| {
            format!(
                "MooseFS: found no Python, so there is no web view on port {}: install python2.7, then `cias run` starts it",
                web::PORT
            )
        }));
        let vip = node.site.network.vip;
        let address = (!node.net.has(vip)?)
            .then(|| format!("wait until this node has the Master's address {vip}"));
        Ok(Finding {
            todo: address.into_iter().chain(server).chain(web).collect(),
            warnings,
        })
    }

    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        require_or_end(node, system)?;
        match Daemon::Master.missing(system)? {
            Some("start") => start(node, dialect, system)?,
            Some(word) => Daemon::Master.has_it(system, word, true)?,
            None => {}
        }
        if !serves_web(node) {
            web::start(system, dialect, || serves_web(node))?;
        }
        // A cluster that grows from one node to two briefly has no quorum, and its Master then no address.
        require_address(node)?;
        Ok(Vec::new())
    }
}

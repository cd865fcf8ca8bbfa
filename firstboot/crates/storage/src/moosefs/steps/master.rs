//! The step *run the metadata server*, on the Master. The founder starts the server from its own
//! metadata while it holds the VIP. Once the nodes vote, only the failover manager starts or stops
//! it.

use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_host::{clock, files};
use cias_platform::init;
use cias_state::role;
use cias_state::step::StepFinding;

use super::super::account::{daemon_account, is_owned_by};
use super::super::daemon::{MfsDaemon, lock_metadata_server};
use super::super::decide::{MetadataSource, choose_metadata_source};
use super::super::dialect::Dialect;
use super::super::{MFS_DATA_DIR, auth, metadata, restore, shutdown, web};
use super::{MooseFsNode, MooseFsStep, require_master_hostname};
use crate::moosefs::creation;
use crate::moosefs::history::data_path;

/// How long keepalived may take to assign the VIP. Its health script must pass twice, and then it
/// listens for other Masters.
const VIP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const RUN_METADATA_SERVER: MooseFsStep = MooseFsStep {
    name: "run the metadata server",
    check,
    apply,
};

fn is_web_view_listening(node: &MooseFsNode) -> bool {
    node.probe
        .is_port_open(web::PROBE_ADDRESS, web::WEB_VIEW_PORT)
}

/// Waits until this node holds the VIP, at which all nodes look for the metadata server.
fn wait_for_vip(node: &MooseFsNode, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    // A failed query is retried. If it keeps failing, the final check reports why.
    let has_vip = || node.probe.has_address(vip).unwrap_or(false);
    if Wait::new(system.runner, VIP_TIMEOUT).until(|| Ok(has_vip()))? {
        return Ok(());
    }
    require_vip(node, system)
}

fn require_vip(node: &MooseFsNode, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    if node.probe.has_address(vip)? {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!(
        "the Master's address {vip} is not on this node, so that no metadata server runs here: \
         `cias check-master` and {} show why",
        init::log_advice(&system.root, "keepalived")
    )))
}

/// Waits for the VIP. If it does not come, stops a running metadata server, because only the Master
/// may run one.
fn wait_for_vip_or_stop_server(node: &MooseFsNode, system: &System) -> Result<()> {
    let result = wait_for_vip(node, system);
    if result.is_err()
        && !role::is_voting(&system.root)
        && MfsDaemon::Master.is_running(system.runner)?
    {
        shutdown::stop_master_services(system)?;
    }
    result
}

fn start_metadata_server(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<()> {
    require_master_hostname(&system.root, node.site.network.vip)?;
    wait_for_vip(node, system)?;

    let _lock = lock_metadata_server(&system.root)?;
    // The agent starts the server when the VIP arrives, and may have been first. Never restore
    // while a server is running.
    if MfsDaemon::Master.is_running(system.runner)? {
        return Ok(());
    }
    if role::is_voting(&system.root) {
        return Err(ErrorClass::TryLater.error(
            "mfsmaster does not run, and the node that gets the votes starts it: `cias status` \
             shows them",
        ));
    }
    // The VIP may have left while we waited for the lock. Nobody would then stop the server again.
    require_vip(node, system)?;

    match choose_metadata_source(&creation::collect_evidence(system, &node.identity)?)? {
        MetadataSource::CleanStop => {}
        MetadataSource::Crash => {
            restore::restore_after_crash(system, dialect, daemon_account(&system.root)?)?;
        }
        MetadataSource::Empty => create_empty_file_system(node, dialect, system)?,
    }

    // After a power cut, or if an administrator put it there, the file may belong to root.
    let saved_file = format!("{MFS_DATA_DIR}/{}", metadata::SAVED_FILE);
    let account = daemon_account(&system.root)?;
    if !is_owned_by(&system.root, &saved_file, account) {
        files::set_owner(&system.root.path(&saved_file), account)?;
    }
    MfsDaemon::Master.start(system)
}

/// Creates an empty file system, after recording that in the cluster.
fn create_empty_file_system(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<()> {
    let root = &system.root;
    // This must precede the record: a record without this marker means that nobody authenticates.
    if dialect.can_authenticate {
        auth::set_required(root, true)?;
    }
    creation::record_start(root, &node.identity)?;

    creation::release_chunkserver(system)?;
    set_aside_leftovers(system)?;
    let saved_file = data_path(root, metadata::SAVED_FILE);
    files::write(&saved_file, metadata::EMPTY_METADATA, 0o640)?;
    log::info!("MooseFS: a new, empty file system is made");
    Ok(())
}

/// Moves the leftovers of an interrupted creation to a separate directory, so that they do not mix
/// with the new metadata.
fn set_aside_leftovers(system: &System) -> Result<()> {
    let leftovers = metadata::local_files(&system.root)?;
    if leftovers.is_empty() {
        return Ok(());
    }

    let now = clock::unix_now();
    let directory = format!("{MFS_DATA_DIR}/cut-off.{now}");
    files::create_dir(&system.root.path(&directory), 0o750)?;
    for name in &leftovers {
        let aside = system.root.path(&directory).join(name);
        files::rename(&data_path(&system.root, name), &aside)?;
    }
    Ok(())
}

fn check(node: &MooseFsNode, _: &Dialect, system: &System) -> Result<StepFinding> {
    let mut finding = StepFinding::done();
    let vip = node.site.network.vip;
    if !node.probe.has_address(vip)? {
        finding.todo.push(format!(
            "wait until this node has the Master's address {vip}"
        ));
    }
    if let Some(action) = MfsDaemon::Master.pending_action(system)? {
        finding.todo.push(MfsDaemon::Master.describe_action(action));
    }

    if web::lacks_python(&system.root) {
        finding.warnings.push(format!(
            "MooseFS: found no Python, so there is no web view on port {}: install python2.7, \
             then `cias run` starts it",
            web::WEB_VIEW_PORT
        ));
    } else if !is_web_view_listening(node) {
        finding.todo.push(format!(
            "start mfscgiserv, the web view on port {}",
            web::WEB_VIEW_PORT
        ));
    }
    Ok(finding)
}

fn apply(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<String>> {
    wait_for_vip_or_stop_server(node, system)?;
    match MfsDaemon::Master.pending_action(system)? {
        Some("start") => start_metadata_server(node, dialect, system)?,
        Some(action) => MfsDaemon::Master.control(system, action, true)?,
        None => {}
    }
    if !is_web_view_listening(node) {
        web::start(system, dialect, || is_web_view_listening(node))?;
    }

    // A cluster that grows from one node to two briefly loses quorum, and its Master then loses
    // the VIP.
    require_vip(node, system)?;
    Ok(Vec::new())
}

//! The steps that make new metadata restorable.
//!
//! No restore can start from a file system's first metadata file, and a metalogger keeps its copy
//! of that file for an hour or a day. So the founder restarts its metadata server once after the
//! first change, and a node is done only when its metalogger has a restorable copy
//! (docs/dev/facts.md 18).

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::init;
use cias_state::step::StepFinding;

use super::{MooseFsNode, MooseFsStep};
use crate::moosefs::daemon::{MfsDaemon, lock_metadata_server};
use crate::moosefs::dialect::Dialect;
use crate::moosefs::metadata::{self, file_version, is_restorable};
use crate::moosefs::{MASTER_HOSTNAME, MFS_DATA_DIR, creation};

/// How long a metalogger may take to fetch the metadata, which it does when it connects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// On the founder: gets the first changes into the file that metaloggers fetch.
pub(super) const SAVE_FIRST_CHANGES: MooseFsStep = MooseFsStep {
    name: "have the first changes in the metadata's file",
    check: check_first_changes,
    apply: save_first_changes,
};

fn has_changes(system: &System) -> Result<bool> {
    let version = |name| file_version(&system.root, name);
    Ok(is_restorable(version(metadata::RUNNING_FILE)?)
        || is_restorable(version(metadata::SAVED_FILE)?))
}

/// Stops and starts the metadata server, which makes it save its changes to the metadata file.
fn restart_to_save_changes(system: &System) -> Result<()> {
    let _lock = lock_metadata_server(&system.root)?;
    // If the server was stopped because the VIP is gone, only its own step may start it again.
    if !MfsDaemon::Master.is_running(system.runner)? {
        return Err(ErrorClass::TryLater.error(
            "mfsmaster has ended before its restart: `cias run` starts it again on the Master",
        ));
    }

    MfsDaemon::Master.stop(system)?;
    let version = file_version(&system.root, metadata::SAVED_FILE)?;
    if !is_restorable(version) {
        let found = version.map_or("no file".to_owned(), |version| format!("version {version}"));
        return Err(ErrorClass::Failed.error(format!(
            "mfsmaster has ended without saving the first changes in {MFS_DATA_DIR}/{} ({found}): \
             {} shows why",
            metadata::SAVED_FILE,
            init::program_log_advice(&system.root, "mfsmaster")
        )));
    }
    MfsDaemon::Master.start(system)
}

fn check_first_changes(_: &MooseFsNode, _: &Dialect, system: &System) -> Result<StepFinding> {
    let mut finding = StepFinding::done();
    if !has_changes(system)? {
        finding.todo.push(
            "restart mfsmaster once, so that its metalogger has something to restore from"
                .to_owned(),
        );
    }
    if system.root.exists(creation::CREATION_MARKER) {
        finding
            .todo
            .push(format!("remove {}", creation::CREATION_MARKER));
    }
    Ok(finding)
}

fn save_first_changes(_: &MooseFsNode, _: &Dialect, system: &System) -> Result<Vec<String>> {
    if !has_changes(system)? {
        restart_to_save_changes(system)?;
    }
    creation::record_completion(&system.root)
        .context("completing the creation of the file system")?;
    Ok(Vec::new())
}

/// On every node: has the metalogger fetch a restorable copy of the metadata.
pub(super) const FETCH_METADATA: MooseFsStep = MooseFsStep {
    name: "have the metadata on this node",
    check: check_fetched,
    apply: fetch_metadata,
};

fn check_fetched(_: &MooseFsNode, _: &Dialect, system: &System) -> Result<StepFinding> {
    if is_restorable(file_version(&system.root, metadata::METALOGGER_FILE)?) {
        return Ok(StepFinding::done());
    }
    Ok(StepFinding::todo(
        "have mfsmetalogger fetch the metadata, and wait for it",
    ))
}

fn fetch_metadata(_: &MooseFsNode, _: &Dialect, system: &System) -> Result<Vec<String>> {
    // The metalogger fetches when it connects, and after that only once an hour.
    MfsDaemon::Metalogger.control_unless_held(system, "restart")?;

    // A file that the metalogger is still writing may be unreadable, so errors are retried.
    let has_fetched =
        || file_version(&system.root, metadata::METALOGGER_FILE).is_ok_and(is_restorable);
    if !Wait::new(system.runner, FETCH_TIMEOUT).until(|| Ok(has_fetched()))? {
        return Err(ErrorClass::TryLater.error(format!(
            "mfsmetalogger has not fetched a usable {MFS_DATA_DIR}/{} from {MASTER_HOSTNAME} \
             within {} s: the Master may be unreachable, or its file system too new; it is \
             tried again",
            metadata::METALOGGER_FILE,
            FETCH_TIMEOUT.as_secs()
        )));
    }
    Ok(Vec::new())
}

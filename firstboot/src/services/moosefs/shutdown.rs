//! Stops the services: the metadata server when this node is no longer the Master, and all of them, in an
//! order that loses no data, when the machine shuts down.

use std::time::Duration;

use anyhow::Result;

use super::daemon::{Daemon, master_turn};
use super::steps::{Mounted, POINT, mounted};
use super::{ask, web};
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::{files, outcome};
use crate::site::installed;
use crate::state::role;

/// This file exists while all services are stopped on purpose. A boot or the start of a daemon removes it.
const ENDED: &str = "/run/cias/services-ended";

/// How long unmounting may take: pending writes have to reach the chunkservers first.
const UNMOUNT: Duration = Duration::from_mins(2);

/// Stops the metadata server, which then writes its metadata, and the web view.
pub fn end_master(system: &System) -> Result<()> {
    let _turn = master_turn(&system.root)?;
    let ended = end_daemon(system, Daemon::Master);
    // The web view is stopped even if that failed.
    let web = web::end(system);
    ended.and(web)
}

/// Stops a daemon if it is installed and runs. For the metadata server the caller must hold [`master_turn`].
fn end_daemon(system: &System, daemon: Daemon) -> Result<()> {
    if daemon.is_installed(&system.root) && daemon.runs(system.runner)? {
        daemon.has_it(system, "stop", false)?;
    }
    Ok(())
}

/// Stops the metadata server alone, unless the nodes vote: it then runs on behind closed ports until the steward
/// ends it.
pub fn end_metadata_server(system: &System) -> Result<()> {
    if role::is_voting(&system.root) {
        return Ok(());
    }
    let _turn = master_turn(&system.root)?;
    end_daemon(system, Daemon::Master)
}

/// Stops all of `MooseFS` when the machine shuts down.
pub fn end(system: &System) -> Result<()> {
    // Before anything stops, so that the agent does not restart it.
    files::write(&system.root.path(ENDED), "", 0o644)?;
    // Without a site file the metadata server's address is unknown.
    let vip = installed::load(&system.root)
        .ok()
        .map(|site| site.network.vip);
    end_all(system, || {
        vip.is_some_and(|vip| ask::answers(vip, ask::PORT))
    })
}

/// Were all services stopped on purpose, and none started since?
pub fn were_ended(root: &Sysroot) -> bool {
    root.has(ENDED)
}

/// Forgets that the services were stopped on purpose; called when one is started.
pub(super) fn is_wanted(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(ENDED))
}

/// The mount goes first: pending writes need the chunkservers, and these the metadata server. A failure does
/// not stop the rest, because the machine shuts down anyway.
fn end_all(system: &System, answers: impl Fn() -> bool) -> Result<()> {
    outcome::all([
        unmount(system, answers),
        end_daemon(system, Daemon::Chunkserver),
        end_master(system),
        end_daemon(system, Daemon::Metalogger),
    ])
}

/// Unmounts `MooseFS`. Without a metadata server pending writes are lost anyway, and waiting for one would
/// take longer than the power lasts: `-f` makes them fail at once.
fn unmount(system: &System, answers: impl Fn() -> bool) -> Result<()> {
    if mounted(&system.root) != Mounted::MooseFs {
        return Ok(());
    }
    let word = if answers() { None } else { Some("-f") };
    let output = system.runner.output(&call(system, word).limit(UNMOUNT));
    if mounted(&system.root) != Mounted::MooseFs {
        return Ok(());
    }
    let said = output.map_or_else(|error| format!("{error:#}"), |output| output.failure());
    system.log.say(&format!(
        "warning: {POINT} is still in use, and is taken away from those who use it: umount said: {said}"
    ));
    detach(system)
}

/// Unmounts it unless the kernel finds it in use. Returns whether it did.
pub(super) fn unmount_if_unused(system: &System) -> Result<bool> {
    system.runner.output(&call(system, None))?;
    Ok(mounted(&system.root) != Mounted::MooseFs)
}

/// Unmounts it at once, even if it is in use or does not respond.
pub(super) fn detach(system: &System) -> Result<()> {
    system.runner.run(&call(system, Some("-l"))).map(drop)
}

/// `--no-canonicalize`, because resolving the path would block on a mount that does not respond.
fn call(system: &System, word: Option<&str>) -> Command {
    let path = system.root.path(POINT).display().to_string();
    Command::new("umount")
        .arg("--no-canonicalize")
        .args(word)
        .arg(path)
}

#[cfg(test)]
#[path = "shutdown_tests.rs"]
mod tests;

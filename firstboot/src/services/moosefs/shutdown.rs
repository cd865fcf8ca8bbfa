//! Stops the services: the metadata server when this node is no longer the Master, and all of them,
//! in an order that loses no data, when the node shuts down.

use anyhow::Result;

use super::daemon::{self, Daemon, master_turn};
use super::mount_point;
use super::{ask, web};
use crate::host::outcome;
use crate::host::system::System;
use crate::site::installed;
use crate::state::role;

pub use super::daemon::were_ended; // shim

/// Stops the metadata server, which then writes its metadata, and the web view.
pub fn end_master(system: &System) -> Result<()> {
    let _lock = master_turn(&system.root)?;
    let server_result = end_daemon(system, Daemon::Master);
    // Stop the web view even if the server failed to stop.
    let web_result = web::end(system);
    server_result.and(web_result)
}

/// Stops a daemon if it is installed and runs. For the metadata server the caller must hold
/// [`master_turn`].
fn end_daemon(system: &System, daemon: Daemon) -> Result<()> {
    if daemon.is_installed(&system.root) && daemon.runs(system.runner)? {
        daemon.stop(system)?;
    }
    Ok(())
}

/// Stops only the metadata server, unless the nodes vote. In that case the server keeps running
/// behind closed ports until the failover manager stops it.
pub fn end_metadata_server(system: &System) -> Result<()> {
    if role::is_voting(&system.root) {
        return Ok(());
    }
    let _lock = master_turn(&system.root)?;
    end_daemon(system, Daemon::Master)
}

/// Stops all of `MooseFS` when the node shuts down.
pub fn end(system: &System) -> Result<()> {
    // The marker comes first, so that the agent does not restart what is being stopped.
    daemon::mark_services_stopped(&system.root)?;

    // A shutdown must also work without a valid site file. The metadata server's address is then
    // unknown, and the server counts as unreachable.
    let vip = installed::load(&system.root)
        .ok()
        .map(|site| site.network.vip);
    end_all(system, || {
        vip.is_some_and(|vip| ask::answers(vip, ask::PORT))
    })
}

/// Unmounts first, because pending writes need the chunkservers, which need the metadata server. A
/// failure does not skip the remaining steps, because the node is going down anyway.
fn end_all(system: &System, is_master_reachable: impl Fn() -> bool) -> Result<()> {
    outcome::all([
        mount_point::unmount_for_shutdown(system, is_master_reachable),
        end_daemon(system, Daemon::Chunkserver),
        end_master(system),
        end_daemon(system, Daemon::Metalogger),
    ])
}

#[cfg(test)]
#[path = "shutdown_tests.rs"]
mod tests;

//! Stops a metadata server whose term is over, so that its files have every change and no harmful
//! one.

use std::time::Duration;

use anyhow::Result;
use cias_guests::failover_context::SECOND;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_storage::moosefs::daemon::{self, MfsDaemon, lock_metadata_server};
use cias_storage::moosefs::dialect::Dialect;
use cias_storage::moosefs::history;
use nix::sys::signal::{Signal, kill};

/// How long the server may take to save the metadata.
const SAVE_TIMEOUT: Duration = Duration::from_mins(1);

/// A change log that has not grown for so long counts as complete.
const LOG_QUIET_TIME: Duration = Duration::from_millis(50);

/// Stops the metadata server, cleanly if that is possible and safe.
pub(super) fn stop_metadata_server(system: &System, dialect: &Dialect) -> Result<()> {
    let root = &system.root;
    let _server_lock = lock_metadata_server(root)?;
    let stop_with = |signal, timeout| MfsDaemon::Master.stop_with_signal(system, signal, timeout);

    if dialect.logs_synchronously {
        let has_stopped = stop_with(Signal::SIGTERM, SECOND).is_ok();
        if !has_stopped && history::server_version(root).is_some() {
            // Saving starts with a new log, and the old one is still current. So the server is
            // waiting for a chunkserver that it can no longer reach. After 10 s it would give that
            // chunk a version that no copy gets, and the chunk would be lost
            // (docs/dev/facts.md 18).
            log::debug!("metadata: the server waits for a chunkserver, and is killed");
            stop_with(Signal::SIGKILL, SAVE_TIMEOUT)?;
            return history::mark_log_complete(root);
        }
    } else {
        stop_server_and_log_writer(system)?;
    }

    if let Err(error) = stop_with(Signal::SIGTERM, SAVE_TIMEOUT) {
        log::debug!("metadata: the server is killed: {error:#}");
        stop_with(Signal::SIGKILL, SAVE_TIMEOUT)?;
    }
    Ok(())
}

/// Before it saves, version 3.0 waits three seconds for the process that writes its change log,
/// unless that has exited. So the writer is killed as soon as the log has stopped growing.
fn stop_server_and_log_writer(system: &System) -> Result<()> {
    let root = &system.root;
    let Some((server, writer)) = MfsDaemon::Master
        .pid(root)
        .zip(daemon::log_writer_pid(root))
    else {
        return Ok(());
    };

    let mut previous_version = None;
    let is_idle = || {
        let version = Some(history::server_version(root));
        let is_unchanged = version == previous_version;
        previous_version = version;
        Ok(is_unchanged)
    };
    if Wait::new(system.runner, SECOND)
        .every(LOG_QUIET_TIME)
        .until(is_idle)?
    {
        // Either process may have exited just now.
        let _ = kill(server, Signal::SIGTERM).and_then(|()| kill(writer, Signal::SIGKILL));
    }
    Ok(())
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the test starts a stand-in of the metadata server"
)]
mod tests;

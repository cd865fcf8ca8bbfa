//! Ends a metadata server whose reign is over, so that its files have every change and no harmful one.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};

use super::SECOND;
use crate::host::system::System;
use crate::host::wait::await_soon;
use crate::services::moosefs::daemon::{self, Daemon, master_turn};
use crate::services::moosefs::dialect::Dialect;
use crate::services::moosefs::history;

/// How long it may take to save the metadata.
const SAVES: Duration = Duration::from_mins(1);

/// Ends it in order if it can.
pub(super) fn end_server(system: &System, dialect: &dyn Dialect) -> Result<()> {
    let root = &system.root;
    let _turn = master_turn(root)?;
    let end = |signal, limit| Daemon::Master.end_by(system, signal, limit);
    if !dialect.logs_at_once() {
        end_with_writer(system)?;
    } else if end(Signal::SIGTERM, SECOND).is_err() && history::reached(root).is_some() {
        // Saving begins with a new log. So it waits for a chunkserver that it can no longer reach. After 10 s it
        // would give that chunk a version which no copy gets, and the chunk would be lost (docs/facts.md 18).
        end(Signal::SIGKILL, SAVES)?;
        return history::note_as_complete(root);
    }
    end(Signal::SIGTERM, SAVES).or_else(|_| end(Signal::SIGKILL, SAVES))
}

/// Before it saves, 3.0 gives the writer of its log three seconds. It does not wait for one that has ended.
fn end_with_writer(system: &System) -> Result<()> {
    let root = &system.root;
    let Some((server, writer)) = Daemon::Master.process(root).zip(daemon::log_writer(root)) else {
        return Ok(());
    };
    let mut last = None;
    let is_idle = || {
        let reached = history::reached(root);
        (last.replace(reached) == Some(reached)).then_some(())
    };
    if await_soon(system.runner, SECOND, is_idle)?.is_some() {
        // Either may have ended just now.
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

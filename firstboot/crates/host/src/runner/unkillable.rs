//! Holds a command back while earlier ones with the same line cannot be killed.
//!
//! A process that waits for a FUSE daemon outlives SIGKILL, with our threads and pipes for it. A probe that is
//! repeated while there is no Master would use up a daemon's file descriptors within hours.

use std::sync::mpsc::Receiver;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::host::{CommandEvent, interrupted};
use super::{CancelToken, Command};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// So many may hang before the next one waits. A short program then never waits, and keeps its own deadlines.
const TOLERATED: usize = 8;

static KILLED: Mutex<Vec<KilledCommand>> = Mutex::new(Vec::new());

struct KilledCommand {
    line: String,
    killed_at: Instant,
    events: Receiver<CommandEvent>,
}

/// Remembers a command that was killed and has not exited, until its `events` say so.
pub(super) fn remember(command: &Command, events: Receiver<CommandEvent>) {
    let mut killed = KILLED.lock().unwrap_or_else(PoisonError::into_inner);
    killed.push(KilledCommand {
        line: command.line(),
        killed_at: Instant::now(),
        events,
    });
}

/// Waits until the command may start, for as long as it would have been given to run.
pub(super) fn wait_for_turn(command: &Command, stop: &CancelToken) -> Result<()> {
    let start = Instant::now();
    while is_held_back(&command.line()) {
        ensure!(
            start.elapsed() < command.timeout,
            "an earlier one still hangs, and cannot be killed"
        );
        if stop.sleep(POLL_INTERVAL) {
            return Err(interrupted());
        }
    }
    Ok(())
}

/// A process may hang for ever on a mount that has been replaced, so another does start after a pause. That
/// doubles with each one that hangs, up to about an hour.
fn is_held_back(line: &str) -> bool {
    let is_exit = |event| matches!(event, CommandEvent::Exited(_));
    let mut killed = KILLED.lock().unwrap_or_else(PoisonError::into_inner);
    killed.retain(|it| !it.events.try_iter().any(is_exit));

    let hanging: Vec<_> = killed.iter().filter(|it| it.line == line).collect();
    let Some(excess) = hanging.len().checked_sub(TOLERATED) else {
        return false;
    };
    let pause = Duration::from_secs(2 << excess.min(11));
    let newest = hanging.last();
    newest.is_some_and(|it| it.killed_at.elapsed() < pause)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::runner::{HostRunner, Runner};

    /// Stands in for an unkillable process by leaving the group that gets the signal for its child's. It adds
    /// a byte to a file, and hangs until that is gone.
    const SURVIVOR: &str = r#"open F, "+<", $ARGV[0] or exit;
        if ($child = fork) { setpgrp $child, $child; setpgrp 0, $child; sysseek F, 0, 2; syswrite F, "x" }
        select undef, undef, undef, 0.05 while -e $ARGV[0]"#;

    #[test]
    fn commands_that_cannot_be_killed_do_not_pile_up() {
        let starts = tempfile::NamedTempFile::new().unwrap();
        let command = Command::new("perl")
            .args(["-e", SURVIVOR, &starts.path().to_string_lossy()])
            .timeout(Duration::from_millis(200))
            .kill_grace(Duration::ZERO);
        let runner = HostRunner::unrestricted();
        let count_starts = || fs::read(starts.path()).unwrap().len();
        let deadline = Instant::now() + Duration::from_mins(2);

        while count_starts() < TOLERATED {
            assert!(runner.run(&command).is_err() && Instant::now() < deadline);
        }
        for _ in 0..10 {
            assert!(runner.run(&command).is_err());
        }
        let started = count_starts();
        assert!(started <= TOLERATED + 4, "{started} have started");

        drop(starts);
        while runner.run(&command).is_err() {
            assert!(Instant::now() < deadline, "the command is still held back");
        }
    }
}

//! Deals with an election daemon that hangs on a node whose watchdog belongs to Proxmox VE.
//!
//! The kernel closes the metadata server's ports by itself, so the takeover is safe without this.
//! But no reset ends the hang. Nobody would restore firewall rules that are flushed later, and the
//! node would never vote again.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ELECTOR_ERROR_FILE;
use cias_election::master::guest_lease::WATCHDOG_TIMEOUT;
use cias_host::clock;
use cias_storage::moosefs::daemon::MfsDaemon;
use nix::sys::signal::{Signal, kill};

use super::FailoverManager;
use crate::daemon;

/// The longest pause between two polls that counts towards a stall. After a longer one, the whole
/// machine may have stood still.
const MAX_POLL_GAP: Duration = Duration::from_secs(2);

/// Measures for how long the election daemon has published nothing while this process was running.
#[derive(Default)]
struct StallTimer {
    view_written_at: Duration,
    polled_at: Duration,
    stalled_for: Duration,
}

impl StallTimer {
    /// Returns true once for each stall, when it has lasted as long as a watchdog would wait.
    fn poll(&mut self, view_written_at: Duration, now: Duration) -> bool {
        let gap = now.saturating_sub(self.polled_at).min(MAX_POLL_GAP);
        self.polled_at = now;
        if view_written_at != self.view_written_at {
            self.view_written_at = view_written_at;
            self.stalled_for = Duration::ZERO;
            return false;
        }

        let was_reported = self.stalled_for >= WATCHDOG_TIMEOUT;
        self.stalled_for += gap;
        !was_reported && self.stalled_for >= WATCHDOG_TIMEOUT
    }
}

/// Runs until the process must exit.
pub(super) fn run(manager: &FailoverManager) {
    let mut timer = StallTimer::default();
    manager.poll_election("election daemon", |view| {
        let has_stalled = timer.poll(view.written_at, clock::monotonic());
        if has_stalled {
            recover(manager)
        } else {
            Ok(())
        }
    });
}

/// Stops the metadata server, and kills the daemon so that init starts a new one.
fn recover(manager: &FailoverManager) -> Result<()> {
    let root = &manager.node.root;
    let stopped = if MfsDaemon::Master.pid(root).is_some() {
        manager.stop_metadata_server("the election daemon does not answer")
    } else {
        Ok(())
    };

    // A daemon that has said why it takes no part is waiting, and does not hang.
    if !root.exists(ELECTOR_ERROR_FILE)
        && let Some(process) = daemon::pid(root, "guard")
    {
        manager.log_line("election: the daemon hangs, and is killed");
        // The process may have exited just now.
        let _ = kill(process, Signal::SIGKILL);
    }
    stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the timer fires, if it is polled at the `seconds` and the daemon's last
    /// view is from `written_at` of that second.
    fn firings(seconds: impl Iterator<Item = u64>, written_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut timer = StallTimer::default();
        seconds
            .filter(|now| {
                timer.poll(
                    Duration::from_secs(written_at(*now)),
                    Duration::from_secs(*now),
                )
            })
            .collect()
    }

    #[test]
    fn each_stall_is_reported_once_after_ten_seconds() {
        let stalls_twice = |now| match now {
            20..50 => 20,
            60.. => 60,
            _ => now,
        };
        assert_eq!(firings(1..100, stalls_twice), [30, 70]);
    }

    #[test]
    fn a_machine_that_stood_still_has_no_stalled_daemon() {
        let wakes_a_second_later = |now| if now == 300 { 20 } else { now };
        assert_eq!(
            firings((1..=20).chain(300..330), wakes_a_second_later),
            [0_u64; 0]
        );
    }
}

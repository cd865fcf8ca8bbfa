//! Has the metadata server wait until a change is in a recovery bundle too, for as long as a data
//! disk keeps up (docs/dev/operations.md#recovery-bundles). The agent writes the bundles, so a disk
//! that hangs cannot block this process.

use std::time::Duration;

use anyhow::Result;
use cias_guests::failover_context::lock;
use cias_host::clock;
use cias_state::repeated_error::RepeatedError;
use cias_state::role;
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::quorum::{DataDiskProgress, QuorumRule, RULE_FILE};

use super::super::FailoverManager;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the data disks may keep the writers waiting.
const PATIENCE: Duration = Duration::from_millis(1500);
/// How long they must then keep up before the writers wait for them again.
const PROBATION: Duration = Duration::from_secs(30);

#[derive(Default)]
struct DataDiskPolicy {
    /// The version that a disk is to reach next, and since when.
    target: Option<(u64, Duration)>,
    /// A disk has reached a target since the agent connected.
    has_caught_up: bool,
    probation_until: Duration,
}

impl DataDiskPolicy {
    fn observe(&mut self, progress: Option<DataDiskProgress>, now: Duration) {
        let Some(progress) = progress else {
            self.target = None;
            self.has_caught_up = false;
            return;
        };

        let (target, since) = *self.target.get_or_insert((progress.needed, now));
        if progress.synced >= target {
            self.target = Some((progress.needed, now));
            self.has_caught_up = true;
        } else if now.saturating_sub(since) >= PATIENCE {
            self.probation_until = now + PROBATION;
        }
    }

    fn should_wait(&self, now: Duration) -> bool {
        self.has_caught_up && now >= self.probation_until
    }
}

/// Runs until the process must exit, also on a founder that does not vote.
pub(crate) fn run(manager: &FailoverManager) {
    let mut policy = DataDiskPolicy::default();
    let mut last_error = RepeatedError::default();
    let mut waited = false;

    while !manager.node.must_exit() {
        let server = MfsDaemon::Master.pid(&manager.node.root);
        let progress = server.and_then(|_| DataDiskProgress::query());
        let now = clock::monotonic();
        policy.observe(progress, now);

        let waits = policy.should_wait(now);
        let result = set_waiting(manager, waits);
        manager.log_if_new(&mut last_error, "data disk: will retry", result);

        // The server reads a changed rule when it is queried, so that happens at once.
        if waits == waited {
            std::thread::sleep(POLL_INTERVAL);
        }
        waited = waits;
    }
}

/// Changes only the data disk's part of the rule. A process that must exit never has the server
/// wait, because nobody would end that.
pub(crate) fn set_waiting(manager: &FailoverManager, waits: bool) -> Result<()> {
    let root = &manager.node.root;
    let mut policy = lock(&manager.quorum);
    let stays = !manager.node.must_exit();
    policy.waits_for_data_disk = waits && stays;

    let has_rule = root.exists(RULE_FILE);
    let rule = match &policy.rule {
        Some(rule) if has_rule => rule,
        None if !role::is_voting(root)
            && (has_rule || (stays && MfsDaemon::Master.pid(root).is_some())) =>
        {
            &QuorumRule::default()
        }
        _ => return Ok(()),
    };
    rule.write(root, policy.waits_for_data_disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_waits_only_for_a_disk_that_keeps_up() {
        let mut policy = DataDiskPolicy::default();
        for (second, needed_and_synced, wanted, why) in [
            (1, None, false, "no agent is connected"),
            (2, Some((10, 5)), false, "the disk is behind"),
            (3, Some((20, 10)), true, "it has reached the last target"),
            (4, Some((30, 10)), true, "it is slow"),
            (5, Some((30, 10)), false, "it hangs"),
            (6, Some((30, 30)), false, "it is on probation"),
            (35, Some((30, 30)), true, "it has kept up"),
            (36, None, false, "the agent has ended"),
            (37, Some((40, 40)), true, "that was not the disk's fault"),
        ] {
            let now = Duration::from_secs(second);
            let progress =
                needed_and_synced.map(|(needed, synced)| DataDiskProgress { needed, synced });
            policy.observe(progress, now);
            assert_eq!(policy.should_wait(now), wanted, "{why}");
        }
    }
}

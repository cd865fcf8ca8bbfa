//! The story of servers that are installed together, and reboot at different speeds. A second group
//! may come later, and the network may be cut at any server's boot.

use std::ops::Range;
use std::time::Duration;

use super::plan::{BRIEF_CUT_SECONDS, Partition, RunPlan, Story, seconds};

/// When a server's installer runs.
type Installation = Range<Duration>;

impl RunPlan {
    /// Draws the story from the plan's seed, and returns each server's installation.
    pub(super) fn install_together(&mut self) -> Vec<Installation> {
        let rng = &mut fastrand::Rng::with_seed(self.seed.rotate_left(48));
        let nodes = self.boots.len();
        self.story = Some(Story::InstalledTogether {
            has_quick_steps: rng.bool(),
        });
        self.priorities.fill(50);
        if rng.u8(0..8) == 0 {
            self.priorities.fill(0);
            self.priorities[rng.usize(0..nodes)] = 101;
        }

        let first_late = if rng.bool() {
            rng.usize(1..nodes)
        } else {
            nodes
        };
        self.boots.clear();
        let mut installations = self.install_group(first_late, Duration::ZERO, rng);
        installations.extend(self.install_group(nodes - first_late, seconds(rng, 0, 600), rng));

        if rng.u8(0..8) > 0 {
            let between_groups = first_late < nodes && rng.u8(0..4) > 0;
            let split_at = if between_groups {
                first_late
            } else {
                rng.usize(1..nodes)
            };
            self.partition = Some(self.cut_at_a_boot(split_at, rng));
        }
        installations
    }

    /// Adds `count` servers, whose installations begin at `start` or somewhat later.
    fn install_group(
        &mut self,
        count: usize,
        start: Duration,
        rng: &mut fastrand::Rng,
    ) -> Vec<Installation> {
        let start_spread = [5, 5, 60, 600][rng.usize(0..4)];
        let reboot_spread = [5, 30, 30, 240][rng.usize(0..4)];
        let duration = seconds(rng, 60, 240);
        // Some groups are powered off after the installation.
        let longest_reboot = if rng.u8(0..4) == 0 { 900 } else { 240 };
        let reboot = seconds(rng, 15, longest_reboot);

        let mut installations = Vec::new();
        for _ in 0..count {
            let from = start + seconds(rng, 0, start_spread);
            let to = from + duration + seconds(rng, 0, 15);
            installations.push(from..to);
            self.boots
                .push(to + reboot + seconds(rng, 0, reboot_spread));
        }
        installations
    }

    /// A cut that begins with a boot and lasts as long as spanning tree blocks, or one that may have
    /// begun before that server's installation and ends minutes after its boot.
    fn cut_at_a_boot(&self, split_at: usize, rng: &mut fastrand::Rng) -> Partition {
        let boot = self.boots[rng.usize(0..self.boots.len())];
        let (before, after) = if rng.bool() {
            (Duration::ZERO, seconds(rng, 20, BRIEF_CUT_SECONDS))
        } else {
            (seconds(rng, 0, 900), seconds(rng, 0, 180))
        };
        Partition {
            from: boot.saturating_sub(before),
            to: boot + after,
            split_at,
        }
    }

    /// How long the cut keeps running servers apart. A switch port may block just before it.
    pub(super) fn time_apart(&self) -> Duration {
        self.partition.map_or_default(|cut| {
            let (one, other) = self.boots.split_at(cut.split_at);
            let both_run_at = one.iter().min().max(other.iter().min());
            let from = cut.from.saturating_sub(self.port_delay);
            both_run_at.map_or_default(|at| cut.to.saturating_sub(from.max(*at)))
        })
    }
}

#[cfg(test)]
mod tests;

//! Has the doctor look again while somebody watches the page. Otherwise the page gets the findings
//! of the Master's health watcher, which runs every five minutes anyway.

use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_status_page::readings::{DoctorReading, ElectionReading, Reading, monotonic_ms};

use super::{Source, ViewerWatch, is_serving_master};

/// No viewer can make the doctor run more often.
const MIN_PAUSE: Duration = Duration::from_mins(1);

/// A pause also lasts this many times the examination before it, which spares a slow cluster.
const PAUSE_TO_EXAMINATION_RATIO: u32 = 10;

/// The doctor stays out of a failover: no node may have come or gone for so long.
const CALM_PERIOD_MS: i64 = 20_000;

const EXAMINATION_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(super) struct DoctorScheduler {
    viewers: ViewerWatch,
    paused_until: Option<Instant>,
}

impl Source for DoctorScheduler {
    const SUBJECT: &'static str = "the doctor";
    const INTERVAL: Duration = Duration::from_secs(3);

    fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        let is_viewed = self.viewers.poll_is_viewed(root);
        let is_too_soon = self.paused_until.is_some_and(|end| Instant::now() < end);
        // The watchers ignore `--root` and act on the real machine.
        if !is_viewed || is_too_soon || !root.is_real() || !is_serving_master(root) {
            return Ok(());
        }

        let Some(election) = Reading::<ElectionReading>::read_last(root) else {
            return Ok(());
        };
        let last = Reading::read_last(root);
        if is_examination_due(last.as_ref(), election.value.changed_at_ms, monotonic_ms()) {
            self.examine()?;
        }
        Ok(())
    }
}

impl DoctorScheduler {
    fn examine(&mut self) -> Result<()> {
        // A check that hangs leaves a thread behind, so the doctor gets a process of its own.
        let command = Command::new("cias-firstboot").args(["watch", "health", "--dry-run"]);
        let started_at = Instant::now();
        let result = quiet_runner().run(&command.timeout(EXAMINATION_TIMEOUT));

        let pause = MIN_PAUSE.max(started_at.elapsed() * PAUSE_TO_EXAMINATION_RATIO);
        self.paused_until = Some(Instant::now() + pause);
        result?;
        Ok(())
    }
}

/// A clean result stands until a node comes or goes. Findings are checked again, so that a repair
/// shows.
fn is_examination_due(
    last: Option<&Reading<DoctorReading>>,
    changed_at_ms: i64,
    now_ms: i64,
) -> bool {
    let is_calm = now_ms - changed_at_ms >= CALM_PERIOD_MS;
    let is_clean = last.is_some_and(|last| last.at_ms > changed_at_ms && last.value.0.is_empty());
    is_calm && !is_clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_doctor_waits_for_calm_and_leaves_a_healthy_cluster_alone() {
        let clean_at = |at_ms| Reading {
            at_ms,
            value: DoctorReading::default(),
        };

        assert!(!is_examination_due(None, 100_000, 110_000));
        assert!(is_examination_due(None, 100_000, 120_000));
        assert!(is_examination_due(
            Some(&clean_at(90_000)),
            100_000,
            120_000
        ));
        assert!(!is_examination_due(
            Some(&clean_at(120_000)),
            100_000,
            300_000
        ));
    }
}

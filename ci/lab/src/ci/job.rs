//! What a job of CI is, and how much of the machine it needs.

use std::time::Duration;

use super::results::{JobOutcome, JobResult};

/// The load that CI's machines can take, in percent of one processor.
pub(super) const MACHINE_CAPACITY: f64 = 200.0;

/// How a job loads the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobSize {
    /// A cluster in containers, which mostly waits.
    Containers,
    /// A cluster with writers, and one fault after the other.
    Soak,
    /// One emulated server, or another busy program.
    OneProcessor,
    /// Several emulated servers, or a compiler.
    WholeMachine,
}

impl JobSize {
    /// The load in percent of one processor. A cluster's timers run at the same pace everywhere, so
    /// it takes a larger share of a slow machine.
    pub(super) fn load(self, slowdown: f64) -> f64 {
        // Only the timers' part of the load grows: the rest takes longer instead.
        let growth = slowdown.sqrt();
        // Clusters and soaks take about 30 % on average. The rest is for their peaks.
        match self {
            Self::Containers => (38.0 * growth).min(100.0),
            Self::Soak => (50.0 * growth).min(100.0),
            Self::OneProcessor => 100.0,
            Self::WholeMachine => MACHINE_CAPACITY,
        }
    }

    /// How many times longer than on a quick machine such a job takes.
    fn duration_factor(self, slowdown: f64) -> f64 {
        match self {
            // About half of the time is spent waiting for timers.
            Self::Containers | Self::Soak => slowdown.midpoint(1.0),
            Self::OneProcessor | Self::WholeMachine => slowdown,
        }
    }
}

/// One thing that CI runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CiJob {
    /// The name in the table and of the log file.
    pub(super) name: String,
    /// A line of shell for the repository's directory. It finds the lab's program in `$LAB`, and
    /// the machine's slowdown in `$SLOWER`.
    pub(super) command: String,
    pub(super) size: JobSize,
    /// An estimate of the job's duration on a quick machine that also runs other jobs.
    pub(super) seconds: u32,
    /// That duration according to the job's last pass.
    pub(super) measured: Option<Duration>,
    /// The job may run beyond the budget.
    pub(super) is_core: bool,
}

impl CiJob {
    /// Takes the duration from `result`, unless the job has failed or was repeated.
    pub(super) fn learn_duration(&mut self, result: &JobResult) {
        if result.outcome == JobOutcome::Passed {
            let factor = self.size.duration_factor(result.slowdown.max(1.0));
            self.measured = Some(Duration::from_secs(result.seconds.into()).div_f64(factor));
        }
    }

    /// How long the job takes on a machine that is so many times slower than a quick one.
    pub(super) fn expected_duration(&self, slowdown: f64) -> Duration {
        let duration = self.measured.unwrap_or(self.estimate());
        duration.mul_f64(self.size.duration_factor(slowdown))
    }

    /// The expected duration if the job must first fill the caches that its last run has found.
    pub(super) fn cold_duration(&self, slowdown: f64) -> Duration {
        let duration = self.measured.unwrap_or_default().max(self.estimate());
        duration.mul_f64(self.size.duration_factor(slowdown))
    }

    fn estimate(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::list::job;
    use crate::ci::results::tests::result_on_day;

    #[test]
    fn a_pass_on_a_slow_machine_corrects_the_estimate() {
        let mut job = job("a", JobSize::OneProcessor, 400, String::new());
        job.learn_duration(&result_on_day("a", JobOutcome::Failed, 1));
        assert_eq!(job.expected_duration(1.0).as_secs(), 400);

        let mut pass = result_on_day("a", JobOutcome::Passed, 1);
        pass.slowdown = 2.0;
        job.learn_duration(&pass);
        assert_eq!(job.expected_duration(3.0).as_secs(), 150);
        assert_eq!(job.cold_duration(1.0).as_secs(), 400);
    }
}

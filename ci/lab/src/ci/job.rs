//! What a job of CI is, and how much of the machine it needs.

use std::time::Duration;

use super::results::{JobHistory, JobOutcome};

/// The load that CI's machines can take, in percent of one processor.
pub(super) const MACHINE_CAPACITY: f64 = 200.0;

/// How long a job without a pass is assumed to take on a quick machine.
const ASSUMED_DURATION: Duration = Duration::from_mins(10);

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
}

impl CiJob {
    pub(super) fn new(name: &str, size: JobSize, command: &str) -> Self {
        Self {
            name: name.to_owned(),
            command: command.to_owned(),
            size,
        }
    }

    /// The name without the platform or firmware. Jobs with the same subject take turns.
    pub(super) fn subject(&self) -> &str {
        let variants = ["@9", "-bios", "-uefi"];
        let stem = variants.iter().find_map(|end| self.name.strip_suffix(end));
        stem.unwrap_or(&self.name)
    }

    /// How long the job takes on a machine that is so many times slower than a quick one, according
    /// to its last pass.
    pub(super) fn expected_duration(&self, history: &JobHistory, slowdown: f64) -> Duration {
        let on_quick_machine = match history.last_result(&self.name) {
            Some(last) if last.outcome == JobOutcome::Passed => {
                let factor = self.size.duration_factor(last.slowdown.max(1.0));
                Duration::from_secs(last.seconds.into()).div_f64(factor)
            }
            _ => ASSUMED_DURATION,
        };
        on_quick_machine.mul_f64(self.size.duration_factor(slowdown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::results::tests::result_on_day;

    #[test]
    fn only_a_pass_gives_the_duration_and_it_is_scaled_to_the_machine() {
        let job = CiJob::new("a", JobSize::OneProcessor, "");
        let mut history = JobHistory::default();
        history.add(result_on_day("a", JobOutcome::Failed, 1));
        assert_eq!(job.expected_duration(&history, 1.0), ASSUMED_DURATION);

        let mut pass = result_on_day("a", JobOutcome::Passed, 2);
        pass.slowdown = 2.0;
        history.add(pass);
        assert_eq!(job.expected_duration(&history, 3.0).as_secs(), 150);
    }
}

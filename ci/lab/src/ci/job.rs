//! What a job of CI is, and how much of the machine it needs.

use std::time::Duration;

/// The load that CI's machines can take, in percent of one processor.
pub(super) const MACHINE_CAPACITY: f64 = 200.0;

/// How a job loads the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        match self {
            Self::Containers => (45.0 * growth).min(100.0),
            Self::Soak => (66.0 * growth).min(100.0),
            Self::OneProcessor => 100.0,
            Self::WholeMachine => MACHINE_CAPACITY,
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
    /// The job's duration on a quick machine that also runs other jobs.
    pub(super) seconds: u32,
    /// The job runs even if the budget is spent.
    pub(super) is_core: bool,
}

impl CiJob {
    /// How long the job takes on a machine that is so many times slower than a quick one.
    pub(super) fn expected_duration(&self, slowdown: f64) -> Duration {
        let duration = Duration::from_secs(self.seconds.into());
        match self.size {
            // About half of that time is spent waiting for timers.
            JobSize::Containers | JobSize::Soak => duration.mul_f64(slowdown.midpoint(1.0)),
            JobSize::OneProcessor | JobSize::WholeMachine => duration.mul_f64(slowdown),
        }
    }
}

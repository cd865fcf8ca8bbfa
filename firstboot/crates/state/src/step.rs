//! The contract of a step: one thing that a stage does, safe to repeat.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::System;

/// How long most steps may take, with their retries, before they are reported as overdue.
pub const EXPECTED_STEP_DURATION: Duration = Duration::from_mins(5);

/// The same for a step whose work grows with the disks, guests or nodes.
pub const EXPECTED_LONG_STEP_DURATION: Duration = Duration::from_mins(30);

/// The result of checking a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepFinding {
    /// What [`Step::apply`] would do, one sentence each; empty if the step is done. `cias plan`
    /// prints these.
    pub todo: Vec<String>,
    /// Problems that must not stop the stage, one sentence each, such as a dead or refused disk.
    pub warnings: Vec<String>,
}

impl StepFinding {
    /// Nothing to do and nothing to say.
    pub fn done() -> Self {
        Self::default()
    }

    /// One thing to do.
    pub fn todo(sentence: impl Into<String>) -> Self {
        Self {
            todo: vec![sentence.into()],
            warnings: Vec::new(),
        }
    }

    /// Nothing to do, but something to say.
    pub fn warnings(warnings: impl IntoIterator<Item = String>) -> Self {
        Self {
            todo: Vec::new(),
            warnings: Vec::from_iter(warnings),
        }
    }
}

/// One step of a stage. A step carries its part of the plan, and makes no decisions while applying
/// it.
///
/// The power may fail at any moment: wherever [`Step::apply`] was interrupted, `check` must find
/// what is left to do. After a complete `apply` it must find nothing.
pub trait Step {
    /// A few words for the journal, the log and the console, such as `format the data disks`; the
    /// same at each boot.
    fn name(&self) -> &str;

    /// How long the step may run before it is reported as overdue. It is not stopped then.
    fn expected_duration(&self) -> Duration {
        EXPECTED_STEP_DURATION
    }

    /// Checks whether the step is done. Changes nothing.
    fn check(&self, system: &System) -> Result<StepFinding>;

    /// Does the work; called only if `check` found something to do. Returns warnings. An error
    /// stops the stage, which the next boot resumes at this step.
    fn apply(&self, system: &System) -> Result<Vec<String>>;
}

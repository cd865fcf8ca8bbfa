//! The report that every operation returns.

use serde::{Deserialize, Serialize};

/// What a command has done or, as its plan, what it would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// One sentence for each step.
    pub steps: Vec<String>,
    /// What the administrator has to see to.
    pub left: Vec<String>,
}

impl Outcome {
    pub const FOLLOW_UP_PREFIX: &str = "left to you: ";

    pub(super) fn of(steps: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            steps: steps.into_iter().map(Into::into).collect(),
            left: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.steps.extend(other.steps);
        self.left.extend(other.left);
    }

    /// The report as it is printed and mailed.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.steps.clone();
        for line in &self.left {
            lines.push(format!("{}{line}", Self::FOLLOW_UP_PREFIX));
        }
        lines
    }
}

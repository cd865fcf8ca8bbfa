//! The last result of each job, in a file with one line of JSON for each.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use serde::{Deserialize, Serialize};

use super::revision::Revision;
use crate::cache;

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum JobOutcome {
    Passed,
    /// Passed at its second attempt.
    Flaky,
    Failed,
    Hung,
    /// Stopped at the end of the budget, which says nothing about the program under test.
    OutOfTime,
}

impl JobOutcome {
    pub(super) fn is_pass(self) -> bool {
        matches!(self, Self::Passed | Self::Flaky)
    }

    pub(super) fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::Hung)
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Flaky => "FLAKY",
            Self::Failed => "FAILED",
            Self::Hung => "HUNG",
            Self::OutOfTime => "out of time",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JobResult {
    pub(super) name: String,
    pub(super) outcome: JobOutcome,
    #[serde(flatten)]
    pub(super) revision: Revision,
    /// When the job ended, in seconds since 1970.
    pub(super) ended_at: u64,
    pub(super) seconds: u32,
    /// The processor time of all the job's processes, those of its servers included.
    pub(super) cpu_seconds: u32,
    /// How many times slower than a quick one the machine was.
    pub(super) slowdown: f64,
}

/// The last result of each job that has one.
#[derive(Debug, Default)]
pub(super) struct JobHistory(BTreeMap<String, JobResult>);

impl JobHistory {
    pub(super) fn last_result(&self, job: &str) -> Option<&JobResult> {
        self.0.get(job)
    }

    /// Keeps `result`, unless the job has a newer one or was only stopped by the budget.
    pub(super) fn add(&mut self, result: JobResult) {
        let last = self.last_result(&result.name);
        let has_newer = last.is_some_and(|last| last.ended_at > result.ended_at);
        if !has_newer && result.outcome != JobOutcome::OutOfTime {
            self.0.insert(result.name.clone(), result);
        }
    }

    /// Adds the results in `file`, if that exists.
    pub(super) fn merge_file(&mut self, file: &Path) -> Result<()> {
        let text = match std::fs::read_to_string(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => read.with_context(|| format!("reading {}", file.display()))?,
        };
        for result in serde_json::Deserializer::from_str(&text).into_iter() {
            self.add(result.with_context(|| {
                format!("{} has a damaged line: delete that line", file.display())
            })?);
        }
        Ok(())
    }

    /// Writes all results to `file`, and keeps those that another run has put there meanwhile.
    pub(super) fn save(&mut self, file: &Path) -> Result<()> {
        let _lock = cache::lock(file)?;
        self.merge_file(file)?;

        let mut text = String::new();
        for result in self.0.values() {
            text += &serde_json::to_string(result)?;
            text.push('\n');
        }
        files::write(file, text, 0o644)?;
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::JobOutcome::{Failed, OutOfTime, Passed};
    use super::*;
    use crate::ci::schedule::SECONDS_PER_DAY;

    pub(in crate::ci) fn result_on_day(name: &str, outcome: JobOutcome, day: u64) -> JobResult {
        JobResult {
            name: name.to_owned(),
            outcome,
            revision: Revision::default(),
            ended_at: day * SECONDS_PER_DAY,
            seconds: 100,
            cpu_seconds: 30,
            slowdown: 1.0,
        }
    }

    #[test]
    fn the_results_of_two_machines_merge_into_the_newest_of_each_job() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("results.jsonl");
        for machine in [
            [("a", Passed, 1), ("b", Passed, 3), ("c", Passed, 1)],
            [("a", Failed, 2), ("b", Failed, 2), ("c", OutOfTime, 2)],
        ] {
            let mut history = JobHistory::default();
            for (name, outcome, day) in machine {
                history.add(result_on_day(name, outcome, day));
            }
            history.save(&file).unwrap();
        }

        let mut history = JobHistory::default();
        history.merge_file(&file).unwrap();
        for (name, outcome, day) in [("a", Failed, 2), ("b", Passed, 3), ("c", Passed, 1)] {
            let wanted = result_on_day(name, outcome, day);
            assert_eq!(history.last_result(name), Some(&wanted));
        }
    }

    #[test]
    fn a_damaged_file_is_named_and_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("results.jsonl");
        std::fs::write(&file, "\n=======\n").unwrap();

        let error = format!("{:#}", JobHistory::default().save(&file).unwrap_err());
        assert!(
            error.contains("results.jsonl") && error.contains("line 2"),
            "{error}"
        );
        assert_eq!(std::fs::read_to_string(file).unwrap(), "\n=======\n");
    }
}

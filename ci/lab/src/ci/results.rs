//! How the jobs have ended: the file from which a run resumes, and the table.

use std::fmt::Write;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    fn is_pass(self) -> bool {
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

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JobResult {
    pub(super) name: String,
    pub(super) outcome: JobOutcome,
    pub(super) seconds: u64,
}

/// The results of a run, which are saved after each job.
pub(super) struct RunResults {
    file: PathBuf,
    jobs: Vec<JobResult>,
}

impl RunResults {
    pub(super) fn new(file: PathBuf) -> Self {
        Self {
            file,
            jobs: Vec::new(),
        }
    }

    /// Begins with the jobs that have passed at their first attempt according to `file`.
    pub(super) fn resume(file: PathBuf) -> Result<Self> {
        let reading = || format!("reading {}; delete it to start again", file.display());
        let mut jobs: Vec<JobResult> = match std::fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => serde_json::from_slice(&read.with_context(reading)?).with_context(reading)?,
        };
        jobs.retain(|job| job.outcome == JobOutcome::Passed);
        Ok(Self { file, jobs })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.jobs.iter().any(|job| job.name == name)
    }

    pub(super) fn add(&mut self, result: JobResult) -> Result<()> {
        self.jobs.push(result);
        self.jobs.sort_by(|one, other| one.name.cmp(&other.name));

        let part = self.file.with_extension("part");
        std::fs::write(&part, serde_json::to_vec(&self.jobs)?)
            .and_then(|()| std::fs::rename(&part, &self.file))
            .with_context(|| format!("writing {}", self.file.display()))
    }

    pub(super) fn failed(&self) -> Vec<&str> {
        let failed = self.jobs.iter().filter(|job| job.outcome.is_failure());
        failed.map(|job| job.name.as_str()).collect()
    }

    /// The table, the jobs that were `not_started`, and a last line with the counts.
    pub(super) fn summary(&self, not_started: &[&str]) -> String {
        let mut text = format!("{:32} {:12} seconds\n", "job", "result");
        for job in &self.jobs {
            let label = job.outcome.label();
            let _ = writeln!(text, "{:32} {label:12} {:7}", job.name, job.seconds);
        }
        if !not_started.is_empty() {
            let _ = writeln!(text, "not run for lack of time: {}", not_started.join(", "));
        }

        let passed = self.jobs.iter().filter(|job| job.outcome.is_pass()).count();
        let failed = self.failed().len();
        let skipped = not_started.len() + self.jobs.len() - passed - failed;
        format!("{text}{passed} passed, {failed} failed, {skipped} skipped")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_job_is_counted_and_only_passes_survive_an_interruption() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("results.json");
        let mut results = RunResults::resume(file.clone()).unwrap();
        for (name, outcome) in [
            ("a", JobOutcome::Passed),
            ("b", JobOutcome::Failed),
            ("c", JobOutcome::Hung),
            ("d", JobOutcome::OutOfTime),
        ] {
            let name = name.to_owned();
            results
                .add(JobResult {
                    name,
                    outcome,
                    seconds: 1,
                })
                .unwrap();
        }

        assert_eq!(results.failed(), ["b", "c"]);
        let summary = results.summary(&["e", "f"]);
        assert!(
            summary.ends_with("time: e, f\n1 passed, 2 failed, 3 skipped"),
            "{summary}"
        );

        let resumed = RunResults::resume(file).unwrap();
        let known = ["a", "b", "c", "d"].map(|name| resumed.has(name));
        assert_eq!(known, [true, false, false, false]);
    }
}

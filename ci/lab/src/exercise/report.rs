//! The progress and the result of an exercise.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::CancelToken;
use serde::Serialize;
use serde_json::{Value, json};

const PROGRESS_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
enum StepOutcome {
    Passed {
        seconds: u64,
    },
    Skipped {
        reason: String,
    },
    Failed,
    /// An earlier step has failed.
    NotReached,
}

#[derive(Debug, Serialize)]
struct StepResult {
    name: String,
    #[serde(flatten)]
    outcome: StepOutcome,
}

#[derive(Default)]
pub(super) struct ExerciseReport {
    steps: Vec<StepResult>,
    failure: Option<anyhow::Error>,
    /// What stays changed on the cluster.
    pub(super) left_behind: Vec<String>,
}

pub(super) fn show_progress(line: &str) {
    eprintln!("exercise: {line}");
}

impl ExerciseReport {
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Runs a step, unless an earlier one has failed.
    pub(super) fn run(&mut self, name: &str, step: impl FnOnce() -> Result<()>) {
        self.run_unless(name, || Ok(None), step);
    }

    /// The same, but skips the step if `find_obstacle` names something that the cluster lacks.
    pub(super) fn run_unless(
        &mut self,
        name: &str,
        find_obstacle: impl FnOnce() -> Result<Option<String>>,
        step: impl FnOnce() -> Result<()>,
    ) {
        if self.has_failed() {
            return self.record(name, StepOutcome::NotReached);
        }

        let result = match find_obstacle() {
            Ok(Some(reason)) => return self.skip(name, reason),
            Ok(None) => run_with_progress(name, step),
            Err(error) => Err(error),
        };
        match result {
            Ok(seconds) => self.record(name, StepOutcome::Passed { seconds }),
            Err(error) => {
                self.failure = Some(error.context(format!("the step `{name}` has failed")));
                self.record(name, StepOutcome::Failed);
            }
        }
    }

    pub(super) fn skip(&mut self, name: &str, reason: String) {
        show_progress(&format!("{name}: skipped, because {reason}"));
        self.record(name, StepOutcome::Skipped { reason });
    }

    fn record(&mut self, name: &str, outcome: StepOutcome) {
        let name = name.to_owned();
        self.steps.push(StepResult { name, outcome });
    }

    pub(super) fn to_json(&self) -> Value {
        let error = self.failure.as_ref().map(|error| {
            let class = ErrorClass::of(error);
            json!({"class": class.name(), "code": class as u8, "message": format!("{error:#}")})
        });
        json!({
            "passed": error.is_none(),
            "steps": self.steps,
            "left_behind": self.left_behind,
            "error": error,
        })
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for StepResult { name, outcome } in &self.steps {
            let _ = match outcome {
                StepOutcome::Passed { seconds } => {
                    writeln!(text, "passed       {name} ({seconds} s)")
                }
                StepOutcome::Skipped { reason } => writeln!(text, "SKIPPED      {name}: {reason}"),
                StepOutcome::Failed => writeln!(text, "FAILED       {name}"),
                StepOutcome::NotReached => writeln!(text, "not reached  {name}"),
            };
        }
        for line in &self.left_behind {
            let _ = writeln!(text, "left behind: {line}");
        }
        text
    }

    pub(super) fn into_result(self) -> Result<()> {
        self.failure.map_or(Ok(()), Err)
    }
}

/// Returns how many seconds the step took.
fn run_with_progress(name: &str, step: impl FnOnce() -> Result<()>) -> Result<u64> {
    show_progress(name);
    let start = Instant::now();
    let end = CancelToken::default();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !end.sleep(PROGRESS_INTERVAL) {
                let minutes = start.elapsed().as_secs() / 60;
                show_progress(&format!("{name}: still running after {minutes} min"));
            }
        });
        let result = step();
        end.cancel();
        result.map(|()| start.elapsed().as_secs())
    })
}

#[cfg(test)]
mod tests {
    use anyhow::{anyhow, bail};

    use super::*;

    #[test]
    fn a_failure_is_never_a_skip_and_ends_the_steps() {
        let mut report = ExerciseReport::default();
        report.run("first", || Ok(()));
        report.run_unless("second", || Ok(Some("no LXC".to_owned())), || bail!("ran"));
        assert!(!report.has_failed());
        report.run_unless("third", || Err(anyhow!("no answer")), || Ok(()));
        report.run("fourth", || panic!("ran after a failure"));

        let document = report.to_json();
        let wanted = json!([
            {"name": "first", "outcome": "passed", "seconds": 0},
            {"name": "second", "outcome": "skipped", "reason": "no LXC"},
            {"name": "third", "outcome": "failed"},
            {"name": "fourth", "outcome": "not-reached"},
        ]);
        assert_eq!(document["steps"], wanted);
        assert_eq!(document["passed"], false);
        let message = "the step `third` has failed: no answer";
        assert_eq!(document["error"]["message"], message);
        assert!(report.to_text().contains("SKIPPED      second: no LXC\n"));
        assert!(report.into_result().is_err());
    }
}

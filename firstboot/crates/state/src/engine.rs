//! Runs the steps of a stage. Each step is checked, applied, checked again and recorded in the
//! journal, so that the next boot resumes there after a power loss.

use std::fmt;

use anyhow::{Context, Result, bail};
use cias_host::failpoint;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};

use crate::journal::{self, Journal, ResumeCause, ResumePoint, WorkProgress};
use crate::slow_step::StepObserver;
use crate::step::{Step, StepFinding};

/// A random id that the kernel generates at each boot.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

pub fn current_boot_id(root: &Sysroot) -> Option<String> {
    root.read_trimmed(BOOT_ID_FILE)
}

/// A step and its position in its stage. [`run_stage`] attaches this to a step's error as context,
/// so that callers can find the failed step with [`anyhow::Error::downcast_ref`].
#[derive(Clone, Debug)]
pub struct StepPosition {
    index: usize,
    step_count: usize,
    pub name: String,
}

impl fmt::Display for StepPosition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.index + 1;
        write!(out, "step {number} of {}: {}", self.step_count, self.name)
    }
}

/// Runs `steps` as the stage `stage`. A step that is already done is skipped, so this is
/// idempotent.
///
/// A failed step ends the stage with its error; warnings do not.
pub fn run_stage(
    stage: &str,
    steps: &[Box<dyn Step + '_>],
    system: &System,
    journal: &mut Journal,
) -> Result<()> {
    let boot = current_boot_id(&system.root);
    let resumed = resume_point(stage, steps, boot.as_deref(), journal.state());
    if let Some(resumed) = &resumed {
        log::info!("{stage}: {resumed}");
    }

    journal.update(|state| {
        state.boot_id = boot;
        let record = state.stage_mut(stage);
        record.resumed = resumed.or(record.resumed.take());
        record.steps = steps
            .iter()
            .map(|step| step_record(record, step.name()))
            .collect();
    })?;

    for (index, step) in steps.iter().enumerate() {
        let position = StepPosition {
            index,
            step_count: steps.len(),
            name: step.name().to_owned(),
        };
        let observer = StepObserver::new(system);
        let result = observer.observe(step.name(), step.expected_duration(), |system| {
            run_step(stage, step.as_ref(), &position, &observer, system, journal)
        });
        if let Err(error) = result {
            let error = error.context(position);
            if ErrorClass::of(&error) == ErrorClass::Interrupted {
                // Somebody ended this run. Clear the boot id, or the next run would report a power
                // loss.
                journal.update(|state| state.boot_id = None)?;
                return Err(error);
            }

            log::info!("{stage} failed at {error:#}");
            journal.update(|state| {
                let record = state.stage_mut(stage);
                record.steps[index].progress = WorkProgress::Failed;
                record.progress = WorkProgress::Failed;
                record.reason = Some(format!("{error:#}"));
            })?;
            return Err(error);
        }
    }

    journal.update(|state| mark_stage_done(state.stage_mut(stage)))
}

/// Marks a stage as done after its last step.
pub fn mark_stage_done(stage: &mut journal::StageRecord) {
    let has_warnings = stage
        .steps
        .iter()
        .any(|step| step.progress == WorkProgress::Warning);
    stage.progress = if has_warnings {
        WorkProgress::Warning
    } else {
        WorkProgress::Done
    };
    stage.reason = None;
}

/// The journal's record of the step, or a new one.
fn step_record(stage: &journal::StageRecord, name: &str) -> journal::StepRecord {
    stage
        .steps
        .iter()
        .find(|step| step.name == name)
        .cloned()
        .unwrap_or_else(|| journal::StepRecord {
            name: name.to_owned(),
            progress: WorkProgress::Pending,
            warnings: Vec::new(),
        })
}

/// Where this run resumes an unfinished stage; `None` if it resumes nothing. `boot` is the current
/// boot.
fn resume_point(
    stage: &str,
    steps: &[Box<dyn Step + '_>],
    boot: Option<&str>,
    journal: &journal::JournalState,
) -> Option<ResumePoint> {
    // A stage that was only waiting starts again without being reported as resumed.
    let record = journal
        .stage(stage)
        .filter(|record| !record.progress.is_done() && record.progress != WorkProgress::Waiting)?;
    let is_done = |name: &str| {
        record
            .steps
            .iter()
            .any(|step| step.name == name && step.progress.is_done())
    };
    if record
        .steps
        .iter()
        .all(|step| step.progress == WorkProgress::Pending)
    {
        return None;
    }

    let next = steps.iter().position(|step| !is_done(step.name()))?;
    let cause = match (record.progress, boot, journal.boot_id.as_deref()) {
        (WorkProgress::Failed, ..) => ResumeCause::Failure,
        (_, Some(now), Some(then)) if now != then => ResumeCause::PowerLoss,
        _ => ResumeCause::Interruption,
    };
    Some(ResumePoint {
        step: next + 1,
        step_count: steps.len(),
        cause,
    })
}

fn run_step(
    stage: &str,
    step: &dyn Step,
    position: &StepPosition,
    observer: &StepObserver,
    system: &System,
    journal: &mut Journal,
) -> Result<()> {
    let index = position.index;
    failpoint::hit(&format!("step {} before", step.name()));

    let mut finding = step.check(system).context("looking what is to be done")?;
    if !finding.todo.is_empty() {
        log::info!("{position}");
        for sentence in &finding.todo {
            log::debug!("to do: {sentence}");
        }
        journal.update(|state| {
            let record = state.stage_mut(stage);
            record.progress = WorkProgress::Working;
            record.reason = None;
            record.steps[index].progress = WorkProgress::Working;
        })?;

        observer.set_todo(&finding.todo);
        let warnings = step.apply(system)?;
        finding = verify_applied(step, system)?;
        finding.warnings.extend(warnings);
        finding.warnings.dedup();
    }

    for warning in &finding.warnings {
        log::warn!("{warning}");
    }

    journal.update(|state| {
        let record = &mut state.stage_mut(stage).steps[index];
        record.progress = if finding.warnings.is_empty() {
            WorkProgress::Done
        } else {
            WorkProgress::Warning
        };
        record.warnings = finding.warnings;
    })?;
    failpoint::hit(&format!("step {} after", step.name()));
    Ok(())
}

/// Checks a step again after it was applied, because a command's exit code proves too little.
fn verify_applied(step: &dyn Step, system: &System) -> Result<StepFinding> {
    let finding = step.check(system).context("looking whether it is done")?;
    if let Some(first) = finding.todo.first() {
        bail!("it was applied without an error, but this is still to be done: {first}");
    }
    Ok(finding)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use cias_host::system::Sysroot;
    use cias_host::testing::{CapturedLog, Tree};
    use cias_platform::programs::Fake;

    use super::*;

    /// Makes a file; fails while `/broken` is there.
    struct TouchStep<'a> {
        name: &'static str,
        applied: &'a RefCell<Vec<&'static str>>,
    }

    impl Step for TouchStep<'_> {
        fn name(&self) -> &str {
            self.name
        }

        fn check(&self, system: &System) -> Result<StepFinding> {
            let mut finding = StepFinding::default();
            if !system.root.exists(self.name) {
                finding.todo.push(format!("make {}", self.name));
            }
            if self.name == "b" {
                finding.warnings.push("b is odd".into());
            }
            Ok(finding)
        }

        fn apply(&self, system: &System) -> Result<Vec<String>> {
            self.applied.borrow_mut().push(self.name);
            if self.name == "c" && system.root.exists("broken") {
                bail!("something is broken");
            }
            if self.name != "lazy" {
                std::fs::write(system.root.path(self.name), "")?;
            }
            Ok(Vec::new())
        }
    }

    fn run_touch_steps(root: &Sysroot, names: &[&'static str]) -> (Result<()>, Vec<&'static str>) {
        let applied = RefCell::new(Vec::new());
        let steps: Vec<Box<dyn Step + '_>> = names
            .iter()
            .map(|name| {
                Box::new(TouchStep {
                    name,
                    applied: &applied,
                }) as Box<dyn Step>
            })
            .collect();
        let runner = Fake::default();
        let system = System::new(root.clone(), &runner);
        let result = run_stage(
            "identity",
            &steps,
            &system,
            &mut Journal::open(root).unwrap(),
        );
        drop(steps);
        (result, applied.into_inner())
    }

    #[test]
    fn a_failed_stage_is_resumed_at_the_step_that_failed() {
        let log = CapturedLog::start();
        let tree = Tree::from_text("/broken = yes\n");
        let root = tree.root();
        let (result, applied) = run_touch_steps(&root, &["a", "b", "c", "d"]);
        assert_eq!(
            format!("{:#}", result.unwrap_err()),
            "step 3 of 4: c: something is broken"
        );
        assert_eq!(applied, ["a", "b", "c"]);
        let stage = journal::read(&root)
            .unwrap()
            .unwrap()
            .stage("identity")
            .unwrap()
            .clone();
        assert_eq!(
            stage.reason.as_deref(),
            Some("step 3 of 4: c: something is broken")
        );
        let progress: Vec<_> = stage.steps.iter().map(|step| step.progress).collect();
        assert_eq!(
            progress,
            [
                WorkProgress::Done,
                WorkProgress::Warning,
                WorkProgress::Failed,
                WorkProgress::Pending
            ]
        );

        std::fs::remove_file(root.path("broken")).unwrap();
        let (result, applied) = run_touch_steps(&root, &["a", "b", "c", "d"]);
        result.unwrap();
        assert_eq!(applied, ["c", "d"]);
        assert!(
            log.text()
                .contains("identity: resumed at step 3 of 4 after a failure")
        );
        let stage = journal::read(&root)
            .unwrap()
            .unwrap()
            .stage("identity")
            .unwrap()
            .clone();
        assert_eq!(
            (stage.progress, stage.reason),
            (WorkProgress::Warning, None)
        );
    }

    #[test]
    fn a_stage_that_only_waited_is_not_resumed() {
        let applied = RefCell::new(Vec::new());
        let steps: Vec<Box<dyn Step + '_>> = vec![Box::new(TouchStep {
            name: "a",
            applied: &applied,
        })];
        for (progress, is_resumed) in [(WorkProgress::Failed, true), (WorkProgress::Waiting, false)]
        {
            let mut journal = journal::JournalState::default();
            let record = journal.stage_mut("identity");
            record.progress = progress;
            record.steps = vec![journal::StepRecord {
                name: "a".into(),
                progress: WorkProgress::Working,
                warnings: vec![],
            }];
            assert_eq!(
                resume_point("identity", &steps, None, &journal).is_some(),
                is_resumed,
                "{progress:?}"
            );
        }
    }

    #[test]
    fn a_second_run_changes_nothing_not_even_the_journal() {
        use std::os::unix::fs::MetadataExt;
        let log = CapturedLog::start();
        let tree = Tree::from_text("");
        let root = tree.root();
        run_touch_steps(&root, &["a", "b"]).0.unwrap();
        let inode = |root: &Sysroot| {
            std::fs::metadata(root.path(journal::JOURNAL_FILE))
                .unwrap()
                .ino()
        };
        let before = inode(&root);
        let (result, applied) = run_touch_steps(&root, &["a", "b"]);
        result.unwrap();
        assert_eq!(applied, [""; 0]);
        assert_eq!(inode(&root), before);
        assert!(!log.text().contains("resumed"));
    }

    #[test]
    fn a_step_that_does_not_do_what_it_says_fails() {
        let tree = Tree::from_text("");
        let error = run_touch_steps(&tree.root(), &["lazy"]).0.unwrap_err();
        assert!(
            format!("{error:#}").contains("still to be done: make lazy"),
            "{error:#}"
        );
    }
}

//! Runs the steps of a stage. Each step is checked, applied, checked again and recorded in the
//! journal, so that the next boot resumes there after a power loss.

use std::fmt;

use anyhow::{Context, Result, bail};

use super::journal::{self, Cause, Journal, Progress, Resumed};
use super::step::{Finding, Step};
use crate::host::failpoint;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};

/// A random id that the kernel generates at each boot.
const BOOT: &str = "/proc/sys/kernel/random/boot_id";

pub fn boot(root: &Sysroot) -> Option<String> {
    root.text(BOOT).ok().map(|id| id.trim().to_owned())
}

/// A step and its position in its stage. [`run`] attaches this to a step's error as context, so
/// that callers can find the failed step with [`anyhow::Error::downcast_ref`].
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
pub fn run(
    stage: &str,
    steps: &[Box<dyn Step + '_>],
    system: &System,
    journal: &mut Journal,
) -> Result<()> {
    let boot = boot(&system.root);
    let resumed = resumed(stage, steps, boot.as_deref(), journal.state());
    if let Some(resumed) = &resumed {
        log::info!("{stage}: {resumed}");
    }

    journal.update(|state| {
        state.boot = boot;
        let record = state.stage_mut(stage);
        record.resumed = resumed.or(record.resumed.take());
        record.steps = steps
            .iter()
            .map(|step| recorded(record, step.name()))
            .collect();
    })?;

    for (index, step) in steps.iter().enumerate() {
        let position = StepPosition {
            index,
            step_count: steps.len(),
            name: step.name().to_owned(),
        };
        if let Err(error) = run_step(stage, step.as_ref(), &position, system, journal) {
            let error = error.context(position);
            if Class::of(&error) == Class::Interrupted {
                // Somebody ended this run. Clear the boot id, or the next run would report a power
                // loss.
                journal.update(|state| state.boot = None)?;
                return Err(error);
            }

            log::info!("{stage} failed at {error:#}");
            journal.update(|state| {
                let record = state.stage_mut(stage);
                record.steps[index].progress = Progress::Failed;
                record.progress = Progress::Failed;
                record.reason = Some(format!("{error:#}"));
            })?;
            return Err(error);
        }
    }

    journal.update(|state| finish(state.stage_mut(stage)))
}

/// Marks a stage as done after its last step.
pub fn finish(stage: &mut journal::Stage) {
    let has_warnings = stage
        .steps
        .iter()
        .any(|step| step.progress == Progress::Warning);
    stage.progress = if has_warnings {
        Progress::Warning
    } else {
        Progress::Done
    };
    stage.reason = None;
}

/// The journal's record of the step, or a new one.
fn recorded(stage: &journal::Stage, name: &str) -> journal::Step {
    stage
        .steps
        .iter()
        .find(|step| step.name == name)
        .cloned()
        .unwrap_or_else(|| journal::Step {
            name: name.to_owned(),
            progress: Progress::Pending,
            warnings: Vec::new(),
        })
}

/// Where this run resumes an unfinished stage; `None` if it resumes nothing. `boot` is the current
/// boot.
fn resumed(
    stage: &str,
    steps: &[Box<dyn Step + '_>],
    boot: Option<&str>,
    journal: &journal::State,
) -> Option<Resumed> {
    // A stage that was only waiting starts again without being reported as resumed.
    let record = journal
        .stage(stage)
        .filter(|record| !record.progress.is_done() && record.progress != Progress::Waiting)?;
    let is_done = |name: &str| {
        record
            .steps
            .iter()
            .any(|step| step.name == name && step.progress.is_done())
    };
    if record
        .steps
        .iter()
        .all(|step| step.progress == Progress::Pending)
    {
        return None;
    }

    let next = steps.iter().position(|step| !is_done(step.name()))?;
    let cause = match (record.progress, boot, journal.boot.as_deref()) {
        (Progress::Failed, ..) => Cause::Failure,
        (_, Some(now), Some(then)) if now != then => Cause::PowerLoss,
        _ => Cause::Interruption,
    };
    Some(Resumed {
        step: next + 1,
        of: steps.len(),
        cause,
    })
}

fn run_step(
    stage: &str,
    step: &dyn Step,
    position: &StepPosition,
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
            record.progress = Progress::Working;
            record.reason = None;
            record.steps[index].progress = Progress::Working;
        })?;

        let warnings = step.apply(system)?;
        finding = confirm(step, system)?;
        finding.warnings.extend(warnings);
        finding.warnings.dedup();
    }

    for warning in &finding.warnings {
        log::warn!("{warning}");
    }

    journal.update(|state| {
        let record = &mut state.stage_mut(stage).steps[index];
        record.progress = if finding.warnings.is_empty() {
            Progress::Done
        } else {
            Progress::Warning
        };
        record.warnings = finding.warnings;
    })?;
    failpoint::hit(&format!("step {} after", step.name()));
    Ok(())
}

/// Checks a step again after it was applied, because a command's exit code proves too little.
fn confirm(step: &dyn Step, system: &System) -> Result<Finding> {
    let finding = step.check(system).context("looking whether it is done")?;
    if let Some(first) = finding.todo.first() {
        bail!("it was applied without an error, but this is still to be done: {first}");
    }
    Ok(finding)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::host::system::Sysroot;
    use cias_host::testing::{CapturedLog, Tree};
    use cias_platform::programs::Fake;

    /// Makes a file; fails while `/broken` is there.
    struct Touch<'a> {
        name: &'static str,
        applied: &'a RefCell<Vec<&'static str>>,
    }

    impl Step for Touch<'_> {
        fn name(&self) -> &str {
            self.name
        }

        fn check(&self, system: &System) -> Result<Finding> {
            let mut finding = Finding::default();
            if !system.root.has(self.name) {
                finding.todo.push(format!("make {}", self.name));
            }
            if self.name == "b" {
                finding.warnings.push("b is odd".into());
            }
            Ok(finding)
        }

        fn apply(&self, system: &System) -> Result<Vec<String>> {
            self.applied.borrow_mut().push(self.name);
            if self.name == "c" && system.root.has("broken") {
                bail!("something is broken");
            }
            if self.name != "lazy" {
                std::fs::write(system.root.path(self.name), "")?;
            }
            Ok(Vec::new())
        }
    }

    fn go(root: &Sysroot, names: &[&'static str]) -> (Result<()>, Vec<&'static str>) {
        let applied = RefCell::new(Vec::new());
        let steps: Vec<Box<dyn Step + '_>> = names
            .iter()
            .map(|name| {
                Box::new(Touch {
                    name,
                    applied: &applied,
                }) as Box<dyn Step>
            })
            .collect();
        let runner = Fake::default();
        let system = System::new(root.clone(), &runner);
        let result = run(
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
        let (result, applied) = go(&root, &["a", "b", "c", "d"]);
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
                Progress::Done,
                Progress::Warning,
                Progress::Failed,
                Progress::Pending
            ]
        );

        std::fs::remove_file(root.path("broken")).unwrap();
        let (result, applied) = go(&root, &["a", "b", "c", "d"]);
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
        assert_eq!((stage.progress, stage.reason), (Progress::Warning, None));
    }

    #[test]
    fn a_stage_that_only_waited_is_not_resumed() {
        let applied = RefCell::new(Vec::new());
        let steps: Vec<Box<dyn Step + '_>> = vec![Box::new(Touch {
            name: "a",
            applied: &applied,
        })];
        for (progress, is_resumed) in [(Progress::Failed, true), (Progress::Waiting, false)] {
            let mut journal = journal::State::default();
            let record = journal.stage_mut("identity");
            record.progress = progress;
            record.steps = vec![journal::Step {
                name: "a".into(),
                progress: Progress::Working,
                warnings: vec![],
            }];
            assert_eq!(
                resumed("identity", &steps, None, &journal).is_some(),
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
        go(&root, &["a", "b"]).0.unwrap();
        let inode = |root: &Sysroot| std::fs::metadata(root.path(journal::FILE)).unwrap().ino();
        let before = inode(&root);
        let (result, applied) = go(&root, &["a", "b"]);
        result.unwrap();
        assert!(applied.is_empty());
        assert_eq!(inode(&root), before);
        assert!(!log.text().contains("resumed"));
    }

    #[test]
    fn a_step_that_does_not_do_what_it_says_fails() {
        let tree = Tree::from_text("");
        let error = go(&tree.root(), &["lazy"]).0.unwrap_err();
        assert!(
            format!("{error:#}").contains("still to be done: make lazy"),
            "{error:#}"
        );
    }
}

//! Runs CI's jobs within the time that CI has left, two at a time, and names those that were not
//! run.

pub mod list;
mod output;
pub(crate) mod schedule;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::outcome::ErrorClass;

use self::list::{CI_JOBS, CiJob, JobKind};
use self::schedule::RunningJob;
use crate::harness::install_run::PHASES_FILE;
use crate::phases::PhaseTimes;

/// How long [`prepare`] takes on a quick machine for the longer of its two simultaneous
/// installations.
const REFERENCE_INSTALL_TIME: Duration = Duration::from_mins(2);

/// How long a job may run past the end of the budget.
const OVERRUN_GRACE: Duration = Duration::from_mins(5);

/// Exit code of `timeout` for a command whose time was over.
const TIMED_OUT: i32 = 124;

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobOutcome {
    Passed,
    Failed,
    /// Stopped because its time was over, which says nothing about the program under test.
    OutOfTime,
}

/// A job counts as hung if it takes this many times longer than expected, plus [`OVERRUN_GRACE`].
const HANG_FACTOR: u32 = 3;

impl JobOutcome {
    fn classify(code: Option<i32>, took: Duration, expected: Duration) -> Self {
        match code {
            Some(0) => Self::Passed,
            _ if took > expected * HANG_FACTOR + OVERRUN_GRACE => Self::Failed,
            Some(code) if code == TIMED_OUT || code == ErrorClass::TryLater as i32 => {
                Self::OutOfTime
            }
            _ => Self::Failed,
        }
    }
}

/// Runs the list. A job is only started if it should end within `budget`.
pub fn run(budget: Duration) -> Result<()> {
    let start = Instant::now();
    let lab = std::env::current_exe().context("finding this program")?;
    let slowdown = prepare(&lab)?;
    eprintln!("lab: this machine takes {slowdown:.1} times as long as a quick one");

    let (sender, receiver) = mpsc::channel();
    let mut waiting = CI_JOBS.to_vec();
    let mut running = Vec::<(CiJob, Instant)>::new();
    let mut ended = Vec::new();
    let mut failures = Vec::new();

    loop {
        let left = budget.saturating_sub(start.elapsed());
        let running_jobs: Vec<RunningJob> = running
            .iter()
            .map(|(job, since)| RunningJob {
                job: *job,
                elapsed: since.elapsed(),
            })
            .collect();
        if let Some(index) = schedule::next_job(&waiting, &running_jobs, left, slowdown) {
            let job = waiting.remove(index);
            let mut command = job_command(&lab, &job, slowdown, left + OVERRUN_GRACE);
            let sender = sender.clone();
            eprintln!("lab: {} begins, {} s are left", job.name, left.as_secs());
            running.push((job, Instant::now()));
            // Sending only fails if this function has already returned with an error.
            std::thread::spawn(move || drop(sender.send((job, output::run(&mut command)))));
        } else if running.is_empty() {
            break;
        } else {
            let (job, result) = receiver.recv().context("waiting for a job")?;
            let (status, last_lines) = result.with_context(|| format!("running {}", job.name))?;
            let took = running
                .iter()
                .find(|(other, _)| *other == job)
                .map_or(Duration::ZERO, |(_, since)| since.elapsed());
            eprintln!("lab: {} has ended after {} s", job.name, took.as_secs());
            running.retain(|(other, _)| *other != job);

            let end = JobOutcome::classify(
                status.code(),
                took,
                schedule::expected_duration(&job, slowdown),
            );
            if end == JobOutcome::Failed {
                failures.push(format!(
                    "lab: the last lines of {}, which failed:\n{last_lines}",
                    job.name
                ));
            }
            ended.push((job, end));
        }
    }

    // The end of a long log is what people look at, and often all that is kept.
    for failure in failures {
        eprintln!("{failure}");
    }
    print_summary(&ended, &waiting)
}

/// Makes both images and installations, which shows how many times slower than a quick one this
/// machine is.
fn prepare(lab: &Path) -> Result<f64> {
    let spawn_prepare = |words: &[&str]| {
        Command::new(lab)
            .arg("prepare")
            .args(words)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
    };
    let both = [spawn_prepare(&["--services"]), spawn_prepare(&[])];

    let mut longest = REFERENCE_INSTALL_TIME;
    for child in both {
        let output = child
            .and_then(std::process::Child::wait_with_output)
            .context("running `lab prepare`")?;
        ensure!(
            output.status.success(),
            "`lab prepare` failed: its output is above"
        );

        let stdout =
            String::from_utf8(output.stdout).context("reading what `lab prepare` printed")?;
        // The directory comes last: after a new installation the table of its phases stands before
        // it.
        let directory = stdout
            .lines()
            .last()
            .context("`lab prepare` printed no directory")?;
        longest = longest.max(PhaseTimes::total_duration(
            &Path::new(directory).join(PHASES_FILE),
        )?);
    }
    Ok(longest.as_secs_f64() / REFERENCE_INSTALL_TIME.as_secs_f64())
}

fn job_command(lab: &Path, job: &CiJob, slower: f64, limit: Duration) -> Command {
    let seconds = limit.as_secs().to_string();
    let scenario_command = |arguments: &[&str]| {
        let mut command = Command::new(lab);
        command.arg("test").args(arguments);
        command.args(["--slower", &format!("{slower:.2}"), "--seconds", &seconds]);
        // A scenario that misses a deadline runs once more.
        command.env("CI", "1");
        command
    };
    let mut command = match job.kind {
        JobKind::Scenario => scenario_command(&[job.name]),
        JobKind::ScenarioOnPve9(name) => scenario_command(&[name, "--pve9"]),
        JobKind::Command(words) => {
            let mut command = Command::new("timeout");
            command.args(["--kill-after=10", &seconds]).args(words);
            command
        }
    };
    command.stdin(Stdio::null());
    command
}

/// Prints how the jobs ended, and fails if one of them failed.
fn print_summary(ended: &[(CiJob, JobOutcome)], waiting: &[CiJob]) -> Result<()> {
    let names = |end: JobOutcome| -> Vec<&str> {
        ended
            .iter()
            .filter(|(_, found)| *found == end)
            .map(|(job, _)| job.name)
            .collect()
    };
    let failed = names(JobOutcome::Failed);
    let cut = names(JobOutcome::OutOfTime);
    let not_begun: Vec<&str> = waiting.iter().map(|job| job.name).collect();

    for (what, jobs) in [
        ("not run", &not_begun),
        ("begun, and not run to the end", &cut),
    ] {
        if !jobs.is_empty() {
            println!("lab: {what} for lack of time: {}", jobs.join(", "));
        }
    }
    let skipped = not_begun.len() + cut.len();
    println!(
        "{} passed, {} failed, {skipped} skipped",
        names(JobOutcome::Passed).len(),
        failed.len()
    );
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_ended_by_itself_tells_about_the_program() {
        let minutes = Duration::from_mins;
        for (code, took, wanted) in [
            (Some(0), 50, JobOutcome::Passed),
            (Some(1), 5, JobOutcome::Failed),
            (Some(6), 20, JobOutcome::OutOfTime),
            (Some(124), 20, JobOutcome::OutOfTime),
            (Some(124), 50, JobOutcome::Failed),
            (None, 5, JobOutcome::Failed),
        ] {
            assert_eq!(
                JobOutcome::classify(code, minutes(took), minutes(10)),
                wanted,
                "{code:?}"
            );
        }
    }

    #[test]
    fn one_failure_fails_all_and_lack_of_time_does_not() {
        let jobs = |ends: &[JobOutcome]| -> Vec<(CiJob, JobOutcome)> {
            CI_JOBS.iter().copied().zip(ends.iter().copied()).collect()
        };
        assert!(
            print_summary(
                &jobs(&[JobOutcome::Passed, JobOutcome::OutOfTime]),
                &CI_JOBS[2..]
            )
            .is_ok()
        );
        let error = print_summary(&jobs(&[JobOutcome::Passed, JobOutcome::Failed]), &[])
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(CI_JOBS[1].name) && !error.contains(CI_JOBS[0].name),
            "{error}"
        );
    }
}

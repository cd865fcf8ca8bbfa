//! Runs CI's jobs within the time that CI has left, two at a time, and names those that were not
//! run.

pub mod list;
pub mod order;
mod output;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::outcome::ErrorClass;

use self::list::{Job, LIST, Work};
use self::order::Running;
use crate::phases::Phases;
use crate::scenario::install_run::PHASES;

/// How long [`prepare`] takes on a quick machine for the longer of its two simultaneous
/// installations.
const INSTALLATION: Duration = Duration::from_mins(2);

/// How long a job may run past the end of the budget.
const GRACE: Duration = Duration::from_mins(5);

/// Exit code of `timeout` for a command whose time was over.
const TIMED_OUT: i32 = 124;

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Passed,
    Failed,
    /// Stopped because its time was over, which says nothing about the program under test.
    Cut,
}

/// A job counts as hung if it takes this many times longer than expected, plus [`GRACE`].
const HANGS: u32 = 3;

impl End {
    fn of(code: Option<i32>, took: Duration, expected: Duration) -> Self {
        match code {
            Some(0) => Self::Passed,
            _ if took > expected * HANGS + GRACE => Self::Failed,
            Some(code) if code == TIMED_OUT || code == ErrorClass::TryLater as i32 => Self::Cut,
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
    let mut waiting = LIST.to_vec();
    let mut running = Vec::<(Job, Instant)>::new();
    let mut ended = Vec::new();
    let mut failures = Vec::new();

    loop {
        let left = budget.saturating_sub(start.elapsed());
        let running_jobs: Vec<Running> = running
            .iter()
            .map(|(job, since)| Running {
                job: *job,
                since: since.elapsed(),
            })
            .collect();
        if let Some(index) = order::next(&waiting, &running_jobs, left, slowdown) {
            let job = waiting.remove(index);
            let mut command = command(&lab, &job, slowdown, left + GRACE);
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

            let end = End::of(status.code(), took, order::expected(&job, slowdown));
            if end == End::Failed {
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
    conclude(&ended, &waiting)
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

    let mut longest = INSTALLATION;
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
        longest = longest.max(Phases::length(&Path::new(directory).join(PHASES))?);
    }
    Ok(longest.as_secs_f64() / INSTALLATION.as_secs_f64())
}

fn command(lab: &Path, job: &Job, slower: f64, limit: Duration) -> Command {
    let seconds = limit.as_secs().to_string();
    let mut command = match job.work {
        Work::Scenario => {
            let mut command = Command::new(lab);
            command.args([
                "test",
                job.name,
                "--slower",
                &format!("{slower:.2}"),
                "--seconds",
                &seconds,
            ]);
            // A scenario that misses a deadline runs once more.
            command.env("CI", "1");
            command
        }
        Work::Command(words) => {
            let mut command = Command::new("timeout");
            command.args(["--kill-after=10", &seconds]).args(words);
            command
        }
    };
    command.stdin(Stdio::null());
    command
}

/// Prints how the jobs ended, and fails if one of them failed.
fn conclude(ended: &[(Job, End)], waiting: &[Job]) -> Result<()> {
    let names = |end: End| -> Vec<&str> {
        ended
            .iter()
            .filter(|(_, found)| *found == end)
            .map(|(job, _)| job.name)
            .collect()
    };
    let failed = names(End::Failed);
    let cut = names(End::Cut);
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
        names(End::Passed).len(),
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
            (Some(0), 50, End::Passed),
            (Some(1), 5, End::Failed),
            (Some(6), 20, End::Cut),
            (Some(124), 20, End::Cut),
            (Some(124), 50, End::Failed),
            (None, 5, End::Failed),
        ] {
            assert_eq!(
                End::of(code, minutes(took), minutes(10)),
                wanted,
                "{code:?}"
            );
        }
    }

    #[test]
    fn one_failure_fails_all_and_lack_of_time_does_not() {
        let jobs = |ends: &[End]| -> Vec<(Job, End)> {
            LIST.iter().copied().zip(ends.iter().copied()).collect()
        };
        assert!(conclude(&jobs(&[End::Passed, End::Cut]), &LIST[2..]).is_ok());
        let error = conclude(&jobs(&[End::Passed, End::Failed]), &[])
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(LIST[1].name) && !error.contains(LIST[0].name),
            "{error}"
        );
    }
}

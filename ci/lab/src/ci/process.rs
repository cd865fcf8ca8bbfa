//! Starts a job with a time limit and a log file, and finds out how it has ended.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::job::CiJob;
use super::results::{JobOutcome, JobResult};
use super::revision::Revision;
use super::schedule::Occupancy;
use crate::backends::cgroup::ControlGroup;

/// How long a job may run past the end of the budget.
const OVERRUN_GRACE: Duration = Duration::from_mins(5);

/// A job counts as hung if it takes this many times longer than expected, plus [`OVERRUN_GRACE`].
const HANG_FACTOR: u32 = 3;

/// Exit code of `timeout` for a command whose time was over.
const TIMED_OUT: i32 = 124;

/// How much of a failed job's log is shown.
const SHOWN_LINES: usize = 220;

/// Joins the control group `$0`, and runs the other arguments.
const RUN_IN_GROUP: &str = "echo $$ >\"$0/cgroup.procs\" && exec \"$@\"";

/// When a job is stopped, and what that means.
fn time_limit(job: &CiJob, slowdown: f64, left: Duration) -> (Duration, JobOutcome) {
    let until_hung = job.cold_duration(slowdown) * HANG_FACTOR;
    if job.is_core || until_hung <= left {
        (until_hung + OVERRUN_GRACE, JobOutcome::Hung)
    } else {
        (left + OVERRUN_GRACE, JobOutcome::OutOfTime)
    }
}

/// A job that has been started.
pub(super) struct JobProcess {
    job: CiJob,
    child: Child,
    /// Counts the processor time, also of servers that are killed and never waited for.
    control_group: ControlGroup,
    slowdown: f64,
    log: PathBuf,
    started_at: Instant,
    outcome_at_limit: JobOutcome,
}

impl JobProcess {
    /// Starts `job`, with its log in `directory`. The job ends with the calling thread, so Ctrl-C
    /// reaches it although `timeout` leaves our process group.
    pub(super) fn start(
        job: CiJob,
        directory: &Path,
        slowdown: f64,
        left: Duration,
    ) -> Result<Self> {
        let log = directory.join(format!("{}.log", job.name));
        let output = File::create(&log).with_context(|| format!("writing {}", log.display()))?;
        let (limit, outcome_at_limit) = time_limit(&job, slowdown, left);

        let control_group = ControlGroup::new()?;
        let child = Command::new("sh")
            .args(["-c", RUN_IN_GROUP])
            .arg(control_group.directory())
            .args([
                "setpriv",
                "--pdeathsig",
                "TERM",
                "timeout",
                "--kill-after=10",
            ])
            .arg(limit.as_secs().to_string())
            .args(["bash", "-xc", &job.command])
            .env("LAB", super::lab_program()?)
            .env("SLOWER", format!("{slowdown:.2}"))
            // An emulated server that misses a deadline gets a second attempt.
            .env("CI", "1")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("starting {}", job.name))?;
        Ok(Self {
            job,
            child,
            control_group,
            slowdown,
            log,
            started_at: Instant::now(),
            outcome_at_limit,
        })
    }

    pub(super) fn occupancy(&self) -> Occupancy {
        let expected = self.job.expected_duration(self.slowdown);
        Occupancy {
            size: self.job.size,
            remaining: expected.saturating_sub(self.started_at.elapsed()),
        }
    }

    /// How the job has ended; `None` while it runs.
    pub(super) fn poll(&mut self, revision: &Revision) -> Result<Option<JobResult>> {
        let Some(status) = self.child.try_wait()? else {
            return Ok(None);
        };
        let outcome = match status.code() {
            Some(0) if self.read_log()?.contains("\nFLAKY ") => JobOutcome::Flaky,
            Some(0) => JobOutcome::Passed,
            Some(TIMED_OUT) => self.outcome_at_limit,
            _ => JobOutcome::Failed,
        };
        Ok(Some(JobResult {
            name: self.job.name.clone(),
            outcome,
            revision: revision.clone(),
            ended_at: cias_host::clock::unix_now(),
            seconds: self.started_at.elapsed().as_secs().try_into()?,
            cpu_seconds: self.control_group.cpu_time()?.as_secs().try_into()?,
            slowdown: (self.slowdown * 100.0).round() / 100.0,
        }))
    }

    /// The end of the job's log, below a line that names the file. It is indented, so that
    /// `ci/totals.awk` does not count its results again.
    pub(super) fn end_of_log(&self) -> Result<String> {
        let log = self.read_log()?;
        let lines: Vec<&str> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n  ");
        Ok(format!("lab: the end of {}:\n  {end}", self.log.display()))
    }

    fn read_log(&self) -> Result<String> {
        let bytes =
            fs::read(&self.log).with_context(|| format!("reading {}", self.log.display()))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::job::JobSize;
    use crate::wait;

    fn job(command: &str, is_core: bool) -> CiJob {
        CiJob {
            name: "example".to_owned(),
            command: command.to_owned(),
            size: JobSize::OneProcessor,
            seconds: 60,
            measured: None,
            is_core,
        }
    }

    #[test]
    fn only_the_end_of_the_budget_excuses_a_job_and_never_one_of_the_core() {
        for (is_core, left, limit, outcome) in [
            (false, 1, 6, JobOutcome::OutOfTime),
            (false, 30, 8, JobOutcome::Hung),
            (true, 0, 8, JobOutcome::Hung),
        ] {
            assert_eq!(
                time_limit(&job("", is_core), 1.0, Duration::from_mins(left)),
                (Duration::from_mins(limit), outcome)
            );
        }
    }

    #[test]
    fn the_processor_time_of_an_orphan_is_counted() {
        cias_host::needs_root!();
        let directory = tempfile::tempdir().unwrap();
        let job = job("(ulimit -t 2; sh -c 'while :; do :; done' &) | cat", false);
        let mut process = JobProcess::start(job, directory.path(), 1.0, Duration::MAX).unwrap();
        let result = wait::until(Duration::from_mins(5), || {
            process.poll(&Revision::default())
        });
        assert!(result.unwrap().unwrap().cpu_seconds >= 1);
    }

    #[test]
    fn the_outcome_and_the_end_of_the_log_are_reported() {
        cias_host::needs_root!();
        let directory = tempfile::tempdir().unwrap();
        for (command, outcome) in [
            ("seq 400", JobOutcome::Passed),
            ("echo FLAKY example; seq 400", JobOutcome::Flaky),
            ("seq 400 >&2; exit 6", JobOutcome::Failed),
        ] {
            let mut process =
                JobProcess::start(job(command, false), directory.path(), 1.0, Duration::MAX)
                    .unwrap();
            let result = wait::until(Duration::from_mins(1), || {
                process.poll(&Revision::default())
            });
            assert_eq!(result.unwrap().unwrap().outcome, outcome);

            let end = process.end_of_log().unwrap();
            assert!(end.contains(" 400") && !end.contains(" 50\n"), "{end}");
        }
    }
}

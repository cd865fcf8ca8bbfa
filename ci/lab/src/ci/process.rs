//! Starts a job with a time limit and a log file, and finds out how it has ended.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::job::{CiJob, JobSize};
use super::list::CORE;
use super::results::{JobOutcome, JobResult};
use super::revision::Revision;
use crate::backends::cgroup::ControlGroup;

/// How long a quick machine may need to fill a job's caches, such as a saved cluster.
const CACHE_FILL_TIME: Duration = Duration::from_mins(5);

/// Outside the core, a job may first have to compile the released programs and ZFS's kernel module.
const COMPILE_TIME: Duration = Duration::from_mins(20);

/// A job counts as hung if it takes this many times longer than expected, plus the times above.
const HANG_FACTOR: u32 = 3;

/// Exit code of `timeout` for a command whose time was over.
const TIMED_OUT: i32 = 124;

/// How much of a failed job's log is shown.
const SHOWN_LINES: usize = 220;

/// Joins the control group `$0`, and runs the other arguments.
const RUN_IN_GROUP: &str = "echo $$ >\"$0/cgroup.procs\" && exec \"$@\"";

/// When a job is stopped, and what that means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeLimit {
    duration: Duration,
    outcome: JobOutcome,
}

impl TimeLimit {
    /// The limit of the job `name` of the `expected` duration, with so much of the budget `left`.
    pub(super) fn new(name: &str, expected: Duration, left: Duration, slowdown: f64) -> Self {
        let mut preparation = CACHE_FILL_TIME;
        if !CORE.contains(&name) {
            preparation += COMPILE_TIME;
        }

        let until_hung = expected * HANG_FACTOR + preparation.mul_f64(slowdown);
        let (duration, outcome) = if until_hung <= left {
            (until_hung, JobOutcome::Hung)
        } else {
            (left, JobOutcome::OutOfTime)
        };
        Self { duration, outcome }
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
        limit: TimeLimit,
    ) -> Result<Self> {
        let log = directory.join(format!("{}.log", job.name));
        let output = File::create(&log).with_context(|| format!("writing {}", log.display()))?;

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
            .arg(limit.duration.as_secs_f64().to_string())
            .args(["bash", "-xc", &job.command])
            .env("LAB", super::lab_program()?)
            .env("SLOWER", format!("{slowdown:.2}"))
            // An emulated server that misses a deadline gets a second attempt.
            .env("CI", "1")
            .env("CIAS_FORBID_SKIPS", "1")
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
            outcome_at_limit: limit.outcome,
        })
    }

    pub(super) fn size(&self) -> JobSize {
        self.job.size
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
    use crate::wait;

    const AMPLE_TIME: TimeLimit = TimeLimit {
        duration: Duration::from_hours(1),
        outcome: JobOutcome::Hung,
    };

    fn job(command: &str) -> CiJob {
        CiJob::new("example", JobSize::OneProcessor, command)
    }

    #[test]
    fn only_the_end_of_the_budget_excuses_a_job() {
        for (name, left, limit, outcome) in [
            (CORE[0], 2, 2, JobOutcome::OutOfTime),
            (CORE[0], 30, 8, JobOutcome::Hung),
            ("other", 30, 28, JobOutcome::Hung),
        ] {
            let duration = Duration::from_mins(limit);
            assert_eq!(
                TimeLimit::new(name, Duration::from_mins(1), Duration::from_mins(left), 1.0),
                TimeLimit { duration, outcome }
            );
        }
    }

    #[test]
    fn the_processor_time_of_an_orphan_is_counted() {
        cias_host::needs_root!();
        let directory = tempfile::tempdir().unwrap();
        let job = job("(ulimit -t 2; sh -c 'while :; do :; done' &) | cat");
        let mut process = JobProcess::start(job, directory.path(), 1.0, AMPLE_TIME).unwrap();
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
                JobProcess::start(job(command), directory.path(), 1.0, AMPLE_TIME).unwrap();
            let result = wait::until(Duration::from_mins(1), || {
                process.poll(&Revision::default())
            });
            assert_eq!(result.unwrap().unwrap().outcome, outcome);

            let end = process.end_of_log().unwrap();
            assert!(end.contains(" 400") && !end.contains(" 50\n"), "{end}");
        }
    }
}

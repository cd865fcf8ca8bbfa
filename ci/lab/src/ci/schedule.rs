//! Chooses the next job by its value and by the time that is left. Pure.

use std::time::Duration;

use super::list::CiJob;

/// How many jobs run at a time: one for each processor of CI's machines.
const MAX_PARALLEL_JOBS: usize = 2;

/// A job that is running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunningJob {
    pub(crate) job: CiJob,
    /// How long the job has been running.
    pub(crate) elapsed: Duration,
}

/// How long a job takes on a machine that is so many times slower than a quick one.
pub(crate) fn expected_duration(job: &CiJob, slower: f64) -> Duration {
    Duration::from_secs(job.seconds.into()).mul_f64(slower)
}

/// The index in `waiting` of the job to start now, if any: the first that fits into the time left.
/// If that one needs the whole machine while another job still runs, a job that ends before the
/// running one goes first.
pub(crate) fn next_job(
    waiting: &[CiJob],
    running: &[RunningJob],
    left: Duration,
    slower: f64,
) -> Option<usize> {
    if running.len() >= MAX_PARALLEL_JOBS || running.iter().any(|running| running.job.runs_alone) {
        return None;
    }

    let is_ready = |job: &CiJob| waiting.iter().all(|other| Some(other.name) != job.after);
    let fits = |job: &CiJob| is_ready(job) && expected_duration(job, slower) <= left;
    let first = waiting.iter().position(fits)?;
    let Some(other) = running.first() else {
        return Some(first);
    };
    if !waiting[first].runs_alone {
        return Some(first);
    }

    let meanwhile = expected_duration(&other.job, slower).saturating_sub(other.elapsed);
    waiting
        .iter()
        .position(|job| !job.runs_alone && fits(job) && expected_duration(job, slower) <= meanwhile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::list::{CI_JOBS, JobKind};

    fn job(name: &'static str, seconds: u32, alone: bool) -> CiJob {
        CiJob {
            name,
            kind: JobKind::Scenario,
            seconds,
            runs_alone: alone,
            after: None,
        }
    }

    #[test]
    fn the_first_that_has_time_enough_comes_next() {
        let waiting = [
            job("long", 100, false),
            job("whole", 50, true),
            job("short", 10, false),
        ];
        let beside = |seconds, since, alone| RunningJob {
            job: job("other", seconds, alone),
            elapsed: Duration::from_secs(since),
        };
        for (what, running, left, slower, wanted) in [
            ("time for all", vec![], 100, 1.0, Some(0)),
            ("on a slower machine", vec![], 100, 2.0, Some(1)),
            ("time for the last", vec![], 20, 2.0, Some(2)),
            ("no time", vec![], 9, 1.0, None),
            (
                "beside another one",
                vec![beside(20, 0, false)],
                100,
                1.0,
                Some(0),
            ),
            (
                "all lanes are taken",
                vec![beside(20, 0, false); 2],
                100,
                1.0,
                None,
            ),
            (
                "beside one that needs the machine",
                vec![beside(20, 0, true)],
                100,
                1.0,
                None,
            ),
            (
                "while the machine is awaited",
                vec![beside(20, 5, false)],
                60,
                1.0,
                Some(2),
            ),
            (
                "while it is awaited for a moment",
                vec![beside(20, 15, false)],
                60,
                1.0,
                None,
            ),
        ] {
            assert_eq!(
                next_job(&waiting, &running, Duration::from_secs(left), slower),
                wanted,
                "{what}"
            );
        }
    }

    #[test]
    fn a_job_is_not_begun_before_the_one_that_it_goes_on_from() {
        let both = [
            job("forms", 100, true),
            CiJob {
                after: Some("forms"),
                ..job("goes on", 10, true)
            },
        ];
        for (waiting, wanted) in [(&both[..], None), (&both[1..], Some(0))] {
            assert_eq!(
                next_job(waiting, &[], Duration::from_secs(50), 1.0),
                wanted,
                "{waiting:?}"
            );
        }
    }

    /// Simulates CI's own list with the expected times: which jobs run, and when the last one ends.
    fn run(slower: f64, seconds: u64) -> (Vec<&'static str>, Duration) {
        let budget = Duration::from_secs(seconds);
        let mut now = Duration::ZERO;
        let mut waiting = CI_JOBS.to_vec();
        let mut running = Vec::<RunningJob>::new();
        let mut ran = Vec::new();
        loop {
            while let Some(index) = next_job(&waiting, &running, budget.saturating_sub(now), slower)
            {
                let job = waiting.remove(index);
                ran.push(job.name);
                running.push(RunningJob {
                    job,
                    elapsed: Duration::ZERO,
                });
            }
            let rest = |running: &RunningJob| {
                expected_duration(&running.job, slower).saturating_sub(running.elapsed)
            };
            let Some(step) = running.iter().map(rest).min() else {
                return (ran, now);
            };
            now += step;
            for running in &mut running {
                running.elapsed += step;
            }
            running.retain(|running| !rest(running).is_zero());
        }
    }

    #[test]
    fn a_quick_machine_runs_all_and_a_slow_one_what_is_worth_most() {
        // Of CI's 70 minutes, builds and tests take about 15 on a quick machine, and half of that on
        // one that is twice as quick.
        assert_eq!(run(0.5, 62 * 60).0.len(), CI_JOBS.len());
        let most = [
            "old target",
            "master-dies",
            "cluster-forms on 9",
            "pve9-install",
            "master-cut-off",
            "master-dies on 9",
            "remove-dead",
            "remove-dead on 9",
            "database-corrupt",
            "three-nodes",
        ];
        for (slower, minutes, first) in [(1.0, 55, 10), (1.4, 47, 9), (2.0, 35, 2), (3.0, 20, 1)] {
            let (some, end) = run(slower, minutes * 60);
            assert!(
                some.len() < CI_JOBS.len() && most[..first].iter().all(|name| some.contains(name)),
                "{some:?}"
            );
            assert!(end <= Duration::from_mins(minutes), "{end:?}");
        }
    }
}

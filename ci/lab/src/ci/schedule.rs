//! Puts the jobs in order, and chooses the next by the free processors and the time left. Pure.

use std::cmp::Reverse;
use std::time::Duration;

use super::job::{CiJob, JobSize, MACHINE_CAPACITY};
use super::list::{AFTER_CORE, CORE};
use super::results::{JobHistory, JobOutcome};
use crate::cache;

pub(super) const SECONDS_PER_DAY: u64 = 86_400;

/// How long after the budget's end a job of the core may be expected to end. A very slow machine
/// must end with a table, and not be stopped by its CI service.
const CORE_EXTENSION: Duration = Duration::from_mins(12);

/// Why a job is due, the most urgent reason first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Failed,
    NeverRun,
    /// The time of the last pass, in seconds since 1970.
    PassedAt(u64),
}

impl Urgency {
    fn of(job: &CiJob, history: &JobHistory) -> Self {
        match history.last_result(&job.name) {
            None => Self::NeverRun,
            Some(last) if last.outcome == JobOutcome::Passed => Self::PassedAt(last.ended_at),
            Some(_) => Self::Failed,
        }
    }

    /// Makes the passes of one period of so many seconds equal.
    fn rounded_to(self, period: u64) -> Self {
        match self {
            Self::PassedAt(time) => Self::PassedAt(time - time % period),
            other => other,
        }
    }
}

/// The core and its checks come first, then the jobs that have failed, then those that have waited
/// longest. `seed` shuffles the jobs of one day, because a machine that keeps no results would
/// otherwise always run the same ones.
pub(super) fn sort_for_budget(jobs: &mut [CiJob], history: &JobHistory, seed: &str) {
    jobs.sort_by_cached_key(|job| {
        let fixed_position = CORE
            .iter()
            .chain(AFTER_CORE)
            .position(|name| *name == job.name);
        (
            fixed_position.unwrap_or(usize::MAX),
            Urgency::of(job, history).rounded_to(SECONDS_PER_DAY),
            cache::key(&[seed.as_bytes(), job.name.as_bytes()]),
        )
    });
}

/// The jobs that have failed come first, then those that have waited longest. The jobs of one hour
/// are grouped by size, because processors idle while a large job waits for small ones to end.
pub(super) fn sort_for_full_run(jobs: &mut [CiJob], history: &JobHistory) {
    jobs.sort_by_key(|job| {
        let urgency = Urgency::of(job, history).rounded_to(3600);
        (urgency, job.size, Reverse(job.expected_duration(1.0)))
    });
}

/// The part of the machine that a running job takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Occupancy {
    pub(super) size: JobSize,
    /// How much longer the job is expected to run.
    pub(super) remaining: Duration,
}

/// What remains of a run's budget.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeLeft {
    pub(super) for_all: Duration,
    for_core: Duration,
}

impl TimeLeft {
    pub(super) fn of(budget: Duration, spent: Duration) -> Self {
        Self {
            for_all: budget.saturating_sub(spent),
            for_core: budget.saturating_add(CORE_EXTENSION).saturating_sub(spent),
        }
    }

    fn suffices_for(self, job: &CiJob, slowdown: f64) -> bool {
        let left = if job.is_core {
            self.for_core
        } else {
            self.for_all
        };
        job.expected_duration(slowdown) <= left
    }
}

/// The index in `waiting` of the job to start now, if any: the first that fits into the time left.
/// While that one waits for processors, others may run that do not delay it.
pub(super) fn next_job(
    waiting: &[CiJob],
    running: &[Occupancy],
    left: TimeLeft,
    slowdown: f64,
) -> Option<usize> {
    let has_room_beside = |job: &CiJob, others: &[Occupancy]| {
        let load: f64 = others.iter().map(|other| other.size.load(slowdown)).sum();
        load + job.size.load(slowdown) <= MACHINE_CAPACITY
    };

    let first = waiting
        .iter()
        .position(|job| left.suffices_for(job, slowdown))?;
    if has_room_beside(&waiting[first], running) {
        return Some(first);
    }

    let mut staying = running.to_vec();
    staying.sort_by_key(|other| other.remaining);
    let mut delay = Duration::ZERO;
    while !has_room_beside(&waiting[first], &staying) {
        delay = staying.remove(0).remaining;
    }
    waiting.iter().position(|job| {
        has_room_beside(job, running) && job.expected_duration(slowdown) <= delay.min(left.for_all)
    })
}

/// Simulates a run with the expected times: which jobs run, and when the last one ends.
pub(super) fn simulate(
    mut waiting: Vec<CiJob>,
    slowdown: f64,
    budget: Duration,
) -> (Vec<String>, Duration) {
    let mut now = Duration::ZERO;
    let mut running = Vec::new();
    let mut started = Vec::new();
    loop {
        let left = TimeLeft::of(budget, now);
        while let Some(index) = next_job(&waiting, &running, left, slowdown) {
            let job = waiting.remove(index);
            running.push(Occupancy {
                size: job.size,
                remaining: job.expected_duration(slowdown),
            });
            started.push(job.name);
        }

        let Some(step) = running.iter().map(|job| job.remaining).min() else {
            return (started, now);
        };
        now += step;
        for job in &mut running {
            job.remaining -= step;
        }
        running.retain(|job| !job.remaining.is_zero());
    }
}

#[cfg(test)]
mod tests {
    use super::JobSize::{Containers, OneProcessor, WholeMachine};
    use super::*;
    use crate::ci::list::{RELEASE_JOBS, all_jobs, job};
    use crate::ci::results::tests::result_on_day;

    #[test]
    fn the_first_job_with_enough_time_and_processors_comes_next() {
        let waiting = [(OneProcessor, 100), (WholeMachine, 50), (Containers, 10)]
            .map(|(size, seconds)| job("", size, seconds, String::new()));
        let busy = |count, seconds| {
            let remaining = Duration::from_secs(seconds);
            let size = OneProcessor;
            vec![Occupancy { size, remaining }; count]
        };

        for (what, running, left, slowdown, wanted) in [
            ("time for all", vec![], 100, 1.0, Some(0)),
            ("a slower machine", vec![], 100, 2.0, Some(1)),
            ("no time", vec![], 9, 1.0, None),
            ("beside another job", busy(1, 20), 100, 1.0, Some(0)),
            ("no free processor", busy(2, 20), 100, 1.0, None),
            ("a gap is filled", busy(1, 15), 60, 1.0, Some(2)),
            ("the gap is too short", busy(1, 5), 60, 1.0, None),
        ] {
            let left = TimeLeft::of(Duration::from_secs(left), Duration::ZERO);
            let found = next_job(&waiting, &running, left, slowdown);
            assert_eq!(found, wanted, "{what}");
        }
    }

    /// The jobs among which a run with a budget chooses.
    fn routine_jobs() -> Vec<CiJob> {
        let mut jobs = all_jobs();
        jobs.retain(|job| !RELEASE_JOBS.contains(&job.name.as_str()));
        jobs
    }

    fn budget_order(history: &JobHistory, seed: &str) -> Vec<CiJob> {
        let mut jobs = routine_jobs();
        sort_for_budget(&mut jobs, history, seed);
        jobs
    }

    #[test]
    fn the_core_runs_beyond_the_budget() {
        let jobs = budget_order(&JobHistory::default(), "");
        assert_eq!(simulate(jobs, 1.0, Duration::from_secs(1)).0, CORE);
    }

    #[test]
    fn a_slow_machine_ends_within_the_extension() {
        let budget = Duration::from_mins(2);
        let jobs = budget_order(&JobHistory::default(), "");
        let (started, end) = simulate(jobs, 3.0, budget);
        assert_eq!(started[0], CORE[0]);
        assert!(end <= budget + CORE_EXTENSION, "it took {end:?}");
    }

    #[test]
    fn a_full_run_has_every_job_once() {
        assert_eq!(
            simulate(all_jobs(), 1.0, Duration::MAX).0.len(),
            all_jobs().len()
        );
    }

    #[test]
    fn failed_jobs_come_first_and_then_the_oldest() {
        let mut history = JobHistory::default();
        history.add(result_on_day("recent", JobOutcome::Passed, 2));
        history.add(result_on_day("old", JobOutcome::Passed, 1));
        history.add(result_on_day("failed", JobOutcome::Failed, 3));
        let mut full =
            ["recent", "old", "new", "failed"].map(|name| job(name, Containers, 1, String::new()));
        let mut limited = full.clone();

        sort_for_full_run(&mut full, &history);
        sort_for_budget(&mut limited, &history, "");
        for jobs in [full, limited] {
            assert_eq!(jobs.map(|job| job.name), ["failed", "new", "old", "recent"]);
        }
    }

    #[test]
    fn a_machine_without_results_runs_other_jobs_on_another_day() {
        let history = JobHistory::default();
        assert_ne!(
            budget_order(&history, "2027-01-01"),
            budget_order(&history, "2027-01-02")
        );
    }

    #[test]
    fn successive_runs_keep_the_budget_and_reach_every_routine_job() {
        let budget = Duration::from_mins(55);
        let mut history = JobHistory::default();
        for day in 0..20 {
            let (started, end) = simulate(budget_order(&history, ""), 1.0, budget);
            assert!(end <= budget, "day {day} took {end:?}");
            for name in started {
                history.add(result_on_day(&name, JobOutcome::Passed, day));
            }
        }
        for job in routine_jobs() {
            assert!(history.last_result(&job.name).is_some(), "{}", job.name);
        }
    }
}

//! Chooses the jobs of a run and their order. Pure.

use std::collections::BTreeSet;

use super::job::{CiJob, JobSize, MACHINE_CAPACITY};
use super::list::{CORE, RELEASE_JOBS};
use super::results::{JobHistory, JobOutcome};
use crate::cache;

pub(super) const SECONDS_PER_DAY: u64 = 86_400;

/// How many jobs of the rotation follow the core.
const ROTATION_JOBS_PER_RUN: usize = 4;

/// Why a job is due, the most urgent reason first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Failed,
    NeverRun,
    /// The day of the last pass, counted from 1970.
    PassedOn(u64),
}

impl Urgency {
    fn of(job: &CiJob, history: &JobHistory) -> Self {
        match history.last_result(&job.name) {
            None => Self::NeverRun,
            Some(last) if last.outcome == JobOutcome::Passed => {
                Self::PassedOn(last.ended_at / SECONDS_PER_DAY)
            }
            Some(_) => Self::Failed,
        }
    }
}

/// The most urgent job of each subject, in the order of urgency. `seed` shuffles the jobs of one
/// day, because a machine that keeps no results would otherwise always run the same ones.
pub(super) fn one_per_subject(
    mut jobs: Vec<CiJob>,
    history: &JobHistory,
    seed: &str,
) -> Vec<CiJob> {
    jobs.sort_by_cached_key(|job| {
        let lot = cache::key(&[seed.as_bytes(), job.name.as_bytes()]);
        (Urgency::of(job, history), lot)
    });
    let mut subjects = BTreeSet::new();
    jobs.retain(|job| subjects.insert(job.subject().to_owned()));
    jobs
}

/// The core, and then the most urgent jobs of the rotation.
pub(super) fn routine_run(jobs: Vec<CiJob>, history: &JobHistory, seed: &str) -> Vec<CiJob> {
    let core_position = |job: &CiJob| CORE.iter().position(|name| *name == job.name);
    let (mut run, mut others): (Vec<_>, Vec<_>) = jobs
        .into_iter()
        .partition(|job| core_position(job).is_some());
    run.sort_by_key(core_position);

    others.retain(|job| !RELEASE_JOBS.contains(&job.subject()));
    let rotation = one_per_subject(others, history, seed);
    run.extend(rotation.into_iter().take(ROTATION_JOBS_PER_RUN));
    run
}

/// Whether the machine can take jobs of these sizes at once.
pub(super) fn fit_together(sizes: impl Iterator<Item = JobSize>, slowdown: f64) -> bool {
    sizes.map(|size| size.load(slowdown)).sum::<f64>() <= MACHINE_CAPACITY
}

#[cfg(test)]
mod tests {
    use super::JobSize::{Containers, OneProcessor, WholeMachine};
    use super::*;
    use crate::ci::list::all_jobs;
    use crate::ci::results::tests::result_on_day;

    fn names(jobs: Vec<CiJob>) -> Vec<String> {
        jobs.into_iter().map(|job| job.name).collect()
    }

    #[test]
    fn a_slow_machine_runs_fewer_clusters_at_once_and_any_job_alone() {
        for (sizes, slowdown, wanted) in [
            (&[Containers; 5][..], 1.0, true),
            (&[Containers; 5], 3.0, false),
            (&[OneProcessor; 2], 3.0, true),
            (&[WholeMachine, Containers], 1.0, false),
            (&[WholeMachine], 9.0, true),
        ] {
            let fits = fit_together(sizes.iter().copied(), slowdown);
            assert_eq!(fits, wanted, "{sizes:?} at {slowdown}");
        }
    }

    #[test]
    fn failed_jobs_come_first_and_of_two_platforms_only_the_older() {
        let mut history = JobHistory::default();
        history.add(result_on_day("recent", JobOutcome::Passed, 2));
        history.add(result_on_day("old", JobOutcome::Passed, 3));
        history.add(result_on_day("old@9", JobOutcome::Passed, 1));
        history.add(result_on_day("failed", JobOutcome::Failed, 3));
        let jobs = ["recent", "old", "old@9", "new", "failed"]
            .map(|name| CiJob::new(name, Containers, ""));

        let order = names(one_per_subject(jobs.into(), &history, ""));
        assert_eq!(order, ["failed", "new", "old@9", "recent"]);
    }

    #[test]
    fn a_machine_without_results_runs_other_jobs_on_another_day() {
        let run = |day| routine_run(all_jobs(), &JobHistory::default(), day);
        assert_ne!(run("2027-01-01"), run("2027-01-02"));
    }

    #[test]
    fn successive_runs_begin_with_the_core_and_reach_all_but_the_release_jobs() {
        let mut history = JobHistory::default();
        for day in 0..50 {
            let run = names(routine_run(all_jobs(), &history, ""));
            assert_eq!(run[..CORE.len()], *CORE);
            for name in run {
                history.add(result_on_day(&name, JobOutcome::Passed, day));
            }
        }
        for job in all_jobs() {
            let has_run = history.last_result(&job.name).is_some();
            let is_for_release = RELEASE_JOBS.contains(&job.subject());
            assert_ne!(has_run, is_for_release, "{}", job.name);
        }
    }
}

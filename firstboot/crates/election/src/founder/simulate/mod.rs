//! `cias simulate`: runs the founder's election many times over a simulated network.
//!
//! Everything that happens in a run is drawn from its seed, so one number reproduces a
//! counter-example event by event.

mod events;
mod installation;
mod lifecycle;
mod node;
mod plan;
mod report;
pub mod runs;
mod world;

use anyhow::Result;
pub use plan::{RunPlan, SeededDefect};
pub use report::SimulationReport;
pub use world::RunOutcome;

/// One run in this many has as many nodes as the largest pool. The number is odd, so that the seeds
/// of those runs alternate between odd and even ([`RunPlan::draw`]).
const LARGE_RUN_INTERVAL: u64 = 399;

#[derive(Clone, Copy, Debug)]
pub struct SimulationOptions {
    pub runs: u64,
    /// The seed of the first run. The others use the following seeds.
    pub seed: u64,
    /// The number of nodes in each run; drawn at random if not given.
    pub nodes: Option<u16>,
    /// Leave out the large runs.
    pub small: bool,
    pub defect: Option<SeededDefect>,
}

/// Does all runs. `progress` is called with the number of finished ones.
pub fn simulate(
    options: &SimulationOptions,
    progress: impl Fn(u64) + Sync,
) -> Result<SimulationReport> {
    let run = |index| world::run(&plan_of(options, index), false);
    let outcomes = runs::run_in_parallel(
        options.runs,
        run,
        |outcome| outcome.violation.is_some(),
        progress,
    )?;
    Ok(SimulationReport::new(options, &outcomes))
}

fn plan_of(options: &SimulationOptions, index: u64) -> RunPlan {
    let seed = options.seed.wrapping_add(index);
    let is_large = options.nodes.is_none()
        && !options.small
        && index % LARGE_RUN_INTERVAL == LARGE_RUN_INTERVAL - 1;
    let large = is_large.then_some(plan::MAX_NODES);
    RunPlan::draw(seed, options.nodes.or(large), options.defect)
}

/// Repeats the first run and records its events.
pub fn trace(options: &SimulationOptions) -> RunOutcome {
    world::run(&plan_of(options, 0), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(runs: u64, nodes: Option<u16>, defect: Option<SeededDefect>) -> SimulationOptions {
        SimulationOptions {
            runs,
            seed: 1,
            nodes,
            small: true,
            defect,
        }
    }

    #[test]
    fn small_sites_settle_whatever_happens_to_them() {
        let report = simulate(&options(40, None, None), |_| ()).unwrap();
        assert!(report.counter_example.is_none(), "{}", report.to_text());
        assert_eq!(report.runs, 40);
    }

    #[test]
    fn a_site_where_all_have_failed_for_good_has_settled_though_somebody_sends_old_frames() {
        let report = simulate(
            &SimulationOptions {
                seed: 2274,
                ..options(1, None, None)
            },
            |_| (),
        )
        .unwrap();
        assert!(report.counter_example.is_none(), "{}", report.to_text());
    }

    #[test]
    fn a_seed_determines_its_run() {
        let plan = RunPlan::draw(7, None, None);
        let a = world::run(&plan, true);
        let b = world::run(&plan, true);
        assert!(a.events.len() > 10);
        assert_eq!(a.events, b.events);
    }

    #[test]
    fn each_seeded_defect_is_found() {
        for defect in SeededDefect::ALL {
            let report = simulate(&options(400, Some(6), Some(defect)), |_| ()).unwrap();
            let found = report.counter_example.as_ref();
            assert!(
                found.is_some_and(|found| !found.events.is_empty()),
                "{defect:?}: {}",
                report.to_text()
            );
        }
    }

    /// The first broken rule in the first `count` runs of four servers whose plan `is_wanted`.
    fn first_violation(
        count: usize,
        defect: Option<SeededDefect>,
        is_wanted: impl Fn(&RunPlan) -> bool,
    ) -> Option<(u64, String)> {
        let plans = (1..).map(|seed| RunPlan::draw(seed, Some(4), defect));
        let mut wanted = plans.filter(is_wanted).take(count);
        wanted.find_map(|plan| Some((plan.seed, world::run(&plan, false).violation?)))
    }

    #[test]
    fn a_brief_cut_leaves_one_cluster_only_because_a_pinned_founder_is_on_probation() {
        let is_hidden = |plan: &RunPlan| plan.story == Some(plan::Story::HiddenCluster);
        assert_eq!(first_violation(40, None, is_hidden), None);

        let (_, broken) = first_violation(40, Some(SeededDefect::NoProbation), is_hidden).unwrap();
        assert!(broken.contains("split for good"), "{broken}");
    }

    #[test]
    fn a_second_attempt_ends_in_one_cluster_with_the_same_file_and_with_an_edited_one() {
        for is_edited in [false, true] {
            let story = Some(plan::Story::SecondAttempt { is_edited });
            assert_eq!(first_violation(15, None, |plan| plan.story == story), None);
        }
    }

    #[test]
    fn a_counter_example_names_what_repeats_it() {
        let defect = Some(SeededDefect::ReusedNonce);
        // The earlier seeds show nothing, and take a minute.
        let report = simulate(
            &SimulationOptions {
                seed: 185,
                ..options(400, None, defect)
            },
            |_| (),
        )
        .unwrap();
        let found = report.counter_example.as_ref().unwrap();
        let seed = found.seed;
        let nodes = found.nodes;
        let again =
            format!("cias simulate --runs 1 --seed {seed} --nodes {nodes} --defect reused-nonce");
        assert!(report.to_text().contains(&again), "{}", report.to_text());
        let same = SimulationOptions {
            seed,
            ..options(1, u16::try_from(nodes).ok(), defect)
        };
        assert_eq!(
            simulate(&same, |_| ())
                .unwrap()
                .counter_example
                .unwrap()
                .violation,
            found.violation
        );
    }

    #[test]
    fn seed_and_node_count_determine_a_large_run() {
        for large in [LARGE_RUN_INTERVAL - 1, 2 * LARGE_RUN_INTERVAL - 1] {
            let all = SimulationOptions {
                small: false,
                ..options(2000, None, None)
            };
            let plan = plan_of(&all, large);
            assert_eq!(plan.boots.len(), usize::from(plan::MAX_NODES));
            let again = SimulationOptions {
                runs: 1,
                seed: plan.seed,
                nodes: Some(plan::MAX_NODES),
                ..all
            };
            assert_eq!(format!("{:?}", plan_of(&again, 0)), format!("{plan:?}"));
        }
    }
}

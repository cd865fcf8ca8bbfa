//! `cias simulate`: runs the founder's election many times over a simulated network.
//!
//! Everything that happens in a run is drawn from its seed, so one number reproduces a
//! counter-example event by event.

mod life;
mod node;
mod plan;
mod report;
pub mod runs;
mod wire;
mod world;

use anyhow::Result;

pub use plan::{Defect, Plan};
pub use report::Report;
pub use world::Outcome;

/// One run in this many has as many nodes as the largest pool. The number is odd, so that the seeds
/// of those runs alternate between odd and even ([`Plan::draw`]).
const LARGE_EACH: u64 = 399;

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub runs: u64,
    /// The seed of the first run. The others use the following seeds.
    pub seed: u64,
    /// The number of nodes in each run; drawn at random if not given.
    pub nodes: Option<u16>,
    /// Leave out the large runs.
    pub small: bool,
    pub defect: Option<Defect>,
}

/// Does all runs. `progress` is called with the number of finished ones.
pub fn simulate(options: &Request, progress: impl Fn(u64) + Sync) -> Result<Report> {
    let run = |index| world::run(&plan_of(options, index), false);
    let outcomes = runs::all(
        options.runs,
        run,
        |outcome| outcome.broken.is_some(),
        progress,
    )?;
    Ok(Report::of(options, &outcomes))
}

fn plan_of(options: &Request, index: u64) -> Plan {
    let seed = options.seed.wrapping_add(index);
    let is_large =
        options.nodes.is_none() && !options.small && index % LARGE_EACH == LARGE_EACH - 1;
    let large = is_large.then_some(plan::LARGEST);
    Plan::draw(seed, options.nodes.or(large), options.defect)
}

/// Repeats the first run and records its events.
pub fn trace(options: &Request) -> Outcome {
    world::run(&plan_of(options, 0), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(runs: u64, nodes: Option<u16>, defect: Option<Defect>) -> Request {
        Request {
            runs,
            seed: 1,
            nodes,
            small: true,
            defect,
        }
    }

    #[test]
    fn small_sites_settle_whatever_happens_to_them() {
        let report = simulate(&request(40, None, None), |_| ()).unwrap();
        assert!(report.counter_example.is_none(), "{}", report.show());
        assert_eq!(report.runs, 40);
    }

    #[test]
    fn a_site_where_all_have_failed_for_good_has_settled_though_somebody_sends_old_frames() {
        let report = simulate(
            &Request {
                seed: 2274,
                ..request(1, None, None)
            },
            |_| (),
        )
        .unwrap();
        assert!(report.counter_example.is_none(), "{}", report.show());
    }

    #[test]
    fn a_run_is_its_seed() {
        let plan = Plan::draw(7, None, None);
        let a = world::run(&plan, true);
        let b = world::run(&plan, true);
        assert!(a.events.len() > 10);
        assert_eq!(a.events, b.events);
    }

    #[test]
    fn each_seeded_defect_is_found() {
        for defect in Defect::ALL {
            let report = simulate(&request(400, Some(6), Some(defect)), |_| ()).unwrap();
            let found = report.counter_example.as_ref();
            assert!(
                found.is_some_and(|found| !found.events.is_empty()),
                "{defect:?}: {}",
                report.show()
            );
        }
    }

    #[test]
    fn a_counter_example_names_what_repeats_it() {
        let defect = Some(Defect::ReusedNonce);
        // The first hundred seeds show nothing, and take ten seconds.
        let report = simulate(
            &Request {
                seed: 100,
                ..request(400, None, defect)
            },
            |_| (),
        )
        .unwrap();
        let found = report.counter_example.as_ref().unwrap();
        let seed = found.seed;
        let nodes = found.nodes;
        let again =
            format!("cias simulate --runs 1 --seed {seed} --nodes {nodes} --defect reused-nonce");
        assert!(report.show().contains(&again), "{}", report.show());
        let same = Request {
            seed,
            ..request(1, u16::try_from(nodes).ok(), defect)
        };
        assert_eq!(
            simulate(&same, |_| ())
                .unwrap()
                .counter_example
                .unwrap()
                .broken,
            found.broken
        );
    }

    #[test]
    fn a_large_run_is_its_seed_and_its_number_of_nodes() {
        for large in [LARGE_EACH - 1, 2 * LARGE_EACH - 1] {
            let all = Request {
                small: false,
                ..request(2000, None, None)
            };
            let plan = plan_of(&all, large);
            assert_eq!(plan.boots.len(), usize::from(plan::LARGEST));
            let again = Request {
                runs: 1,
                seed: plan.seed,
                nodes: Some(plan::LARGEST),
                ..all
            };
            assert_eq!(format!("{:?}", plan_of(&again, 0)), format!("{plan:?}"));
        }
    }
}

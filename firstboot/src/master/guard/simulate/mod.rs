//! `cias simulate guard`: the guards of a cluster as nodes run them, over a simulated wire, many times.
//!
//! Everything that happens in a run is drawn from its seed, so one number repeats a counter-example and shows
//! it event by event.

mod node;
mod plan;
mod report;
mod world;

use anyhow::Result;

use crate::election::simulate::runs;

pub use plan::{Defect, Plan};
pub use report::Report;

/// What is simulated.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// How many runs.
    pub runs: u64,
    /// Seed of the first run; the others follow.
    pub seed: u64,
    /// Nodes in each run; drawn if not given.
    pub nodes: Option<u8>,
    /// A defect that is built in on purpose.
    pub defect: Option<Defect>,
}

impl Request {
    fn plan(&self, index: u64) -> Plan {
        Plan::draw(self.seed.wrapping_add(index), self.nodes, self.defect)
    }
}

/// Does all runs. `progress` hears how many are done.
pub fn simulate(request: &Request, progress: impl Fn(u64) + Sync) -> Result<Report> {
    let run = |index| world::run(&request.plan(index), false);
    let outcomes = runs::all(request.runs, run, |outcome| outcome.broken.is_some(), progress)?;
    Ok(Report::of(request, &outcomes))
}

/// The events of the first run.
pub fn trace(request: &Request) -> Vec<String> {
    world::run(&request.plan(0), true).events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(seed: u64, runs: u64, defect: Option<Defect>) -> Report {
        simulate(&Request { runs, seed, nodes: None, defect }, |_| ()).unwrap()
    }

    #[test]
    fn never_two_masters_nothing_lost_and_somebody_serves_again() {
        let report = report(1, 100, None);
        assert!(report.counter_example.is_none(), "{}", report.show());
        assert!(report.gap.is_some());
    }

    /// Each seed is one that shows the defect. After a change of the guard or of the simulation, `cias simulate
    /// guard --defect NAME` finds another one.
    #[test]
    fn each_defect_is_found() {
        for (defect, seed) in [
            (Defect::NoLease, 4),
            (Defect::LongGate, 4),
            (Defect::TermFromAnswer, 39),
            (Defect::ForgottenVote, 206),
            (Defect::ForgottenReign, 15),
            (Defect::NoCopy, 360),
        ] {
            let found = report(seed, 1, Some(defect)).counter_example;
            assert!(found.is_some_and(|found| !found.events.is_empty()), "{defect:?}");
            assert!(report(seed, 1, None).counter_example.is_none(), "{defect:?}: it breaks without it, too");
        }
    }
}

//! `cias simulate guard`: runs the election daemons of a cluster, with their guest leases, on
//! simulated machines.
//!
//! The daemon is the real one, and the decisions about guests are the failover manager's own. That
//! is why this simulator is not in `cias-election`. Stand-ins play the kernel, the network,
//! keepalived, the metadata server, Proxmox VE and the administrator. Everything that happens in a
//! run is drawn from its seed, so one number reproduces a failure event by event.

mod group;
mod machine;
mod plan;
mod report;
mod server;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod traffic_tests;
mod world;

use anyhow::Result;
use cias_election::founder::simulate::runs;
pub use plan::{ElectorRunPlan, ElectorSeededDefect};
pub(crate) use report::ElectorSimulationReport;

#[derive(Clone, Copy, Debug)]
pub struct ElectorSimulationOptions {
    pub runs: u64,
    /// The seed of the first run. The others use the following seeds.
    pub seed: u64,
    /// The maximum number of nodes in each run; drawn at random if not given.
    pub nodes: Option<u8>,
    pub defect: Option<ElectorSeededDefect>,
}

impl ElectorSimulationOptions {
    fn plan(&self, index: u64) -> ElectorRunPlan {
        ElectorRunPlan::draw(self.seed.wrapping_add(index), self.nodes, self.defect)
    }
}

/// Does all runs. `progress` is called with the number of finished ones.
pub fn simulate(
    options: &ElectorSimulationOptions,
    progress: impl Fn(u64) + Sync,
) -> Result<ElectorSimulationReport> {
    let run = |index| world::run(&options.plan(index), false);
    let outcomes = runs::run_in_parallel(
        options.runs,
        run,
        |outcome| outcome.violation.is_some(),
        progress,
    )?;
    Ok(ElectorSimulationReport::new(options, &outcomes))
}

/// The events of the first run.
pub fn trace(options: &ElectorSimulationOptions) -> Vec<String> {
    world::run(&options.plan(0), true).events
}

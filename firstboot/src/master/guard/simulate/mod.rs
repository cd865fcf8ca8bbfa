//! `cias simulate guard`: runs the election daemons of a cluster, with their guest leases, on simulated machines.
//!
//! The daemon is the real [`Process`](super::process), and the decisions about guests are the failover manager's own.
//! Stand-ins play the kernel, the network, keepalived, the metadata server, Proxmox VE and the administrator.
//! Everything that happens in a run is drawn from its seed, so one number repeats a failure event by event.

mod group;
mod machine;
mod plan;
mod report;
mod server;
#[cfg(test)]
mod tests;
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
    /// The most nodes in each run; drawn if not given.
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
    let outcomes = runs::all(
        request.runs,
        run,
        |outcome| outcome.broken.is_some(),
        progress,
    )?;
    Ok(Report::of(request, &outcomes))
}

/// The events of the first run.
pub fn trace(request: &Request) -> Vec<String> {
    world::run(&request.plan(0), true).events
}

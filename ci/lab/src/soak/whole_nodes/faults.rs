//! The ways in which the Master of whole nodes fails. Each function gets the Master's index.

use std::time::Duration;

use anyhow::Result;

use super::NODES;
use crate::node_shell::{ELECTOR_PID, FAILOVER_MANAGER_PID};
use crate::rack::Rack;

const PAUSE_LIMIT: Duration = Duration::from_secs(8);

/// One kind of round.
pub(super) struct MasterFault {
    /// The name on the command line.
    pub(super) name: &'static str,
    /// No writer may pause for longer.
    pub(super) pause_limit: Duration,
    /// Causes the fault.
    pub(super) inject: fn(&Rack, usize) -> Result<()>,
    /// Ends the fault, once the writers go on.
    pub(super) repair: fn(&Rack, usize) -> Result<()>,
}

/// The names are those of the same faults in namespaces.
pub(super) const ALL_FAULTS: &[MasterFault] = &[
    MasterFault {
        name: "killed",
        pause_limit: PAUSE_LIMIT,
        inject: |rack, master| rack.servers[master].power_off(),
        repair: |rack, master| rack.servers[master].power_on(),
    },
    MasterFault {
        name: "isolated",
        pause_limit: PAUSE_LIMIT,
        inject: |rack, master| rack.servers[master].pull_cable(),
        repair: |rack, master| rack.servers[master].plug_cable(),
    },
    MasterFault {
        name: "by-hand",
        pause_limit: PAUSE_LIMIT,
        inject: |rack, master| run(rack, (master + 1) % NODES, "cias switch"),
        repair: |rack, master| run(rack, master, "cias release"),
    },
    MasterFault {
        name: "shutdown",
        pause_limit: PAUSE_LIMIT,
        inject: |rack, master| run(rack, master, "poweroff"),
        repair: |rack, master| {
            rack.wait_until_off(master)?;
            rack.servers[master].power_on()
        },
    },
    MasterFault {
        name: "server-killed",
        pause_limit: PAUSE_LIMIT,
        inject: |rack, master| run(rack, master, "kill -KILL $(pgrep -x mfsmaster)"),
        repair: |_, _| Ok(()),
    },
    // Only the kernel's rules keep clients from the metadata server, which goes on listening.
    MasterFault {
        name: "programs-hang",
        // keepalived keeps the VIP until its check has failed three times, 2 s apart.
        pause_limit: PAUSE_LIMIT.saturating_add(Duration::from_secs(6)),
        inject: |rack, master| {
            let stop = format!("kill -STOP {ELECTOR_PID} {FAILOVER_MANAGER_PID}");
            run(rack, master, &stop)
        },
        repair: |rack, master| {
            let resume = format!("kill -CONT {ELECTOR_PID} {FAILOVER_MANAGER_PID}");
            run(rack, master, &format!("ss -Hltn | grep :9421 && {resume}"))
        },
    },
];

fn run(rack: &Rack, node: usize, line: &str) -> Result<()> {
    rack.servers[node].run(line)?;
    Ok(())
}

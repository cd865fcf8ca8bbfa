//! Ceph's health and space. Its overall verdict is not read: blocked writes give only `HEALTH_WARN`.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::system::System;
use serde::Deserialize;

use super::{ceph, query};

const NO_MANAGER: &str = "no manager is active, so the state of the data is unknown";

/// As `ceph status` prints it.
#[derive(Clone, Debug, Deserialize)]
pub struct CephStatus {
    pub health: Health,
    pub quorum_names: Vec<String>,
    pub monmap: MonitorSummary,
    pub mgrmap: ManagerSummary,
    pub osdmap: OsdSummary,
    /// Without an active manager, this keeps its last figures.
    pub pgmap: DataSummary,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Health {
    /// The checks that fail, by codes such as `OSD_DOWN`.
    pub checks: BTreeMap<String, HealthCheck>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct HealthCheck {
    severity: String,
    pub summary: CheckSummary,
    pub muted: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct CheckSummary {
    pub message: String,
    pub count: i64,
}

#[derive(Clone, Debug, Deserialize)]
pub struct MonitorSummary {
    pub epoch: u64,
    pub num_mons: usize,
}

#[derive(Clone, Debug, Deserialize)]
pub struct ManagerSummary {
    pub available: bool,
    pub num_standbys: usize,
}

#[derive(Clone, Debug, Deserialize)]
pub struct OsdSummary {
    pub epoch: u64,
    pub num_up_osds: usize,
}

#[derive(Clone, Debug, Deserialize)]
pub struct DataSummary {
    pgs_by_state: Vec<GroupsInState>,
    pub num_pgs: u64,
    pub bytes_avail: u64,
    pub bytes_total: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct GroupsInState {
    /// Such as `active+undersized+degraded`.
    state_name: String,
    count: u64,
}

impl GroupsInState {
    fn has(&self, state: &str) -> bool {
        self.state_name.split('+').any(|word| word == state)
    }

    /// The other words of a stale group date from before its OSDs fell silent.
    fn is_active(&self) -> bool {
        self.has("active") && !self.has("stale")
    }
}

impl HealthCheck {
    pub fn is_error(&self) -> bool {
        self.severity == "HEALTH_ERR"
    }
}

impl CephStatus {
    pub fn read(system: &System) -> Result<Self> {
        query(system, &["status"])
    }

    /// How many placement groups are in any of these `states`.
    pub fn groups_in(&self, states: &[&str]) -> u64 {
        self.count_groups(|groups| states.iter().any(|state| groups.has(state)))
    }

    pub fn unclean_groups(&self) -> u64 {
        self.count_groups(|groups| !groups.is_active() || !groups.has("clean"))
    }

    /// Why the OSDs that are up may not have all data, if so.
    pub fn why_not_available(&self) -> Option<String> {
        let inactive = self.count_groups(|groups| !groups.is_active());
        self.describe_groups(inactive, "not active")
            .or_else(|| self.message_of("OBJECT_UNFOUND"))
    }

    /// Why a write may block now, if so.
    pub fn write_obstacle(&self) -> Option<String> {
        self.why_not_available()
            .or_else(|| self.message_of("OSD_FULL"))
            .or_else(|| self.message_of("POOL_FULL"))
    }

    /// Why some data may lack a copy or be on the move, if so.
    pub fn why_not_clean(&self) -> Option<String> {
        self.describe_groups(self.unclean_groups(), "not clean")
    }

    /// Whether somebody has run `ceph osd pause`.
    pub fn is_paused(&self) -> bool {
        self.message_of("OSDMAP_FLAGS")
            .is_some_and(|flags| flags.contains("pausewr"))
    }

    /// What those of the checks with these `codes` say that fail, and are not muted.
    pub fn complaints(&self, codes: &[&str]) -> Option<String> {
        let failing = codes.iter().filter_map(|it| self.health.checks.get(*it));
        let messages: Vec<&str> = failing
            .filter(|it| !it.muted)
            .map(|it| it.summary.message.as_str())
            .collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }

    fn message_of(&self, code: &str) -> Option<String> {
        Some(self.health.checks.get(code)?.summary.message.clone())
    }

    fn describe_groups(&self, count: u64, state: &str) -> Option<String> {
        if !self.mgrmap.available {
            return Some(NO_MANAGER.to_owned());
        }
        let total = self.pgmap.num_pgs;
        (count > 0).then(|| format!("{count} of {total} placement groups are {state}"))
    }

    fn count_groups(&self, matches: impl Fn(&GroupsInState) -> bool) -> u64 {
        let matching = self.pgmap.pgs_by_state.iter().filter(|it| matches(it));
        matching.map(|groups| groups.count).sum()
    }
}

/// How much more data fits, with its copies, into the pool that has the most free space.
pub fn usable_bytes(system: &System) -> Result<u64> {
    #[derive(Deserialize)]
    struct Usage {
        pools: Vec<PoolUsage>,
    }
    #[derive(Deserialize)]
    struct PoolUsage {
        stats: PoolSpace,
    }
    #[derive(Deserialize)]
    struct PoolSpace {
        max_avail: u64,
    }

    let usage: Usage = query(system, &["df"])?;
    let free = usage.pools.iter().map(|pool| pool.stats.max_avail);
    Ok(free.max().unwrap_or(0))
}

/// Why guests may not get at their data now, if so.
pub fn availability_complaint(system: &System) -> Result<Option<String>> {
    match crate::Platform::of(&system.root) {
        crate::Platform::Pve3 => health_complaint(system),
        crate::Platform::Pve9 => Ok(CephStatus::read(system)?.why_not_available()),
    }
}

/// What `ceph health` says, unless all is well. The Ceph of Proxmox VE 3.2 has no named checks.
pub fn health_complaint(system: &System) -> Result<Option<String>> {
    let output = system.runner.run(&ceph(&["health"]))?;
    let health = output.stdout.trim();
    Ok((health != "HEALTH_OK").then(|| format!("`ceph health` says {health}")))
}

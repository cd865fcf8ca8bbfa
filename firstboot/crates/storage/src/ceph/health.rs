//! Turns Ceph's answers into problems of the site's promises. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use cias_platform::ceph::{CephDaemons, CephStatus, CrushMap, Osd, OsdMap, Pool};
use cias_status_page::promises::Promise::{self, Cluster, Disks, Redundancy, Space, Writes};
use cias_status_page::promises::PromiseState::{Failed, Pending, Unknown, Warning};
use cias_status_page::promises::{Problem, PromiseState};
use cias_status_page::snapshot::{CephPool, CephStorage};

/// Writes are blocked, or may be.
pub const WRITES_PROBLEM: &str = "ceph-writes";

/// The probe with which the nodes other than the Master ask about writes.
pub const ACCESS_PROBE: &str = "ceph-access";

const FULL_CHECKS: &[&str] = &["OSD_FULL", "POOL_FULL"];
const NEARLY_FULL_CHECKS: &[&str] = &[
    "OSD_NEARFULL",
    "OSD_BACKFILLFULL",
    "POOL_NEARFULL",
    "POOL_NEAR_FULL",
    "POOL_BACKFILLFULL",
    "PG_BACKFILL_FULL",
    "PG_RECOVERY_FULL",
];
const BLOCKING_CHECKS: &[&str] = &["PG_AVAILABILITY", "OBJECT_UNFOUND"];
const SLOW_CHECKS: &[&str] = &[
    "SLOW_OPS",
    "OSD_SLOW_PING_TIME_BACK",
    "OSD_SLOW_PING_TIME_FRONT",
];
const CLOCK_CHECKS: &[&str] = &["MON_CLOCK_SKEW"];

/// The maps show these sooner, and name the node.
const REDUNDANT_CHECKS: &[&str] = &[
    "MGR_DOWN",
    "MON_DOWN",
    "OBJECT_MISPLACED",
    "OSD_DOWN",
    "OSD_HOST_DOWN",
    "OSD_ROOT_DOWN",
    "PG_DEGRADED",
    "TOO_FEW_OSDS",
];

/// Placement groups in these states take no writes until an OSD returns.
const BLOCKED_STATES: &[&str] = &["down", "incomplete", "peered", "stale"];

const HEALING_STATES: &[&str] = &[
    "activating",
    "backfill_wait",
    "backfilling",
    "peering",
    "recovering",
    "recovery_wait",
];

/// So many monitors can lose one.
const MIN_MONITORS: usize = 3;

pub struct CephView<'a> {
    pub status: &'a CephStatus,
    pub map: &'a OsdMap,
    pub crush: &'a CrushMap,
    pub daemons: &'a CephDaemons,
    /// Why Ceph could not heal the loss of a disk or a node, if so.
    pub lack_of_headroom: Option<&'a str>,
    /// The UUIDs of the OSDs on which CIAS has set `noout`.
    pub flagged_osds: BTreeSet<String>,
    /// The cluster's nodes, by name.
    pub nodes: BTreeMap<String, NodePresence>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodePresence {
    Online,
    InMaintenance,
    Unreachable,
}

fn problem(state: PromiseState, id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(state, id, message).with_command("ceph health detail")
}

fn unknown_without_manager(subject: &str) -> Problem {
    let message = format!("the state of Ceph's {subject} is unknown: no manager is active");
    problem(Unknown, format!("ceph-{subject}"), message).with_cause("ceph-manager")
}

pub fn write_problem(status: &CephStatus) -> Option<Problem> {
    if !status.mgrmap.available {
        return Some(unknown_without_manager("writes"));
    }
    let blocked = |why: &str| problem(Failed, WRITES_PROBLEM, format!("Ceph blocks writes: {why}"));
    if status.is_paused() {
        return Some(blocked("it is paused").with_command("ceph osd unpause"));
    }
    if let Some(why) = status.complaints(FULL_CHECKS) {
        return Some(blocked(&why).with_cause("ceph-space"));
    }
    if let Some(why) = status.complaints(BLOCKING_CHECKS) {
        return Some(blocked(&why));
    }
    if let Some(why) = status.write_obstacle() {
        // Placement groups peer for a moment after each change. If that lasts, a check fails.
        let is_brief = status.groups_in(BLOCKED_STATES) == 0 && status.unclean_groups() > 0;
        return Some(blocked(&why).with_state(if is_brief { Pending } else { Failed }));
    }
    let why = status.complaints(SLOW_CHECKS)?;
    let message = format!("Ceph is slow: {why}; check its disks and its network");
    Some(problem(Warning, "ceph-slow", message))
}

impl CephView<'_> {
    pub fn problems(&self, promise: Promise) -> Vec<Problem> {
        match promise {
            Writes => Vec::from_iter(write_problem(self.status)),
            Space if !self.status.mgrmap.available => vec![unknown_without_manager("space")],
            Space => Vec::from_iter(self.space().or_else(|| self.headroom())),
            Disks => [self.osds(), self.new_osds(), self.idle_osds()].concat(),
            Redundancy => [self.copies(), self.monitors().or_else(|| self.reserve())]
                .into_iter()
                .flatten()
                .collect(),
            Cluster => self.other_checks(),
            _ => Vec::new(),
        }
    }

    fn space(&self) -> Option<Problem> {
        let (state, extent, why) = match self.status.complaints(FULL_CHECKS) {
            Some(why) => (Failed, "full", why),
            None => (
                Warning,
                "nearly full",
                self.status.complaints(NEARLY_FULL_CHECKS)?,
            ),
        };
        let message = format!("Ceph is {extent}: {why}; add disks, or delete data");
        Some(problem(state, "ceph-space", message).with_command("ceph osd df"))
    }

    fn headroom(&self) -> Option<Problem> {
        let why = self.lack_of_headroom?;
        let message = format!("Ceph lacks the space to heal: {why}; add disks, or delete data");
        Some(problem(Warning, "ceph-headroom", message).with_command("ceph osd df"))
    }

    /// The OSDs that run but take no data, as after a removal that is stuck or was interrupted. Ceph
    /// itself calls that healthy.
    fn idle_osds(&self) -> Vec<Problem> {
        let is_moving = self.status.groups_in(HEALING_STATES) > 0;
        let state = if is_moving { Pending } else { Warning };
        let is_idle = |osd: &Osd| osd.is_up() && !(osd.is_in() && self.crush.has_weight(osd.id));

        let mut problems = Vec::new();
        for id in self.map.ids_where(is_idle) {
            let node = self.daemons.host_of(id).unwrap_or("an unknown node");
            let message = format!(
                "Ceph's osd.{id} on {node} takes no data, because it is out or has no weight: finish its removal, or take it back"
            );
            let mut found = problem(state, format!("ceph-idle-osd:{id}"), message);
            if self.is_away(node) {
                found = self.explained_by(node, found);
            }
            problems.push(found.with_command("ceph osd tree"));
        }
        problems
    }

    /// Ceph calls itself healthy once it has replaced the copies of a dead OSD, so the map decides.
    fn osds(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = Vec::new();
        for id in self
            .map
            .ids_where(|osd| !osd.is_up() && !osd.has_never_run())
        {
            let node = self.daemons.host_of(id).unwrap_or("an unknown node");
            let found = if self.is_away(node) {
                let message = format!("Ceph's OSDs on {node} are down");
                self.explained_by(node, problem(Warning, format!("ceph-node:{node}"), message))
            } else {
                let message = format!(
                    "Ceph's osd.{id} on {node} is down: start it again, or replace its disk"
                );
                problem(Warning, format!("ceph-osd:{id}"), message)
                    .with_command("ceph osd tree down")
            };
            if !problems.contains(&found) {
                problems.push(found);
            }
        }
        problems
    }

    fn new_osds(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for id in self.map.ids_where(Osd::has_never_run) {
            let message = format!(
                "Ceph's new osd.{id} has not started yet: if no disk has it, run `ceph osd purge {id}`"
            );
            problems.push(problem(Pending, format!("ceph-osd:{id}"), message));
        }
        problems
    }

    fn copies(&self) -> Option<Problem> {
        let status = self.status;
        if !status.mgrmap.available {
            let message =
                "Ceph has no active manager: start one, or run the command on a node that has none";
            return Some(
                problem(Warning, "ceph-manager", message).with_command("pveceph mgr create"),
            );
        }
        let why = status.why_not_clean()?;
        if status.groups_in(HEALING_STATES) > 0
            || status.groups_in(&["undersized", "degraded"]) == 0
        {
            let message = format!("Ceph is moving or copying data: {why}");
            return Some(problem(Pending, "ceph-copies", message));
        }

        let message = format!(
            "Ceph has too few copies: {why}, and each copy needs a node with a working OSD"
        );
        let shortage = problem(Warning, "ceph-copies", message);
        Some(match self.osds().into_iter().max_by_key(|it| it.state) {
            Some(cause) => shortage
                .with_state(cause.state)
                .with_cause(cause.caused_by.as_ref().unwrap_or(&cause.id)),
            None => shortage,
        })
    }

    fn monitors(&self) -> Option<Problem> {
        let total = self.status.monmap.num_mons;
        let quorum = &self.status.quorum_names;
        if quorum.len() >= total {
            return None;
        }
        let message = format!(
            "a monitor of Ceph is down: of {total}, only {} are in its quorum",
            quorum.join(", ")
        );
        let found = problem(Warning, "ceph-monitors", message);

        let mut away: Vec<&String> = self.nodes.keys().filter(|it| self.is_away(it)).collect();
        away.retain(|node| self.monitors_in_quorum(node) < self.daemons.monitors_on(node).len());
        Some(match away.first() {
            Some(node) if quorum.len() + away.len() >= total => self.explained_by(node, found),
            _ => found,
        })
    }

    fn reserve(&self) -> Option<Problem> {
        let managers = &self.status.mgrmap;
        let (lack, command) = if self.status.monmap.num_mons < MIN_MONITORS {
            ("fewer than three monitors", "pveceph mon create")
        } else if managers.available && managers.num_standbys == 0 {
            ("only one manager", "pveceph mgr create")
        } else {
            return None;
        };
        let message = format!(
            "Ceph depends on a single node: it has {lack}; add a server, or run the command on a node that has none"
        );
        let found = problem(Warning, "ceph-reserve", message).with_command(command);
        Some(match self.nodes.keys().find(|node| self.is_away(node)) {
            Some(node) => self.explained_by(node, found),
            None => found,
        })
    }

    /// The clocks, and each check that belongs to no other promise, such as those of later releases.
    fn other_checks(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(why) = self.status.complaints(CLOCK_CHECKS) {
            let message = format!(
                "the clocks differ too much for Ceph: {why}; give all nodes a time server that they reach"
            );
            problems.push(
                problem(Warning, "ceph-clock", message).with_command("ceph time-sync-status"),
            );
        }

        let covered = [
            FULL_CHECKS,
            NEARLY_FULL_CHECKS,
            BLOCKING_CHECKS,
            SLOW_CHECKS,
            CLOCK_CHECKS,
            REDUNDANT_CHECKS,
        ]
        .concat();
        let own_flags = self
            .map
            .ids_where(|osd| osd.has_noout() && self.flagged_osds.contains(&osd.uuid));
        for (code, check) in &self.status.health.checks {
            let is_ours =
                code == "OSD_FLAGS" && usize::try_from(check.summary.count) == Ok(own_flags.len());
            if !check.muted && !is_ours && !covered.contains(&code.as_str()) {
                let state = if check.is_error() { Failed } else { Warning };
                let message = format!("Ceph reports {code}: {}", check.summary.message);
                problems.push(problem(state, format!("ceph-check:{code}"), message));
            }
        }
        problems
    }

    fn is_away(&self, node: &str) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|it| *it != NodePresence::Online)
    }

    /// Makes `effect` follow from the absence of `node`, so that it raises no alert of its own.
    fn explained_by(&self, node: &str, effect: Problem) -> Problem {
        if self.nodes.get(node) == Some(&NodePresence::InMaintenance) {
            return effect
                .with_state(Pending)
                .with_cause(&format!("maintenance:{node}"));
        }
        effect.with_cause(&format!("unreachable:{node}"))
    }

    fn monitors_in_quorum(&self, node: &str) -> usize {
        let monitors = self.daemons.monitors_on(node);
        monitors
            .iter()
            .filter(|it| self.status.quorum_names.contains(it))
            .count()
    }

    pub fn storage(&self, usable_bytes: u64) -> CephStorage {
        let pools = self.map.data_pools();
        CephStorage {
            size_bytes: self.status.pgmap.bytes_total,
            free_bytes: self.status.pgmap.bytes_avail,
            usable_bytes,
            osds: self.map.ids_where(|osd| !osd.has_never_run()).len(),
            osds_up: self.status.osdmap.num_up_osds,
            unclean_groups: self.status.unclean_groups(),
            pools: pools
                .map(|pool| CephPool {
                    name: pool.name.clone(),
                    needed_nodes: self.nodes_needed_by(pool),
                })
                .collect(),
        }
    }

    /// The nodes without any one of which the `pool` may block, if each copy is on another node.
    fn nodes_needed_by(&self, pool: &Pool) -> BTreeSet<String> {
        let hosts_where = |matches: fn(&Osd) -> bool| -> BTreeSet<&str> {
            let ids = self.map.ids_where(matches);
            ids.into_iter()
                .filter_map(|id| self.daemons.host_of(id))
                .collect()
        };
        let working = hosts_where(|osd| osd.is_in() && osd.is_up());
        let failed = hosts_where(|osd| osd.is_in() && !osd.is_up());
        let copies = pool.size.saturating_sub(failed.len()).min(working.len());

        let is_needed = |node: &&String| {
            let other_monitors = self.status.quorum_names.len() - self.monitors_in_quorum(node);
            other_monitors * 2 <= self.status.monmap.num_mons
                || (copies <= pool.min_size && working.contains(node.as_str()))
        };
        let online = self.nodes.keys().filter(|node| !self.is_away(node));
        online.filter(is_needed).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::NodePresence::{InMaintenance, Online, Unreachable};
    use super::*;

    fn answer(name: &str) -> Value {
        let text = std::fs::read(format!("../../tests/fixtures/ceph/{name}.json")).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// The problems that have no other as their cause. The node c has osd.0, with our `noout`.
    fn root_problems(mut status: Value, is_osd_up: bool, c: NodePresence) -> String {
        status["mgrmap"]["num_standbys"] = json!(1);
        status["health"]["checks"]
            .as_object_mut()
            .unwrap()
            .remove("POOL_TOO_MANY_PGS");
        let mut map = answer("osd-dump");
        map["osds"][0]["up"] = json!(u8::from(is_osd_up));
        map["osds"][0]["state"] = json!(["noout"]);
        let map: OsdMap = from_value(map).unwrap();
        let view = CephView {
            status: &from_value(status).unwrap(),
            map: &map,
            crush: &from_value(answer("osd-crush-dump")).unwrap(),
            lack_of_headroom: None,
            daemons: &from_value(answer("node-ls")).unwrap(),
            flagged_osds: [map.osds[0].uuid.clone()].into(),
            nodes: [("c".to_owned(), c)].into(),
        };

        let mut problems = [Writes, Disks, Space, Redundancy, Cluster]
            .map(|it| view.problems(it))
            .concat();
        // Anything but a pending problem would make an update wait for its own maintenance.
        assert!(c != InMaintenance || problems.iter().all(|it| it.state == Pending));
        problems.retain(|it| it.caused_by.is_none());
        let describe = |it: &Problem| format!("{} {}", it.state.as_str(), it.id);
        problems.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn one_event_is_one_problem() {
        assert_eq!(root_problems(answer("status"), true, Online), "");
        for status in ["status", "status-osd-down"] {
            assert_eq!(
                root_problems(answer(status), false, Online),
                "warning ceph-osd:0"
            );
        }

        let mut without_c = answer("status-osd-down");
        without_c["quorum_names"] = json!(["a", "b"]);
        assert_eq!(root_problems(without_c.clone(), false, Unreachable), "");
        assert_eq!(root_problems(without_c, false, InMaintenance), "");
    }

    #[test]
    fn the_figures_of_a_dead_manager_do_not_count() {
        assert_eq!(
            root_problems(answer("status-no-manager"), true, Online),
            "warning ceph-manager, warning ceph-monitors"
        );
    }

    #[test]
    fn checks_and_placement_groups_decide_instead_of_cephs_verdict() {
        for (code, count, wanted) in [
            ("PG_AVAILABILITY", 1, "failed ceph-writes"),
            ("OSD_FULL", 1, "failed ceph-space"),
            ("OSD_NEARFULL", 1, "warning ceph-space"),
            ("MON_CLOCK_SKEW", 1, "warning ceph-clock"),
            ("OSD_FLAGS", 1, ""),
            ("OSD_FLAGS", 2, "warning ceph-check:OSD_FLAGS"),
        ] {
            let mut status = answer("status");
            status["health"]["checks"][code] = json!({"severity": "HEALTH_WARN", "summary": {"message": "", "count": count}, "muted": false});
            assert_eq!(root_problems(status, true, Online), wanted);
        }

        for (state, wanted) in [
            ("active+clean+scrubbing", ""),
            ("peering", "pending ceph-writes, pending ceph-copies"),
            ("active+recovering+degraded", "pending ceph-copies"),
            (
                "undersized+peered",
                "failed ceph-writes, warning ceph-copies",
            ),
        ] {
            let mut status = answer("status");
            status["pgmap"]["pgs_by_state"][0]["state_name"] = json!(state);
            assert_eq!(root_problems(status, true, Online), wanted);
        }
    }
}

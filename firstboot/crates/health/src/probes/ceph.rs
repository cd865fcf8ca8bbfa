//! Whether the cluster's Ceph keeps the promises. Each call of `ceph` costs half a second of processor
//! time, so one probe asks, and those of the other promises take their share of its result.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::takeover::site_maintenance;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::ceph::{self, CephDaemons, CephStatus, CrushMap, OsdMap};
use cias_platform::cluster::members::Members;
use cias_platform::{capabilities, pmxcfs};
use cias_status_page::problem::CEPH_SETUP_PROBLEM;
use cias_status_page::promises::{HealthReading, Problem, Promise, PromiseState};
use cias_status_page::readings::{Published, Reading};
use cias_storage::ceph::health::{ACCESS_PROBE, CephView, NodePresence, write_problem};
use cias_storage::ceph::noout;
use cias_storage::ceph::placement::Placement;
use cias_storage::ceph::setup::SetupProgress;

use super::{Check, Outcome, ProbedNode, Scope, pending, warning};
use crate::alerts::record::RecordFiles;

pub(super) const CEPH_PROBE: &str = "ceph";

pub(super) const CUT_OFF_PROBE: &str = "ceph-cut-off";

/// After this time, the probe that asks counts as hanging.
const RESULT_LIFETIME: Duration = Duration::from_secs(90);

/// How often Ceph is asked how much data still fits.
const SPACE_INTERVAL: Duration = Duration::from_mins(1);

static LAST_RESULT: Mutex<CephResult> = Mutex::new(CephResult::NotAsked);

enum CephResult {
    NotAsked,
    Unused,
    NoAnswer,
    /// The problems of each promise, and when they were found.
    Answered(Vec<(Promise, Vec<Problem>)>, Duration),
}

fn last_result() -> MutexGuard<'static, CephResult> {
    LAST_RESULT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The probe that asks. It remembers the answers that change seldom.
#[derive(Default)]
pub(super) struct CephHealth {
    is_set_up: bool,
    layout: Option<CephLayout>,
    /// With the time of the answer.
    usable_bytes: Option<(u64, Duration)>,
    lack_of_headroom: Option<String>,
    /// The monotonic time before which that is not checked again.
    next_headroom_check: Duration,
}

struct CephLayout {
    monitor_epoch: u64,
    map: OsdMap,
    crush: CrushMap,
    daemons: CephDaemons,
}

impl Check for CephHealth {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        // Other probes report an unreadable `/etc/pve`, which says nothing new about Ceph's existence.
        let is_of_site = node.storage().has_ceph();
        self.is_set_up = ceph::is_set_up(&system.root).unwrap_or(self.is_set_up || is_of_site);
        if !self.is_set_up {
            *last_result() = CephResult::Unused;
            return Ok(None);
        }

        raise_priority();
        match self.ask(system, is_of_site) {
            Ok(result) => {
                *last_result() = result;
                Ok(outcome_for(Promise::Cluster))
            }
            Err(error) => {
                *last_result() = CephResult::NoAnswer;
                let message = format!(
                    "Ceph does not answer: {error:#}; most of its monitors must run, and reach each other"
                );
                let problem = Problem::new(PromiseState::Unknown, CEPH_PROBE, message);
                Ok(Some(vec![problem.with_command("ceph status")]))
            }
        }
    }
}

impl Drop for CephHealth {
    /// A node that becomes the Master again must not report what it knew the last time.
    fn drop(&mut self) {
        *last_result() = CephResult::NotAsked;
    }
}

impl CephHealth {
    fn ask(&mut self, system: &System, is_of_site: bool) -> Result<CephResult> {
        let root = &system.root;
        if !capabilities::of(root).manages_ceph {
            let complaint = ceph::health_complaint(system)?;
            let problem =
                complaint.map(|why| warning("ceph-check", format!("Ceph is not healthy: {why}")));
            return Ok(CephResult::Answered(
                vec![(Promise::Cluster, Vec::from_iter(problem))],
                clock::monotonic(),
            ));
        }

        let status = CephStatus::read(system)?;
        let layout = match self.layout.take() {
            Some(known)
                if known.map.epoch == status.osdmap.epoch
                    && known.monitor_epoch == status.monmap.epoch =>
            {
                known
            }
            _ => {
                self.usable_bytes = None;
                CephLayout {
                    monitor_epoch: status.monmap.epoch,
                    map: OsdMap::read(system)?,
                    crush: CrushMap::read(system)?,
                    daemons: CephDaemons::read(system)?,
                }
            }
        };
        let CephLayout {
            map,
            crush,
            daemons,
            ..
        } = self.layout.insert(layout);
        // Until then, the setup's own probe says what is missing.
        if is_of_site && map.data_pools().next().is_none() {
            return Ok(CephResult::Unused);
        }

        // While an OSD is down or data moves, the figures are incomplete, and the last result stays.
        let is_settled = status.why_not_clean().is_none()
            && map.osds.iter().all(|osd| osd.is_up() || !osd.is_in());
        if is_settled && clock::monotonic() >= self.next_headroom_check {
            let placement = Placement::new(map, crush, ceph::osd_space(system)?)?;
            self.lack_of_headroom = placement.lack_of_headroom(daemons);
            self.next_headroom_check = clock::monotonic() + SPACE_INTERVAL;
        }

        let view = CephView {
            status: &status,
            map,
            crush,
            lack_of_headroom: self.lack_of_headroom.as_deref(),
            daemons,
            flagged_osds: noout::flagged_osds(root)?,
            nodes: read_nodes(root)?,
        };
        // Without a manager the figures are old, and the page shows the last ones as stale.
        if status.mgrmap.available {
            let (bytes, asked_at) = match self.usable_bytes {
                Some((bytes, at)) if clock::since(at) < SPACE_INTERVAL => (bytes, at),
                _ => (ceph::usable_bytes(system)?, clock::monotonic()),
            };
            self.usable_bytes = Some((bytes, asked_at));
            Reading::now(view.storage(bytes)).publish(root)?;
        }
        let promises = Promise::ALL.into_iter().chain([Promise::Cluster]);
        let problems = promises.map(|promise| (promise, view.problems(promise)));
        Ok(CephResult::Answered(problems.collect(), clock::monotonic()))
    }
}

/// At the collector's low priority, `ceph` misses its deadline on a busy node. This raises only the
/// priority of this thread and its children.
fn raise_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, 0) {
        log::debug!("Ceph is asked at a low priority: {error}");
    }
}

/// The other nodes ask only about writes, without which their own guests stand still.
pub(super) fn check_writes(system: &System, node: &ProbedNode) -> Outcome {
    let root = &system.root;
    let is_of_site = node.storage().has_ceph();
    let has_ceph = capabilities::of(root).manages_ceph
        && (is_of_site || ceph::is_linked(root))
        && ceph::is_set_up(root).unwrap_or(true);
    if !has_ceph {
        return None;
    }

    raise_priority();
    match CephStatus::read(system) {
        Ok(status) if is_of_site && status.pgmap.num_pgs == 0 => None,
        Ok(status) => Some(Vec::from_iter(write_problem(&status))),
        Err(_) => Some(vec![no_answer(Promise::Writes).with_command("ceph status")]),
    }
}

/// Whether Ceph answers the Master, but not this node. [`check_writes`] raises no alert, because it
/// mostly sees what the Master reports.
#[derive(Default)]
pub(super) struct CutOffFromCeph(RecordFiles);

impl Check for CutOffFromCeph {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let results = HealthReading::last(&system.root)
            .unwrap_or_default()
            .results;
        let Some(access) = results.iter().find(|it| it.probe == ACCESS_PROBE) else {
            return Ok(None);
        };
        let has_no_answer = access
            .problems
            .iter()
            .any(|it| it.state == PromiseState::Unknown && it.caused_by.is_none());
        // Without quorum, or in the site's maintenance, the Master records nothing.
        if !has_no_answer
            || !pmxcfs::claims_writable(&system.root)
            || site_maintenance::is_active(&system.root)
            || self
                .0
                .read(&system.root, Scope::Site)?
                .contains_key(CEPH_PROBE)
        {
            return Ok(Some(Vec::new()));
        }

        let message = format!(
            "{} gets no answer from Ceph, so its guests may stand still; check its network and its firewall",
            node.identity.name
        );
        Ok(Some(vec![
            warning(CUT_OFF_PROBE, message).with_command("ceph status"),
        ]))
    }
}

fn read_nodes(root: &Sysroot) -> Result<BTreeMap<String, NodePresence>> {
    let members = Members::read(root)?.unwrap_or_default();
    let mut nodes = BTreeMap::new();
    for peer in peers::all(root)? {
        let presence = if root.try_exists(&peers::maintenance_marker(&peer.name))? {
            NodePresence::InMaintenance
        } else if members.is_online(&peer.name) {
            NodePresence::Online
        } else {
            NodePresence::Unreachable
        };
        nodes.insert(peer.name, presence);
    }
    Ok(nodes)
}

/// The probe that reports what [`CephHealth`] has found for one promise.
pub(super) struct CephShare(pub(super) Promise);

impl Check for CephShare {
    fn run(&mut self, system: &System, _: &ProbedNode) -> Result<Outcome> {
        // All probes start together, and a site without Ceph should show no trace of it.
        Wait::fast(system.runner, Duration::from_secs(4))
            .until(|| Ok(!matches!(*last_result(), CephResult::NotAsked)))?;
        Ok(outcome_for(self.0))
    }
}

fn outcome_for(promise: Promise) -> Outcome {
    let id = format!("{CEPH_PROBE}-{}", promise.as_str());
    match &*last_result() {
        CephResult::Unused => None,
        CephResult::NotAsked => Some(vec![pending(id, "some checks have not run yet")]),
        CephResult::Answered(problems, at) if clock::since(*at) < RESULT_LIFETIME => {
            let (_, share) = problems.iter().find(|(of, _)| *of == promise)?;
            Some(share.clone())
        }
        CephResult::Answered(..) | CephResult::NoAnswer => {
            Some(vec![no_answer(promise).with_cause(CEPH_PROBE)])
        }
    }
}

fn no_answer(promise: Promise) -> Problem {
    let subject = promise.as_str();
    let id = format!("{CEPH_PROBE}-{subject}");
    let message = format!("the state of Ceph's {subject} is unknown: it does not answer");
    Problem::new(PromiseState::Unknown, id, message)
}

/// Says what is missing while CIAS sets Ceph up.
pub(super) fn check_setup(system: &System, node: &ProbedNode) -> Result<Outcome> {
    if !node.storage().has_ceph() {
        return Ok(None);
    }
    let problem = match SetupProgress::read(&system.root)? {
        Some(setup) if setup.keeps_failing => warning(CEPH_SETUP_PROBLEM, setup.message),
        Some(setup) => pending(CEPH_SETUP_PROBLEM, setup.message),
        None => return Ok(Some(Vec::new())),
    };
    Ok(Some(vec![problem]))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;
    use cias_status_page::promises::ProbeResult;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_node_is_blamed_only_if_the_master_could_have_recorded_that_it_gets_no_answer_either() {
        let writable = "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n";
        let in_maintenance = format!("{writable}/var/lib/cias/site-maintenance = \n");
        for (files, wanted) in [
            (writable, "warning ceph-cut-off"),
            (&in_maintenance, ""),
            // A symbolic link cannot lose its write permission here, as that of pmxcfs does.
            ("/etc/pve/\n", ""),
        ] {
            let tree = Tree::from_text(&format!("{files}/run/cias/status-page/\n"));
            let results = vec![ProbeResult {
                promise: Promise::Writes,
                probe: ACCESS_PROBE.to_owned(),
                problems: vec![no_answer(Promise::Writes)],
            }];
            let health = HealthReading {
                results,
                ..HealthReading::default()
            };
            Reading::now(health).publish(&tree.root()).unwrap();

            let fake = Pve9Fake::default();
            let outcome = CutOffFromCeph::default().run(&fake.on(tree.root()), &example_node());
            assert_eq!(summary(outcome), wanted, "{files}");
        }
    }
}

//! Fetches what only the other nodes know: their disks, running guests, steps and events.
//!
//! Only the Master, and a node whose page somebody watches, polls all nodes. Any other node just
//! copies the Master's timeline, which thus outlives the Master. So the cost grows with the number
//! of nodes, not with its square.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cias_host::parallel::parallel_map;
use cias_host::system::Sysroot;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::client::get_json;
use crate::promises::{HealthReading, Promise};
use crate::readings::{
    BackupsReading, ClusterReading, DisksReading, DoctorReading, ElectionReading, EventsReading,
    NodeReading, PageSettings, Published, Reading, SurvivalReading, monotonic_ms,
};
use crate::snapshot::{CephStorage, Event, Storage};
use crate::timeline::merge_events;
use crate::token::PageToken;

pub(crate) const NODE_REPORT_PATH: &str = "/peer/node.json";
pub(crate) const TIMELINE_PATH: &str = "/peer/events.json";

/// The query with which a node says that somebody watches its page.
pub(crate) const VIEWED_QUERY: &str = "viewed";

/// How long after the last request the page counts as watched.
const VIEW_LIFETIME: Duration = Duration::from_secs(30);

/// The pause between two rounds is at least this long, and at least [`PAUSE_PER_NODE`] for each.
const VIEWED_POLL_INTERVAL: Duration = Duration::from_secs(2);
const PAUSE_PER_NODE: Duration = Duration::from_millis(80);
/// Short enough that the Master's metrics always have fresh results of the probes.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// How long the first request after a quiet time waits for the other nodes' reports.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_millis(1500);

const MAX_PARALLEL_REQUESTS: usize = 4;
const MAX_REPORT_BYTES: usize = 4 << 20;

/// What a node tells the others. Nodes of different releases exchange this, so new fields need a
/// default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The sender's [`monotonic_ms`], from which the age of its readings follows.
    now_ms: i64,
    node: Option<Reading<NodeReading>>,
    disks: Option<Reading<DisksReading>>,
    health: Option<Reading<HealthReading>>,
    /// ONLY-FOR-0.5.0: it names the probes of [`Promise::Cluster`] here, and in `health` passes them
    /// off as probes of the redundancy.
    #[serde(default, skip_serializing)]
    cluster_probes: BTreeSet<String>,
    survival: Option<Reading<SurvivalReading>>,
    storage: Option<Reading<Storage>>,
    ceph: Option<Reading<CephStorage>>,
    backups: Option<Reading<BackupsReading>>,
    doctor: Option<Reading<DoctorReading>>,
    events: Vec<Event>,
}

impl NodeReport {
    pub(crate) fn of_this_node(root: &Sysroot) -> Self {
        let events = EventsReading::last(root).unwrap_or_default().0;
        Self {
            node: Reading::read_last(root),
            disks: Reading::read_last(root),
            health: Reading::read_last(root),
            cluster_probes: BTreeSet::new(),
            survival: Reading::read_last(root),
            storage: Reading::read_last(root),
            ceph: Reading::read_last(root),
            backups: Reading::read_last(root),
            doctor: Reading::read_last(root),
            events,
            now_ms: monotonic_ms(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ReportedNode {
    pub(crate) node: Reading<NodeReading>,
    pub(crate) disks: Option<Reading<DisksReading>>,
    pub(crate) health: Option<Reading<HealthReading>>,
}

/// What the reports have said so far. Of a reading about the whole cluster, the newest is kept.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports {
    /// The nodes that have answered in the last round, by name.
    pub(crate) nodes: BTreeMap<String, ReportedNode>,
    pub(crate) survival: Option<Reading<SurvivalReading>>,
    pub(crate) storage: Option<Reading<Storage>>,
    pub(crate) ceph: Option<Reading<CephStorage>>,
    pub(crate) backups: Option<Reading<BackupsReading>>,
    pub(crate) doctor: Option<Reading<DoctorReading>>,
    pub(crate) timeline: Vec<Event>,
}

impl Reports {
    /// Adds a report that has just arrived, and returns the name of its node.
    pub(crate) fn add(&mut self, report: NodeReport) -> Option<String> {
        let shift_ms = monotonic_ms().saturating_sub(report.now_ms);
        keep_newer(&mut self.survival, shifted(report.survival, shift_ms));
        keep_newer(&mut self.storage, shifted(report.storage, shift_ms));
        keep_newer(&mut self.ceph, shifted(report.ceph, shift_ms));
        keep_newer(&mut self.backups, shifted(report.backups, shift_ms));
        keep_newer(&mut self.doctor, shifted(report.doctor, shift_ms));
        merge_events(&mut self.timeline, report.events);

        let node = shifted(report.node, shift_ms)?;
        let name = node.value.progress.name.clone();
        let disks = shifted(report.disks, shift_ms);
        let mut health = shifted(report.health, shift_ms);
        for result in health.iter_mut().flat_map(|it| &mut it.value.results) {
            if report.cluster_probes.contains(&result.probe) {
                result.promise = Promise::Cluster;
            }
        }
        self.nodes.insert(
            name.clone(),
            ReportedNode {
                node,
                disks,
                health,
            },
        );
        Some(name)
    }
}

/// Converts the time of another node's reading to this node's clock.
fn shifted<T>(reading: Option<Reading<T>>, shift_ms: i64) -> Option<Reading<T>> {
    let mut reading = reading?;
    reading.at_ms = reading.at_ms.saturating_add(shift_ms);
    Some(reading)
}

fn keep_newer<T>(known: &mut Option<Reading<T>>, found: Option<Reading<T>>) {
    let time_of = |reading: &Option<Reading<T>>| reading.as_ref().map(|reading| reading.at_ms);
    if time_of(&found) > time_of(known) {
        *known = found;
    }
}

#[derive(Default)]
struct PollerState {
    reports: Reports,
    viewed_at: Option<Instant>,
    /// A viewer has come, and no round has ended since.
    is_round_wanted: bool,
}

impl PollerState {
    fn is_viewed(&self) -> bool {
        self.viewed_at
            .is_some_and(|at| at.elapsed() < VIEW_LIFETIME)
    }
}

/// The nodes to ask in one round.
struct PollTargets {
    is_master: bool,
    /// The Master's own address if that is known, and else the VIP.
    master: Option<Ipv4Addr>,
    others: BTreeSet<Ipv4Addr>,
}

impl PollTargets {
    fn read(root: &Sysroot) -> Self {
        let members = PageSettings::last(root).unwrap_or_default().members;
        let mut others: BTreeSet<_> = members.iter().map(|node| node.address).collect();
        let nodes = ClusterReading::last(root).unwrap_or_default().nodes;
        others.extend(
            nodes
                .iter()
                .filter(|node| node.is_online)
                .map(|node| node.address),
        );

        let heard = ElectionReading::fresh(root).unwrap_or_default();
        let mut master = heard.election.vip;
        for node in &heard.nodes {
            if heard.election.master.as_ref() == Some(&node.name) {
                master = Some(node.address);
            }
            if node.is_reachable {
                others.insert(node.address);
            } else {
                others.remove(&node.address);
            }
        }

        let own = NodeReading::last(root).unwrap_or_default();
        // A server that has not joined yet knows of no node but the Master.
        if others.is_empty() && own.progress.address.is_some() && !own.is_master {
            others.extend(master);
        }
        others.retain(|address| Some(*address) != own.progress.address);

        Self {
            is_master: own.is_master,
            master: master.filter(|_| !others.is_empty()),
            others,
        }
    }
}

pub(crate) struct PeerPoller {
    root: Sysroot,
    port: u16,
    state: Mutex<PollerState>,
    changed: Condvar,
}

impl PeerPoller {
    pub(crate) fn new(root: Sysroot, port: u16) -> Self {
        Self {
            root,
            port,
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, PollerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The other nodes' reports, and this node's as it is now.
    pub(crate) fn reports(&self) -> Reports {
        let own_report = NodeReport::of_this_node(&self.root);
        let mut reports = self.lock().reports.clone();
        reports.add(own_report);
        reports
    }

    /// The events of all nodes, as far as this one knows them.
    pub(crate) fn timeline(&self) -> Vec<Event> {
        let mut timeline = self.lock().reports.timeline.clone();
        let EventsReading(own) = EventsReading::last(&self.root).unwrap_or_default();
        merge_events(&mut timeline, own);
        timeline
    }

    /// Notes that somebody watches the page. The first viewer starts a round, and waits briefly for it
    /// unless this node has the reports anyway, as the Master does.
    pub(crate) fn note_viewer(&self) {
        let mut state = self.lock();
        let is_first = !state.is_viewed();
        state.viewed_at = Some(Instant::now());
        if !is_first {
            return;
        }

        state.is_round_wanted = true;
        self.changed.notify_all();
        if state.reports.nodes.is_empty() {
            let _state = self
                .changed
                .wait_timeout_while(state, FIRST_ROUND_TIMEOUT, |state| state.is_round_wanted);
        }
    }

    /// Polls for as long as the process runs.
    pub(crate) fn run(&self) {
        loop {
            let is_viewed = self.lock().is_viewed();
            let node_count = self.poll_once(is_viewed);

            let mut state = self.lock();
            let mut pause = IDLE_POLL_INTERVAL;
            if is_viewed {
                pause = VIEWED_POLL_INTERVAL.max(PAUSE_PER_NODE * node_count);
                state.is_round_wanted = false;
                self.changed.notify_all();
            }
            let _state = self
                .changed
                .wait_timeout_while(state, pause, |state| !state.is_round_wanted);
        }
    }

    /// Returns how many other nodes there are to ask.
    fn poll_once(&self, is_viewed: bool) -> u32 {
        let targets = PollTargets::read(&self.root);
        if is_viewed || targets.is_master {
            self.fetch_reports(&targets.others, is_viewed);
        } else {
            self.lock().reports.nodes.clear();
        }

        if !targets.is_master
            && let Some(master) = targets.master
        {
            // A Master that does not answer shows in the election.
            if let Some(events) = self.fetch::<Vec<Event>>(master, TIMELINE_PATH) {
                merge_events(&mut self.lock().reports.timeline, events);
            }
        }
        u32::try_from(targets.others.len()).unwrap_or(u32::MAX)
    }

    fn fetch<T: DeserializeOwned>(&self, node: Ipv4Addr, path: &str) -> Option<T> {
        let token = PageToken::of_this_node(&self.root)?;
        let server = SocketAddrV4::new(node, self.port);
        get_json(server, path, Some(&token), MAX_REPORT_BYTES).ok()
    }

    /// ONLY-FOR-0.5.0: its nodes poll without a token, and show anybody the same reports.
    pub(crate) fn is_node_without_token(&self, peer: IpAddr) -> bool {
        let nodes = PollTargets::read(&self.root).others;
        let Some(node) = nodes.into_iter().find(|node| *node == peer) else {
            return false;
        };
        let report = self.fetch::<NodeReport>(node, NODE_REPORT_PATH);
        let reading = report.and_then(|report| report.node);
        reading.is_some_and(|it| it.value.progress.version.starts_with("0.5."))
    }

    fn fetch_reports(&self, addresses: &BTreeSet<Ipv4Addr>, is_viewed: bool) {
        let path = if is_viewed {
            format!("{NODE_REPORT_PATH}?{VIEWED_QUERY}")
        } else {
            NODE_REPORT_PATH.to_owned()
        };
        let addresses: Vec<Ipv4Addr> = addresses.iter().copied().collect();

        let answered = parallel_map(&addresses, MAX_PARALLEL_REQUESTS, |address| {
            // Without an answer, what a report would add is shown as unknown.
            let report = self.fetch(*address, &path)?;
            self.lock().reports.add(report)
        });

        let answered: BTreeSet<String> = answered.into_iter().flatten().collect();
        let nodes = &mut self.lock().reports.nodes;
        nodes.retain(|name, _| answered.contains(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_readings_age_does_not_depend_on_the_senders_clock() {
        let report = |now_ms: i64, age_ms: i64, missing_chunks| NodeReport {
            survival: None,
            now_ms,
            node: None,
            disks: None,
            health: None,
            cluster_probes: BTreeSet::new(),
            storage: Some(Reading {
                at_ms: now_ms - age_ms,
                value: Storage {
                    missing_chunks,
                    ..Storage::default()
                },
            }),
            ceph: None,
            backups: None,
            doctor: None,
            events: Vec::new(),
        };
        let mut reports = Reports::default();

        reports.add(report(1 << 40, 900_000, 1));
        assert!(!reports.storage.as_ref().unwrap().is_fresh());

        reports.add(report(5000, 1000, 2));
        reports.add(report(1 << 40, 900_000, 3));
        let storage = reports.storage.unwrap();
        assert!(storage.is_fresh());
        assert_eq!(storage.value.missing_chunks, 2);
    }
}

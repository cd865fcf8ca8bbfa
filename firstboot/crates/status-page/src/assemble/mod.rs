//! Makes a snapshot of the readings and the nodes' reports. Only [`Inputs::read`] does I/O.

mod findings;
mod nodes;
mod promises;

use std::collections::BTreeMap;

use cias_host::system::Sysroot;

use self::promises::SiteResults;
use crate::peers::Reports;
use crate::promises::Promise;
use crate::readings::{
    ArrivalsReading, ClusterReading, ElectionReading, GuestsReading, HeardNode, NodeReading,
    PageSettings, Published, Reading,
};
use crate::snapshot::{Election, Guest, GuestState, GuestType, SNAPSHOT_SCHEMA, Snapshot, Sources};

/// Everything that a snapshot is made of.
#[derive(Default)]
pub(crate) struct Inputs {
    pub(crate) settings: PageSettings,
    /// The name of this node.
    pub(crate) own_name: String,
    pub(crate) election: Option<Reading<ElectionReading>>,
    pub(crate) cluster: Option<Reading<ClusterReading>>,
    pub(crate) guests: Option<Reading<GuestsReading>>,
    pub(crate) arrivals: Option<Reading<ArrivalsReading>>,
    pub(crate) reports: Reports,
}

fn value_of<T>(reading: Option<&Reading<T>>) -> Option<&T> {
    reading.map(|reading| &reading.value)
}

fn fresh_value_of<T: Published>(reading: Option<&Reading<T>>) -> Option<&T> {
    value_of(reading.filter(|reading| reading.is_fresh()))
}

impl Inputs {
    pub(crate) fn read(root: &Sysroot, reports: Reports) -> Self {
        Self {
            settings: PageSettings::last(root).unwrap_or_default(),
            own_name: NodeReading::last(root).unwrap_or_default().progress.name,
            election: Reading::read_last(root),
            cluster: Reading::read_last(root),
            guests: Reading::read_last(root),
            arrivals: Reading::read_last(root),
            reports,
        }
    }

    /// `time` is the Unix time.
    pub(crate) fn into_snapshot(self, time: u64) -> Snapshot {
        let election = self.election();
        let guests = self.guests();
        let nodes = nodes::list(&self, &election, &guests);
        let sources = self.sources();
        let results = SiteResults::gather(&self, &nodes);
        let findings = findings::list(&self, &nodes, &results);
        let promises = Promise::ALL.map(|promise| results.status_of(promise));

        Snapshot {
            schema: SNAPSHOT_SCHEMA,
            time,
            health: findings::health(&findings, &nodes, &sources, &promises, &results),
            promises: promises.into(),
            cluster: self.settings.cluster,
            served_by: self.own_name,
            is_verdict_only: false,
            has_ceph_pool: self.reports.ceph.is_some(),
            findings,
            nodes,
            election,
            storage: self.reports.storage.map(|reading| reading.value),
            ceph: self.reports.ceph.map(|reading| reading.value),
            guests,
            events: self.reports.timeline,
            links: self.settings.links,
            sources,
        }
    }

    /// The nodes that this node's election daemon knows, by name.
    fn heard_nodes(&self) -> BTreeMap<&str, &HeardNode> {
        let reading = value_of(self.election.as_ref());
        let nodes = reading.into_iter().flat_map(|reading| &reading.nodes);
        nodes.map(|node| (node.name.as_str(), node)).collect()
    }

    /// What the node `name` has said about itself just now.
    fn fresh_report(&self, name: &str) -> Option<&NodeReading> {
        fresh_value_of(self.reports.nodes.get(name).map(|report| &report.node))
    }

    fn election(&self) -> Election {
        let reading = value_of(self.election.as_ref());
        let mut election = reading.map_or_default(|reading| reading.election.clone());
        election.has_quorum = fresh_value_of(self.cluster.as_ref()).map(|pve| pve.has_quorum);

        // Without votes to go by, the Master is the node that says so.
        if election.voters == 0 {
            let claims_role =
                |name: &&String| self.fresh_report(name).is_some_and(|node| node.is_master);
            election.master = self.reports.nodes.keys().find(claims_role).cloned();
        }
        election
    }

    fn guests(&self) -> Vec<Guest> {
        let mut guests = value_of(self.guests.as_ref()).map_or_default(|it| it.0.clone());
        let heard_nodes = self.heard_nodes();
        let backups = value_of(self.reports.backups.as_ref());
        let survival = fresh_value_of(self.reports.survival.as_ref());

        for guest in &mut guests {
            let heard = heard_nodes.get(guest.node.as_str()).copied();
            let failover = survival.and_then(|survival| survival.0.get(&guest.id));
            guest.state = guest_state(guest, heard, self.fresh_report(&guest.node));
            guest.last_backup = backups.and_then(|backups| backups.0.get(&guest.id).copied());
            guest.failover = failover.cloned().unwrap_or_default();
        }
        guests
    }

    fn sources(&self) -> Sources {
        Sources {
            election: self.election.as_ref().map(Reading::freshness),
            nodes: self.cluster.as_ref().map(Reading::freshness),
            guests: self.guests.as_ref().map(Reading::freshness),
            storage: self.reports.storage.as_ref().map(Reading::freshness),
            ceph: self.reports.ceph.as_ref().map(Reading::freshness),
            backups: self.reports.backups.as_ref().map(Reading::freshness),
            doctor: self.reports.doctor.as_ref().map(Reading::freshness),
        }
    }
}

/// The heartbeat of the guest's node is newer than its report, but does not name containers.
fn guest_state(
    guest: &Guest,
    heard: Option<&HeardNode>,
    report: Option<&NodeReading>,
) -> GuestState {
    let mut running = report.map(|report| &report.running_guests);
    if let Some(node) = heard {
        if !node.is_reachable {
            return GuestState::Unknown;
        }
        if node.frozen_guests.contains(&guest.id) {
            return GuestState::Frozen;
        }
        if guest.kind == GuestType::Vm {
            running = node.running_vms.as_ref().or(running);
        }
    }

    match running {
        Some(ids) if ids.contains(&guest.id) => GuestState::Running,
        Some(_) => GuestState::Stopped,
        None => GuestState::Unknown,
    }
}

#[cfg(test)]
mod tests;

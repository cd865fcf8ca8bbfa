//! A stand-in for corosync and `/etc/pve`: who is online, who has quorum, and which node owns which
//! guest.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use cias_platform::cluster::members::Members;
use serde_json::json;

use super::ClusterSimulation;
use crate::elector::simulate::group::{ServerSet, WITNESS_INDEX, server_name};
use crate::elector::simulate::plan::Fault;

/// How long corosync takes to drop an unreachable node. `/etc/pve` hangs meanwhile.
const MEMBER_LOSS_TIME: Duration = Duration::from_secs(22);

/// How long corosync takes to admit a node.
const JOIN_TIME: Duration = Duration::from_secs(2);

/// A node's copy of `/etc/pve`.
#[derive(Clone, Default)]
pub(crate) struct ClusterFiles {
    /// Of two copies, the one that was changed later wins.
    pub(crate) changed: Duration,
    pub(crate) members: ServerSet,
    /// The node of each guest.
    pub(crate) owners: BTreeMap<u32, usize>,
    /// The guests that were moved and that their new node has not yet started.
    pub(crate) open_moves: BTreeSet<u32>,
    /// The nodes that may still have a copy of a guest that was taken from them, each with that
    /// guest.
    pub(crate) taken: BTreeSet<(usize, u32)>,
}

impl ClusterFiles {
    pub(crate) fn guests_of(&self, node: usize) -> impl Iterator<Item = u32> {
        self.owners
            .iter()
            .filter(move |(_, owner)| **owner == node)
            .map(|(guest, _)| *guest)
    }
}

#[derive(Default)]
pub(crate) struct SimulatedCorosync {
    /// The nodes that corosync counts as online.
    pub(crate) ring: ServerSet,
    /// Since when the reachable nodes have differed from `ring`.
    unsettled_since: Option<Duration>,
    /// `pvecm expected 1` is in force, until a node joins the ring.
    pub(crate) expects_one: bool,
    /// `/etc/pve/.members`, and the members, ring and quorum for which it was made.
    members: Option<((ServerSet, ServerSet, bool), Rc<Members>)>,
}

impl ClusterSimulation<'_> {
    /// Divides the nodes into rings in which each hears all others, the largest one first.
    pub(super) fn form_rings(&mut self) {
        let mut unassigned = ServerSet::matching(|index| {
            index != WITNESS_INDEX
                && self.servers[index].boot.is_on
                && !self.suffers(index, Fault::Hang)
        });
        let cut_off = ServerSet::matching(|index| self.suffers(index, Fault::CorosyncCut));
        while unassigned.count() > 0 {
            let is_ring = |ring: &ServerSet| {
                ring.count() == 1 || (self.is_connected(*ring) && ring.without(cut_off) == *ring)
            };
            let ring = if is_ring(&unassigned) {
                Some(unassigned)
            } else {
                unassigned
                    .subsets()
                    .filter(is_ring)
                    .max_by_key(|ring| ring.count())
            };
            let Some(ring) = ring else { return };
            self.form_ring(ring);
            unassigned = unassigned.without(ring);
        }
    }

    fn form_ring(&mut self, ring: ServerSet) {
        let now = self.now;
        let mut due = now;
        for index in ring.nodes() {
            let corosync = &mut self.servers[index].boot.corosync;
            if corosync.ring == ring {
                corosync.unsettled_since = None;
                continue;
            }
            let wait = if ring.is_superset(corosync.ring) {
                JOIN_TIME
            } else {
                MEMBER_LOSS_TIME
            };
            due = due.max(*corosync.unsettled_since.get_or_insert(now) + wait);
        }
        if due > now {
            return;
        }

        for index in ring.nodes() {
            let corosync = &mut self.servers[index].boot.corosync;
            corosync.expects_one &= corosync.ring.is_superset(ring);
            corosync.ring = ring;
            corosync.unsettled_since = None;
        }
        if let Some(newest) = ring
            .nodes()
            .max_by_key(|index| self.servers[*index].disk.cluster_files.changed)
        {
            self.replicate_files(newest);
        }
    }

    fn replicate_files(&mut self, from: usize) {
        for index in self.servers[from].boot.corosync.ring.nodes() {
            if self.servers[index].disk.cluster_files.changed
                < self.servers[from].disk.cluster_files.changed
            {
                self.servers[index].disk.cluster_files =
                    self.servers[from].disk.cluster_files.clone();
            }
        }
    }

    /// What `/etc/pve` says of its quorum, which may be outdated.
    pub(super) fn claims_quorum(&self, index: usize) -> bool {
        let ring = self.servers[index].boot.corosync.ring;
        ring.count() * 2 > self.servers[index].disk.cluster_files.members.count()
            || ring
                .nodes()
                .any(|node| self.servers[node].boot.corosync.expects_one)
    }

    /// Does `/etc/pve` take writes on this node?
    pub(super) fn has_quorum(&self, index: usize) -> bool {
        let ring = self.servers[index].boot.corosync.ring;
        let agrees = |node: usize| {
            let corosync = &self.servers[node].boot.corosync;
            corosync.ring == ring
                && corosync.unsettled_since.is_none()
                && self.can_talk(index, node)
        };
        self.claims_quorum(index) && ring.nodes().all(agrees)
    }

    /// Changes `/etc/pve` on a node that has quorum.
    pub(super) fn change_files(&mut self, index: usize, change: impl FnOnce(&mut ClusterFiles)) {
        let files = &mut self.servers[index].disk.cluster_files;
        change(files);
        files.changed = self.now.max(files.changed + Duration::from_nanos(1));
        self.replicate_files(index);
    }

    /// `/etc/pve/.members` of this node.
    pub(super) fn members(&mut self, index: usize) -> Option<Rc<Members>> {
        let is_quorate = self.claims_quorum(index);
        let members = self.servers[index].disk.cluster_files.members;
        let corosync = &mut self.servers[index].boot.corosync;
        let state = (members, corosync.ring, is_quorate);

        if corosync
            .members
            .as_ref()
            .is_none_or(|(made_for, _)| *made_for != state)
        {
            let entry = |node| {
                (
                    server_name(node),
                    json!({ "online": u8::from(corosync.ring.contains(node)) }),
                )
            };
            let file = json!({
                "nodename": server_name(index),
                "cluster": { "name": self.site.site.cluster_name, "quorate": u8::from(is_quorate) },
                "nodelist": members.nodes().map(entry).collect::<BTreeMap<_, _>>(),
            });
            corosync.members = Some((state, Rc::new(serde_json::from_value(file).ok()?)));
        }
        corosync
            .members
            .as_ref()
            .map(|(_, members)| members.clone())
    }
}

//! The election as this node's daemon sees it. The Master also records when nodes come and go.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_election::master::guest_lease::{Heartbeat, MAX_GUESTS_PER_HEARTBEAT};
use cias_election::master::state::ElectorPhase;
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_state::events;
use cias_status_page::readings::{ElectionReading, HeardNode, Reading};
use cias_status_page::snapshot::{Election, Level, Witness};

use crate::status::votes::ElectionStatus;

#[derive(Default)]
pub(super) struct ElectionWatcher {
    /// Whether each node is reachable, as far as the timeline says.
    on_timeline: BTreeMap<String, bool>,
}

impl ElectionWatcher {
    pub(super) fn collect(&mut self, root: &Sysroot, site: &Site) -> Result<()> {
        let view = ElectorView::read_fresh(root);
        let status = match &view {
            Some(view) => ElectionStatus::from_view(view, &FailoverReport::read_last(root)),
            None => ElectionStatus::read(root).unwrap_or_default(),
        };
        let election = summarise(status, view.as_ref(), site);
        let nodes = view.as_ref().map_or_default(heard_nodes);

        if election.master.is_some() {
            let is_master = view.is_some_and(|view| view.is_master);
            self.update_timeline(root, &nodes, is_master);
        }

        Reading::now(ElectionReading { election, nodes }).publish(root)
    }

    /// Only the Master records a change. What happens while there is none is left to the next one.
    fn update_timeline(&mut self, root: &Sysroot, nodes: &[HeardNode], is_master: bool) {
        for node in nodes {
            let before = self
                .on_timeline
                .insert(node.name.clone(), node.is_reachable);
            if is_master && before == Some(!node.is_reachable) {
                let (level, change) = if node.is_reachable {
                    (Level::Ok, "is back")
                } else {
                    (Level::Warning, "is no longer heard")
                };
                let event = events::new_event(level, format!("{} {change}", node.name));
                events::record(root, &event);
            }
        }
    }
}

fn summarise(status: ElectionStatus, view: Option<&ElectorView>, site: &Site) -> Election {
    let leader = view.and_then(ElectorView::leader).map(|(_, leader)| leader);
    let successor = leader.filter(|leader| leader.phase == ElectorPhase::TakingOver);

    Election {
        is_voting: status.active,
        master: status.master,
        taking_over: successor.map(|successor| successor.name.clone()),
        vip: Some(site.network.vip),
        term: status.term,
        voters: status.voter_count,
        voters_heard: status.heard_voters.len(),
        witness: status.witness.map(|witness| Witness {
            address: witness.address,
            is_heard: witness.is_heard,
            has_vote: witness.has_vote,
        }),
        // The server adds this from the cluster's file system.
        has_quorum: None,
        notes: status.warnings,
    }
}

fn heard_nodes(view: &ElectorView) -> Vec<HeardNode> {
    let heartbeats: BTreeMap<&str, &Heartbeat> = view
        .heartbeats()
        .map(|(status, heartbeat)| (status.name.as_str(), heartbeat))
        .collect();
    let ever_heard = view.peers.values().map(|peer| (&peer.status, false));
    let reachable = view.reachable().map(|(_, status)| (status, true));

    // A node that is reachable replaces its entry among all that were ever heard.
    let mut nodes = BTreeMap::new();
    for (status, is_reachable) in ever_heard.chain(reachable) {
        // The witness has no address.
        let Some(address) = status.address else {
            continue;
        };
        let heartbeat = heartbeats.get(status.name.as_str());
        let complete = heartbeat.filter(|it| it.guests.len() < MAX_GUESTS_PER_HEARTBEAT);
        let node = HeardNode {
            name: status.name.clone(),
            address,
            is_reachable,
            running_vms: complete.map(|heartbeat| heartbeat.guests.clone()),
            frozen_guests: heartbeat.map_or_default(|it| it.frozen_guests()),
        };
        nodes.insert(&status.name, node);
    }
    nodes.into_values().collect()
}

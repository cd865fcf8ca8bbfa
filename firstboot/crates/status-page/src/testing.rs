//! Clusters for tests to change, and the documents with which tests compare.

use std::net::Ipv4Addr;

use crate::assemble::Inputs;
use crate::peers::{ReportedNode, Reports};
use crate::promises::{HealthReading, ProbeResult, Promise};
use crate::readings::{
    ClusterReading, ElectionReading, GuestsReading, HeardNode, LedgerNode, NodeReading, Reading,
};
use crate::snapshot::{Election, Event, Guest, GuestType, Level, Snapshot};

pub(crate) fn event(id: &str, time_ms: u64) -> Event {
    Event {
        id: id.to_owned(),
        revision: 0,
        time_ms,
        level: Level::Ok,
        title: id.to_owned(),
        details: Vec::new(),
        steps: Vec::new(),
    }
}

/// The nodes `node-0` and so on, of which the first is the Master and serves the page. The guests
/// count from 100, run, and are spread evenly.
pub(crate) fn healthy_cluster(node_count: u8, guest_count: u32) -> Inputs {
    let node_of = |id: u32| (id - 100) % u32::from(node_count);
    let guest_ids = 100..100 + guest_count;

    let mut reports = Reports::default();
    let mut heard_nodes = Vec::new();
    let mut ledger_nodes = Vec::new();
    for number in 0..node_count {
        let name = format!("node-{number}");
        let address = Ipv4Addr::new(10, 254, 1, number);
        let own_guests = guest_ids
            .clone()
            .filter(|id| node_of(*id) == u32::from(number));
        reports
            .nodes
            .insert(name.clone(), healthy_report(&name, number == 0));
        heard_nodes.push(HeardNode {
            name: name.clone(),
            address,
            is_reachable: true,
            running_vms: Some(own_guests.collect()),
            frozen_guests: [].into(),
        });
        ledger_nodes.push(LedgerNode {
            machine_id: format!("id of {name}"),
            name,
            address,
            is_member: true,
            is_online: true,
        });
    }

    let guests = guest_ids.map(|id| Guest {
        id,
        name: format!("guest-{id}"),
        kind: GuestType::Vm,
        node: format!("node-{}", node_of(id)),
        ..Guest::default()
    });
    let election = Election {
        is_voting: true,
        master: Some("node-0".to_owned()),
        voters: node_count.into(),
        voters_heard: node_count.into(),
        ..Election::default()
    };

    Inputs {
        own_name: "node-0".to_owned(),
        election: Some(Reading::now(ElectionReading {
            election,
            nodes: heard_nodes,
        })),
        cluster: Some(Reading::now(ClusterReading {
            has_quorum: true,
            nodes: ledger_nodes,
        })),
        guests: Some(Reading::now(GuestsReading(guests.collect()))),
        reports,
        ..Inputs::default()
    }
}

fn healthy_report(name: &str, is_master: bool) -> ReportedNode {
    let mut node = NodeReading::default();
    name.clone_into(&mut node.progress.name);
    let result = |promise| ProbeResult {
        promise,
        probe: String::new(),
        problems: Vec::new(),
    };
    let health = HealthReading {
        results: Promise::ALL.map(result).into(),
        covers_site: is_master,
        ..HealthReading::default()
    };
    ReportedNode {
        node: Reading::now(node),
        disks: None,
        health: Some(Reading::now(health)),
    }
}

/// The path of a file below `docs`.
pub(crate) fn docs_path(name: &str) -> String {
    format!("{}/../../../docs/{name}", env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn read_docs(name: &str) -> String {
    std::fs::read_to_string(docs_path(name)).unwrap()
}

/// The example of `/status.json`: a cluster with a joining server and one warning.
pub(crate) fn example_snapshot() -> Snapshot {
    serde_json::from_str(&read_docs("examples/status.json")).unwrap()
}

/// The words that `text` has between backticks.
pub(crate) fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

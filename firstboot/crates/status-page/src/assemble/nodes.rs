//! The list of nodes, and of servers that are on their way into the cluster.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::{Inputs, fresh_value_of, value_of};
use crate::readings::ServerProgress;
use crate::snapshot::{Election, Guest, Node, NodeState, Setup};

/// What all sources together say about one server.
#[derive(Default)]
struct ServerEvidence<'a> {
    address: Option<Ipv4Addr>,
    is_member: bool,
    in_maintenance: bool,
    is_reachable: bool,
    progress: Option<&'a ServerProgress>,
}

impl ServerEvidence<'_> {
    fn state(&self, setup: Option<&Setup>) -> NodeState {
        if self.in_maintenance {
            return NodeState::Maintenance;
        }

        match setup {
            Some(setup) if setup.has_failed => NodeState::Failed,
            Some(setup) if setup.stage == Setup::INSTALL_STAGE => NodeState::Installing,
            Some(_) if self.is_member => NodeState::Starting,
            Some(_) => NodeState::Joining,
            None if self.is_reachable => NodeState::Online,
            None if self.is_member => NodeState::Unreachable,
            None => NodeState::Absent,
        }
    }

    /// Without the server's role, guests, disks, load and updates.
    fn to_node(&self, name: &str) -> Node {
        let setup = self.progress.and_then(|progress| progress.setup.clone());
        let state = self.state(setup.as_ref());
        Node {
            name: name.to_owned(),
            address: self.address,
            state,
            level: state.level(),
            is_member: self.is_member,
            is_master: false,
            version: self.progress.map(|progress| progress.version.clone()),
            setup,
            guest_count: 0,
            disks: Vec::new(),
            load: None,
            updates: None,
        }
    }
}

impl Node {
    /// A server of which only its own announcement is known.
    pub fn announced(progress: &ServerProgress) -> Self {
        let server = ServerEvidence {
            address: progress.address,
            progress: Some(progress),
            ..ServerEvidence::default()
        };
        server.to_node(&progress.name)
    }
}

/// All servers by address. Those without one come last.
pub(super) fn list(inputs: &Inputs, election: &Election, guests: &[Guest]) -> Vec<Node> {
    let mut guest_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for guest in guests {
        *guest_counts.entry(&guest.node).or_default() += 1;
    }

    let mut nodes = Vec::new();
    for (name, server) in gather_evidence(inputs) {
        let report = inputs.reports.nodes.get(name);
        let disks = fresh_value_of(report.and_then(|report| report.disks.as_ref()));
        let reading = inputs.fresh_report(name).filter(|_| server.is_reachable);
        nodes.push(Node {
            is_master: election.master.as_deref() == Some(name),
            guest_count: guest_counts.get(name).copied().unwrap_or(0),
            disks: disks.map_or_default(|disks| disks.0.clone()),
            load: reading.and_then(|reading| reading.load),
            updates: reading.and_then(|reading| reading.updates.clone()),
            ..server.to_node(name)
        });
    }

    nodes.sort_by_key(|node| (node.address.is_none(), node.address));
    nodes
}

/// Each source overrides the ones before it, which are slower to notice a change.
fn gather_evidence(inputs: &Inputs) -> BTreeMap<&str, ServerEvidence<'_>> {
    let mut servers: BTreeMap<&str, ServerEvidence> = BTreeMap::new();

    for member in &inputs.settings.members {
        let server = servers.entry(&member.name).or_default();
        server.address = Some(member.address);
        server.is_member = true;
        server.in_maintenance = member.in_maintenance;
    }

    let cluster = value_of(inputs.cluster.as_ref());
    for node in cluster.into_iter().flat_map(|cluster| &cluster.nodes) {
        let server = servers.entry(&node.name).or_default();
        server.address = Some(node.address);
        server.is_member = node.is_member;
        server.is_reachable = node.is_online;
    }

    for name in inputs.reports.nodes.keys() {
        if let Some(report) = inputs.fresh_report(name) {
            add_progress(&mut servers, &report.progress);
        }
    }

    for (name, heard) in inputs.heard_nodes() {
        // The election daemon also remembers nodes that were removed.
        if heard.is_reachable || servers.contains_key(name) {
            let server = servers.entry(name).or_default();
            server.address = Some(heard.address);
            server.is_member |= heard.is_reachable;
            server.is_reachable = heard.is_reachable;
            server.progress = server.progress.filter(|_| heard.is_reachable);
        }
    }

    let arrivals = fresh_value_of(inputs.arrivals.as_ref());
    for progress in arrivals.into_iter().flat_map(|arrivals| &arrivals.0) {
        // A member's last announcement may outlive it, or be older than its report.
        let known = servers.get(progress.name.as_str());
        let is_overruled = known.is_some_and(|server| server.is_member);
        if !is_overruled {
            add_progress(&mut servers, progress);
        }
    }
    servers
}

fn add_progress<'a>(
    servers: &mut BTreeMap<&'a str, ServerEvidence<'a>>,
    progress: &'a ServerProgress,
) {
    let server = servers.entry(&progress.name).or_default();
    server.address = progress.address.or(server.address);
    server.is_reachable = true;
    server.progress = Some(progress);
}

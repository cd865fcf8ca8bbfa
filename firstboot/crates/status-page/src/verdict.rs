//! What the page shows without its token: the verdict and the nodes' states.
//!
//! A guest's name can be in any text that a probe or a step has written, so none of those is kept.
//! Each field is named here, so that whoever adds one must decide whether it is public.

use crate::snapshot::{Election, Node, PromiseStatus, Setup, Snapshot};

impl Snapshot {
    pub(crate) fn verdict_only(&self) -> Self {
        Self {
            schema: self.schema,
            time: self.time,
            cluster: self.cluster.clone(),
            served_by: self.served_by.clone(),
            is_verdict_only: true,
            has_ceph_pool: self.has_ceph_pool,
            health: self.health.clone(),
            promises: self.promises.iter().map(public_promise).collect(),
            findings: Vec::new(),
            nodes: self.nodes.iter().map(public_node).collect(),
            election: public_election(&self.election),
            storage: None,
            ceph: None,
            guests: Vec::new(),
            events: Vec::new(),
            links: Vec::new(),
            sources: self.sources.clone(),
        }
    }
}

fn public_promise(promise: &PromiseStatus) -> PromiseStatus {
    PromiseStatus {
        name: promise.name,
        title: promise.title.clone(),
        state: promise.state,
        level: promise.level,
        notes: Vec::new(),
    }
}

fn public_node(node: &Node) -> Node {
    let setup = node.setup.as_ref().map(|setup| Setup {
        stage: setup.stage.clone(),
        step: None,
        reason: None,
        has_failed: setup.has_failed,
    });
    Node {
        name: node.name.clone(),
        address: node.address,
        state: node.state,
        level: node.level,
        is_member: node.is_member,
        is_master: node.is_master,
        version: node.version.clone(),
        setup,
        guest_count: 0,
        disks: Vec::new(),
        load: None,
        updates: None,
    }
}

fn public_election(election: &Election) -> Election {
    Election {
        is_voting: election.is_voting,
        master: election.master.clone(),
        taking_over: election.taking_over.clone(),
        vip: election.vip,
        term: election.term,
        voters: election.voters,
        voters_heard: election.voters_heard,
        witness: election.witness,
        has_quorum: election.has_quorum,
        notes: Vec::new(),
    }
}

//! The node as its election daemon and its failover manager know it.
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cias_election::founder::MachineId;
use cias_state::node::Node;

/// A node that can vote.
#[derive(Clone)]
pub struct VotingNode {
    pub node: Node,
    pub id: MachineId,
    /// The program or the site file was replaced, or the node has left its cluster.
    pub is_outdated: Arc<AtomicBool>,
    /// The process has received SIGTERM.
    pub is_terminated: Arc<AtomicBool>,
}

impl VotingNode {
    /// Must the process exit, because init says so or in order to be restarted?
    pub fn must_exit(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed) || self.is_terminated.load(Ordering::Relaxed)
    }
}

impl Deref for VotingNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

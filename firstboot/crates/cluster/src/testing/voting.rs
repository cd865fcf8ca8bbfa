//! Fixtures for tests that need an election daemon's node or view.

use std::collections::BTreeMap;
use std::sync::Arc;

use cias_election::founder::MachineId;
use cias_election::master::self_fencing::FencingState;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_site::testing::example_site;
use cias_state::node::Node;

use crate::voting::node::VotingNode;
use crate::voting::view::ElectorView;

impl VotingNode {
    /// The node `a`, which has founded the example's site.
    pub fn example(root: Sysroot) -> Self {
        let node = Node::example(example_site()).named("a", [10, 254, 0, 1]);
        Self {
            node: node.on(root),
            id: MachineId([0; 16]),
            is_outdated: Arc::default(),
            is_terminated: Arc::default(),
        }
    }
}

/// The current view of a cluster's only voter, which is in `phase` and in term 2.
pub fn single_voter_view(phase: ElectorPhase) -> ElectorView {
    let me = MachineId([0; 16]);
    let mut status = PeerStatus {
        name: "a".to_owned(),
        phase,
        ..PeerStatus::default()
    };
    status.ballot.term = 2;
    let voters = VoteWeights::new([me], me);
    ElectorView {
        written_at: clock::monotonic(),
        me,
        status,
        is_master: phase == ElectorPhase::Master,
        serving_term: None,
        vip_refusal: None,
        is_keepalived_paused: false,
        witness: None,
        voter_set: Some(VoterSet {
            cluster_id: 1,
            version: (1, 1),
            founder: me,
            voters,
            is_forced: false,
            sole_copy: None,
        }),
        peers: BTreeMap::new(),
        is_voter_set_confirmed: true,
        leading_since: None,
        fencing: FencingState::default(),
    }
}

use cias_cluster::testing::voting::single_voter_view;
use cias_election::founder::MachineId;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voters::{VoteWeights, WITNESS_ID};
use cias_election::master::wire::PeerStatus;

use super::*;

const TERM: Term = 2;

/// Node 0 as the Master, with stand-ins for its metadata server and its election daemon.
struct TestMaster {
    view: ElectorView,
    policy: QuorumPolicy,
    state: QuorumState,
    version: u64,
}

impl TestMaster {
    fn new(nodes: u8, has_witness: bool) -> Self {
        let mut view = single_voter_view(ElectorPhase::Master);
        let mut ids = vec![view.me];
        for number in 1..nodes {
            let peer = ElectionPeer {
                status: PeerStatus {
                    address: Some(Ipv4Addr::new(10, 0, 0, number)),
                    history: TERM,
                    ..PeerStatus::default()
                },
                last_heard: Duration::MAX,
                heartbeat: None,
            };
            view.peers.insert(MachineId([number; 16]), peer);
            ids.push(MachineId([number; 16]));
        }
        ids.extend(has_witness.then_some(WITNESS_ID));
        view.written_at = Duration::from_secs(100);
        view.voter_set.as_mut().unwrap().voters = VoteWeights::new(ids, view.me);
        Self {
            view,
            policy: QuorumPolicy::new(TERM),
            state: QuorumState::Pending,
            version: 1,
        }
    }

    fn peer(&mut self, number: u8) -> &mut ElectionPeer {
        self.view.peers.get_mut(&MachineId([number; 16])).unwrap()
    }

    /// Runs for so many seconds, in which only the nodes in `syncing` confirm. Returns the weight
    /// that the server then waits for.
    fn run(&mut self, seconds: u32, syncing: &[u8]) -> u32 {
        for _ in 0..seconds * 2 {
            self.view.written_at += Duration::from_millis(500);
            self.version += 1;
            let members = self.policy.rule.iter().flat_map(|rule| &rule.members);
            let status = QuorumStatus {
                is_settled: !syncing.is_empty(),
                needed_version: self.version,
                synced: members
                    .filter(|(address, _)| syncing.contains(&address.octets()[3]))
                    .map(|(address, _)| (*address, Some(self.version - 1)))
                    .collect(),
            };
            self.policy.note_progress(&self.view, &status);

            let voter_set = self.view.voter_set.as_ref().unwrap();
            let (rule, state) =
                self.policy
                    .decide(&self.view, voter_set, self.state, status.is_settled);
            self.policy.rule = Some(rule);
            self.state = state;
        }
        self.policy.rule.as_ref().unwrap().needed_weight
    }

    fn wants_to_be_alone(&self) -> bool {
        matches!(self.state, QuorumState::Alone(_))
    }

    fn record(&mut self, sole_copy: Option<Term>, is_confirmed: bool) {
        let voter_set = self.view.voter_set.as_mut().unwrap();
        voter_set.version.1 += 1;
        voter_set.sole_copy = sole_copy;
        self.view.is_voter_set_confirmed = is_confirmed;
    }
}

#[test]
fn a_change_needs_a_majority_without_the_witness_and_never_only_one_of_two_nodes() {
    for (nodes, has_witness, others) in [
        (1, false, 0),
        (2, false, 1),
        (2, true, 1),
        (3, false, 1),
        (4, false, 2),
        (4, true, 2),
        (5, false, 2),
    ] {
        let mut master = TestMaster::new(nodes, has_witness);
        assert_eq!(master.run(5, &[1, 2]), others, "{nodes} {has_witness}");
        assert_eq!(master.state, QuorumState::Shared((1, 1)));
    }
}

#[test]
fn the_master_goes_on_alone_only_while_a_majority_has_recorded_it() {
    let mut master = TestMaster::new(2, true);
    master.run(3, &[1]);
    assert_eq!(master.run(2, &[]), 1);
    assert!(master.wants_to_be_alone());

    master.record(Some(TERM - 1), true);
    assert_eq!(master.run(1, &[]), 1, "the record is an earlier Master's");
    master.record(Some(TERM), false);
    assert_eq!(master.run(1, &[]), 1, "no majority has the record");
    master.record(Some(TERM), true);
    assert_eq!(master.run(1, &[]), 0);
    master.record(Some(TERM), false);
    assert_eq!(master.run(1, &[]), 0, "the record outlasts other changes");

    master.record(Some(TERM), true);
    assert_eq!(master.run(2, &[1]), 1);
    assert!(matches!(master.state, QuorumState::Shared(_)));
    assert_eq!(master.run(5, &[]), 1, "the record may be gone by now");
    master.record(None, true);
    assert_eq!(master.run(1, &[]), 1);
    assert!(master.wants_to_be_alone());
}

#[test]
fn a_new_master_does_not_wait_for_a_dead_node_or_a_full_disk() {
    let mut master = TestMaster::new(3, false);
    master.peer(1).last_heard = Duration::ZERO;
    master.peer(2).status.defect = Some(NodeDefect::DiskFull);
    master.run(1, &[]);
    assert!(master.wants_to_be_alone());
}

#[test]
fn several_late_nodes_are_awaited_longer_but_not_for_ever() {
    let mut master = TestMaster::new(3, false);
    master.run(29, &[]);
    assert_eq!(master.state, QuorumState::Pending);
    master.run(2, &[]);
    assert!(master.wants_to_be_alone());
}

#[test]
fn a_node_with_an_earlier_history_does_not_count() {
    let mut master = TestMaster::new(3, false);
    master.peer(1).status.history = TERM - 1;
    master.run(1, &[1, 2]);
    let members = master.policy.rule.unwrap().members;
    assert_eq!(members, [(Ipv4Addr::new(10, 0, 0, 2), 1)]);
}

#[test]
fn what_is_settled_among_the_old_voters_says_nothing_about_the_new_ones() {
    let mut three = TestMaster::new(3, false);
    three.run(2, &[1]);
    let four = TestMaster::new(4, false).view;
    let voter_set = four.voter_set.as_ref().unwrap();
    let (_, state) = three.policy.decide(&four, voter_set, three.state, true);
    assert_eq!(state, QuorumState::Pending);
}

#[test]
fn the_metadata_is_replicated_once_each_voter_has_confirmed_the_takeovers_changes() {
    let status = |needed_version, synced: [Option<u64>; 2]| QuorumStatus {
        is_settled: true,
        needed_version,
        synced: (1..=2)
            .map(|number| Ipv4Addr::new(10, 0, 0, number))
            .zip(synced)
            .collect(),
    };
    let TestMaster {
        mut view,
        mut policy,
        ..
    } = TestMaster::new(3, true);
    view.voter_set.as_mut().unwrap().version = (TERM, 7);
    let shared = QuorumState::Shared((TERM, 7));

    view.status.phase = ElectorPhase::TakingOver;
    let early = status(10, [Some(10); 2]);
    policy.note_progress(&view, &early);
    assert_eq!(policy.replicated_under(&view, shared, &early), None);

    view.status.phase = ElectorPhase::Master;
    policy.note_progress(&view, &status(50, [Some(10); 2]));
    for (what, state, third_node, wanted) in [
        ("a little behind", shared, Some(50), Some(7)),
        ("lacks the skipped inodes", shared, Some(49), None),
        ("not connected", shared, Some(0), None),
        ("unpatched", shared, None, None),
        ("not settled", QuorumState::Pending, Some(90), None),
        ("alone", QuorumState::Alone((TERM, 7)), Some(90), None),
    ] {
        let status = status(90, [Some(90), third_node]);
        policy.note_progress(&view, &status);
        let found = policy.replicated_under(&view, state, &status);
        assert_eq!(found, wanted, "{what}");
    }

    let current = status(90, [Some(90); 2]);
    let mut recorded = view.clone();
    recorded.voter_set.as_mut().unwrap().sole_copy = Some(TERM);
    assert_eq!(policy.replicated_under(&recorded, shared, &current), None);

    view.peers.remove(&MachineId([2; 16]));
    assert_eq!(policy.replicated_under(&view, shared, &current), None);
}

use cias_cluster::testing::voting::single_voter_view;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::ShutdownScope;

use super::NodeDefect::{DiskFull, DiskReadOnly, NoEtcPve, ServerHung, Unavailable};
use super::*;

/// The founder's view at the time `second`. The founder is in `phase`, and hears voters with these
/// defects.
fn view(second: u64, phase: ElectorPhase, others: &[Option<NodeDefect>]) -> ElectorView {
    let mut view = single_voter_view(phase);
    view.written_at = Duration::from_secs(second);
    view.serving_term = (phase == ElectorPhase::Master).then_some(2);
    for (number, defect) in (1..).zip(others) {
        let status = PeerStatus {
            address: Some([10, 254, 1, number].into()),
            priority: 50,
            defect: *defect,
            ..PeerStatus::default()
        };
        view.peers.insert(
            MachineId([number; 16]),
            ElectionPeer {
                status,
                last_heard: view.written_at,
                heartbeat: None,
            },
        );
    }
    let voters: Vec<MachineId> = view.reachable().map(|(id, _)| id).collect();
    view.voter_set.as_mut().unwrap().voters = VoteWeights::new(voters, view.me);
    view
}

/// The second at which a Master with this defect steps aside.
fn steps_aside_at(defect: NodeDefect, view_at: impl Fn(u64) -> ElectorView) -> Option<u64> {
    let mut handover = HandoverPolicy::default();
    (0..600).find(|second| handover.update(&view_at(*second), Some(defect)))
}

#[test]
fn a_master_steps_aside_only_for_a_better_node_that_can_be_elected() {
    for (own, others, wanted) in [
        (NoEtcPve, &[None, None][..], Some(30)),
        (NoEtcPve, &[Some(NoEtcPve), None], Some(30)),
        (NoEtcPve, &[Some(NoEtcPve), Some(NoEtcPve)], None),
        (NoEtcPve, &[Some(DiskFull), Some(Unavailable)], None),
        (NoEtcPve, &[], None),
        (DiskFull, &[Some(NoEtcPve), Some(DiskFull)], Some(2)),
        (DiskFull, &[Some(DiskFull), Some(DiskFull)], None),
        (DiskFull, &[None], Some(2)),
        (DiskReadOnly, &[None, None], Some(2)),
        // The successor would need the vote of a node that cannot store one.
        (DiskReadOnly, &[None], None),
        (DiskReadOnly, &[None, Some(DiskReadOnly)], None),
        (ServerHung, &[None, None], Some(0)),
        (ServerHung, &[Some(ServerHung), Some(NoEtcPve)], None),
    ] {
        let found = steps_aside_at(own, |second| view(second, ElectorPhase::Master, others));
        assert_eq!(found, wanted, "{own:?} beside {others:?}");
    }
}

#[test]
fn a_node_that_would_not_take_the_role_is_no_successor() {
    let changes: [fn(&mut ElectionPeer); 3] = [
        |peer| peer.status.priority = 0,
        |peer| peer.status.is_leaving = true,
        |peer| peer.last_heard = Duration::ZERO,
    ];
    for change in changes {
        let found = steps_aside_at(DiskFull, |second| {
            let mut view = view(second + 100, ElectorPhase::Master, &[None]);
            view.peers.values_mut().for_each(change);
            view
        });
        assert_eq!(found, None);
    }
}

#[test]
fn trouble_that_reaches_the_other_nodes_a_little_later_moves_nothing() {
    let others = |second| [(second >= 25).then_some(NoEtcPve); 2];
    assert_eq!(
        steps_aside_at(NoEtcPve, |second| view(
            second,
            ElectorPhase::Master,
            &others(second)
        )),
        None
    );
}

#[test]
fn a_master_takes_the_role_back_if_nobody_else_does_and_then_keeps_it() {
    let mut handover = HandoverPolicy::default();
    let mut seconds_aside = Vec::new();
    let mut phase = ElectorPhase::Master;
    for second in 0..3600 {
        let steps_aside = handover.update(&view(second, phase, &[None, None]), Some(NoEtcPve));
        phase = if steps_aside {
            ElectorPhase::Voter
        } else {
            ElectorPhase::Master
        };
        seconds_aside.extend(steps_aside.then_some(second));
    }
    assert_eq!(seconds_aside, (30..43).collect::<Vec<_>>());

    // Worse trouble does not wait for the end of that pause.
    assert!(handover.update(
        &view(3600, ElectorPhase::Master, &[None, None]),
        Some(DiskFull)
    ));
}

#[test]
fn a_node_stays_aside_under_its_successor_until_it_is_repaired() {
    let under_successor = |second| {
        let mut view = view(second, ElectorPhase::Voter, &[None, None]);
        view.peers.values_mut().next().unwrap().status.phase = ElectorPhase::Master;
        view
    };
    let mut handover = HandoverPolicy::default();
    assert!(!handover.update(&under_successor(0), Some(DiskFull)));
    assert!((2..600).all(|second| handover.update(&under_successor(second), Some(DiskFull))));
    assert!(!handover.update(&under_successor(600), None));
}

#[test]
fn a_status_without_a_defect_is_encoded_as_before_and_an_unknown_defect_is_read() {
    assert!(
        !serde_json::to_string(&PeerStatus::default())
            .unwrap()
            .contains("defect")
    );
    let status: PeerStatus = serde_json::from_str(r#"{"defect":"other"}"#).unwrap();
    assert_eq!(status.defect, Some(Unavailable));
}

#[test]
fn a_master_whose_last_handover_succeeded_hands_over_again() {
    let as_master = |second| view(second, ElectorPhase::Master, &[None, None]);
    let mut handover = HandoverPolicy::default();
    assert!((0..=30).any(|second| handover.update(&as_master(second), Some(NoEtcPve))));

    let mut repaired = view(35, ElectorPhase::Voter, &[None, None]);
    repaired.peers.values_mut().next().unwrap().status.phase = ElectorPhase::Master;
    assert!(!handover.update(&repaired, None));

    let again = (150..600).find(|second| handover.update(&as_master(*second), Some(NoEtcPve)));
    assert_eq!(again, Some(180));
}

#[test]
fn a_master_that_shuts_down_switches_to_the_best_node_that_stays() {
    let [best, second] = [1, 2].map(|number| MachineId([number; 16]));
    let successor = |change: fn(&mut PeerStatus, &mut PeerStatus)| {
        let mut view = view(100, ElectorPhase::Master, &[None, None]);
        let peer = &mut view.peers.get_mut(&best).unwrap().status;
        peer.priority = 60;
        change(&mut view.status, peer);
        successor_at_shutdown(&view).map(|(id, _)| id)
    };

    assert_eq!(successor(|_, _| ()), Some(best));
    assert_eq!(
        successor(|_, peer| peer.defect = Some(DiskFull)),
        Some(second)
    );
    assert_eq!(
        successor(|_, peer| peer.shutdown = Some(ShutdownScope::Node)),
        Some(second)
    );
    assert_eq!(
        successor(|_, peer| peer.shutdown = Some(ShutdownScope::Site)),
        None
    );
    assert_eq!(successor(|own, _| own.phase = ElectorPhase::Voter), None);
    assert_eq!(
        successor(|own, _| own.priority = MANUAL_SWITCH_PRIORITY),
        None
    );
}

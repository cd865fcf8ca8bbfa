//! Examples of what the state machine does, in a cluster of three voters.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{counting_nonces, id};
use crate::founder::Nonce;
use crate::master::message::{Ballot, ElectionMessage, NO_TERM, Term, VoteRequest};
use crate::master::state::{ElectionDecision, Elector, ElectorAction, ElectorPhase, ElectorSetup};
use crate::master::timing::ElectorTiming;
use crate::master::voters::VoteWeights;

/// By this time the vote of a new elector is free.
const START: Duration = Duration::from_secs(10);

/// Node 1, whose last vote went to node 0 in term 1.
fn new_elector() -> Elector {
    let setup = ElectorSetup {
        me: id(1),
        priority: 50,
        voters: VoteWeights::new((0..3).map(id), id(0)),
        ballot: Ballot {
            term: 1,
            voted_for: Some(id(0)),
        },
        serving_term: None,
        is_boot: false,
        timing: ElectorTiming::default(),
        nonces: counting_nonces(),
    };
    Elector::new(setup, Duration::ZERO)
}

fn vote_request(term: Term) -> ElectionMessage {
    ElectionMessage::RequestVote(VoteRequest {
        term,
        nonce: Nonce(9),
        priority: 1,
    })
}

/// The answer that grants the request among `actions`.
fn vote_for(actions: &[ElectorAction]) -> ElectionMessage {
    for action in actions {
        if let ElectorAction::Broadcast(ElectionMessage::RequestVote(request)) = action {
            return ElectionMessage::Vote {
                term: request.term,
                nonce: request.nonce,
            };
        }
    }
    panic!("no request in {actions:?}");
}

fn grants_vote(actions: &[ElectorAction]) -> bool {
    matches!(
        actions.last(),
        Some(ElectorAction::Reply(_, ElectionMessage::Vote { .. }))
    )
}

/// Node 1 after it has won the pre-vote and requested votes at [`START`], and node 2's answer.
fn candidate() -> (Elector, ElectionMessage) {
    let mut elector = new_elector();
    let pre_vote = vote_for(&elector.tick(START, true));
    assert_eq!(
        elector.receive(id(2), pre_vote, START),
        [ElectorAction::RestartSlot(1)]
    );

    let vote = vote_for(&elector.on_slot_restarted(START));
    (elector, vote)
}

fn master() -> Elector {
    let (mut elector, vote) = candidate();
    elector.receive(id(2), vote, START);
    elector.on_metadata_restored(2, &BTreeSet::from([id(2)]), START);
    elector
}

#[test]
fn a_candidate_takes_over_with_a_majority_and_admits_clients_once_a_peer_has_the_metadata() {
    let (mut elector, vote) = candidate();
    assert!(!elector.holds_lease(START));

    let actions = elector.receive(id(2), vote, START);
    assert_eq!(
        actions,
        [ElectorAction::GrantSlot(1), ElectorAction::TakeOver(2)]
    );
    assert_eq!(elector.on_metadata_restored(2, &BTreeSet::new(), START), []);

    let actions = elector.on_metadata_restored(2, &BTreeSet::from([id(2)]), START);
    assert_eq!(actions, [ElectorAction::AdmitClients(2)]);
    assert_eq!(elector.phase(), ElectorPhase::Master);
}

#[test]
fn a_vote_that_arrives_after_the_lease_would_have_expired_opens_nothing() {
    let (mut elector, vote) = candidate();
    let too_late = START + ElectorTiming::default().lease;

    assert_eq!(elector.receive(id(2), vote, too_late), []);
    assert!(!elector.holds_lease(too_late));
}

#[test]
fn a_master_without_a_majority_releases_the_vip_and_requests_only_pre_votes() {
    let mut elector = master();
    let expiry = START + ElectorTiming::default().lease;

    let actions = elector.tick(expiry, true);
    assert_eq!(actions[0], ElectorAction::StopKeepalived);
    assert_eq!(elector.phase(), ElectorPhase::LeaseExpired);
    let ElectionMessage::Vote { term, .. } = vote_for(&actions) else {
        unreachable!()
    };
    assert_eq!(term, NO_TERM);
}

#[test]
fn a_vote_goes_to_another_candidate_only_after_it_has_expired() {
    let mut elector = new_elector();
    let expiry = START + ElectorTiming::default().vote_binding;
    let just_before = expiry.saturating_sub(Duration::from_millis(1));

    assert!(grants_vote(&elector.receive(id(0), vote_request(1), START)));
    assert_eq!(elector.receive(id(2), vote_request(2), just_before), []);

    let actions = elector.receive(id(2), vote_request(2), expiry);
    assert_eq!(actions[0], ElectorAction::SaveBallot(elector.ballot()));
    assert!(grants_vote(&actions));
}

#[test]
fn a_resignation_frees_the_vote_at_once() {
    let mut elector = new_elector();
    elector.receive(id(0), vote_request(1), START);
    elector.receive(id(0), ElectionMessage::Resign(1), START);

    assert!(grants_vote(&elector.receive(id(2), vote_request(2), START)));
}

#[test]
fn the_end_of_a_term_is_recorded_even_if_the_phase_stays() {
    let mut elector = master();
    elector.tick(START, false);
    let later = START + ElectorTiming::default().vip_grace;
    elector.tick(later, false);
    assert_eq!(elector.phase(), ElectorPhase::Voter);
    elector.take_decisions();

    let reason = "another node was chosen";
    elector.resign(reason, later);
    assert_eq!(
        elector.take_decisions(),
        [ElectionDecision::TermEnded { term: 2, reason }]
    );
}
#[test]
fn a_repeated_vote_or_refusal_is_recorded_once() {
    let mut elector = new_elector();
    for _ in 0..3 {
        elector.receive(id(0), vote_request(2), START);
        elector.receive(id(2), vote_request(3), START);
    }

    let decisions = elector.take_decisions();
    assert!(
        matches!(
            decisions[..],
            [
                ElectionDecision::VoteGranted { term: 2, .. },
                ElectionDecision::VoteRefused { term: 3, .. }
            ]
        ),
        "{decisions:?}"
    );
}

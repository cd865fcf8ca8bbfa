//! Examples of what the state machine does, in a cluster of three voters.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{counter, id};
use crate::founder::Nonce;
use crate::master::message::{Ask, Ballot, Message, NO_TERM, Reign};
use crate::master::state::{Decision, Guard, Output, Phase, Start};
use crate::master::timing::Timing;
use crate::master::voters::Voters;

/// By this time the vote of a new elector is free.
const START: Duration = Duration::from_secs(10);

/// Node 1, whose last vote went to node 0 in term 1.
fn new_elector() -> Guard {
    let setup = Start {
        me: id(1),
        priority: 50,
        voters: Voters::new((0..3).map(id), id(0)),
        ballot: Ballot {
            reign: 1,
            to: Some(id(0)),
        },
        serves: None,
        is_boot: false,
        timing: Timing::default(),
        draw: counter(),
    };
    Guard::new(setup, Duration::ZERO)
}

fn vote_request(term: Reign) -> Message {
    Message::Ask(Ask {
        reign: term,
        round: Nonce(9),
        priority: 1,
    })
}

/// The answer that grants the request among `actions`.
fn vote_for(actions: &[Output]) -> Message {
    for action in actions {
        if let Output::Tell(Message::Ask(request)) = action {
            return Message::Vote {
                reign: request.reign,
                round: request.round,
            };
        }
    }
    panic!("no request in {actions:?}");
}

fn grants_vote(actions: &[Output]) -> bool {
    matches!(
        actions.last(),
        Some(Output::Answer(_, Message::Vote { .. }))
    )
}

/// Node 1 after it has won the pre-vote and requested votes at [`START`], and node 2's answer.
fn candidate() -> (Guard, Message) {
    let mut elector = new_elector();
    let pre_vote = vote_for(&elector.tick(START, true));
    assert_eq!(elector.hear(id(2), pre_vote, START), [Output::Stamp(1)]);

    let vote = vote_for(&elector.stamped(START));
    (elector, vote)
}

fn master() -> Guard {
    let (mut elector, vote) = candidate();
    elector.hear(id(2), vote, START);
    elector.restored(2, &BTreeSet::from([id(2)]), START);
    elector
}

#[test]
fn a_candidate_takes_over_with_a_majority_and_admits_clients_once_a_peer_has_the_metadata() {
    let (mut elector, vote) = candidate();
    assert!(!elector.leads(START));

    let actions = elector.hear(id(2), vote, START);
    assert_eq!(actions, [Output::Open(1), Output::TakeOver(2)]);
    assert!(elector.restored(2, &BTreeSet::new(), START).is_empty());

    let actions = elector.restored(2, &BTreeSet::from([id(2)]), START);
    assert_eq!(actions, [Output::Admit(2)]);
    assert_eq!(elector.phase(), Phase::Master);
}

#[test]
fn a_vote_that_arrives_after_the_lease_would_have_expired_opens_nothing() {
    let (mut elector, vote) = candidate();
    let too_late = START + Timing::default().gate;

    assert!(elector.hear(id(2), vote, too_late).is_empty());
    assert!(!elector.leads(too_late));
}

#[test]
fn a_master_without_a_majority_releases_the_vip_and_requests_only_pre_votes() {
    let mut elector = master();
    let expiry = START + Timing::default().gate;

    let actions = elector.tick(expiry, true);
    assert_eq!(actions[0], Output::StopAddress);
    assert_eq!(elector.phase(), Phase::Lapsed);
    let Message::Vote { reign: term, .. } = vote_for(&actions) else {
        unreachable!()
    };
    assert_eq!(term, NO_TERM);
}

#[test]
fn a_vote_goes_to_another_candidate_only_after_it_has_expired() {
    let mut elector = new_elector();
    let expiry = START + Timing::default().vote;
    let just_before = expiry.saturating_sub(Duration::from_millis(1));

    assert!(grants_vote(&elector.hear(id(0), vote_request(1), START)));
    assert!(elector.hear(id(2), vote_request(2), just_before).is_empty());

    let actions = elector.hear(id(2), vote_request(2), expiry);
    assert_eq!(actions[0], Output::Save(elector.ballot()));
    assert!(grants_vote(&actions));
}

#[test]
fn a_resignation_frees_the_vote_at_once() {
    let mut elector = new_elector();
    elector.hear(id(0), vote_request(1), START);
    elector.hear(id(0), Message::Resign(1), START);

    assert!(grants_vote(&elector.hear(id(2), vote_request(2), START)));
}

#[test]
fn a_repeated_vote_or_refusal_is_recorded_once() {
    let mut elector = new_elector();
    for _ in 0..3 {
        elector.hear(id(0), vote_request(2), START);
        elector.hear(id(2), vote_request(3), START);
    }

    let decisions = elector.take_decisions();
    assert!(
        matches!(
            decisions[..],
            [
                Decision::VoteGranted { term: 2, .. },
                Decision::VoteRefused { term: 3, .. }
            ]
        ),
        "{decisions:?}"
    );
}

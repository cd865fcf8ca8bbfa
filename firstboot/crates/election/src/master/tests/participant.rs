//! What a single node decides: after a boot, with a failing disk, without a Master.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;

use super::{SECONDS, counting_nonces, envelope, id, participant, votes_file};
use crate::founder::Nonce;
use crate::master::message::{Ballot, ElectionMessage, NO_TERM, VoteRequest};
use crate::master::metadata::QuorumState;
use crate::master::participant::{Membership, Participant};
use crate::master::state::{ElectorAction, ElectorPhase};
use crate::master::voter_set::{ClusterCensus, VoterSet, is_forced_between};
use crate::master::voters::VoteWeights;
use crate::master::votes_file::PersistentState;
use crate::master::wire::{CampaignObstacle, Envelope};

/// The vote or refusal that the participant sends in reply to a message from node `from`.
fn reply(
    node: &mut Participant,
    from: u8,
    envelope: Envelope,
    now: Duration,
) -> Option<ElectionMessage> {
    let mut answer = None;
    for action in node.receive(id(from), envelope, true, now).unwrap() {
        match action {
            ElectorAction::SaveBallot(_) => node.save().unwrap(),
            ElectorAction::Reply(_, message) => {
                answer = Some(node.envelope(node.status(), message).message);
            }
            _ => {}
        }
    }
    answer.filter(|message| *message != ElectionMessage::Hello)
}

fn request(term: u64) -> ElectionMessage {
    ElectionMessage::RequestVote(VoteRequest {
        term,
        nonce: Nonce(9),
        priority: 1,
    })
}

#[test]
fn after_a_boot_only_a_node_that_is_a_majority_by_itself_and_has_peers_waits() {
    for (what, number, voters, has_peers, is_boot, waits) in [
        ("the founder of two", 0, 2, true, true, true),
        (
            "the same with a votes file of ca2d6a9",
            0,
            2,
            false,
            true,
            true,
        ),
        (
            "the only voter after the others were shut down",
            0,
            1,
            true,
            true,
            true,
        ),
        ("a site of one node", 0, 1, false, true, false),
        ("the second of two", 1, 2, true, true, false),
        ("the founder of three", 0, 3, true, true, false),
        ("a restart of the daemon alone", 0, 2, true, false, false),
    ] {
        let node = participant(
            number,
            PersistentState {
                has_peers,
                ..votes_file(voters)
            },
            is_boot,
        );
        assert_eq!(
            node.obstacle(),
            waits.then_some(CampaignObstacle::WaitsForPeer),
            "{what}"
        );
    }
}

#[test]
fn the_wait_after_a_boot_outlasts_a_restart_of_the_daemon_and_a_stranger() {
    let mut restarted = participant(0, votes_file(2), false);
    restarted.resume_waiting(&participant(0, votes_file(2), true).status());

    let mut stranger = votes_file(2);
    stranger.voter_set.cluster_id += 1;
    reply(
        &mut restarted,
        1,
        envelope(&stranger, ElectionMessage::Hello),
        SECONDS(1),
    );
    reply(
        &mut restarted,
        1,
        Envelope {
            voter_set: None,
            ..envelope(&stranger, ElectionMessage::Hello)
        },
        SECONDS(2),
    );
    restarted
        .note_members(&BTreeSet::from([id(0), id(1)]))
        .unwrap();
    assert_eq!(restarted.obstacle(), Some(CampaignObstacle::WaitsForPeer));
}

#[test]
fn the_wait_after_a_boot_ends_with_a_peer_a_promotion_or_the_removal_of_the_peer() {
    let endings: [fn(&mut Participant); 3] = [
        |node| {
            assert_eq!(
                reply(
                    node,
                    1,
                    envelope(&votes_file(2), ElectionMessage::Hello),
                    SECONDS(1)
                ),
                None
            );
        },
        |node| node.promote_alone().unwrap(),
        |node| node.note_members(&BTreeSet::from([id(0)])).unwrap(),
    ];
    for ending in endings {
        let mut founder = participant(0, votes_file(2), true);
        ending(&mut founder);
        assert_eq!(founder.obstacle(), None);
    }
}

#[test]
fn a_master_resigns_when_it_learns_that_another_node_was_promoted() {
    let mut promoted = participant(1, votes_file(2), false);
    promoted.promote_alone().unwrap();
    // The promoted node's first act as the Master clears `is_forced`.
    let forced = promoted.voter_set.unwrap();
    let voter_set = forced.next_step(id(1), forced.version.0 + 1, None).unwrap();
    assert!(!voter_set.is_forced && is_forced_between(1, voter_set.version.0));

    // The founder's own promotion must not win against that of the node that replaced it.
    for is_promoted_too in [false, true] {
        let mut founder = participant(0, votes_file(2), false);
        if is_promoted_too {
            founder.promote_alone().unwrap();
        }
        founder.elector.tick(SECONDS(1), true);
        founder.elector.on_slot_restarted(SECONDS(1));
        assert!(founder.elector.holds_lease(SECONDS(1)));

        let news = envelope(
            &PersistentState {
                voter_set: voter_set.clone(),
                ..votes_file(2)
            },
            ElectionMessage::Hello,
        );
        let actions = founder.receive(id(1), news, true, SECONDS(1)).unwrap();
        assert!(
            actions.contains(&ElectorAction::RevokeSlots)
                && actions.contains(&ElectorAction::StopMetadataServer),
            "{actions:?}"
        );
        assert!(founder.take_overruled() && !founder.take_overruled());
    }
}

#[test]
fn an_ordinary_change_of_the_voters_overrules_nobody() {
    let mut voter = participant(1, votes_file(3), false);
    let mut later = votes_file(4);
    later.voter_set.version = (9, 6);
    reply(
        &mut voter,
        0,
        envelope(&later, ElectionMessage::Hello),
        SECONDS(1),
    );
    assert_eq!(voter.voter_set, Some(later.voter_set));
    assert!(!voter.take_overruled());
}

#[test]
fn two_promoted_nodes_get_different_terms() {
    let voter_set = votes_file(3).voter_set;
    assert_ne!(
        voter_set.forced(id(1), 1).version,
        voter_set.forced(id(2), 1).version
    );
}

#[test]
fn a_removed_founder_that_joins_again_counts_once() {
    let settle = |mut voter_set: VoterSet, members: &[u8]| {
        let members: BTreeSet<_> = members.iter().copied().map(id).collect();
        let is_founder_removed = !members.contains(&voter_set.founder);
        let census = ClusterCensus {
            followers: members.clone(),
            members,
            is_founder_removed,
            witness: None,
        };
        while let Some(next) = voter_set.next_step(id(1), 200_000, Some(&census)) {
            voter_set = next;
        }
        voter_set
    };

    let promoted = votes_file(2).voter_set.forced(id(1), 1);
    let repaired = settle(promoted.clone(), &[0, 1]);
    assert_eq!(repaired.voters, VoteWeights::new([id(0), id(1)], id(0)));

    let joined_again = settle(settle(promoted, &[1]), &[0, 1]);
    assert_eq!(joined_again.voters, VoteWeights::new([id(0), id(1)], id(1)));
}

#[test]
fn the_loser_of_a_term_votes_for_its_winner_and_for_no_other_candidate() {
    let of = |number| PersistentState {
        ballot: Ballot {
            term: 2,
            voted_for: Some(id(number)),
        },
        ..votes_file(3)
    };
    let mut loser = participant(1, of(1), false);
    let mut asking = envelope(&of(2), request(2));

    asking.status.phase = ElectorPhase::Candidate;
    assert_eq!(
        reply(&mut loser, 2, asking.clone(), SECONDS(5)),
        Some(ElectionMessage::LaterTerm(2))
    );
    asking.status.phase = ElectorPhase::Master;
    assert_eq!(
        reply(&mut loser, 2, asking, SECONDS(6)),
        Some(ElectionMessage::Vote {
            term: 2,
            nonce: Nonce(9)
        })
    );
}

#[test]
fn a_node_with_a_read_only_disk_stays_up_and_votes_again_once_it_can_write() {
    let is_writable = Rc::new(Cell::new(false));
    let disk = is_writable.clone();
    let save = Box::new(move |_: &PersistentState| {
        ensure!(disk.get(), "read-only file system");
        Ok(())
    });
    let mut voter = Participant::new(
        id(1),
        Some(votes_file(3)),
        save,
        None,
        false,
        counting_nonces(),
        Duration::ZERO,
    );
    let vote = |term| {
        Some(ElectionMessage::Vote {
            term,
            nonce: Nonce(9),
        })
    };

    voter.check_disk(SECONDS(0)).unwrap();
    assert_eq!(voter.obstacle(), Some(CampaignObstacle::CannotSave));
    assert_eq!(
        reply(
            &mut voter,
            0,
            envelope(&votes_file(3), request(1)),
            SECONDS(1)
        ),
        vote(1),
        "a vote that is saved"
    );
    assert_eq!(
        reply(
            &mut voter,
            2,
            envelope(&votes_file(3), request(2)),
            SECONDS(5)
        ),
        None
    );
    assert_eq!(voter.status().ballot, votes_file(3).ballot);

    is_writable.set(true);
    voter.check_disk(SECONDS(6)).unwrap();
    assert_eq!(voter.obstacle(), None);
    assert_eq!(
        reply(
            &mut voter,
            2,
            envelope(&votes_file(3), request(2)),
            SECONDS(6)
        ),
        vote(2)
    );
}

#[test]
fn a_candidate_stops_at_a_vote_for_itself_that_it_cannot_save() {
    let save = Box::new(|_: &PersistentState| anyhow::bail!("read-only file system"));
    let mut founder = Participant::new(
        id(0),
        Some(votes_file(2)),
        save,
        None,
        false,
        counting_nonces(),
        Duration::ZERO,
    );
    founder.elector.tick(SECONDS(1), true);
    assert!(matches!(
        founder.elector.on_slot_restarted(SECONDS(1))[0],
        ElectorAction::SaveBallot(_)
    ));
    assert!(founder.save().is_err());
}

#[test]
fn a_heartbeat_counts_without_a_master_only_if_a_majority_of_votes_was_free_when_it_was_sent() {
    let millis = Duration::from_millis;
    // Both votes are bound until 3.2 s.
    for (what, sent, answered, is_confirmed) in [
        ("both votes are free", 5000, 5100, true),
        ("the sender's own vote is bound", 3100, 4600, false),
        (
            "the other vote has only just become free",
            4000,
            4100,
            false,
        ),
        ("the answer is late", 5000, 6000, false),
    ] {
        let mut sender = participant(1, votes_file(3), false);
        let mut other = participant(2, votes_file(3), false);
        let heartbeat = Nonce(77);
        sender.count_answers_to(heartbeat, millis(sent));
        assert_eq!(sender.leaderless_heartbeat(), None, "{what}");

        reply(
            &mut other,
            1,
            envelope(&votes_file(3), ElectionMessage::Hello),
            millis(sent),
        );
        if let Some(answer) = other.answer_heartbeat(id(1), heartbeat, millis(answered)) {
            reply(
                &mut sender,
                2,
                envelope(&votes_file(3), answer),
                millis(answered),
            );
        }
        assert_eq!(
            sender.leaderless_heartbeat(),
            is_confirmed.then_some(heartbeat),
            "{what}"
        );
    }
}

/// The heartbeat that node 1 holds confirmed after `voter` has answered `Nonce(77)` in a batch.
/// The times are in milliseconds. A second heartbeat is sent before the batch arrives.
fn confirmed_by_batch(
    mut voter: Participant,
    [sent, answered, arrived]: [u64; 3],
) -> Option<Nonce> {
    let millis = Duration::from_millis;
    let mut sender = participant(1, votes_file(3), false);
    sender.count_answers_to(Nonce(77), millis(sent));
    sender.count_answers_to(Nonce(78), millis(arrived));

    voter.add_to_batch(Nonce(77), millis(answered));
    for batch in voter.take_batches(millis(answered)) {
        sender.count_batch(voter.me, &batch, millis(arrived));
    }
    sender.leaderless_heartbeat()
}

#[test]
fn a_batch_counts_only_if_the_vote_was_free_when_the_heartbeat_was_sent() {
    // The voter's vote is bound until 7.2 s.
    for (what, times, is_confirmed) in [
        ("the vote was free", [8000, 9000, 9100], true),
        ("the vote is still bound", [6000, 7000, 7100], false),
        ("it became free later", [7100, 8100, 8100], false),
        ("the clocks may differ", [7220, 8200, 8200], false),
        ("the batch is late", [8000, 8100, 9100], false),
    ] {
        let mut voter = participant(2, votes_file(3), false);
        reply(
            &mut voter,
            0,
            envelope(&votes_file(3), request(1)),
            SECONDS(4),
        );

        let confirmed = confirmed_by_batch(voter, times);
        assert_eq!(confirmed, is_confirmed.then_some(Nonce(77)), "{what}");
    }
}

#[test]
fn a_batch_counts_only_under_the_same_voter_set() {
    for (cluster_id, version, counts) in [(7, (1, 5), true), (7, (1, 6), false), (8, (1, 5), false)]
    {
        let mut state = votes_file(3);
        state.voter_set.cluster_id = cluster_id;
        state.voter_set.version = version;

        let confirmed = confirmed_by_batch(participant(2, state, false), [8000, 8100, 8200]);
        assert_eq!(confirmed.is_some(), counts, "{cluster_id} {version:?}");
    }
}

#[test]
fn a_voter_that_has_voted_since_the_heartbeat_sends_no_batch() {
    let mut voter = participant(2, votes_file(3), false);
    voter.add_to_batch(Nonce(77), SECONDS(5));
    reply(
        &mut voter,
        0,
        envelope(&votes_file(3), request(1)),
        SECONDS(5),
    );
    assert_eq!(voter.take_batches(SECONDS(6)), []);
}

#[test]
fn a_granted_pre_vote_is_no_answer_to_a_heartbeat() {
    let mut sender = participant(1, votes_file(3), false);
    sender.count_answers_to(Nonce(77), SECONDS(5));
    reply(
        &mut sender,
        2,
        envelope(
            &votes_file(3),
            ElectionMessage::Vote {
                term: NO_TERM,
                nonce: Nonce(1),
            },
        ),
        SECONDS(5),
    );
    assert_eq!(sender.leaderless_heartbeat(), None);
}

#[test]
fn the_master_takes_a_leaving_nodes_vote_back_unless_the_site_shuts_down_or_the_metadata_lags() {
    let members: BTreeSet<_> = (0..3).map(id).collect();
    let version = votes_file(3).voter_set.version;
    for (is_site_shutdown, quorum, seconds, wanted) in [
        (false, QuorumState::Unused, 1, (3, None)),
        (false, QuorumState::Unused, 3, (2, None)),
        (true, QuorumState::Unused, 30, (3, None)),
        (false, QuorumState::Pending, 30, (3, None)),
        (false, QuorumState::Shared((0, 0)), 30, (3, None)),
        (false, QuorumState::Shared(version), 3, (2, None)),
        (false, QuorumState::Alone((0, 0)), 30, (3, None)),
        (false, QuorumState::Alone(version), 30, (3, Some(1))),
    ] {
        let mut master = participant(0, votes_file(3), false);
        for now in (1..=seconds).map(SECONDS) {
            master.elector.tick(now, true);
            let asked = master
                .elector
                .on_slot_restarted(now)
                .into_iter()
                .find_map(|action| match action {
                    ElectorAction::Broadcast(ElectionMessage::RequestVote(request)) => {
                        Some(ElectionMessage::Vote {
                            term: request.term,
                            nonce: request.nonce,
                        })
                    }
                    _ => None,
                });
            for voter in [1, 2] {
                let mut vote = envelope(&votes_file(3), asked.unwrap());
                vote.status.is_leaving = voter == 2;
                master.receive(id(voter), vote, true, now).unwrap();
            }
            assert!(master.elector.may_change_voters());
            master.update_voters(
                Membership {
                    members: Some(&members),
                    has_witness: false,
                    is_site_shutdown,
                    quorum,
                },
                now,
            );
        }
        let voter_set = master.voter_set.unwrap();
        assert_eq!(
            (voter_set.voters.count(), voter_set.sole_copy),
            wanted,
            "{is_site_shutdown}, {quorum:?}, {seconds} s"
        );
    }
}

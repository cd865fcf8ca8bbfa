//! Properties of the voter set and of the frames, checked on generated input.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{counting_nonces, envelope, id, votes_file};
use crate::founder::frame::FrameCodec;
use crate::founder::{MachineId, Nonce};
use crate::master::guest_lease::Heartbeat;
use crate::master::message::{ElectionMessage, VoteRequest};
use crate::master::voter_set::ClusterCensus;
use crate::master::voters::VoteWeights;
use crate::master::wire::{DecodedFrame, ElectorChannel, FRAME_KIND, LeaseMessage};

/// The nodes have the numbers below this one.
const WITNESS: u8 = 6;

const NOW: Duration = Duration::ZERO;

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 128,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    }
}

fn machines(below: u8) -> impl Strategy<Value = BTreeSet<MachineId>> {
    btree_set((0..below).prop_map(id), 0..usize::from(below))
}

/// Whatever the Master may find when it looks at its cluster.
fn any_census() -> impl Strategy<Value = ClusterCensus> {
    (machines(WITNESS), machines(WITNESS + 1), any::<bool>()).prop_map(
        |(members, absent, has_witness)| ClusterCensus {
            is_founder_removed: !members.contains(&id(0)),
            members,
            witness: has_witness.then_some(id(WITNESS)),
            followers: (0..=WITNESS)
                .map(id)
                .filter(|machine| !absent.contains(machine))
                .collect(),
        },
    )
}

/// Can the machines be split so that one side is a majority of `before`, and the other one of
/// `after`?
fn have_disjoint_majorities(before: &VoteWeights, after: &VoteWeights) -> bool {
    (0..1_u8 << (WITNESS + 1)).any(|mask| {
        let (left, right): (BTreeSet<MachineId>, BTreeSet<MachineId>) = (0..=WITNESS)
            .map(id)
            .partition(|machine| (mask >> machine.0[0]) & 1 == 1);
        before.is_majority(&left) && after.is_majority(&right)
    })
}

fn any_message() -> impl Strategy<Value = ElectionMessage> {
    (
        0..5_u8,
        any::<u64>(),
        any::<u64>().prop_map(Nonce),
        any::<u8>(),
    )
        .prop_map(|(kind, term, nonce, priority)| match kind {
            0 => ElectionMessage::Hello,
            1 => ElectionMessage::RequestVote(VoteRequest {
                term,
                nonce,
                priority,
            }),
            2 => ElectionMessage::Vote { term, nonce },
            3 => ElectionMessage::LaterTerm(term),
            _ => ElectionMessage::Resign(term),
        })
}

fn test_key() -> String {
    "a".repeat(64)
}

/// The channels of node 0 and of node 1, which trusts node 0.
fn connected_channels() -> (ElectorChannel, ElectorChannel) {
    let mut sender = ElectorChannel::new(&test_key(), id(0), counting_nonces()).unwrap();
    let mut receiver = ElectorChannel::new(&test_key(), id(1), counting_nonces()).unwrap();

    let hello = sender
        .encode_envelope(None, envelope(&votes_file(2), ElectionMessage::Hello))
        .unwrap();
    let DecodedFrame::Reply(challenge) = receiver.decode(&hello, NOW).unwrap() else {
        panic!("no challenge")
    };
    let DecodedFrame::Reply(proof) = sender.decode(&challenge, NOW).unwrap() else {
        panic!("no proof")
    };
    receiver.decode(&proof, NOW).unwrap();
    (sender, receiver)
}

proptest! {
    #![proptest_config(config())]

    /// The Master, the members and the followers may all change between any two steps.
    #[test]
    fn majorities_of_successive_voter_sets_overlap(
        initial_voters in 1..=WITNESS,
        steps in vec((0..WITNESS, 1..4_u64, any_census()), 1..24),
    ) {
        let mut current = votes_file(initial_voters).voter_set;
        for (master, term, census) in steps {
            if let Some(next) = current.next_step(id(master), term, Some(&census)) {
                prop_assert!(!have_disjoint_majorities(&current.voters, &next.voters));
                prop_assert!(next.version > current.version);
                prop_assert!(next.voters.count() > 0);
                current = next;
            }
        }
    }

    #[test]
    fn an_envelope_arrives_unchanged_and_only_once(
        message in any_message(),
        name in vec(any::<char>(), 0..63),
        voters in 1..=15_u8,
    ) {
        let (mut sender, mut receiver) = connected_channels();
        let mut envelope = envelope(&votes_file(voters), message);
        envelope.status.name = name.into_iter().collect();
        let frame = sender.encode_envelope(Some(id(1)), envelope.clone()).unwrap();

        let expected = DecodedFrame::Envelope(id(0), Box::new(envelope));
        prop_assert_eq!(receiver.decode(&frame, NOW).unwrap(), expected);
        let replayed = receiver.decode(&frame, NOW).unwrap();
        prop_assert!(matches!(replayed, DecodedFrame::Reply(_)));
    }

    #[test]
    fn a_heartbeat_arrives_unchanged(
        nonce in any::<u64>(),
        guests in btree_set(any::<u32>(), 0..100),
        has_lease in any::<bool>(),
    ) {
        let (mut sender, mut receiver) = connected_channels();
        let heartbeat = Heartbeat { guests, has_lease, ..Heartbeat::default() };
        let message = LeaseMessage::Heartbeat(Nonce(nonce), heartbeat);
        let frame = sender.encode_lease_message(None, message.clone()).unwrap();

        prop_assert_eq!(receiver.decode(&frame, NOW).unwrap(), DecodedFrame::Lease(id(0), message));
    }

    #[test]
    fn an_altered_frame_is_ignored(position in any::<usize>(), flipped_bits in 1..=u8::MAX) {
        let (mut sender, mut receiver) = connected_channels();
        let mut frame = sender.encode_envelope(None, envelope(&votes_file(2), ElectionMessage::Hello)).unwrap();
        let position = position % frame.len();
        frame[position] ^= flipped_bits;

        prop_assert_eq!(receiver.decode(&frame, NOW).unwrap(), DecodedFrame::Nothing);
    }

    #[test]
    fn a_signed_frame_with_a_garbled_body_is_ignored(body in vec(any::<u8>(), 0..200)) {
        let (_, mut receiver) = connected_channels();
        let codec = FrameCodec::new(&test_key()).unwrap();
        let frame = codec.encode_raw(FRAME_KIND, id(0), Nonce(4), &body).unwrap();

        prop_assert_eq!(receiver.decode(&frame, NOW).unwrap(), DecodedFrame::Nothing);
    }
}

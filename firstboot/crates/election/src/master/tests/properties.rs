//! Properties of the voter set and of the frames, checked on generated input.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{counter, id, letter, memory};
use crate::founder::frame::Codec;
use crate::founder::{MachineId, Nonce};
use crate::master::life::Pulse;
use crate::master::message::{Ask, Message};
use crate::master::roster::Present;
use crate::master::voters::Voters;
use crate::master::wire::{Heard, KIND, Wire, Word};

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
fn any_census() -> impl Strategy<Value = Present> {
    (machines(WITNESS), machines(WITNESS + 1), any::<bool>()).prop_map(
        |(members, absent, has_witness)| Present {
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
fn have_disjoint_majorities(before: &Voters, after: &Voters) -> bool {
    (0..1_u8 << (WITNESS + 1)).any(|mask| {
        let (left, right): (BTreeSet<MachineId>, BTreeSet<MachineId>) = (0..=WITNESS)
            .map(id)
            .partition(|machine| (mask >> machine.0[0]) & 1 == 1);
        before.is_majority(&left) && after.is_majority(&right)
    })
}

fn any_message() -> impl Strategy<Value = Message> {
    (
        0..5_u8,
        any::<u64>(),
        any::<u64>().prop_map(Nonce),
        any::<u8>(),
    )
        .prop_map(|(kind, term, nonce, priority)| match kind {
            0 => Message::Hello,
            1 => Message::Ask(Ask {
                reign: term,
                round: nonce,
                priority,
            }),
            2 => Message::Vote {
                reign: term,
                round: nonce,
            },
            3 => Message::Later(term),
            _ => Message::Resign(term),
        })
}

fn test_key() -> String {
    "a".repeat(64)
}

/// The channels of node 0 and of node 1, which trusts node 0.
fn connected_channels() -> (Wire, Wire) {
    let mut sender = Wire::new(&test_key(), id(0), counter()).unwrap();
    let mut receiver = Wire::new(&test_key(), id(1), counter()).unwrap();

    let hello = sender
        .write(None, letter(&memory(2), Message::Hello))
        .unwrap();
    let Heard::Reply(challenge) = receiver.read(&hello, NOW).unwrap() else {
        panic!("no challenge")
    };
    let Heard::Reply(proof) = sender.read(&challenge, NOW).unwrap() else {
        panic!("no proof")
    };
    receiver.read(&proof, NOW).unwrap();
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
        let mut current = memory(initial_voters).roster;
        for (master, term, census) in steps {
            if let Some(next) = current.next(id(master), term, Some(&census)) {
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
        let mut envelope = letter(&memory(voters), message);
        envelope.card.name = name.into_iter().collect();
        let frame = sender.write(Some(id(1)), envelope.clone()).unwrap();

        let expected = Heard::Letter(id(0), Box::new(envelope));
        prop_assert_eq!(receiver.read(&frame, NOW).unwrap(), expected);
        let replayed = receiver.read(&frame, NOW).unwrap();
        prop_assert!(matches!(replayed, Heard::Reply(_)));
    }

    #[test]
    fn a_heartbeat_arrives_unchanged(
        nonce in any::<u64>(),
        guests in btree_set(any::<u32>(), 0..100),
        has_lease in any::<bool>(),
    ) {
        let (mut sender, mut receiver) = connected_channels();
        let heartbeat = Pulse { guests, has_life: has_lease, ..Pulse::default() };
        let message = Word::Pulse(Nonce(nonce), heartbeat);
        let frame = sender.say(None, message.clone()).unwrap();

        prop_assert_eq!(receiver.read(&frame, NOW).unwrap(), Heard::Word(id(0), message));
    }

    #[test]
    fn an_altered_frame_is_ignored(position in any::<usize>(), flipped_bits in 1..=u8::MAX) {
        let (mut sender, mut receiver) = connected_channels();
        let mut frame = sender.write(None, letter(&memory(2), Message::Hello)).unwrap();
        let position = position % frame.len();
        frame[position] ^= flipped_bits;

        prop_assert_eq!(receiver.read(&frame, NOW).unwrap(), Heard::Nothing);
    }

    #[test]
    fn a_signed_frame_with_a_garbled_body_is_ignored(body in vec(any::<u8>(), 0..200)) {
        let (_, mut receiver) = connected_channels();
        let codec = Codec::new(&test_key()).unwrap();
        let frame = codec.wrap(KIND, id(0), Nonce(4), &body).unwrap();

        prop_assert_eq!(receiver.read(&frame, NOW).unwrap(), Heard::Nothing);
    }
}

//! Tests of the election across nodes and restarts.

mod cluster;
mod elector;
mod network_faults;
mod participant;
mod properties;

use std::net::Ipv4Addr;
use std::time::Duration;

use super::message::{Ballot, ElectionMessage};
use super::participant::Participant;
use super::voter_set::VoterSet;
use super::voters::VoteWeights;
use super::votes_file::PersistentState;
use super::wire::{Envelope, PeerStatus};
use crate::founder::{MachineId, Nonce, NonceSource};
use crate::master::metadata::MetadataPosition;

const SECONDS: fn(u64) -> Duration = Duration::from_secs;

fn id(number: u8) -> MachineId {
    MachineId([number; 16])
}

fn counting_nonces() -> NonceSource {
    let mut count = 0;
    Box::new(move || {
        count += 1;
        Nonce(count)
    })
}

/// The votes file in a cluster with this many voters, whose founder (node 0) is the Master in term
/// 1.
fn votes_file(voters: u8) -> PersistentState {
    let voters = VoteWeights::new((0..voters).map(id), id(0));
    PersistentState {
        ballot: Ballot {
            term: 1,
            voted_for: Some(id(0)),
        },
        voter_set: VoterSet {
            cluster_id: 7,
            version: (1, 5),
            founder: id(0),
            voters,
            is_forced: false,
            sole_copy: None,
        },
        position: MetadataPosition::default(),
        has_peers: false,
    }
}

/// A node whose election daemon starts at the time 0, with a disk that works.
fn participant(number: u8, state: PersistentState, is_boot: bool) -> Participant {
    let serving_term = (number == 0 && !is_boot).then_some(1);
    Participant::new(
        id(number),
        Some(state),
        Box::new(|_| Ok(())),
        serving_term,
        is_boot,
        counting_nonces(),
        Duration::ZERO,
    )
}

/// A message from a node with this votes file.
fn envelope(state: &PersistentState, message: ElectionMessage) -> Envelope {
    let status = PeerStatus {
        address: Some(Ipv4Addr::LOCALHOST),
        ballot: state.ballot,
        ..PeerStatus::default()
    };
    Envelope {
        status,
        voter_set: Some(state.voter_set.clone()),
        message,
    }
}

//! What a node of release ca2d6a9 decides, reads and writes.
//!
//! These types are a deliberately frozen copy, old names included. They must not follow the
//! product.

pub mod elector;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::founder::{MachineId, Nonce};

/// What is left of `value` after a released node has read it as a `Released` and written it again.
/// Panics if either release cannot read what the other one has written.
pub(crate) fn pass_through<
    Released: Serialize + DeserializeOwned,
    T: Serialize + DeserializeOwned,
>(
    value: &T,
) -> T {
    let released: Released = serde_json::from_slice(&serde_json::to_vec(value).unwrap()).unwrap();
    serde_json::from_slice(&serde_json::to_vec(&released).unwrap()).unwrap()
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Letter {
    card: Card,
    roster: Option<Roster>,
    message: Message,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Memory {
    ballot: Ballot,
    roster: Roster,
    mark: Mark,
}

#[derive(Serialize, Deserialize)]
struct Card {
    name: String,
    address: Option<Ipv4Addr>,
    phase: Phase,
    ballot: Ballot,
    priority: u8,
    history: u64,
    mark: Mark,
    has_chunks: bool,
    is_leaving: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Phase {
    Voter,
    Candidate,
    Taker,
    Master,
    Lapsed,
}

#[derive(Serialize, Deserialize)]
struct Ballot {
    reign: u64,
    to: Option<MachineId>,
}

#[derive(Serialize, Deserialize)]
struct Mark {
    history: u64,
    version: u64,
}

#[derive(Serialize, Deserialize)]
struct Roster {
    cluster: u32,
    version: (u64, u64),
    founder: MachineId,
    voters: BTreeMap<MachineId, u8>,
    is_forced: bool,
}

#[derive(Serialize, Deserialize)]
enum Message {
    Hello,
    Ask {
        reign: u64,
        round: Nonce,
        priority: u8,
    },
    Vote {
        reign: u64,
        round: Nonce,
    },
    Later(u64),
    Resign(u64),
}

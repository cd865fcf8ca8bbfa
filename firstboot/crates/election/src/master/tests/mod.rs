//! Tests of the election across nodes, releases and restarts.

mod cluster;
mod elector;
mod mixed;
mod properties;
mod released;
mod seats;

use std::net::Ipv4Addr;
use std::time::Duration;

use super::memory::Memory;
use super::message::{Ballot, Message};
use super::roster::Roster;
use super::seat::Seat;
use super::voters::Voters;
use super::wire::{Card, Letter};
use crate::founder::{Draw, MachineId, Nonce};
use crate::master::metadata::Mark;

const SECONDS: fn(u64) -> Duration = Duration::from_secs;

fn id(number: u8) -> MachineId {
    MachineId([number; 16])
}

fn counter() -> Draw {
    let mut count = 0;
    Box::new(move || {
        count += 1;
        Nonce(count)
    })
}

/// The votes file in a cluster with this many voters, whose founder (node 0) is the Master in term
/// 1.
fn memory(voters: u8) -> Memory {
    let voters = Voters::new((0..voters).map(id), id(0));
    Memory {
        ballot: Ballot {
            reign: 1,
            to: Some(id(0)),
        },
        roster: Roster {
            cluster: 7,
            version: (1, 5),
            founder: id(0),
            voters,
            is_forced: false,
        },
        mark: Mark::default(),
        has_peers: false,
    }
}

/// A node whose election daemon starts at the time 0, with a disk that works.
fn seat(number: u8, memory: Memory, is_boot: bool) -> Seat {
    let serves = (number == 0 && !is_boot).then_some(1);
    Seat::new(
        id(number),
        Some(memory),
        Box::new(|_| Ok(())),
        serves,
        is_boot,
        counter(),
        Duration::ZERO,
    )
}

/// A message from a node with this votes file.
fn letter(memory: &Memory, message: Message) -> Letter {
    let card = Card {
        address: Some(Ipv4Addr::LOCALHOST),
        ballot: memory.ballot,
        ..Card::default()
    };
    Letter {
        card,
        roster: Some(memory.roster.clone()),
        message,
    }
}

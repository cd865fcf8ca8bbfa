//! The guards' frames: signed, and believed only while they are new. Pure.
//!
//! A guard numbers its frames, from a random number on. It believes another one once that has repeated a number
//! that it has just drawn, and then as long as its numbers rise without a silence. So a recording of a dead
//! Master binds no vote.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::message::{Ballot, Message};
use super::roster::Roster;
use super::state::Phase;
use super::timing::Timing;
use crate::election::frame::Codec;
use crate::election::{Draw, MachineId, Nonce};
use crate::master::fitness::Defect;
use crate::master::guests::life::Pulse;
use crate::services::moosefs::history::Mark;
use crate::site::region::keyed_hash;

/// The second local experimental Ethernet type. Agents do not listen to it, so that those of earlier versions
/// count no frame of a guard as broken.
pub const ETHERTYPE: u16 = 0x88B6;

/// The UDP port of the witness.
pub const WITNESS_PORT: u16 = 9423;

/// The kind of these frames, after those of the election.
const KIND: u8 = 6;

/// The most frames of one sender that may be lost in a row; a larger step is another run of its program.
const LOST: u64 = 1 << 16;

/// The key of these frames, which is all that a witness knows of the site.
pub fn key(site_key: &str) -> Result<String> {
    Ok(keyed_hash(site_key, "cias guard", b"")?
        .map(|byte| format!("{byte:02x}"))
        .concat())
}

/// What each frame says of its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// Its host name.
    pub name: String,
    /// The node's own address; a witness has none.
    pub address: Option<Ipv4Addr>,
    /// What it is.
    pub phase: Phase,
    /// Its last vote.
    pub ballot: Ballot,
    /// The priority of its keepalived; with 0 it never becomes Master.
    pub priority: u8,
    /// The history of the metadata that it has.
    pub history: u64,
    /// The latest point that it knows the metadata to have reached.
    pub mark: Mark,
    /// It has disks for a chunkserver.
    pub has_chunks: bool,
    /// What would make it a poor Master.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defect: Option<Defect>,
    /// It shuts down, and gives its vote back.
    pub is_leaving: bool,
    /// A shutdown has begun, long before its services have ended. Earlier releases neither write nor read this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// What keeps it from becoming the Master. Earlier releases neither write nor read this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
}

/// What shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Halt {
    /// This node: init has entered runlevel 0 or 6, or its services are being ended.
    Node,
    /// The whole site, as was announced on this node.
    Site,
}

/// Why a voter does not ask for votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// It is a majority by itself, and has heard no other node since its boot.
    #[serde(rename = "boot")]
    WaitsForPeer,
    /// It cannot write its votes to its disk, so it gives none in a new term either.
    #[serde(rename = "disk")]
    CannotSave,
}

impl Obstacle {
    /// The reason and the remedy, for a sentence about the node.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::WaitsForPeer => {
                "it has heard no other node since its boot, and one of them may have taken over meanwhile: \
                 connect or power on another node, or run `cias promote --alone` if all others are off"
            }
            Self::CannotSave => {
                "it cannot write /var/lib/cias/votes: check whether its system disk is read-only or failing"
            }
        }
    }
}

/// A message with what its sender is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Letter {
    /// The sender.
    pub card: Card,
    /// Its list of voters; none before the nodes vote.
    pub roster: Option<Roster>,
    /// What it says.
    pub message: Message,
}

/// What the guards say of guests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Word {
    /// A node's pulse, with a number that it has just drawn.
    Pulse(Nonce, Pulse),
    /// The Master repeats that number.
    GoOn(Nonce),
}

#[derive(Serialize, Deserialize)]
enum Body {
    Word(Word),
    Letter(Box<Letter>),
    Challenge(Nonce),
    Proof(Nonce),
}

/// What came of a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    /// A new letter.
    Letter(MachineId, Box<Letter>),
    /// A new word.
    Word(MachineId, Word),
    /// This frame is to be sent back.
    Reply(Vec<u8>),
    /// Nothing.
    Nothing,
}

/// One guard's end of the wire.
pub struct Wire {
    codec: Codec,
    me: MachineId,
    draw: Draw,
    sent: u64,
    /// The number and the time of each sender's last frame that was believed.
    believed: BTreeMap<MachineId, (u64, Duration)>,
    /// What each sender is to repeat, and when that was drawn.
    challenges: BTreeMap<MachineId, (Nonce, Duration)>,
}

impl Wire {
    /// For the machine `me`, with the [`key`] of the guards.
    pub fn new(key: &str, me: MachineId, mut draw: Draw) -> Result<Self> {
        let codec = Codec::new(key)?;
        let sent = draw().0;
        Ok(Self {
            codec,
            me,
            draw,
            sent,
            believed: BTreeMap::new(),
            challenges: BTreeMap::new(),
        })
    }

    /// The frame of a letter to one guard, or to all.
    pub fn write(&mut self, to: Option<MachineId>, letter: Letter) -> Result<Vec<u8>> {
        self.frame(to, &Body::Letter(Box::new(letter)))
    }

    /// The frame of a word to one guard, or to all.
    pub fn say(&mut self, to: Option<MachineId>, word: Word) -> Result<Vec<u8>> {
        self.frame(to, &Body::Word(word))
    }

    fn frame(&mut self, to: Option<MachineId>, body: &Body) -> Result<Vec<u8>> {
        self.sent = self.sent.wrapping_add(1);
        self.codec.wrap(
            KIND,
            self.me,
            Nonce(self.sent),
            &serde_json::to_vec(&(to, body))?,
        )
    }

    /// Takes in a frame.
    pub fn read(&mut self, bytes: &[u8], now: Duration) -> Result<Heard> {
        let Ok((KIND, from, Nonce(number), body)) = self.codec.verify(bytes) else {
            return Ok(Heard::Nothing);
        };
        let Ok((to, body)) = serde_json::from_slice::<(Option<MachineId>, Body)>(body) else {
            return Ok(Heard::Nothing);
        };
        if from == self.me || to.is_some_and(|to| to != self.me) {
            return Ok(Heard::Nothing);
        }
        let is_recent = |at: Duration| now.saturating_sub(at) < Timing::default().silent;
        self.challenges.retain(|_, (_, at)| is_recent(*at));
        let goes_on = |(last, at): &(u64, Duration)| {
            is_recent(*at) && (1..LOST).contains(&number.wrapping_sub(*last))
        };
        let reply = match body {
            Body::Letter(letter) if self.believed.get(&from).is_some_and(goes_on) => {
                self.believed.insert(from, (number, now));
                return Ok(Heard::Letter(from, letter));
            }
            Body::Word(word) if self.believed.get(&from).is_some_and(goes_on) => {
                self.believed.insert(from, (number, now));
                return Ok(Heard::Word(from, word));
            }
            Body::Letter(_) | Body::Word(_) => Body::Challenge(
                self.challenges
                    .entry(from)
                    .or_insert(((self.draw)(), now))
                    .0,
            ),
            Body::Challenge(drawn) => Body::Proof(drawn),
            Body::Proof(repeated) => {
                if self
                    .challenges
                    .get(&from)
                    .is_some_and(|(drawn, _)| *drawn == repeated)
                {
                    self.challenges.remove(&from);
                    self.believed.insert(from, (number, now));
                }
                return Ok(Heard::Nothing);
            }
        };
        self.frame(Some(from), &reply).map(Heard::Reply)
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::Ask;
    use super::super::roster;
    use super::super::voters::Voters;
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn wire(number: u8, digit: &str) -> Wire {
        Wire::new(
            &digit.repeat(64),
            MachineId([number; 16]),
            crate::election::nonces().unwrap(),
        )
        .unwrap()
    }

    fn hello(wire: &mut Wire) -> Vec<u8> {
        wire.write(
            None,
            Letter {
                card: Card::default(),
                roster: None,
                message: Message::Hello,
            },
        )
        .unwrap()
    }

    fn reply(wire: &mut Wire, frame: &[u8]) -> Vec<u8> {
        let Heard::Reply(reply) = wire.read(frame, NOW).unwrap() else {
            panic!("no reply")
        };
        reply
    }

    #[test]
    fn a_recording_is_not_believed() {
        let mut master = wire(1, "a");
        let mut voter = wire(2, "a");
        let believes = |wire: &mut Wire, frame: &[u8], now| {
            matches!(wire.read(frame, now).unwrap(), Heard::Letter(..))
        };
        let challenge = reply(&mut voter, &hello(&mut master));
        let proof = reply(&mut master, &challenge);
        voter.read(&proof, NOW).unwrap();
        let first = hello(&mut master);
        let held_back = hello(&mut master);
        assert!(believes(&mut voter, &first, NOW));
        for listener in [&mut voter, &mut wire(2, "a")] {
            assert!(
                [&first, &proof, &first]
                    .iter()
                    .all(|frame| !believes(listener, frame, NOW))
            );
        }
        assert!(!believes(&mut voter, &held_back, Duration::from_secs(4)));
    }

    #[test]
    fn another_key_gets_no_answer() {
        assert_eq!(
            wire(2, "a").read(&hello(&mut wire(1, "b")), NOW).unwrap(),
            Heard::Nothing
        );
    }

    #[test]
    fn the_longest_letter_fits_into_one_packet() {
        let id = MachineId([0; 16]);
        let most = u64::MAX;
        let voters = Voters::new(
            (0..)
                .take(roster::MOST + 1)
                .map(|number| MachineId([number; 16])),
            id,
        );
        let card = Card {
            name: "n".repeat(63),
            address: Some(Ipv4Addr::BROADCAST),
            phase: Phase::Candidate,
            ballot: Ballot {
                reign: most,
                to: Some(id),
            },
            priority: 254,
            history: most,
            mark: Mark {
                history: most,
                version: most,
            },
            halt: Some(Halt::Node),
            obstacle: Some(Obstacle::CannotSave),
            defect: Some(Defect::DiskFull),
            ..Card::default()
        };
        let roster = Some(Roster {
            cluster: u32::MAX,
            version: (most, most),
            founder: id,
            voters,
            is_forced: false,
        });
        let message = Message::Ask(Ask {
            reign: most,
            round: Nonce(most),
            priority: 254,
        });
        let length = wire(1, "a")
            .write(
                Some(id),
                Letter {
                    card,
                    roster,
                    message,
                },
            )
            .unwrap()
            .len();
        assert!(length <= 1472, "{length}");
        let guests = (0..u32::MAX)
            .rev()
            .take(crate::master::guests::life::MOST)
            .collect();
        let pulse = Word::Pulse(
            Nonce(most),
            Pulse {
                guests,
                memory: most,
                ..Pulse::default()
            },
        );
        assert!(wire(1, "a").say(None, pulse).unwrap().len() <= 1472);
    }
}

//! The frames of the Master's election: signed, and protected against replay. No effects.
//!
//! Each sender numbers its frames, starting at a random number. A receiver trusts a sender once
//! that has echoed a fresh challenge, and from then on while its sequence numbers keep rising and
//! it does not fall silent. A recording of a dead Master therefore binds no vote.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::message::{Ballot, Message};
use super::roster::Roster;
use super::state::Phase;
use super::timing::Timing;
use crate::founder::frame::{Codec, VerifiedFrame};
use crate::founder::{Draw, MachineId, Nonce};
use crate::master::defect::Defect;
use crate::master::life::Pulse;
use crate::master::metadata::Mark;
use cias_site::region::keyed_hash;

/// The second local experimental Ethernet type. Agents do not listen to it, so agents of earlier
/// releases do not count these frames as malformed.
pub const ETHERTYPE: u16 = 0x88B6;

/// The UDP port of the witness.
pub const WITNESS_PORT: u16 = 9423;

/// The kind in the frame header. The lower numbers belong to the founder's election.
pub const KIND: u8 = 6;

/// The most frames of one sender that may be lost in a row. A larger gap means that it has
/// restarted.
const LOST: u64 = 1 << 16;

/// Derives the key that signs these frames. It is all that a witness knows of the site.
pub fn key(site_key: &str) -> Result<String> {
    let key = keyed_hash(site_key, "cias guard", b"")?;
    Ok(cias_host::hex::encode(key))
}

/// What every election message says about its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// The host name.
    pub name: String,
    /// The node's own address; a witness has none.
    pub address: Option<Ipv4Addr>,
    pub phase: Phase,
    pub ballot: Ballot,
    /// The priority in keepalived. A node with 0 never becomes the Master.
    pub priority: u8,
    /// The history of the metadata on the node's own disk.
    pub history: u64,
    /// The latest position that the node knows the metadata to have reached.
    pub mark: Mark,
    /// The node has disks for a chunkserver.
    pub has_chunks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defect: Option<Defect>,
    /// The node is shutting down, and gives its vote back.
    pub is_leaving: bool,
    /// Set as soon as a shutdown begins, long before `is_leaving`. Earlier releases neither write
    /// nor read this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// What keeps the node from becoming the Master. Earlier releases neither write nor read this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
}

/// What is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Halt {
    /// This node: init has entered runlevel 0 or 6, or its services are being ended.
    Node,
    /// The whole site, as was announced on this node.
    Site,
}

/// Why a voter does not request votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The node is a majority by itself, and has heard no other node since its boot.
    #[serde(rename = "boot")]
    WaitsForPeer,
    /// The node cannot save its votes, so it grants none in a new term either.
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

/// An election message, with its sender's status and voter set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Letter {
    pub card: Card,
    /// `None` until voting begins.
    pub roster: Option<Roster>,
    pub message: Message,
}

/// A message about the guest lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Word {
    /// A node's heartbeat, with a fresh nonce.
    Pulse(Nonce, Pulse),
    /// The Master echoes that nonce, which extends the node's guest lease.
    GoOn(Nonce),
}

#[derive(Serialize, Deserialize)]
enum Body {
    Word(Word),
    Letter(Box<Letter>),
    Challenge(Nonce),
    Proof(Nonce),
}

/// The result of decoding a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    Letter(MachineId, Box<Letter>),
    Word(MachineId, Word),
    /// The handshake requires this frame to be sent back.
    Reply(Vec<u8>),
    /// The frame was invalid, meant for another machine, or needs no action.
    Nothing,
}

/// The last frame that was accepted from a sender.
struct LastFrame {
    sequence: u64,
    received_at: Duration,
}

/// A nonce that a sender has been asked to echo.
struct PendingChallenge {
    nonce: Nonce,
    created_at: Duration,
}

/// One participant's end of the channel.
pub struct Wire {
    codec: Codec,
    me: MachineId,
    draw: Draw,
    /// The sequence number of the last frame sent.
    sent: u64,
    believed: BTreeMap<MachineId, LastFrame>,
    challenges: BTreeMap<MachineId, PendingChallenge>,
}

impl Wire {
    /// `key` is the result of [`key`].
    pub fn new(key: &str, me: MachineId, mut nonces: Draw) -> Result<Self> {
        let codec = Codec::new(key)?;
        let sequence = nonces().0;
        Ok(Self {
            codec,
            me,
            draw: nonces,
            sent: sequence,
            believed: BTreeMap::new(),
            challenges: BTreeMap::new(),
        })
    }

    /// Encodes a frame for one participant, or for all if `to` is `None`.
    pub fn write(&mut self, to: Option<MachineId>, envelope: Letter) -> Result<Vec<u8>> {
        self.frame(to, &Body::Letter(Box::new(envelope)))
    }

    /// Encodes a frame for one participant, or for all if `to` is `None`.
    pub fn say(&mut self, to: Option<MachineId>, message: Word) -> Result<Vec<u8>> {
        self.frame(to, &Body::Word(message))
    }

    fn frame(&mut self, to: Option<MachineId>, payload: &Body) -> Result<Vec<u8>> {
        self.sent = self.sent.wrapping_add(1);
        let json = serde_json::to_vec(&(to, payload))?;
        self.codec.wrap(KIND, self.me, Nonce(self.sent), &json)
    }

    /// Verifies and decodes a frame. Bad input is no error, because anybody on the LAN can send it.
    pub fn read(&mut self, bytes: &[u8], now: Duration) -> Result<Heard> {
        let Ok(VerifiedFrame {
            kind: KIND,
            from,
            nonce: Nonce(sequence),
            body,
        }) = self.codec.verify(bytes)
        else {
            return Ok(Heard::Nothing);
        };
        let Ok((to, payload)) = serde_json::from_slice::<(Option<MachineId>, Body)>(body) else {
            return Ok(Heard::Nothing);
        };
        if from == self.me || to.is_some_and(|to| to != self.me) {
            return Ok(Heard::Nothing);
        }

        self.challenges
            .retain(|_, challenge| is_recent(challenge.created_at, now));
        let this_frame = LastFrame {
            sequence,
            received_at: now,
        };
        let is_trusted = self.believed.get(&from).is_some_and(|last| {
            is_recent(last.received_at, now)
                && (1..LOST).contains(&sequence.wrapping_sub(last.sequence))
        });

        let reply = match payload {
            Body::Letter(envelope) if is_trusted => {
                self.believed.insert(from, this_frame);
                return Ok(Heard::Letter(from, envelope));
            }
            Body::Word(message) if is_trusted => {
                self.believed.insert(from, this_frame);
                return Ok(Heard::Word(from, message));
            }
            Body::Letter(_) | Body::Word(_) => {
                let fresh = PendingChallenge {
                    nonce: (self.draw)(),
                    created_at: now,
                };
                Body::Challenge(self.challenges.entry(from).or_insert(fresh).nonce)
            }
            Body::Challenge(nonce) => Body::Proof(nonce),
            Body::Proof(echoed) => {
                let expected = self.challenges.get(&from).map(|challenge| challenge.nonce);
                if expected == Some(echoed) {
                    self.challenges.remove(&from);
                    self.believed.insert(from, this_frame);
                }
                return Ok(Heard::Nothing);
            }
        };
        self.frame(Some(from), &reply).map(Heard::Reply)
    }
}

fn is_recent(time: Duration, now: Duration) -> bool {
    now.saturating_sub(time) < Timing::default().silent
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
            crate::founder::nonces().unwrap(),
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
        let accepts = |wire: &mut Wire, frame: &[u8], now| {
            matches!(wire.read(frame, now).unwrap(), Heard::Letter(..))
        };

        let challenge = reply(&mut voter, &hello(&mut master));
        let proof = reply(&mut master, &challenge);
        voter.read(&proof, NOW).unwrap();

        let first = hello(&mut master);
        let held_back = hello(&mut master);
        assert!(accepts(&mut voter, &first, NOW));
        for listener in [&mut voter, &mut wire(2, "a")] {
            assert!(
                [&first, &proof, &first]
                    .iter()
                    .all(|frame| !accepts(listener, frame, NOW))
            );
        }
        assert!(!accepts(&mut voter, &held_back, Duration::from_secs(4)));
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
            .take(crate::master::life::MOST)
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

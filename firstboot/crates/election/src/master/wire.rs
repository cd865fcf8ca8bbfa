//! The frames of the Master's election: signed, and protected against replay. No effects.
//!
//! Each sender numbers its frames, starting at a random number. A receiver trusts a sender once
//! that has echoed a fresh challenge, and from then on while its sequence numbers keep rising and
//! it does not fall silent. A recording of a dead Master therefore binds no vote.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_site::region::keyed_hash;
use serde::{Deserialize, Serialize};

use super::message::{Ballot, ElectionMessage, Term};
use super::state::ElectorPhase;
use super::timing::ElectorTiming;
use super::voter_set::VoterSet;
use crate::founder::frame::{FrameCodec, VerifiedFrame};
use crate::founder::{MachineId, Nonce, NonceSource};
use crate::master::defect::NodeDefect;
use crate::master::guest_lease::Heartbeat;
use crate::master::metadata::MetadataPosition;

/// The second local experimental Ethernet type. Agents do not listen to it, so agents of earlier
/// releases do not count these frames as malformed.
pub const ELECTOR_ETHERTYPE: u16 = 0x88B6;

/// The UDP port of the witness.
pub const WITNESS_PORT: u16 = 9423;

/// The kind in the frame header. The lower numbers belong to the founder's election.
pub const FRAME_KIND: u8 = 6;

/// The most frames of one sender that may be lost in a row. A larger gap means that it has
/// restarted.
const MAX_SEQUENCE_GAP: u64 = 1 << 16;

/// Limited, so that a [`FreeVoteBatch`] fits into one frame.
pub(crate) const MAX_HEARTBEATS_PER_BATCH: usize = 50;

/// Derives the key that signs these frames. It is all that a witness knows of the site.
pub fn derive_key(site_key: &str) -> Result<String> {
    let key = keyed_hash(site_key, "cias guard", b"")?;
    Ok(cias_host::hex::encode(key))
}

/// What every election message says about its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent fields of a frame"
)]
pub struct PeerStatus {
    /// The host name.
    pub name: String,
    /// The node's own address; a witness has none.
    pub address: Option<Ipv4Addr>,
    pub phase: ElectorPhase,
    pub ballot: Ballot,
    /// The priority in keepalived. A node with 0 never becomes the Master.
    pub priority: u8,
    /// The history of the metadata on the node's own disk.
    pub history: u64,
    /// The latest position that the node knows the metadata to have reached.
    #[serde(rename = "mark")]
    pub position: MetadataPosition,
    /// The node has disks for a chunkserver.
    pub has_chunks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defect: Option<NodeDefect>,
    /// The node is shutting down, and gives its vote back.
    pub is_leaving: bool,
    /// Set as soon as a shutdown begins, long before `is_leaving`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "halt")]
    pub shutdown: Option<ShutdownScope>,
    /// What keeps the node from becoming the Master.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<CampaignObstacle>,
    /// ONLY-FOR-0.5.0: unless a node says this, it sends that node no [`FreeVoteBatch`], and no plan
    /// for `cias dead`.
    #[serde(rename = "batch", skip_serializing_if = "std::ops::Not::not")]
    pub reads_batches: bool,
    /// The sender keeps [`VoterSet::sole_copy`]. No package upgrades a witness, so an old one may not.
    #[serde(rename = "sole", skip_serializing_if = "std::ops::Not::not")]
    pub keeps_sole_copy: bool,
    /// Only the Master says this: under the voter set with this count of changes, each change of the
    /// metadata reaches a majority before a client learns of it.
    #[serde(rename = "replicated", skip_serializing_if = "Option::is_none")]
    pub replicated_under: Option<u64>,
    /// A checksum of the virtual router ID and the password in the node's `keepalived.conf`.
    #[serde(rename = "vrrp", skip_serializing_if = "Option::is_none")]
    pub vrrp_checksum: Option<u16>,
}

impl PeerStatus {
    /// Why the node cannot be the Master, however the others vote. Its election daemon acts on
    /// this, and the other nodes predict a takeover by it.
    pub fn reason_not_to_lead(&self, has_vote: bool, is_serving: bool) -> Option<&'static str> {
        if self.is_leaving {
            Some("its services were ended: `cias run` starts them again")
        } else if !has_vote {
            Some("it has no vote: a Master gives it one")
        } else if is_serving {
            None
        } else if let Some(obstacle) = self.obstacle {
            Some(obstacle.explanation())
        } else if self.defect == Some(NodeDefect::Unavailable) {
            Some(
                "its keepalived or its failover manager does not run: `cias run` there starts keepalived",
            )
        } else {
            None
        }
    }
}

/// What is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShutdownScope {
    /// This node: init has entered runlevel 0 or 6, or its services are being ended.
    Node,
    /// The whole site, as was announced on this node.
    Site,
}

/// Why a voter does not request votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CampaignObstacle {
    /// The node is a majority by itself, and has heard no other node since its boot.
    #[serde(rename = "boot")]
    WaitsForPeer,
    /// The node cannot save its votes, so it grants none in a new term either.
    #[serde(rename = "disk")]
    CannotSave,
}

impl CampaignObstacle {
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
pub struct Envelope {
    #[serde(rename = "card")]
    pub status: PeerStatus,
    /// `None` until voting begins.
    #[serde(rename = "roster")]
    pub voter_set: Option<VoterSet>,
    pub message: ElectionMessage,
}

/// A message about the guest lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseMessage {
    /// A node's heartbeat, with a fresh nonce.
    #[serde(rename = "Pulse")]
    Heartbeat(Nonce, Heartbeat),
    /// The Master echoes that nonce, which extends the node's guest lease.
    #[serde(rename = "GoOn")]
    Grant(Nonce),
    /// Without a Master, a majority of these extends the lease instead.
    FreeVote(FreeVoteBatch),
}

/// A voter's answer to the heartbeats of many nodes: "My vote is free."
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeVoteBatch {
    pub(crate) cluster_id: u32,
    pub(crate) voter_set_version: (Term, u64),
    /// For how long the vote had been free, at a time when all these heartbeats had arrived.
    pub(crate) free_for: Duration,
    pub(crate) heartbeats: Vec<Nonce>,
}

#[derive(Serialize, Deserialize)]
enum FramePayload {
    #[serde(rename = "Word")]
    Lease(LeaseMessage),
    #[serde(rename = "Letter")]
    Envelope(Box<Envelope>),
    Challenge(Nonce),
    Proof(Nonce),
}

/// The result of decoding a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum DecodedFrame {
    Envelope(MachineId, Box<Envelope>),
    Lease(MachineId, LeaseMessage),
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
pub struct ElectorChannel {
    codec: FrameCodec,
    me: MachineId,
    nonces: NonceSource,
    /// The sequence number of the last frame sent.
    sequence: u64,
    trusted: BTreeMap<MachineId, LastFrame>,
    challenges: BTreeMap<MachineId, PendingChallenge>,
}

impl ElectorChannel {
    /// `key` is the result of [`derive_key`].
    pub fn new(key: &str, me: MachineId, mut nonces: NonceSource) -> Result<Self> {
        let codec = FrameCodec::new(key)?;
        let sequence = nonces().0;
        Ok(Self {
            codec,
            me,
            nonces,
            sequence,
            trusted: BTreeMap::new(),
            challenges: BTreeMap::new(),
        })
    }

    /// Encodes a frame for one participant, or for all if `to` is `None`.
    pub fn encode_envelope(
        &mut self,
        to: Option<MachineId>,
        envelope: Envelope,
    ) -> Result<Vec<u8>> {
        self.encode(to, &FramePayload::Envelope(Box::new(envelope)))
    }

    /// Encodes a frame for one participant, or for all if `to` is `None`.
    pub fn encode_lease_message(
        &mut self,
        to: Option<MachineId>,
        message: LeaseMessage,
    ) -> Result<Vec<u8>> {
        self.encode(to, &FramePayload::Lease(message))
    }

    fn encode(&mut self, to: Option<MachineId>, payload: &FramePayload) -> Result<Vec<u8>> {
        self.sequence = self.sequence.wrapping_add(1);
        let json = serde_json::to_vec(&(to, payload))?;
        self.codec
            .encode_raw(FRAME_KIND, self.me, Nonce(self.sequence), &json)
    }

    /// Verifies and decodes a frame. Bad input is no error, because anybody on the LAN can send it.
    pub fn decode(&mut self, bytes: &[u8], now: Duration) -> Result<DecodedFrame> {
        let Ok(VerifiedFrame {
            kind: FRAME_KIND,
            from,
            nonce: Nonce(sequence),
            body,
        }) = self.codec.verify(bytes)
        else {
            return Ok(DecodedFrame::Nothing);
        };
        let Ok((to, payload)) = serde_json::from_slice::<(Option<MachineId>, FramePayload)>(body)
        else {
            return Ok(DecodedFrame::Nothing);
        };
        if from == self.me || to.is_some_and(|to| to != self.me) {
            return Ok(DecodedFrame::Nothing);
        }

        self.challenges
            .retain(|_, challenge| is_recent(challenge.created_at, now));
        let this_frame = LastFrame {
            sequence,
            received_at: now,
        };
        let is_trusted = self.trusted.get(&from).is_some_and(|last| {
            is_recent(last.received_at, now)
                && (1..MAX_SEQUENCE_GAP).contains(&sequence.wrapping_sub(last.sequence))
        });

        let reply = match payload {
            FramePayload::Envelope(envelope) if is_trusted => {
                self.trusted.insert(from, this_frame);
                return Ok(DecodedFrame::Envelope(from, envelope));
            }
            FramePayload::Lease(message) if is_trusted => {
                self.trusted.insert(from, this_frame);
                return Ok(DecodedFrame::Lease(from, message));
            }
            FramePayload::Envelope(_) | FramePayload::Lease(_) => {
                let fresh = PendingChallenge {
                    nonce: (self.nonces)(),
                    created_at: now,
                };
                FramePayload::Challenge(self.challenges.entry(from).or_insert(fresh).nonce)
            }
            FramePayload::Challenge(nonce) => FramePayload::Proof(nonce),
            FramePayload::Proof(echoed) => {
                let expected = self.challenges.get(&from).map(|challenge| challenge.nonce);
                if expected == Some(echoed) {
                    self.challenges.remove(&from);
                    self.trusted.insert(from, this_frame);
                }
                return Ok(DecodedFrame::Nothing);
            }
        };
        self.encode(Some(from), &reply).map(DecodedFrame::Reply)
    }
}

fn is_recent(time: Duration, now: Duration) -> bool {
    now.saturating_sub(time) < ElectorTiming::default().peer_timeout
}

#[cfg(test)]
mod tests {
    use super::super::message::VoteRequest;
    use super::super::voters::VoteWeights;
    use super::*;
    use crate::master::voter_set;

    const NOW: Duration = Duration::ZERO;

    fn wire(number: u8, digit: &str) -> ElectorChannel {
        ElectorChannel::new(
            &digit.repeat(64),
            MachineId([number; 16]),
            crate::founder::random_nonces().unwrap(),
        )
        .unwrap()
    }

    fn hello(wire: &mut ElectorChannel) -> Vec<u8> {
        wire.encode_envelope(
            None,
            Envelope {
                status: PeerStatus::default(),
                voter_set: None,
                message: ElectionMessage::Hello,
            },
        )
        .unwrap()
    }

    fn reply(wire: &mut ElectorChannel, frame: &[u8]) -> Vec<u8> {
        let DecodedFrame::Reply(reply) = wire.decode(frame, NOW).unwrap() else {
            panic!("no reply")
        };
        reply
    }

    #[test]
    fn replayed_frames_are_not_trusted() {
        let mut master = wire(1, "a");
        let mut voter = wire(2, "a");
        let accepts = |wire: &mut ElectorChannel, frame: &[u8], now| {
            matches!(wire.decode(frame, now).unwrap(), DecodedFrame::Envelope(..))
        };

        let challenge = reply(&mut voter, &hello(&mut master));
        let proof = reply(&mut master, &challenge);
        voter.decode(&proof, NOW).unwrap();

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
            wire(2, "a").decode(&hello(&mut wire(1, "b")), NOW).unwrap(),
            DecodedFrame::Nothing
        );
    }

    #[test]
    fn the_longest_batch_fits_into_one_packet() {
        let batch = LeaseMessage::FreeVote(FreeVoteBatch {
            cluster_id: u32::MAX,
            voter_set_version: (u64::MAX, u64::MAX),
            free_for: Duration::MAX,
            heartbeats: vec![Nonce(u64::MAX); MAX_HEARTBEATS_PER_BATCH],
        });
        let frame = wire(1, "a").encode_lease_message(None, batch).unwrap();
        assert!(frame.len() <= 1472, "{}", frame.len());
    }

    #[test]
    fn the_longest_envelope_fits_into_one_packet() {
        let id = MachineId([0; 16]);
        let max = u64::MAX;
        let voters = VoteWeights::new(
            (0..)
                .take(voter_set::MAX_VOTERS + 1)
                .map(|number| MachineId([number; 16])),
            id,
        );
        let status = PeerStatus {
            name: "n".repeat(63),
            address: Some(Ipv4Addr::BROADCAST),
            phase: ElectorPhase::Candidate,
            ballot: Ballot {
                term: max,
                voted_for: Some(id),
            },
            priority: 254,
            history: max,
            position: MetadataPosition {
                history: max,
                version: max,
            },
            shutdown: Some(ShutdownScope::Node),
            obstacle: Some(CampaignObstacle::CannotSave),
            defect: Some(NodeDefect::DiskFull),
            reads_batches: true,
            replicated_under: Some(max),
            vrrp_checksum: Some(u16::MAX),
            ..PeerStatus::default()
        };
        let voter_set = Some(VoterSet {
            cluster_id: u32::MAX,
            version: (max, max),
            founder: id,
            voters,
            is_forced: false,
            sole_copy: Some(max),
        });
        let message = ElectionMessage::RequestVote(VoteRequest {
            term: max,
            nonce: Nonce(max),
            priority: 254,
        });
        let length = wire(1, "a")
            .encode_envelope(
                Some(id),
                Envelope {
                    status,
                    voter_set,
                    message,
                },
            )
            .unwrap()
            .len();
        assert!(length <= 1472, "{length}");

        let guests = (0..u32::MAX)
            .rev()
            .take(crate::master::guest_lease::MAX_GUESTS_PER_HEARTBEAT)
            .collect();
        let heartbeat = LeaseMessage::Heartbeat(
            Nonce(max),
            Heartbeat {
                guests,
                memory_mib: max,
                ..Heartbeat::default()
            },
        );
        assert!(
            wire(1, "a")
                .encode_lease_message(None, heartbeat)
                .unwrap()
                .len()
                <= 1472
        );
    }
}

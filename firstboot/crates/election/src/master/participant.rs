//! What a node's election daemon and a witness have in common: both receive messages, keep the
//! newest voter set, and save each vote to disk before they send it.

mod leader;
mod leaderless;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::failpoint::{Precaution, is_left_out};
pub use leader::Membership;
use serde::{Deserialize, Serialize};

use self::leaderless::FreeVotes;
use super::message::{ElectionMessage, NO_TERM, Term};
use super::state::{Elector, ElectorAction, ElectorPhase, ElectorSetup};
use super::timing::ElectorTiming;
use super::voter_set::VoterSet;
use super::votes_file::{PersistentState, SaveState, StateDisk, VotesFile};
use super::wire::{CampaignObstacle, Envelope, PeerStatus, ShutdownScope};
use crate::founder::{MachineId, Nonce, NonceSource, random_nonces};
use crate::master::guest_lease::Heartbeat;
use crate::master::metadata::MetadataPosition;

/// How often a disk that has refused a write is tried again.
const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Another participant in the election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionPeer {
    /// What the peer last said about itself.
    #[serde(rename = "card")]
    pub status: PeerStatus,
    /// By [`clock::monotonic`].
    #[serde(rename = "heard")]
    pub last_heard: Duration,
    /// The peer's last heartbeat, and when it arrived.
    #[serde(rename = "pulse")]
    pub heartbeat: Option<(Duration, Heartbeat)>,
}

impl ElectionPeer {
    pub fn is_reachable(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_heard) < ElectorTiming::default().peer_timeout
    }
}

/// The addresses of the peers that have only just become unreachable.
///
/// After a while the metadata server has noticed a dead node by itself. If it has not, only the
/// peer's election daemon is gone, and its chunkserver must be reachable again.
pub fn newly_unreachable(
    peers: &BTreeMap<MachineId, ElectionPeer>,
    now: Duration,
) -> Vec<Ipv4Addr> {
    const METADATA_SERVER_NOTICES_AFTER: Duration = Duration::from_secs(12);

    peers
        .values()
        .filter(|peer| {
            !peer.is_reachable(now) && now < peer.last_heard + METADATA_SERVER_NOTICES_AFTER
        })
        .filter_map(|peer| peer.status.address)
        .collect()
}

/// One machine's part in the election: the state machine, with its disk and its peers.
pub struct Participant {
    pub me: MachineId,
    /// Until voting begins the elector knows no voters, and only sends hellos.
    pub elector: Elector,
    /// `None` until voting begins.
    pub voter_set: Option<VoterSet>,
    /// The latest position that the metadata is known to have reached.
    pub position: MetadataPosition,
    /// Every other participant that was heard.
    pub peers: BTreeMap<MachineId, ElectionPeer>,
    /// What this machine knows of a shutdown.
    pub shutdown: Option<ShutdownScope>,
    disk: StateDisk,
    /// When to test next whether the disk can be written.
    next_disk_check: Option<Duration>,
    /// As in [`PersistentState`].
    has_peers: bool,
    /// See [`CampaignObstacle::WaitsForPeer`].
    waits_for_peer: bool,
    /// See [`Participant::take_overruled`].
    is_overruled: bool,
    /// Since when each leaving node has been saying so.
    leaving_since: BTreeMap<MachineId, Duration>,
    /// Since when this Master has been waiting for a fresh lease, to change the voter set.
    stale_lease_since: Option<Duration>,
    /// Since when some node has been refusing this Master its vote.
    refused_since: Option<Duration>,
    /// The earliest time for a new term because of such a node.
    next_new_term: Duration,
    /// The answers to this node's last heartbeats, the latest first.
    free_votes: VecDeque<FreeVotes>,
    /// The other nodes' heartbeats that the next batch echoes.
    unanswered_heartbeats: Vec<Nonce>,
}

impl Participant {
    /// Resumes from the votes file. For `serving_term` and `is_boot`, see [`ElectorSetup`].
    pub fn open(
        me: MachineId,
        file: PathBuf,
        serving_term: Option<Term>,
        is_boot: bool,
    ) -> Result<Self> {
        let (mut votes_file, state) = VotesFile::open(file)?;
        let save = Box::new(move |state: &PersistentState| votes_file.save(state));
        Ok(Self::new(
            me,
            state,
            save,
            serving_term,
            is_boot,
            random_nonces()?,
            clock::monotonic(),
        ))
    }

    /// Like [`Participant::open`], but with any disk, clock and nonces, such as the simulator's.
    pub fn new(
        me: MachineId,
        state: Option<PersistentState>,
        save: SaveState,
        serving_term: Option<Term>,
        is_boot: bool,
        nonces: NonceSource,
        now: Duration,
    ) -> Self {
        let (ballot, position) = state
            .as_ref()
            .map_or_default(|state| (state.ballot, state.position));
        let voter_set = state.as_ref().map(|state| state.voter_set.clone());
        let voters = voter_set
            .as_ref()
            .map_or_default(|voter_set| voter_set.voters.clone());
        // The running metadata server counts only if the last vote was this node's own, in that
        // term.
        let serving_term =
            serving_term.filter(|term| ballot.term == *term && ballot.voted_for == Some(me));

        // While this node was off, another one may have been promoted. A node that is a majority by
        // itself would never find out.
        let has_peers = voters.count() > 1 || state.as_ref().is_some_and(|state| state.has_peers);
        let waits_for_peer = is_boot
            && has_peers
            && voters.is_majority_alone(me)
            && !is_left_out(Precaution::WaitAfterBoot);

        let timing = ElectorTiming::default();
        let setup = ElectorSetup {
            me,
            priority: 0,
            voters,
            ballot,
            serving_term,
            is_boot,
            timing,
            nonces,
        };
        Self {
            me,
            elector: Elector::new(setup, now),
            voter_set,
            position,
            peers: BTreeMap::new(),
            shutdown: None,
            disk: StateDisk::new(save, state),
            // A Master whose daemon was restarted has 3 s to renew its lease, and must not wait for
            // a disk.
            next_disk_check: serving_term.is_none().then_some(now),
            has_peers,
            waits_for_peer,
            is_overruled: false,
            leaving_since: BTreeMap::new(),
            stale_lease_since: None,
            refused_since: None,
            next_new_term: now,
            free_votes: VecDeque::new(),
            unanswered_heartbeats: Vec::new(),
        }
    }

    /// Keeps waiting for a peer if `last`, the status of an earlier daemon in this boot, says that
    /// it waited.
    pub fn resume_waiting(&mut self, last: &PeerStatus) {
        self.waits_for_peer = last.obstacle == Some(CampaignObstacle::WaitsForPeer);
    }

    /// Handles a message. A first voter set is accepted only from a sender that `is_member` of this
    /// cluster.
    pub fn receive(
        &mut self,
        from: MachineId,
        envelope: Envelope,
        is_member: bool,
        now: Duration,
    ) -> Result<Vec<ElectorAction>> {
        let Envelope {
            status,
            voter_set,
            mut message,
        } = envelope;
        let is_stranger = match (&self.voter_set, &voter_set) {
            (Some(own), Some(theirs)) => own.cluster_id != theirs.cluster_id,
            (None, Some(_)) => !is_member,
            (_, None) => false,
        };
        if is_stranger {
            return Ok(Vec::new());
        }

        let own_version = self.voter_set.as_ref().map(|own| own.version);
        let their_version = voter_set.as_ref().map(|theirs| theirs.version);

        let mut actions = Vec::new();
        if let Some(voter_set) = voter_set {
            if their_version > own_version {
                actions = self.adopt_newer(voter_set, now)?;
            }
            self.advance_position(status.position)?;
            self.elector.observe(from, status.phase, status.ballot);
            self.count_single_answer(from, message, now);
            self.waits_for_peer = false;
        }

        // A request that is refused here still shows that its sender is alive.
        if let ElectionMessage::RequestVote(request) = message {
            let refusal = if their_version < own_version {
                Some("its voter set is outdated")
            } else if request.term != NO_TERM && self.is_superseded(&status, now) {
                Some("its lease has expired, and another node campaigns")
            } else {
                None
            };
            if let Some(reason) = refusal {
                self.elector.record_refusal(from, request.term, reason);
                message = ElectionMessage::Hello;
            }
        }

        self.note_peer(from, status, now);
        actions.extend(self.elector.receive(from, message, now));
        Ok(actions)
    }

    fn note_peer(&mut self, from: MachineId, status: PeerStatus, now: Duration) {
        if status.is_leaving {
            self.leaving_since.entry(from).or_insert(now);
        } else {
            self.leaving_since.remove(&from);
        }

        let heartbeat = self.peers.remove(&from).and_then(|peer| peer.heartbeat);
        self.peers.insert(
            from,
            ElectionPeer {
                status,
                last_heard: now,
                heartbeat,
            },
        );
    }

    /// Is the sender a Master without a majority, while another node is a candidate?
    ///
    /// A Master of a release without pre-votes keeps requesting votes. If it cannot hear the
    /// answers, it would hold those votes for ever.
    fn is_superseded(&self, sender: &PeerStatus, now: Duration) -> bool {
        let is_candidate = |peer: &ElectionPeer| {
            peer.is_reachable(now) && peer.status.phase == ElectorPhase::Candidate
        };
        sender.phase == ElectorPhase::LeaseExpired
            && (self.elector.phase() == ElectorPhase::Candidate
                || self.peers.values().any(is_candidate))
            && !is_left_out(Precaution::CheckQuorum)
    }

    /// Adopts another node's voter set. If that was forced, this node's own term ends at once.
    fn adopt_newer(&mut self, newer: VoterSet, now: Duration) -> Result<Vec<ElectorAction>> {
        let term = self.elector.ballot().term;
        let is_overruled = self
            .voter_set
            .as_ref()
            .is_some_and(|own| own.is_overruled_by(&newer, self.me, term));
        self.is_overruled |= is_overruled;
        self.adopt_voter_set(newer)?;

        let has_role =
            self.elector.serving_term().is_some() || self.elector.phase() != ElectorPhase::Voter;
        if is_overruled && has_role {
            return Ok(self
                .elector
                .resign("another node was promoted with `cias promote --alone`", now));
        }
        Ok(Vec::new())
    }

    /// Has this node adopted the result of another node's `cias promote --alone` since the last
    /// call? Its guests may then run elsewhere, whoever granted its guest lease.
    pub fn take_overruled(&mut self) -> bool {
        std::mem::take(&mut self.is_overruled)
    }

    /// Switches to this voter set, and saves it.
    pub fn adopt_voter_set(&mut self, voter_set: VoterSet) -> Result<()> {
        self.elector.set_voters(voter_set.voters.clone());
        self.voter_set = Some(voter_set);
        self.save()
    }

    /// Notes that the metadata has reached `position`. A new history is saved before any other node
    /// hears of it.
    pub fn advance_position(&mut self, position: MetadataPosition) -> Result<()> {
        let is_new_history = position.history > self.position.history;
        self.position = self.position.max(position);
        if is_new_history { self.save() } else { Ok(()) }
    }

    /// Remembers for the next boot whether the cluster has other nodes. A site of one node waits
    /// for nobody.
    pub fn note_members(&mut self, members: &BTreeSet<MachineId>) -> Result<()> {
        self.has_peers = members.iter().any(|id| *id != self.me);
        self.waits_for_peer &= self.has_peers;

        let has_changed = self
            .disk
            .saved()
            .is_some_and(|saved| saved.has_peers != self.has_peers);
        if has_changed && self.disk.error().is_none() {
            self.save()
        } else {
            Ok(())
        }
    }

    /// Tests the disk once after the start, and then periodically for as long as it fails.
    pub fn check_disk(&mut self, now: Duration) -> Result<()> {
        if self.next_disk_check.is_some_and(|due| now >= due) {
            self.next_disk_check = None;
            self.save()?;
        }
        if self.disk.error().is_some() {
            self.next_disk_check
                .get_or_insert(now + DISK_RETRY_INTERVAL);
        }
        Ok(())
    }

    /// Writes the persistent state to disk.
    ///
    /// If that fails the node keeps running, because its guests need its heartbeats, and
    /// [`Participant::envelope`] withholds its votes. The failure is returned only where nothing
    /// can be withheld: for the first voter set, and for a vote for this node itself.
    pub fn save(&mut self) -> Result<()> {
        let Some(state) = self.persistent_state() else {
            return Ok(());
        };
        let is_own_vote = state.ballot.voted_for == Some(self.me);
        let is_required = self
            .disk
            .saved()
            .is_none_or(|saved| is_own_vote && saved.ballot != state.ballot);

        let result = self.disk.write(state);
        if is_required { result } else { Ok(()) }
    }

    /// Why the last write to disk failed; `None` if it succeeded.
    pub fn disk_error(&self) -> Option<&str> {
        self.disk.error()
    }

    fn persistent_state(&self) -> Option<PersistentState> {
        let voter_set = self.voter_set.clone()?;
        Some(PersistentState {
            ballot: self.elector.ballot(),
            voter_set,
            position: self.position,
            has_peers: self.has_peers,
        })
    }

    /// What keeps this node from requesting votes.
    pub fn obstacle(&self) -> Option<CampaignObstacle> {
        if self.waits_for_peer {
            Some(CampaignObstacle::WaitsForPeer)
        } else {
            self.disk.error().map(|_| CampaignObstacle::CannotSave)
        }
    }

    /// The part of this node's status that follows from the election. Claims nothing that the disk
    /// refused.
    pub fn status(&self) -> PeerStatus {
        let (ballot, position) = match self.disk.saved() {
            Some(saved) if self.disk.error().is_some() => (saved.ballot, saved.position),
            _ => (self.elector.ballot(), self.position),
        };
        let phase = self.elector.phase();
        let obstacle = self.obstacle();
        PeerStatus {
            phase,
            ballot,
            position,
            shutdown: self.shutdown,
            obstacle,
            ..PeerStatus::default()
        }
    }

    /// Are this node's last vote and its voter set on disk?
    fn is_vote_saved(&self) -> bool {
        self.disk.saved().is_some_and(|saved| {
            saved.ballot == self.elector.ballot()
                && Some(&saved.voter_set) == self.voter_set.as_ref()
        })
    }

    /// Wraps a message with this node's `status` and voter set. A vote that is not on disk could be
    /// forgotten, so it is replaced by a hello.
    pub fn envelope(&self, status: PeerStatus, message: ElectionMessage) -> Envelope {
        let is_withheld = matches!(message, ElectionMessage::Vote { .. }) && !self.is_vote_saved();
        Envelope {
            status,
            voter_set: self.voter_set.clone(),
            message: if is_withheld {
                ElectionMessage::Hello
            } else {
                message
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::master::message::VoteRequest;
    use crate::master::voters::VoteWeights;

    #[test]
    fn a_vote_goes_only_to_a_member_with_the_newest_voter_set_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let me = MachineId([1; 16]);
        let founder = MachineId([0; 16]);
        for (what, cluster, number, is_member, votes) in [
            ("no member", 8, 2, false, false),
            ("the first set", 7, 2, true, true),
            ("an older set", 7, 1, true, false),
            ("another cluster", 8, 9, true, false),
            ("a newer set", 7, 3, false, true),
        ] {
            let mut participant =
                Participant::open(me, directory.path().join("votes"), None, false).unwrap();
            let voters = VoteWeights::new([me, founder], founder);
            let voter_set = Some(VoterSet {
                cluster_id: cluster,
                version: (1, number),
                founder,
                voters,
                is_forced: false,
                sole_copy: None,
            });
            let message = ElectionMessage::RequestVote(VoteRequest {
                term: 1,
                nonce: Nonce(1),
                priority: 1,
            });
            let later = clock::monotonic() + ElectorTiming::default().vote_binding;
            let actions = participant
                .receive(
                    founder,
                    Envelope {
                        status: PeerStatus::default(),
                        voter_set,
                        message,
                    },
                    is_member,
                    later,
                )
                .unwrap();
            assert_eq!(
                matches!(
                    actions.last(),
                    Some(ElectorAction::Reply(_, ElectionMessage::Vote { .. }))
                ),
                votes,
                "{what}"
            );
        }
    }
}

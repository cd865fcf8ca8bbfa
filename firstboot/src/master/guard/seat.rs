//! What a node's guard and a witness share: they hear letters, keep the newest list of voters, and have each
//! vote on their disk before they give it.

mod leader;
mod leaderless;

pub use leader::Membership;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use self::leaderless::FreeVotes;
pub(super) use super::memory::SaveMemory;
use super::memory::{Disk, Memory, Store};
use super::message::{Ballot, Message, NO_TERM, Reign};
use super::roster::Roster;
use super::state::{Guard, Output, Phase, Start};
use super::timing::Timing;
use super::wire::{Card, Halt, Letter, Obstacle};
use crate::election::{Draw, MachineId, nonces};
use crate::host::clock;
use crate::host::failpoint::is_left_out;
use crate::master::guests::life::Pulse;
use crate::services::moosefs::history::Mark;

/// How often a disk that has refused a write is tried again.
const DISK_RETRY: Duration = Duration::from_secs(5);

/// Another guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// What it last said of itself.
    pub card: Card,
    /// When that was, by [`clock::monotonic`].
    pub heard: Duration,
    /// When its last pulse came, and what that said.
    pub pulse: Option<(Duration, Pulse)>,
}

impl Peer {
    /// Is it heard at the time `now`?
    pub fn lives(&self, now: Duration) -> bool {
        now.saturating_sub(self.heard) < Timing::default().silent
    }
}

/// The addresses of those that have just fallen silent. Later the metadata server has noticed that itself, unless
/// only their guard has ended, and then their chunkservers must be reached again.
pub fn just_silent(peers: &BTreeMap<MachineId, Peer>, now: Duration) -> Vec<Ipv4Addr> {
    const NOTICED: Duration = Duration::from_secs(12);
    let silent = peers
        .values()
        .filter(|peer| !peer.lives(now) && now < peer.heard + NOTICED);
    silent.filter_map(|peer| peer.card.address).collect()
}

/// One machine's part in the vote.
pub struct Seat {
    /// This machine.
    pub me: MachineId,
    /// Its decisions. Before the nodes vote it knows no voters, and only greets.
    pub guard: Guard,
    /// The list of voters, once the nodes vote.
    pub roster: Option<Roster>,
    /// The latest point that the metadata is known to have reached.
    pub mark: Mark,
    /// The others that were heard.
    pub peers: BTreeMap<MachineId, Peer>,
    /// What this machine knows of a shutdown.
    pub halt: Option<Halt>,
    disk: Disk,
    /// When to try next whether the disk can be written.
    next_disk_check: Option<Duration>,
    /// As in [`Memory`].
    has_peers: bool,
    /// See [`Obstacle::WaitsForPeer`].
    waits_for_peer: bool,
    /// See [`Seat::take_overruled`].
    is_overruled: bool,
    /// Since when each node has said that it is leaving.
    leaving_since: BTreeMap<MachineId, Duration>,
    /// Since when a node has refused this Master its vote.
    refused_since: Option<Duration>,
    /// The earliest time for a new term because of such a node.
    next_new_term: Duration,
    free_votes: Option<FreeVotes>,
}

impl Seat {
    /// Goes on from the memory in `file`. `serves` and `is_boot` are those of [`Start`].
    pub fn open(
        me: MachineId,
        file: PathBuf,
        serves: Option<Reign>,
        is_boot: bool,
    ) -> Result<Self> {
        let (mut store, memory) = Store::open(file)?;
        let save = Box::new(move |memory: &Memory| store.save(memory));
        Ok(Self::new(
            me,
            memory,
            save,
            serves,
            is_boot,
            nonces()?,
            clock::monotonic(),
        ))
    }

    /// The same with any disk, clock and random numbers, such as the simulator's.
    pub(super) fn new(
        me: MachineId,
        memory: Option<Memory>,
        save: SaveMemory,
        serves: Option<Reign>,
        is_boot: bool,
        draw: Draw,
        now: Duration,
    ) -> Self {
        let (ballot, mark) = memory
            .as_ref()
            .map(|memory| (memory.ballot, memory.mark))
            .unwrap_or_default();
        let roster = memory.as_ref().map(|memory| memory.roster.clone());
        let voters = roster
            .as_ref()
            .map(|roster| roster.voters.clone())
            .unwrap_or_default();
        let serves = serves.filter(|reign| {
            ballot
                == Ballot {
                    reign: *reign,
                    to: Some(me),
                }
        });

        // While this node was off, another one may have been promoted. A majority of one would never learn of it.
        let has_peers =
            voters.count() > 1 || memory.as_ref().is_some_and(|memory| memory.has_peers);
        let waits_for_peer =
            is_boot && has_peers && voters.is_majority_alone(me) && !is_left_out("wait-after-boot");

        let timing = Timing::default();
        let start = Start {
            me,
            priority: 0,
            voters,
            ballot,
            serves,
            is_boot,
            timing,
            draw,
        };
        Self {
            me,
            guard: Guard::new(start, now),
            roster,
            mark,
            peers: BTreeMap::new(),
            halt: None,
            disk: Disk::new(save, memory),
            // A Master whose daemon was restarted has 3 s to renew its lease, and must not wait for a disk.
            next_disk_check: serves.is_none().then_some(now),
            has_peers,
            waits_for_peer,
            is_overruled: false,
            leaving_since: BTreeMap::new(),
            refused_since: None,
            next_new_term: now,
            free_votes: None,
        }
    }

    /// Goes on waiting for a peer if the `last` status of an earlier daemon in this boot says that it did.
    pub fn resume_waiting(&mut self, last: &Card) {
        self.waits_for_peer = last.obstacle == Some(Obstacle::WaitsForPeer);
    }

    /// Takes in a letter. A first list of voters is taken only from a sender that `is_member` of this cluster.
    pub fn hear(
        &mut self,
        from: MachineId,
        letter: Letter,
        is_member: bool,
        now: Duration,
    ) -> Result<Vec<Output>> {
        let Letter {
            card,
            roster,
            message,
        } = letter;
        let is_stranger = match (&self.roster, &roster) {
            (Some(own), Some(theirs)) => own.cluster != theirs.cluster,
            (None, Some(_)) => !is_member,
            (_, None) => false,
        };
        if is_stranger {
            return Ok(Vec::new());
        }

        let mut out = Vec::new();
        let version = |roster: &Option<Roster>| roster.as_ref().map(|roster| roster.version);
        let order = version(&roster).cmp(&version(&self.roster));
        if let Some(roster) = roster {
            if order.is_gt() {
                out = self.adopt_newer(roster, now)?;
            }
            self.reach(card.mark)?;
            self.guard.observe(from, card.phase, card.ballot);
            self.count_free_vote(from, message, now);
            self.waits_for_peer = false;
        }

        let is_ignored = match message {
            Message::Ask(ask) => {
                order.is_lt() || ask.reign != NO_TERM && self.is_superseded(&card, now)
            }
            _ => false,
        };
        self.note_peer(from, card, now);
        out.extend(
            self.guard
                .hear(from, if is_ignored { Message::Hello } else { message }, now),
        );
        Ok(out)
    }

    fn note_peer(&mut self, from: MachineId, card: Card, now: Duration) {
        if card.is_leaving {
            self.leaving_since.entry(from).or_insert(now);
        } else {
            self.leaving_since.remove(&from);
        }

        let pulse = self.peers.remove(&from).and_then(|peer| peer.pulse);
        self.peers.insert(
            from,
            Peer {
                card,
                heard: now,
                pulse,
            },
        );
    }

    /// Is the sender a Master without a majority, while another node is a candidate?
    ///
    /// A Master of a release without pre-votes goes on asking for votes. If it hears no answer, it would hold them for
    /// ever.
    fn is_superseded(&self, sender: &Card, now: Duration) -> bool {
        let is_candidate = |peer: &Peer| peer.lives(now) && peer.card.phase == Phase::Candidate;
        sender.phase == Phase::Lapsed
            && (self.guard.phase() == Phase::Candidate || self.peers.values().any(is_candidate))
            && !is_left_out("check-quorum")
    }

    /// Adopts another node's voter set. If that was forced, this node's own term ends at once.
    fn adopt_newer(&mut self, newer: Roster, now: Duration) -> Result<Vec<Output>> {
        let term = self.guard.ballot().reign;
        let is_overruled = self
            .roster
            .as_ref()
            .is_some_and(|own| own.is_overruled_by(&newer, self.me, term));
        self.is_overruled |= is_overruled;
        self.adopt(newer)?;

        let has_role = self.guard.serves().is_some() || self.guard.phase() != Phase::Voter;
        Ok(if is_overruled && has_role {
            self.guard.resign(now)
        } else {
            Vec::new()
        })
    }

    /// Has this node adopted the result of another node's `cias promote --alone` since the last call? Its guests may
    /// then run elsewhere, whoever has granted its lease.
    pub fn take_overruled(&mut self) -> bool {
        std::mem::take(&mut self.is_overruled)
    }

    /// Goes on with this list of voters.
    pub fn adopt(&mut self, roster: Roster) -> Result<()> {
        self.guard.set_voters(roster.voters.clone());
        self.roster = Some(roster);
        self.save()
    }

    /// Notes that the metadata has reached `mark`. A new history is saved before any other node hears of it.
    pub fn reach(&mut self, mark: Mark) -> Result<()> {
        let is_new = mark.history > self.mark.history;
        self.mark = self.mark.max(mark);
        if is_new { self.save() } else { Ok(()) }
    }

    /// Remembers for the next boot whether the cluster has other nodes. A site of one node waits for nobody.
    pub fn note_members(&mut self, members: &BTreeSet<MachineId>) -> Result<()> {
        self.has_peers = members.iter().any(|id| *id != self.me);
        self.waits_for_peer &= self.has_peers;

        let is_news = self
            .disk
            .saved()
            .is_some_and(|saved| saved.has_peers != self.has_peers);
        if is_news && self.disk.error().is_none() {
            self.save()
        } else {
            Ok(())
        }
    }

    /// Tries the disk once after the start, and then again and again for as long as it fails.
    pub fn check_disk(&mut self, now: Duration) -> Result<()> {
        if self.next_disk_check.take_if(|due| now >= *due).is_some() {
            self.save()?;
        }
        if self.disk.error().is_some() {
            self.next_disk_check.get_or_insert(now + DISK_RETRY);
        }
        Ok(())
    }

    /// Writes the memory to the disk.
    ///
    /// If that fails the node goes on, because its guests need its heartbeats, and [`Seat::letter`] withholds its votes.
    /// The failure is an error only where nothing can be withheld: for the first voter set, and for a vote for itself.
    pub fn save(&mut self) -> Result<()> {
        let Some(memory) = self.memory() else {
            return Ok(());
        };
        let is_own_vote = memory.ballot.to == Some(self.me);
        let is_required = self
            .disk
            .saved()
            .is_none_or(|saved| is_own_vote && saved.ballot != memory.ballot);

        let result = self.disk.write(memory);
        if is_required { result } else { Ok(()) }
    }

    /// Why the last write to the disk has failed.
    pub fn disk_error(&self) -> Option<&str> {
        self.disk.error()
    }

    fn memory(&self) -> Option<Memory> {
        let roster = self.roster.clone()?;
        Some(Memory {
            ballot: self.guard.ballot(),
            roster,
            mark: self.mark,
            has_peers: self.has_peers,
        })
    }

    /// What keeps this node from asking for votes.
    pub fn obstacle(&self) -> Option<Obstacle> {
        if self.waits_for_peer {
            Some(Obstacle::WaitsForPeer)
        } else {
            self.disk.error().map(|_| Obstacle::CannotSave)
        }
    }

    /// The part of its card that follows from the vote. It claims nothing that the disk has refused.
    pub fn card(&self) -> Card {
        let (ballot, mark) = match self.disk.saved() {
            Some(saved) if self.disk.error().is_some() => (saved.ballot, saved.mark),
            _ => (self.guard.ballot(), self.mark),
        };
        let phase = self.guard.phase();
        let obstacle = self.obstacle();
        Card {
            phase,
            ballot,
            mark,
            halt: self.halt,
            obstacle,
            ..Card::default()
        }
    }

    /// A message with this machine's `card` and its list of voters. A vote that it could forget becomes a greeting.
    pub fn letter(&self, card: Card, message: Message) -> Letter {
        let is_saved = |saved: &Memory| {
            saved.ballot == self.guard.ballot() && Some(&saved.roster) == self.roster.as_ref()
        };
        let is_withheld =
            matches!(message, Message::Vote { .. }) && !self.disk.saved().is_some_and(is_saved);
        Letter {
            card,
            roster: self.roster.clone(),
            message: if is_withheld { Message::Hello } else { message },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::Ask;
    use super::super::voters::Voters;
    use super::*;
    use crate::election::Nonce;

    #[test]
    fn a_vote_goes_only_to_a_member_with_the_newest_list_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let me = MachineId([1; 16]);
        let founder = MachineId([0; 16]);
        for (what, cluster, number, is_member, votes) in [
            ("no member", 8, 2, false, false),
            ("the first list", 7, 2, true, true),
            ("an older list", 7, 1, true, false),
            ("another cluster", 8, 9, true, false),
            ("a newer list", 7, 3, false, true),
        ] {
            let mut seat = Seat::open(me, folder.path().join("votes"), None, false).unwrap();
            let voters = Voters::new([me, founder], founder);
            let roster = Some(Roster {
                cluster,
                version: (1, number),
                founder,
                voters,
                is_forced: false,
            });
            let message = Message::Ask(Ask {
                reign: 1,
                round: Nonce(1),
                priority: 1,
            });
            let later = clock::monotonic() + Timing::default().vote;
            let out = seat
                .hear(
                    founder,
                    Letter {
                        card: Card::default(),
                        roster,
                        message,
                    },
                    is_member,
                    later,
                )
                .unwrap();
            assert_eq!(
                matches!(out.last(), Some(Output::Answer(_, Message::Vote { .. }))),
                votes,
                "{what}"
            );
        }
    }
}

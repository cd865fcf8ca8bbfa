//! What a node's guard and a witness share: they hear letters, keep the newest list of voters, and have each
//! vote on their disk before they give it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::memory::{Memory, Store};
use super::message::{Ballot, Message, Reign};
use super::roster::Roster;
use super::state::{Guard, Output, Start};
use super::timing::Timing;
use super::wire::{Card, Letter, Wire};
use crate::election::{MachineId, nonces};
use crate::host::clock;
use crate::master::guests::life::Pulse;
use crate::services::moosefs::history::Mark;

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
    let silent = peers.values().filter(|peer| !peer.lives(now) && now < peer.heard + NOTICED);
    silent.filter_map(|peer| peer.card.address).collect()
}

/// One machine's part in the vote.
pub struct Seat {
    /// This machine.
    pub me: MachineId,
    /// Its end of the wire.
    pub wire: Wire,
    /// Its decisions. Before the nodes vote it knows no voters, and only greets.
    pub guard: Guard,
    /// The list of voters, once the nodes vote.
    pub roster: Option<Roster>,
    /// The latest point that the metadata is known to have reached.
    pub mark: Mark,
    /// The others that were heard.
    pub peers: BTreeMap<MachineId, Peer>,
    store: Store,
}

impl Seat {
    /// Goes on from the memory in `file`. `serves` and `is_boot` are those of [`Start`].
    pub fn open(
        me: MachineId,
        key: &str,
        file: PathBuf,
        serves: Option<Reign>,
        is_boot: bool,
    ) -> Result<Self> {
        let (store, memory) = Store::open(file)?;
        let (ballot, mark) = memory.as_ref().map(|memory| (memory.ballot, memory.mark)).unwrap_or_default();
        let roster = memory.map(|memory| memory.roster);
        let voters = roster.as_ref().map(|roster| roster.voters.clone()).unwrap_or_default();
        let serves = serves.filter(|reign| ballot == Ballot { reign: *reign, to: Some(me) });
        let (timing, draw) = (Timing::default(), nonces()?);
        let start = Start { me, priority: 0, voters, ballot, serves, is_boot, timing, draw };
        let (wire, guard) = (Wire::new(key, me, nonces()?)?, Guard::new(start, clock::monotonic()));
        Ok(Self { me, wire, guard, roster, mark, peers: BTreeMap::new(), store })
    }

    /// Takes in a letter. A first list of voters is taken only from a sender that `is_member` of this cluster.
    pub fn hear(
        &mut self,
        from: MachineId,
        letter: Letter,
        is_member: bool,
        now: Duration,
    ) -> Result<Vec<Output>> {
        let Letter { card, roster, message } = letter;
        let is_stranger = match (&self.roster, &roster) {
            (Some(own), Some(theirs)) => own.cluster != theirs.cluster,
            (None, Some(_)) => !is_member,
            (_, None) => false,
        };
        if is_stranger {
            return Ok(Vec::new());
        }
        let version = |roster: &Option<Roster>| roster.as_ref().map(|roster| roster.version);
        let order = version(&roster).cmp(&version(&self.roster));
        if let Some(roster) = roster {
            if order.is_gt() {
                self.adopt(roster)?;
            }
            self.reach(card.mark)?;
        }
        let pulse = self.peers.remove(&from).and_then(|peer| peer.pulse);
        self.peers.insert(from, Peer { card, heard: now, pulse });
        let is_outdated = order.is_lt() && matches!(message, Message::Ask(_));
        Ok(self.guard.hear(from, if is_outdated { Message::Hello } else { message }, now))
    }

    /// Goes on with this list of voters.
    pub fn adopt(&mut self, roster: Roster) -> Result<()> {
        self.guard.set_voters(roster.voters.clone());
        self.roster = Some(roster);
        self.save()
    }

    /// Notes that the metadata has reached `mark`. A new history is on the disk when this returns.
    pub fn reach(&mut self, mark: Mark) -> Result<()> {
        let is_new = mark.history > self.mark.history;
        self.mark = self.mark.max(mark);
        if is_new { self.save() } else { Ok(()) }
    }

    /// Writes the memory to the disk.
    pub fn save(&mut self) -> Result<()> {
        let Some(roster) = self.roster.clone() else { return Ok(()) };
        self.store.save(&Memory { ballot: self.guard.ballot(), roster, mark: self.mark })
    }

    /// The part of its card that follows from the vote.
    pub fn card(&self) -> Card {
        Card { phase: self.guard.phase(), ballot: self.guard.ballot(), mark: self.mark, ..Card::default() }
    }

    /// The frame of a message to one guard, or to all.
    pub fn frame(&mut self, to: Option<MachineId>, card: Card, message: Message) -> Result<Vec<u8>> {
        self.wire.write(to, Letter { card, roster: self.roster.clone(), message })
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
        let (me, founder) = (MachineId([1; 16]), MachineId([0; 16]));
        for (what, cluster, number, is_member, votes) in [
            ("no member", 8, 2, false, false),
            ("the first list", 7, 2, true, true),
            ("an older list", 7, 1, true, false),
            ("another cluster", 8, 9, true, false),
            ("a newer list", 7, 3, false, true),
        ] {
            let mut seat = Seat::open(me, &"a".repeat(64), folder.path().join("votes"), None, false).unwrap();
            let voters = Voters::new([me, founder], founder);
            let roster = Some(Roster { cluster, version: (1, number), founder, voters, is_forced: false });
            let message = Message::Ask(Ask { reign: 1, round: Nonce(1), priority: 1 });
            let later = clock::monotonic() + Timing::default().vote;
            let out = seat
                .hear(founder, Letter { card: Card::default(), roster, message }, is_member, later)
                .unwrap();
            assert_eq!(matches!(out.last(), Some(Output::Answer(_, Message::Vote { .. }))), votes, "{what}");
        }
    }
}

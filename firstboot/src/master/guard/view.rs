//! What guard and steward tell each other, by two files in memory. Each file has the whole state of its writer,
//! so that either process may be killed at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::keeper::Kept;
use super::message::Reign;
use super::roster::Roster;
use super::seat::Peer;
use super::state::Phase;
use super::wire::Card;
use crate::election::MachineId;
use crate::host::system::Sysroot;
use crate::host::{clock, files};
use crate::master::fitness::Defect;
use crate::master::guests::life::Pulse;
use crate::master::guests::terms::Hosted;
use crate::services::keepalived::conf::MANUAL;
use crate::services::moosefs::history::Mark;
use crate::state::role::{FRESH, VIEW};

/// How often both look while a Master serves, which is as often as that one asks for votes.
pub const CALM: Duration = Duration::from_millis(500);

/// How often they look while the role moves, at most.
const ALERT: Duration = Duration::from_millis(50);

/// A pause is so many times as long as the processor time of a look, which leaves a slow machine to the takeover.
const RESTS: u32 = 30;

/// The steward's file.
pub const REPORT: &str = "/run/cias/steward.json";

/// Why the guard takes no part, as long as it does not.
pub const TROUBLE: &str = "/run/cias/guard-trouble";

/// The same for the steward.
pub const STEWARD_TROUBLE: &str = "/run/cias/steward-trouble";

/// `cias promote --alone` makes this file, and the guard removes it.
pub const ALONE: &str = "/run/cias/go-on-alone";

/// `cias thaw` makes this file, and the guard removes it.
pub const THAW: &str = "/run/cias/thaw";

/// What the guard knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// When it was written, by [`clock::monotonic`].
    pub at: Duration,
    /// This machine.
    pub me: MachineId,
    /// What it tells the others.
    pub card: Card,
    /// This node does the Master's work.
    pub is_master: bool,
    /// The reign in which clients were let in to the metadata server that runs here.
    pub serves: Option<Reign>,
    /// Why keepalived may not give this node the role's address; nothing if it may.
    pub against: Option<String>,
    /// keepalived must not run.
    pub rests: bool,
    /// The site's witness.
    pub witness: Option<Ipv4Addr>,
    /// The list of voters, once the nodes vote.
    pub roster: Option<Roster>,
    /// The others.
    pub peers: BTreeMap<MachineId, Peer>,
    /// Since when it has had a majority without a gap.
    pub leads: Option<Duration>,
    /// This node's guests and its watchdog.
    pub guests: Kept,
}

impl View {
    /// The last one, however old.
    pub fn last(root: &Sysroot) -> Option<Self> {
        root.json(VIEW)
    }

    /// The present one; nothing if the guard does not run, or hangs.
    pub fn read(root: &Sysroot) -> Option<Self> {
        Self::last(root).filter(Self::is_fresh)
    }

    /// Does it still count?
    pub fn is_fresh(&self) -> bool {
        clock::since(self.at) < FRESH
    }

    /// All that are heard now, this node first.
    pub fn living(&self) -> impl Iterator<Item = (MachineId, &Card)> {
        let others = self.peers.iter().filter(|(_, peer)| peer.lives(self.at));
        [(self.me, &self.card)]
            .into_iter()
            .chain(others.map(|(id, peer)| (*id, &peer.card)))
    }

    /// All nodes whose pulse is heard now, this one first.
    pub fn hosts(&self) -> impl Iterator<Item = (&Card, &Pulse)> {
        let others = self.peers.values().filter_map(|peer| {
            peer.pulse
                .as_ref()
                .filter(|(at, _)| *at + FRESH > self.at)
                .map(|(_, pulse)| (&peer.card, pulse))
        });
        [(&self.card, &self.guests.pulse)].into_iter().chain(others)
    }

    /// The node that is the Master, or takes the role over.
    pub fn leader(&self) -> Option<(MachineId, &Card)> {
        let leading = self
            .living()
            .filter(|(_, card)| matches!(card.phase, Phase::Taker | Phase::Master));
        leading.max_by_key(|(_, card)| card.ballot.reign)
    }

    /// Is the node of this name heard now?
    pub fn hears(&self, name: &str) -> bool {
        self.living().any(|(_, card)| card.name == name)
    }

    /// How long to pause after a look that took so much processor time.
    pub fn pause(&self, worked: Duration) -> Duration {
        if self.is_calm() {
            CALM
        } else {
            (worked * RESTS).clamp(ALERT, CALM)
        }
    }

    /// Is the role at rest? Otherwise guard and steward look more often.
    fn is_calm(&self) -> bool {
        let is_recent = |id| {
            self.peers
                .get(&id)
                .is_none_or(|peer| peer.heard + Duration::from_secs(2) > self.at)
        };
        let serves = self
            .leader()
            .is_some_and(|(id, card)| card.phase == Phase::Master && is_recent(id));
        let is_coming = |card: &Card| {
            card.phase == Phase::Candidate || card.priority == MANUAL && card.phase == Phase::Voter
        };
        self.roster.is_none() || serves && !self.living().any(|(_, card)| is_coming(card))
    }

    /// The reign for which this node takes the role over.
    pub fn takes(&self) -> Option<Reign> {
        (self.card.phase == Phase::Taker).then_some(self.card.ballot.reign)
    }

    /// Does this machine vote in the same cluster?
    pub fn knows(&self, id: MachineId) -> bool {
        self.is_voter(id)
            || self
                .peers
                .get(&id)
                .is_some_and(|peer| peer.card.ballot.to.is_some())
    }

    /// Has this machine a vote?
    pub fn is_voter(&self, id: MachineId) -> bool {
        self.roster
            .as_ref()
            .is_some_and(|roster| roster.voters.has(id))
    }
}

/// How far the steward is with the metadata server of a reign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It restores the metadata.
    Begun,
    /// The server runs with it, and waits for the chunkservers.
    Started,
    /// Clients may come.
    Ready,
    /// The server has ended, or the steward that restored: a new reign begins, on this node if it can.
    Lost,
    /// This node cannot take over: another one is to try.
    Failed,
}

/// What the steward knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// When it was written, by [`clock::monotonic`].
    pub at: Duration,
    /// As in [`Card`].
    pub priority: u8,
    /// As in [`Card`].
    pub history: u64,
    /// As in [`Card`].
    pub has_chunks: bool,
    /// As in [`Card`].
    #[serde(default)]
    pub defect: Option<Defect>,
    /// The defect for which this node leaves the role to a better one.
    #[serde(default)]
    pub steps_aside_for: Option<Defect>,
    /// As in [`Card`].
    pub is_leaving: bool,
    /// Where this node's metadata server was some seconds ago.
    pub mark: Mark,
    /// The nodes of the cluster, once they could be read.
    pub members: Option<BTreeSet<MachineId>>,
    /// This founder serves, and nothing else is at work on its metadata server: the nodes may begin to vote.
    pub may_begin: bool,
    /// The last reign of this node, and how far it got.
    pub stage: Option<(Reign, Stage)>,
    /// Why the last takeover failed.
    pub failure: Option<String>,
    /// When all guests on this node were last known to be its own.
    pub revived: Option<Duration>,
    /// Why guests are still frozen.
    pub stays_frozen: Option<String>,
    /// What the guard must know to freeze and thaw them.
    #[serde(default)]
    pub hosted: Hosted,
    /// On the Master: the silent nodes whose guests it has seen to, by their names.
    #[serde(default)]
    pub gone: BTreeMap<String, Certainty>,
}

/// How sure the Master is that no guest runs on a silent node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Certainty {
    /// It is not.
    Unsure,
    /// None ran there, or its guard or its watchdog stops them: local ones only shortly before their restore.
    Guarded,
    /// It was told that the node is off.
    Declared,
}

impl Report {
    /// The last one, however old.
    pub fn last(root: &Sysroot) -> Self {
        root.json(REPORT).unwrap_or_default()
    }

    /// How far the steward is with this reign.
    pub fn stage_of(&self, reign: Reign) -> Option<Stage> {
        self.stage
            .filter(|(of, _)| *of == reign)
            .map(|(_, stage)| stage)
    }
}

/// Writes one of the two files.
pub fn publish(root: &Sysroot, file: &str, state: &impl Serialize) -> Result<()> {
    files::write(&root.path(file), serde_json::to_vec(state)?, 0o644)
}

#[cfg(test)]
pub(in crate::master) mod tests {
    use super::*;
    use crate::master::guard::voters::Voters;

    /// The present view of the only voter, which is in this phase and in reign 2.
    pub(in crate::master) fn alone(phase: Phase) -> View {
        let me = MachineId([0; 16]);
        let mut card = Card {
            name: "a".to_owned(),
            phase,
            ..Card::default()
        };
        card.ballot.reign = 2;
        let voters = Voters::new([me], me);
        View {
            at: clock::monotonic(),
            me,
            card,
            is_master: phase == Phase::Master,
            serves: None,
            against: None,
            rests: false,
            witness: None,
            roster: Some(Roster {
                cluster: 1,
                version: (1, 1),
                founder: me,
                voters,
                is_forced: false,
            }),
            peers: BTreeMap::new(),
            leads: None,
            guests: Kept::default(),
        }
    }

    #[test]
    fn while_the_role_moves_a_quick_node_looks_often_and_a_slow_one_no_less_than_at_rest() {
        for (phase, worked, wanted) in [
            (Phase::Master, 1, 500),
            (Phase::Taker, 1, 50),
            (Phase::Taker, 10, 300),
            (Phase::Candidate, 10, 300),
            (Phase::Voter, 100, 500),
        ] {
            let pause = alone(phase).pause(Duration::from_millis(worked));
            assert_eq!(pause.as_millis(), wanted, "{phase:?}, {worked} ms");
        }
    }
}

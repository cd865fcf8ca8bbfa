//! The two files on a tmpfs through which the election daemon and the failover manager talk.
//!
//! Each file holds the whole state of its writer, so either process may be killed at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::keeper::Kept;
use crate::election::MachineId;
use crate::host::system::Sysroot;
use crate::host::{clock, files};
use crate::services::keepalived::conf::MANUAL;
use crate::state::role::{FRESH, VIEW};
use cias_election::master::defect::Defect;
use cias_election::master::life::Pulse;
use cias_election::master::message::Reign;
use cias_election::master::metadata::Mark;
use cias_election::master::roster::Roster;
use cias_election::master::seat::Peer;
use cias_election::master::state::Phase;
use cias_election::master::terms::Hosted;
use cias_election::master::wire::Card;

/// How often both processes tick while a Master serves. The Master requests votes at this rate.
pub const CALM: Duration = Duration::from_millis(500);

/// The shortest interval between two ticks, used while the Master's role is moving.
const ALERT: Duration = Duration::from_millis(50);

/// A pause lasts this many times the CPU time of a tick, which leaves a slow machine's CPU to the
/// takeover.
const RESTS: u32 = 30;

pub const REPORT: &str = "/run/cias/steward.json";

/// Says why the election daemon is not taking part. Exists only as long as that is so.
pub const TROUBLE: &str = "/run/cias/guard-trouble";

/// Says why the failover manager is not taking part. Exists only as long as that is so.
pub const STEWARD_TROUBLE: &str = "/run/cias/steward-trouble";

/// `cias promote --alone` creates this file, and the election daemon removes it.
pub const ALONE: &str = "/run/cias/go-on-alone";

/// `cias thaw` creates this file, and the election daemon removes it.
pub const THAW: &str = "/run/cias/thaw";

/// The state that the election daemon publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// By [`clock::monotonic`].
    pub at: Duration,
    pub me: MachineId,
    /// What this node tells the others about itself.
    pub card: Card,
    /// This node does the Master's work.
    pub is_master: bool,
    /// The term in which clients were admitted to the local metadata server.
    pub serves: Option<Reign>,
    /// Why keepalived must not give this node the VIP; `None` if it may.
    pub against: Option<String>,
    pub rests: bool,
    pub witness: Option<Ipv4Addr>,
    /// `None` until the nodes begin to vote.
    pub roster: Option<Roster>,
    pub peers: BTreeMap<MachineId, Peer>,
    /// Since when this node has had a majority without a gap.
    pub leads: Option<Duration>,
    /// This node's guests and its watchdog.
    pub guests: Kept,
}

impl View {
    /// The last published view, however old.
    pub fn last(root: &Sysroot) -> Option<Self> {
        root.json(VIEW)
    }

    /// The current view; `None` if the election daemon hangs or is not running.
    pub fn read(root: &Sysroot) -> Option<Self> {
        Self::last(root).filter(Self::is_fresh)
    }

    pub fn is_fresh(&self) -> bool {
        clock::since(self.at) < FRESH
    }

    /// This node, followed by all reachable peers.
    pub fn living(&self) -> impl Iterator<Item = (MachineId, &Card)> {
        let others = self.peers.iter().filter(|(_, peer)| peer.lives(self.at));
        [(self.me, &self.card)]
            .into_iter()
            .chain(others.map(|(id, peer)| (*id, &peer.card)))
    }

    /// The status and heartbeat of this node, followed by those of all peers with a recent
    /// heartbeat.
    pub fn hosts(&self) -> impl Iterator<Item = (&Card, &Pulse)> {
        let others = self.peers.values().filter_map(|peer| {
            peer.pulse
                .as_ref()
                .filter(|(at, _)| *at + FRESH > self.at)
                .map(|(_, heartbeat)| (&peer.card, heartbeat))
        });
        [(&self.card, &self.guests.pulse)].into_iter().chain(others)
    }

    /// The node that is the Master or is taking the role over.
    pub fn leader(&self) -> Option<(MachineId, &Card)> {
        let leading = self
            .living()
            .filter(|(_, status)| matches!(status.phase, Phase::Taker | Phase::Master));
        leading.max_by_key(|(_, status)| status.ballot.reign)
    }

    pub fn hears(&self, name: &str) -> bool {
        self.living().any(|(_, status)| status.name == name)
    }

    /// How long to pause after a tick that used `cpu_time`.
    pub fn pause(&self, cpu_time: Duration) -> Duration {
        if self.is_calm() {
            CALM
        } else {
            (cpu_time * RESTS).clamp(ALERT, CALM)
        }
    }

    /// Is the Master's role staying where it is? Otherwise both processes tick more often.
    fn is_calm(&self) -> bool {
        if self.roster.is_none() {
            return true;
        }

        let was_just_heard = |id| {
            self.peers
                .get(&id)
                .is_none_or(|peer| peer.heard + Duration::from_secs(2) > self.at)
        };
        let has_master = self
            .leader()
            .is_some_and(|(id, status)| status.phase == Phase::Master && was_just_heard(id));
        let wants_role = |status: &Card| {
            status.phase == Phase::Candidate
                || (status.priority == MANUAL && status.phase == Phase::Voter)
        };

        has_master && !self.living().any(|(_, status)| wants_role(status))
    }

    /// The term for which this node is taking the Master's role over, if it is.
    pub fn takes(&self) -> Option<Reign> {
        (self.card.phase == Phase::Taker).then_some(self.card.ballot.reign)
    }

    /// Is the machine `id` a voter of this cluster, or a peer that has voted in it?
    pub fn knows(&self, id: MachineId) -> bool {
        self.is_voter(id)
            || self
                .peers
                .get(&id)
                .is_some_and(|peer| peer.card.ballot.to.is_some())
    }

    pub fn is_voter(&self, id: MachineId) -> bool {
        self.roster
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.has(id))
    }
}

/// How far the failover manager has got with the metadata server of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The metadata is being restored.
    Begun,
    /// The server runs with the restored metadata, and waits for the chunkservers.
    Started,
    /// Clients may be admitted.
    Ready,
    /// The server or the failover manager has exited. A new term begins, on this node if possible.
    Lost,
    /// This node cannot take over, so another one should try.
    Failed,
}

/// The state that the failover manager publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// By [`clock::monotonic`].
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
    /// The position of this node's metadata server a few seconds ago.
    pub mark: Mark,
    /// The nodes of the cluster, once they could be read.
    pub members: Option<BTreeSet<MachineId>>,
    /// This node is the founder and serves, and nothing else is working on its metadata server.
    pub may_begin: bool,
    /// The last term that this node won, and how far the takeover got.
    pub stage: Option<(Reign, Stage)>,
    /// Why the last takeover failed.
    pub failure: Option<String>,
    /// When all guests on this node were last known to be its own.
    pub revived: Option<Duration>,
    /// Why guests are still frozen.
    pub stays_frozen: Option<String>,
    /// What the election daemon must know to freeze and thaw the guests.
    #[serde(default)]
    pub hosted: Hosted,
    /// On the Master: the unreachable nodes whose guests it has dealt with, by name.
    #[serde(default)]
    pub gone: BTreeMap<String, Certainty>,
}

/// How sure the Master is that no guest runs on an unreachable node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Certainty {
    Unsure,
    /// No guest ran there, or the node's election daemon or watchdog stops them. Local guests are
    /// stopped only shortly before their restore.
    Guarded,
    /// The administrator has declared that the node is off.
    Declared,
}

impl Report {
    /// The last published report, however old.
    pub fn last(root: &Sysroot) -> Self {
        root.json(REPORT).unwrap_or_default()
    }

    /// How far the failover manager has got with the takeover for `term`.
    pub fn stage_of(&self, term: Reign) -> Option<Stage> {
        match self.stage {
            Some((reported_term, stage)) if reported_term == term => Some(stage),
            _ => None,
        }
    }
}

/// Writes the view or the report to its `file`.
pub fn publish(root: &Sysroot, file: &str, state: &impl Serialize) -> Result<()> {
    files::write(&root.path(file), serde_json::to_vec(state)?, 0o644)
}

#[cfg(test)]
pub(in crate::master) mod tests {
    use super::*;
    use cias_election::master::voters::Voters;

    /// The current view of a cluster's only voter, which is in `phase` and in term 2.
    pub(in crate::master) fn alone(phase: Phase) -> View {
        let me = MachineId([0; 16]);
        let mut status = Card {
            name: "a".to_owned(),
            phase,
            ..Card::default()
        };
        status.ballot.reign = 2;
        let voters = Voters::new([me], me);
        View {
            at: clock::monotonic(),
            me,
            card: status,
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
        for (phase, cpu_time, wanted) in [
            (Phase::Master, 1, 500),
            (Phase::Taker, 1, 50),
            (Phase::Taker, 10, 300),
            (Phase::Candidate, 10, 300),
            (Phase::Voter, 100, 500),
        ] {
            let pause = alone(phase).pause(Duration::from_millis(cpu_time));
            assert_eq!(pause.as_millis(), wanted, "{phase:?}, {cpu_time} ms");
        }
    }
}

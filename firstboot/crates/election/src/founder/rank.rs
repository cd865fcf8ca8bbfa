//! Which of two servers outranks the other. The lower one yields.

use serde::{Deserialize, Serialize};

use super::MachineId;

/// A server's state, as its frames report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum DiscoveryPhase {
    /// Has not listened long enough to know anything.
    Listening = 0,
    /// Has listened, but is outranked or may not create a cluster.
    Candidate = 1,
    /// Announces that it will create a cluster, and waits for objections.
    Claiming = 2,
    /// Is creating the cluster, or has created it and does not serve yet.
    Founder = 3,
    /// Serves as the Master, and assigns identities.
    Serving = 4,
    /// Has an identity from a Master, and has not joined yet.
    Offered = 5,
    /// Is a node of the cluster.
    Member = 6,
    /// Does nothing until an administrator intervenes, because it was a founder and met another
    /// one, or was removed from its cluster.
    Stopped = 7,
}

impl DiscoveryPhase {
    /// All phases, in the order of their numbers on the wire.
    pub const ALL: [Self; 8] = [
        Self::Listening,
        Self::Candidate,
        Self::Claiming,
        Self::Founder,
        Self::Serving,
        Self::Offered,
        Self::Member,
        Self::Stopped,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Listening => "listening",
            Self::Candidate => "candidate",
            Self::Claiming => "claiming",
            Self::Founder => "founder",
            Self::Serving => "serving",
            Self::Offered => "offered",
            Self::Member => "member",
            Self::Stopped => "stopped",
        }
    }
}

/// How far a server has ever got as a founder. Survives a restart.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum FounderProgress {
    /// Nothing that would be lost.
    #[default]
    Nothing = 0,
    /// The server has the founder's name and address, and may have formatted disks.
    Settled = 1,
    /// The cluster exists.
    Founded = 2,
}

impl FounderProgress {
    /// All values, in the order of their numbers on the wire.
    pub const ALL: [Self; 3] = [Self::Nothing, Self::Settled, Self::Founded];
}

/// Everything that decides between two servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rank {
    pub phase: DiscoveryPhase,
    pub progress: FounderProgress,
    /// False if another server is pinned as the founder, or if the priority is 0.
    pub may_create_cluster: bool,
    /// 0 to 100; 101 for the server that `role.founder` pins.
    pub priority: u8,
    /// Breaks a tie.
    pub id: MachineId,
}

impl Rank {
    /// The higher value wins. A node with an identity shows that a cluster exists, so it keeps
    /// others from creating one.
    fn precedence(&self) -> u8 {
        match (self.phase, self.progress) {
            (DiscoveryPhase::Stopped, _) => 0,
            (DiscoveryPhase::Serving, _) => 9,
            (DiscoveryPhase::Offered | DiscoveryPhase::Member, _) => 4,
            (DiscoveryPhase::Founder, FounderProgress::Founded) => 8,
            (_, FounderProgress::Founded) => 7,
            (DiscoveryPhase::Founder, FounderProgress::Settled) => 6,
            (DiscoveryPhase::Founder, FounderProgress::Nothing) => 5,
            (DiscoveryPhase::Claiming, _) => 3,
            (_, FounderProgress::Settled) => 2,
            (DiscoveryPhase::Listening | DiscoveryPhase::Candidate, FounderProgress::Nothing) => {
                u8::from(self.may_create_cluster)
            }
        }
    }

    /// The server that outranks all others sorts last.
    pub(super) fn sort_key(&self) -> (u8, u8, MachineId) {
        (self.precedence(), self.priority, self.id)
    }

    /// Must `other` yield to this server? Of two that serve, neither must, because both have a
    /// cluster.
    pub(crate) fn outranks(&self, other: &Self) -> bool {
        let both_serve =
            self.phase == DiscoveryPhase::Serving && other.phase == DiscoveryPhase::Serving;
        !both_serve && self.precedence() > 0 && self.sort_key() > other.sort_key()
    }

    /// Does `role.founder` name this server?
    pub(crate) fn is_pinned(&self) -> bool {
        self.priority > 100
    }

    /// Does this server lead a cluster, or is it creating one?
    pub fn is_founder(&self) -> bool {
        matches!(
            self.phase,
            DiscoveryPhase::Founder | DiscoveryPhase::Serving
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(phase: DiscoveryPhase, progress: FounderProgress, priority: u8, id: u8) -> Rank {
        Rank {
            phase,
            progress,
            may_create_cluster: priority > 0,
            priority,
            id: MachineId([id; 16]),
        }
    }

    #[test]
    fn what_was_reached_counts_before_priority_and_priority_before_the_id() {
        use DiscoveryPhase as P;
        use FounderProgress::{Founded, Nothing, Settled};
        let order = [
            rank(P::Serving, Founded, 1, 1),
            rank(P::Founder, Founded, 1, 1),
            rank(P::Listening, Founded, 1, 1),
            rank(P::Founder, Settled, 1, 1),
            rank(P::Founder, Nothing, 1, 1),
            rank(P::Member, Nothing, 0, 1),
            rank(P::Claiming, Nothing, 1, 1),
            rank(P::Listening, Settled, 1, 1),
            rank(P::Listening, Nothing, 101, 1),
            rank(P::Candidate, Nothing, 50, 2),
            rank(P::Listening, Nothing, 50, 1),
        ];
        for (index, before) in order.iter().enumerate() {
            for after in &order[index + 1..] {
                assert!(
                    before.outranks(after) && !after.outranks(before),
                    "{before:?} {after:?}"
                );
            }
            assert!(!before.outranks(before));
        }
    }

    #[test]
    fn a_server_that_may_not_create_a_cluster_or_has_stopped_outranks_nobody() {
        let weak = rank(DiscoveryPhase::Candidate, FounderProgress::Nothing, 0, 9);
        assert!(!weak.outranks(&rank(
            DiscoveryPhase::Listening,
            FounderProgress::Nothing,
            0,
            1
        )));
        assert!(!rank(DiscoveryPhase::Stopped, FounderProgress::Founded, 100, 9).outranks(&weak));
    }

    #[test]
    fn two_that_serve_leave_each_other_alone() {
        let a = rank(DiscoveryPhase::Serving, FounderProgress::Founded, 9, 9);
        let b = rank(DiscoveryPhase::Serving, FounderProgress::Founded, 1, 1);
        assert!(!a.outranks(&b) && !b.outranks(&a));
    }
}

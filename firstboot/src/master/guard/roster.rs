//! The list of voters, as all guards keep it, and how the Master changes it. Pure.
//!
//! Each change adds or takes one vote, so that any majority before it shares a voter with any majority after
//! it. The Master makes the next one only when a majority has voted under the last one, and a new Master first
//! has the list confirmed under its own reign. Nobody votes for a node whose list is older than its own.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::Reign;
use super::voters::Voters;
use crate::election::MachineId;

/// The most voters: each frame has the whole list.
pub const MOST: usize = 15;

/// How many terms `cias promote --alone` skips: more than the other nodes can have begun meanwhile.
const FORCED_SKIP: Reign = 100_000;

/// How many more it skips for each voter with a lower id, so that two promoted nodes do not get the same term.
const FORCED_SKIP_PER_RANK: Reign = 1000;

/// Stands for a founder that was removed from the cluster. No machine has this id.
const NO_FOUNDER: MachineId = MachineId([0xfe; 16]);

/// Does a `cias promote --alone` lie between these two terms?
pub fn is_forced_between(earlier: Reign, later: Reign) -> bool {
    later.saturating_sub(earlier) >= FORCED_SKIP / 4
}

/// The list of voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// Drawn when the nodes began to vote. It tells two clusters apart that were made from one site file.
    pub cluster: u32,
    /// The reign that wrote it, and how many lists there were before. The later one counts.
    pub version: (Reign, u64),
    /// The node that counts twice if there are two. If it is not one of them, the Master does.
    pub founder: MachineId,
    /// Who votes.
    pub voters: Voters,
    /// A person has said that its only voter goes on alone, with whatever metadata it has.
    pub is_forced: bool,
}

/// What the Master knows of the others.
#[derive(Clone, Debug)]
pub struct Present {
    /// The nodes of the cluster that have not given their vote back.
    pub members: BTreeSet<MachineId>,
    /// The founder is no longer a node of the cluster.
    pub is_founder_removed: bool,
    /// The site's witness, if it ever answered.
    pub witness: Option<MachineId>,
    /// Those that vote for this Master now.
    pub followers: BTreeSet<MachineId>,
}

impl Roster {
    /// The next list of the Master `me` in `reign`; nothing if this one stays.
    pub fn next(&self, me: MachineId, reign: Reign, present: Option<&Present>) -> Option<Self> {
        let version = (reign.max(self.version.0), self.version.1 + 1);
        let confirmed = || Self {
            version,
            is_forced: false,
            ..self.clone()
        };
        if self.version.0 < reign {
            return Some(confirmed());
        }

        let present = present?;
        // A removed server keeps its machine id, and may join again as an ordinary node.
        if present.is_founder_removed && self.founder != NO_FOUNDER {
            return Some(Self {
                founder: NO_FOUNDER,
                ..confirmed()
            });
        }

        let wanted = self.wanted(me, present);
        let voters = self
            .voters
            .steps_towards(&wanted)
            .find(|next| next.is_majority(&present.followers))?;
        Some(Self {
            voters,
            ..confirmed()
        })
    }

    /// The set that makes `me`, whose last vote was in `term`, the only voter.
    ///
    /// A node that was a majority by itself skips fewer terms. If another node was promoted too, that happened because
    /// this one was away, so the other one's history is the one to keep.
    #[must_use]
    pub fn forced(&self, me: MachineId, term: Reign) -> Self {
        let skip = if self.voters.is_majority_alone(me) {
            FORCED_SKIP / 2
        } else {
            FORCED_SKIP
        };
        let tie_break = self.voters.rank(me) as Reign * FORCED_SKIP_PER_RANK;
        let term = term.max(self.version.0) + skip + tie_break;
        Self {
            version: (term, 1),
            voters: Voters::new([me], me),
            is_forced: true,
            ..*self
        }
    }

    /// Does the `newer` set descend from another node's `cias promote --alone`? `me` has this set, and last voted in
    /// `term`.
    pub fn is_overruled_by(&self, newer: &Self, me: MachineId, term: Reign) -> bool {
        let was_bypassed = self.voters.is_majority_alone(me) && newer.version.0 > term;
        newer.is_forced || was_bypassed || is_forced_between(self.version.0, newer.version.0)
    }

    /// A voter that is silent keeps its vote, and a node gets one only while it answers.
    fn wanted(&self, me: MachineId, present: &Present) -> Voters {
        let others = || present.members.iter().copied().filter(|id| *id != me);
        let old = others().filter(|id| self.voters.has(*id));
        let new = others().filter(|id| !self.voters.has(*id) && present.followers.contains(id));
        let mut all: Vec<MachineId> = [me].into_iter().chain(old).chain(new).take(MOST).collect();
        if all.len().is_multiple_of(2) {
            all.extend(
                present
                    .witness
                    .filter(|id| self.voters.has(*id) || present.followers.contains(id)),
            );
        }
        let first = if all.contains(&self.founder) {
            self.founder
        } else {
            me
        };
        Voters::new(all, first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITNESS: u8 = 5;

    fn id(number: u8) -> MachineId {
        MachineId([number; 16])
    }

    fn ids(numbers: &[u8]) -> BTreeSet<MachineId> {
        numbers.iter().copied().map(id).collect()
    }

    /// Is there a majority of each without a voter in common?
    fn can_split(one: &Voters, other: &Voters) -> bool {
        (0..64_u8).any(|side| {
            let (left, right): (Vec<u8>, Vec<u8>) = (0..6).partition(|at| side >> at & 1 == 1);
            one.is_majority(&ids(&left)) && other.is_majority(&ids(&right))
        })
    }

    #[test]
    fn the_list_follows_the_members_by_steps_that_cannot_split_the_cluster() {
        for (what, me, before, members, followers, after) in [
            (
                "nodes join",
                0,
                &[0][..],
                &[0, 1, 2][..],
                &[0, 1, 2][..],
                &[0, 1, 2][..],
            ),
            (
                "a third one joins",
                0,
                &[0, 1],
                &[0, 1, 2],
                &[0, 1, 2],
                &[0, 1, 2],
            ),
            (
                "a node without a guard has no vote",
                0,
                &[0, 1],
                &[0, 1, 2],
                &[0, 1],
                &[0, 1],
            ),
            (
                "a stranger has no vote",
                0,
                &[0, 1],
                &[0, 1],
                &[0, 1, 2],
                &[0, 1],
            ),
            (
                "a dead node keeps its vote",
                0,
                &[0, 1, 2],
                &[0, 1, 2],
                &[0, 1],
                &[0, 1, 2],
            ),
            ("the founder shuts down", 1, &[0, 1], &[1], &[0, 1], &[1]),
            (
                "the witness answers",
                0,
                &[0, 1],
                &[0, 1],
                &[0, 1, WITNESS],
                &[0, 1, WITNESS],
            ),
            (
                "three need no witness",
                0,
                &[0, 1, WITNESS],
                &[0, 1, 2],
                &[0, 1, 2, WITNESS],
                &[0, 1, 2],
            ),
            (
                "one of two shuts down",
                1,
                &[0, 1, WITNESS],
                &[1],
                &[0, 1, WITNESS],
                &[1],
            ),
        ] {
            let voters = Voters::new(ids(before), id(0));
            let mut roster = Roster {
                cluster: 1,
                version: (1, 1),
                founder: id(0),
                voters,
                is_forced: false,
            };
            let present = Present {
                members: ids(members),
                is_founder_removed: false,
                witness: Some(id(WITNESS)),
                followers: ids(followers),
            };
            assert_eq!(
                roster.next(id(me), 2, Some(&present)).unwrap().voters,
                roster.voters,
                "{what}"
            );
            while let Some(next) = roster.next(id(me), 2, Some(&present)) {
                assert!(
                    !can_split(&roster.voters, &next.voters),
                    "{what}: {roster:?}, then {next:?}"
                );
                assert!(
                    roster.version < next.version && next.version.1 < 10,
                    "{what}"
                );
                roster = next;
            }
            assert_eq!(roster.voters, Voters::new(ids(after), id(0)), "{what}");
        }
    }
}

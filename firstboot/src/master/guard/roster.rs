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

/// The list of voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// Drawn when the nodes began to vote. It tells two clusters apart that were made from one site file.
    pub cluster: u32,
    /// The reign that wrote it, and how many lists there were before. The later one counts.
    pub version: (Reign, u64),
    /// The node that counts twice if there are two.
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
    /// The site's witness, if it ever answered.
    pub witness: Option<MachineId>,
    /// Those that vote for this Master now.
    pub followers: BTreeSet<MachineId>,
}

impl Roster {
    /// The next list of the Master `me` in `reign`; nothing if this one stays.
    pub fn next(&self, me: MachineId, reign: Reign, present: Option<&Present>) -> Option<Self> {
        let voters = if self.version.0 < reign {
            self.voters.clone()
        } else {
            let present = present?;
            let wanted = self.wanted(me, present);
            self.voters.steps_towards(&wanted).find(|next| next.is_majority(&present.followers))?
        };
        let version = (reign.max(self.version.0), self.version.1 + 1);
        Some(Self { version, voters, is_forced: false, ..*self })
    }

    /// A voter that is silent keeps its vote, and a node gets one only while it answers.
    fn wanted(&self, me: MachineId, present: &Present) -> Voters {
        let others = || present.members.iter().copied().filter(|id| *id != me);
        let old = others().filter(|id| self.voters.has(*id));
        let new = others().filter(|id| !self.voters.has(*id) && present.followers.contains(id));
        let mut all: Vec<MachineId> = [me].into_iter().chain(old).chain(new).take(MOST).collect();
        if all.len().is_multiple_of(2) {
            all.extend(present.witness.filter(|id| self.voters.has(*id) || present.followers.contains(id)));
        }
        let first = if all.contains(&self.founder) { self.founder } else { me };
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
            ("nodes join", 0, &[0][..], &[0, 1, 2][..], &[0, 1, 2][..], &[0, 1, 2][..]),
            ("a third one joins", 0, &[0, 1], &[0, 1, 2], &[0, 1, 2], &[0, 1, 2]),
            ("a node without a guard has no vote", 0, &[0, 1], &[0, 1, 2], &[0, 1], &[0, 1]),
            ("a stranger has no vote", 0, &[0, 1], &[0, 1], &[0, 1, 2], &[0, 1]),
            ("a dead node keeps its vote", 0, &[0, 1, 2], &[0, 1, 2], &[0, 1], &[0, 1, 2]),
            ("the founder shuts down", 1, &[0, 1], &[1], &[0, 1], &[1]),
            ("the witness answers", 0, &[0, 1], &[0, 1], &[0, 1, WITNESS], &[0, 1, WITNESS]),
            ("three need no witness", 0, &[0, 1, WITNESS], &[0, 1, 2], &[0, 1, 2, WITNESS], &[0, 1, 2]),
            ("one of two shuts down", 1, &[0, 1, WITNESS], &[1], &[0, 1, WITNESS], &[1]),
        ] {
            let voters = Voters::new(ids(before), id(0));
            let mut roster = Roster { cluster: 1, version: (1, 1), founder: id(0), voters, is_forced: false };
            let present =
                Present { members: ids(members), witness: Some(id(WITNESS)), followers: ids(followers) };
            assert_eq!(roster.next(id(me), 2, Some(&present)).unwrap().voters, roster.voters, "{what}");
            while let Some(next) = roster.next(id(me), 2, Some(&present)) {
                assert!(!can_split(&roster.voters, &next.voters), "{what}: {roster:?}, then {next:?}");
                assert!(roster.version < next.version && next.version.1 < 10, "{what}");
                roster = next;
            }
            assert_eq!(roster.voters, Voters::new(ids(after), id(0)), "{what}");
        }
    }
}

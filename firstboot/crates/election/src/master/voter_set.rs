//! The voter set that all electors keep, and how the Master changes it. No effects.
//!
//! Each change adds or removes one vote, so every majority before it shares a voter with every
//! majority after it. The Master makes the next change only when a majority has voted under the
//! last one, and a new Master first has the set confirmed in its own term. Nobody votes for a node
//! whose set is older than its own.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::Term;
use super::metadata::QuorumState;
use super::voters::VoteWeights;
use crate::founder::MachineId;

/// Limited, because every frame carries the whole set.
pub const MAX_VOTERS: usize = 15;

/// How many terms `cias promote --alone` skips: more than the other nodes can have begun meanwhile.
const FORCED_TERM_SKIP: Term = 100_000;

/// How many more terms it skips for each voter with a lower id, so that two promoted nodes never
/// get the same term.
const FORCED_TERM_SKIP_PER_RANK: Term = 1000;

/// Stands for a founder that was removed from the cluster. No machine has this id.
const NO_FOUNDER: MachineId = MachineId([0xfe; 16]);

/// Does a `cias promote --alone` lie between these two terms?
pub fn is_forced_between(earlier: Term, later: Term) -> bool {
    later.saturating_sub(earlier) >= FORCED_TERM_SKIP / 4
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSet {
    /// Drawn at random when voting began. Distinguishes two clusters that were created from one
    /// site file.
    #[serde(rename = "cluster")]
    pub cluster_id: u32,
    /// The term that wrote this set, and a count of the changes. The set with the higher version
    /// wins.
    pub version: (Term, u64),
    /// The node whose vote counts twice if there are two voters. If it is neither of them, the
    /// Master's does.
    pub founder: MachineId,
    pub voters: VoteWeights,
    /// The administrator has told the only voter to continue alone, with whatever metadata it has.
    pub is_forced: bool,
    /// The Master of this term may have confirmed changes of the metadata that no other node has.
    #[serde(rename = "sole", default, skip_serializing_if = "Option::is_none")]
    pub sole_copy: Option<Term>,
}

/// What the Master knows about the other nodes when it changes the voter set.
#[derive(Clone, Debug)]
pub struct ClusterCensus {
    /// The nodes of the cluster that have not given their vote back.
    pub members: BTreeSet<MachineId>,
    /// The founder is no longer a node of the cluster.
    pub(crate) is_founder_removed: bool,
    /// The site's witness, if the site file names one.
    pub witness: Option<MachineId>,
    /// The machines that currently vote for this Master.
    pub followers: BTreeSet<MachineId>,
}

impl VoterSet {
    /// The set that the Master of `term` should adopt next, if its `quorum` calls for another
    /// `sole_copy`. The voters stay the same.
    pub(crate) fn with_sole_copy_for(&self, term: Term, quorum: QuorumState) -> Option<Self> {
        let sole_copy = match quorum {
            QuorumState::Alone(version) if version == self.version => Some(term),
            QuorumState::Shared(version) if version == self.version => None,
            _ => return None,
        };
        (sole_copy != self.sole_copy).then(|| Self {
            version: (term.max(self.version.0), self.version.1 + 1),
            is_forced: false,
            sole_copy,
            ..self.clone()
        })
    }

    /// The set that the Master `me` should adopt next in `term`; `None` if this one stays.
    ///
    /// Without a `census` the set is only confirmed for a new term.
    pub fn next_step(
        &self,
        me: MachineId,
        term: Term,
        census: Option<&ClusterCensus>,
    ) -> Option<Self> {
        let version = (term.max(self.version.0), self.version.1 + 1);
        let confirmed = || Self {
            version,
            is_forced: false,
            ..self.clone()
        };
        if self.version.0 < term {
            return Some(confirmed());
        }

        let census = census?;
        // A removed server keeps its machine id, and may join again as an ordinary node.
        if census.is_founder_removed && self.founder != NO_FOUNDER {
            return Some(Self {
                founder: NO_FOUNDER,
                ..confirmed()
            });
        }

        let target = self.target_voters(me, census);
        let voters = self
            .voters
            .steps_towards(&target)
            .find(|next| next.is_majority(&census.followers))?;
        Some(Self {
            voters,
            ..confirmed()
        })
    }

    /// The set that makes `me`, whose last vote was in `term`, the only voter.
    ///
    /// A node that was a majority by itself skips fewer terms. If another node was promoted too,
    /// that happened because this one was away, so the other node's history is the one to keep.
    #[must_use]
    pub(crate) fn forced(&self, me: MachineId, term: Term) -> Self {
        let skip = if self.voters.is_majority_alone(me) {
            FORCED_TERM_SKIP / 2
        } else {
            FORCED_TERM_SKIP
        };
        let tie_break = self.voters.rank(me) as Term * FORCED_TERM_SKIP_PER_RANK;
        let term = term.max(self.version.0) + skip + tie_break;
        Self {
            version: (term, 1),
            voters: VoteWeights::new([me], me),
            is_forced: true,
            sole_copy: None,
            ..*self
        }
    }

    /// Does the `newer` set descend from another node's `cias promote --alone`? `me` has this set,
    /// and last voted in `term`.
    pub(crate) fn is_overruled_by(&self, newer: &Self, me: MachineId, term: Term) -> bool {
        let was_bypassed = self.voters.is_majority_alone(me) && newer.version.0 > term;
        newer.is_forced || was_bypassed || is_forced_between(self.version.0, newer.version.0)
    }

    /// The voters that the cluster should have. An unreachable voter keeps its vote, but a new one
    /// gets a vote only while it follows the Master.
    fn target_voters(&self, me: MachineId, census: &ClusterCensus) -> VoteWeights {
        let others = || census.members.iter().copied().filter(|id| *id != me);
        let existing = others().filter(|id| self.voters.contains(*id));
        let joining =
            others().filter(|id| !self.voters.contains(*id) && census.followers.contains(id));
        let mut voters: Vec<MachineId> = [me]
            .into_iter()
            .chain(existing)
            .chain(joining)
            .take(MAX_VOTERS)
            .collect();

        // The witness votes only to break a tie.
        if voters.len().is_multiple_of(2)
            && let Some(witness) = census.witness
            && (self.voters.contains(witness) || census.followers.contains(&witness))
        {
            voters.push(witness);
        }

        let tie_breaker = if voters.contains(&self.founder) {
            self.founder
        } else {
            me
        };
        VoteWeights::new(voters, tie_breaker)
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

    /// Can both sets have a majority without a voter in common?
    fn can_split(one: &VoteWeights, other: &VoteWeights) -> bool {
        (0..64_u8).any(|side| {
            let (left, right): (Vec<u8>, Vec<u8>) = (0..6).partition(|at| side >> at & 1 == 1);
            one.is_majority(&ids(&left)) && other.is_majority(&ids(&right))
        })
    }

    /// Takes all steps that the Master `me` would in term 2, and checks each of them.
    fn follow_census(
        mut voter_set: VoterSet,
        me: MachineId,
        census: &ClusterCensus,
        what: &str,
    ) -> VoterSet {
        assert_eq!(
            voter_set.next_step(me, 2, Some(census)).unwrap().voters,
            voter_set.voters,
            "{what}"
        );
        while let Some(next) = voter_set.next_step(me, 2, Some(census)) {
            assert!(
                !can_split(&voter_set.voters, &next.voters),
                "{what}: {voter_set:?}, then {next:?}"
            );
            assert!(
                voter_set.version < next.version && next.version.1 < 10,
                "{what}"
            );
            voter_set = next;
        }
        voter_set
    }

    #[test]
    fn the_voter_set_follows_the_members_by_steps_that_cannot_split_the_cluster() {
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
                "a node without an election daemon has no vote",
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
            let voters = VoteWeights::new(ids(before), id(0));
            let voter_set = VoterSet {
                cluster_id: 1,
                version: (1, 1),
                founder: id(0),
                voters,
                is_forced: false,
                sole_copy: None,
            };
            let census = ClusterCensus {
                members: ids(members),
                is_founder_removed: false,
                witness: Some(id(WITNESS)),
                followers: ids(followers),
            };
            let voter_set = follow_census(voter_set, id(me), &census, what);
            assert_eq!(
                voter_set.voters,
                VoteWeights::new(ids(after), id(0)),
                "{what}"
            );
        }
    }
}

//! Who votes, and how much each vote counts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::founder::MachineId;

/// The witness's id among the voters. A site has at most one witness, so the id can be fixed.
pub const WITNESS_ID: MachineId = MachineId([0xff; 16]);

/// The voters, each with the weight of its vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteWeights(BTreeMap<MachineId, u8>);

impl VoteWeights {
    /// Every vote counts once, except that with exactly two voters the `founder`'s counts twice.
    /// The founder can then continue alone, and the other node never takes over by itself.
    pub fn new(voters: impl IntoIterator<Item = MachineId>, founder: MachineId) -> Self {
        let mut weights: BTreeMap<MachineId, u8> = voters.into_iter().map(|id| (id, 1)).collect();
        if let (2, Some(weight)) = (weights.len(), weights.get_mut(&founder)) {
            *weight = 2;
        }
        Self(weights)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// All sets that differ from this one by one vote and are closer to `target`. Those with a vote
    /// less come first, so that no set is larger than necessary.
    pub(crate) fn steps_towards<'v>(&'v self, target: &'v Self) -> impl Iterator<Item = Self> + 'v {
        let lowered = self
            .0
            .iter()
            .filter(|(id, weight)| **weight > target.weight(**id))
            .map(|(id, weight)| self.with_weight(*id, weight - 1));
        let raised = target
            .0
            .iter()
            .filter(|(id, weight)| **weight > self.weight(**id))
            .map(|(id, _)| self.with_weight(*id, self.weight(*id) + 1));
        lowered.chain(raised)
    }

    fn weight(&self, id: MachineId) -> u8 {
        self.0.get(&id).copied().unwrap_or(0)
    }

    fn with_weight(&self, id: MachineId, weight: u8) -> Self {
        let mut weights = self.0.clone();
        weights.insert(id, weight);
        weights.retain(|_, weight| *weight > 0);
        Self(weights)
    }

    pub fn contains(&self, id: MachineId) -> bool {
        self.0.contains_key(&id)
    }

    pub fn weights(&self) -> impl Iterator<Item = (MachineId, u8)> {
        self.0.iter().map(|(id, weight)| (*id, *weight))
    }

    /// Does `group` hold more than half of all votes? Two such groups always share a voter.
    pub fn is_majority(&self, group: &BTreeSet<MachineId>) -> bool {
        let held: u32 = group.iter().map(|id| u32::from(self.weight(*id))).sum();
        let total: u32 = self.0.values().copied().map(u32::from).sum();
        held * 2 > total
    }

    /// The weight of the other voters that make a majority with `me`. The founder of two needs the
    /// other node all the same, because that one may be promoted.
    pub fn weight_needed_beside(&self, me: MachineId) -> u32 {
        let total: u32 = self.0.values().copied().map(u32::from).sum();
        let missing = (total / 2 + 1).saturating_sub(self.weight(me).into());
        missing.max(u32::from(self.count() > 1))
    }

    /// Is this voter a majority by itself? That is true of the founder of two, and of an only
    /// voter.
    pub(crate) fn is_majority_alone(&self, id: MachineId) -> bool {
        self.is_majority(&BTreeSet::from([id]))
    }

    /// How many voters have a lower id than this one.
    pub fn rank(&self, id: MachineId) -> usize {
        self.0.range(..id).count()
    }

    /// Are the voters that are neither `me` nor in `others` still a majority?
    pub(crate) fn is_majority_without(&self, me: MachineId, others: &BTreeSet<MachineId>) -> bool {
        let rest = self
            .0
            .keys()
            .filter(|id| **id != me && !others.contains(id));
        self.is_majority(&rest.copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_half_is_a_majority_and_of_two_the_founder_is_one() {
        let id = |number: u8| MachineId([number; 16]);
        for (nodes, present, wanted) in [
            (1, &[0][..], true),
            (2, &[0], true),
            (2, &[1], false),
            (2, &[0, 1], true),
            (3, &[0], false),
            (3, &[1, 2], true),
            (4, &[0, 1], false),
            (4, &[1, 2, 3], true),
            (3, &[1, 9], false),
        ] {
            let voters = VoteWeights::new((0..nodes).map(id), id(0));
            let present = present.iter().copied().map(id).collect();
            assert_eq!(
                voters.is_majority(&present),
                wanted,
                "{present:?} of {nodes}"
            );
        }
    }

    #[test]
    fn whoever_has_a_copy_is_in_every_majority() {
        let id = |number: u8| MachineId([number; 16]);
        for (nodes, copies, wanted) in [
            (1, &[][..], false),
            (2, &[], false),
            (3, &[], true),
            (3, &[1], false),
            (5, &[1], true),
            (5, &[1, 2], false),
        ] {
            let voters = VoteWeights::new((0..nodes).map(id), id(0));
            let copies = copies.iter().copied().map(id).collect();
            assert_eq!(
                voters.is_majority_without(id(0), &copies),
                wanted,
                "{copies:?} of {nodes}"
            );
        }
    }
}

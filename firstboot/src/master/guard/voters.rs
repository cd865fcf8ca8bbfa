//! Who votes, and how much a vote counts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::election::MachineId;

/// The voters with the weight of each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters(BTreeMap<MachineId, u8>);

impl Voters {
    /// All count alike. Of two, the `founder` counts twice: it goes on alone, and the other one never takes
    /// over by itself.
    pub fn new(voters: impl IntoIterator<Item = MachineId>, founder: MachineId) -> Self {
        let mut weights: BTreeMap<MachineId, u8> = voters.into_iter().map(|id| (id, 1)).collect();
        if let (2, Some(weight)) = (weights.len(), weights.get_mut(&founder)) {
            *weight = 2;
        }
        Self(weights)
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The lists that are one vote nearer to `wanted`. Those with a vote less come first, so that no list is
    /// longer than it must be.
    pub fn steps_towards<'v>(&'v self, wanted: &'v Self) -> impl Iterator<Item = Self> + 'v {
        let weight = |voters: &Self, id: &MachineId| voters.0.get(id).copied().unwrap_or(0);
        let less = self
            .0
            .iter()
            .filter(move |(id, now)| **now > weight(wanted, id))
            .map(|(id, now)| (id, now - 1));
        let more = wanted
            .0
            .iter()
            .filter(move |(id, then)| **then > weight(self, id));
        less.chain(more.map(move |(id, _)| (id, weight(self, id) + 1)))
            .map(|(id, new)| {
                let mut next = self.clone();
                next.0.insert(*id, new);
                next.0.retain(|_, weight| *weight > 0);
                next
            })
    }

    /// Is it one of them?
    pub fn has(&self, id: MachineId) -> bool {
        self.0.contains_key(&id)
    }

    /// Are these more than half of all votes? Two such groups always have a voter in common.
    pub fn is_majority(&self, of: &BTreeSet<MachineId>) -> bool {
        let sum =
            |ids: &mut dyn Iterator<Item = &u8>| ids.map(|weight| u32::from(*weight)).sum::<u32>();
        let theirs = sum(&mut self
            .0
            .iter()
            .filter(|(id, _)| of.contains(id))
            .map(|(_, weight)| weight));
        theirs * 2 > sum(&mut self.0.values())
    }

    /// Is this one voter a majority? So is the founder of two, and a voter that is the only one.
    pub fn is_majority_alone(&self, id: MachineId) -> bool {
        self.is_majority(&BTreeSet::from([id]))
    }

    /// How many voters have a lower id than this one.
    pub fn rank(&self, id: MachineId) -> usize {
        self.0.range(..id).count()
    }

    /// Could a majority be found among those that are neither `me` nor one of `others`?
    pub fn is_majority_without(&self, me: MachineId, others: &BTreeSet<MachineId>) -> bool {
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
            let voters = Voters::new((0..nodes).map(id), id(0));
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
            let voters = Voters::new((0..nodes).map(id), id(0));
            let copies = copies.iter().copied().map(id).collect();
            assert_eq!(
                voters.is_majority_without(id(0), &copies),
                wanted,
                "{copies:?} of {nodes}"
            );
        }
    }
}

//! A set of simulated servers.

use std::collections::BTreeSet;

use cias_election::founder::MachineId;
use cias_election::master::voters::WITNESS_ID;

/// The index of the witness. The nodes have the indexes below it.
pub(super) const WITNESS_INDEX: usize = 5;

/// How many servers a run has, including the witness. Those that the run does not need stay off.
pub(super) const SERVER_COUNT: usize = WITNESS_INDEX + 1;

pub(super) fn machine_id(server: usize) -> MachineId {
    if server == WITNESS_INDEX {
        WITNESS_ID
    } else {
        MachineId([u8::try_from(server).unwrap_or_default(); 16])
    }
}

pub(super) fn server_index(id: MachineId) -> usize {
    usize::from(id.0[0]).min(WITNESS_INDEX)
}

pub(super) fn server_name(server: usize) -> &'static str {
    ["node0", "node1", "node2", "node3", "node4", "witness"][server]
}

/// A set of servers, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServerSet(u8);

impl ServerSet {
    pub(crate) fn matching(test: impl Fn(usize) -> bool) -> Self {
        let mut group = Self::default();
        for server in 0..SERVER_COUNT {
            group.set(server, test(server));
        }
        group
    }

    pub(crate) fn set(&mut self, server: usize, is_in: bool) {
        self.0 = (self.0 & !(1 << server)) | (u8::from(is_in) << server);
    }

    pub(crate) fn contains(self, server: usize) -> bool {
        (self.0 >> server) & 1 == 1
    }

    pub(crate) fn is_superset(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn servers(self) -> impl Iterator<Item = usize> {
        (0..SERVER_COUNT).filter(move |server| self.contains(*server))
    }

    /// The servers in this set, except the witness.
    pub(crate) fn nodes(self) -> impl Iterator<Item = usize> {
        (0..WITNESS_INDEX).filter(move |server| self.contains(*server))
    }

    pub(crate) fn ids(self) -> BTreeSet<MachineId> {
        self.servers().map(machine_id).collect()
    }

    /// All non-empty subsets.
    pub(crate) fn subsets(self) -> impl Iterator<Item = Self> {
        (1..=self.0)
            .map(Self)
            .filter(move |subset| self.is_superset(*subset))
    }
}

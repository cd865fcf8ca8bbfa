//! What the election knows of the `MooseFS` metadata: how far it has got, and who has it.

use serde::{Deserialize, Serialize};

/// A position in the metadata. Every position in a later history is later, whatever its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MetadataPosition {
    /// The term that began the history.
    pub history: u64,
    /// The number of the next change.
    pub version: u64,
}

/// Which nodes have the changes that the Master has confirmed. A state holds only for the version
/// of the voter set that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QuorumState {
    /// The site has no metadata server that could wait for other nodes.
    #[default]
    Unused,
    /// A majority of the current voters may not have them yet.
    Pending,
    /// A majority has them, and gets each later one before it is confirmed.
    Shared((u64, u64)),
    /// Too few nodes keep up, so the Master asks to go on alone.
    Alone((u64, u64)),
}

impl QuorumState {
    /// Two changes of the voters could give a majority that lacks a confirmed change. So each one
    /// waits until the metadata has followed the last one, which gave the set this `version`.
    pub(crate) fn lets_voters_change(self, version: (u64, u64)) -> bool {
        [Self::Unused, Self::Shared(version), Self::Alone(version)].contains(&self)
    }
}

//! What the election knows of the `MooseFS` metadata: how far it has got.

use serde::{Deserialize, Serialize};

/// A position in the metadata. Every position in a later history is later, whatever its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MetadataPosition {
    /// The term that began the history.
    pub history: u64,
    /// The number of the next change.
    pub version: u64,
}

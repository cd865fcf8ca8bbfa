//! The defects that nodes report to each other, so that the healthiest one becomes the Master.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What makes a node a poor Master, the mildest first. The wire names are short because every frame
/// has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeDefect {
    /// The metadata server has hung recently.
    #[serde(rename = "hung")]
    ServerHung,
    /// The node can serve `MooseFS`, but can neither move guests nor let servers join.
    #[serde(rename = "pve")]
    NoEtcPve,
    /// The node cannot store the metadata.
    #[serde(rename = "full")]
    DiskFull,
    /// The node can store neither the metadata nor a vote.
    #[serde(rename = "ro")]
    DiskReadOnly,
    /// The node would not take the role. An unknown defect from a later release is read as this
    /// one.
    #[serde(rename = "off", other)]
    Unavailable,
}

impl NodeDefect {
    /// Does this defect keep the node from writing metadata?
    pub fn is_disk_defect(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskReadOnly)
    }
}

impl fmt::Display for NodeDefect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::ServerHung => "its metadata server has hung for 60 s",
            Self::NoEtcPve => "its /etc/pve is not mounted, hangs or has no quorum",
            Self::DiskFull => "its system disk is full",
            Self::DiskReadOnly => "its system disk is read-only",
            Self::Unavailable => "its keepalived or its failover manager does not run",
        })
    }
}

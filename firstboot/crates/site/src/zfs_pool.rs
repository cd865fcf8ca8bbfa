//! `disks.zfs_pool`: each node makes a ZFS pool of its data disks.

use serde::Serialize;

use crate::Site;
use crate::values::Validated;

/// The name of each node's pool.
pub const ZFS_POOL: &str = "guests";

impl Site {
    /// The one storage that stands for all pools. It has their name, unless Ceph's storage has that.
    pub fn zfs_storage(&self) -> &'static str {
        if self.ceph.enable {
            "guests-zfs"
        } else {
            ZFS_POOL
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolLayout {
    /// The largest data disk.
    Single,
    /// Each pair of data disks that have the same size.
    Mirror,
}

impl PoolLayout {
    pub(crate) fn parse(text: &str) -> Validated<Self> {
        match text {
            "single" => Ok(Self::Single),
            "mirror" => Ok(Self::Mirror),
            _ => Err("one of: single, mirror".to_owned()),
        }
    }

    /// Completes "a pool on".
    pub fn describe(self) -> &'static str {
        match self {
            Self::Single => "one disk",
            Self::Mirror => "mirrored pairs of disks with the same size",
        }
    }
}

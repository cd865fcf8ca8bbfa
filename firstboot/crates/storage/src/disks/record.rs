//! What a node remembers about its data disks beyond fstab. It outlives a removal from the cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_machine::data_disks::FormatRecord;
use cias_platform::json_file::{JsonFile, Strict};
use serde::{Deserialize, Serialize};

use super::osd_disks::OsdDisk;
use crate::moosefs::daemon::lock_in_run_dir;

static RECORD_FILE: JsonFile<DiskRecord, Strict> =
    JsonFile::local("/var/lib/cias/disks.json", 0o644);
const RECORD_LOCK_FILE: &str = "/run/cias/disks.lock";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountState {
    InUse,
    /// `cias disk remove` has the chunks copied to other nodes.
    Draining,
    /// The chunkserver does not get the file system, although it has chunks.
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskRecord {
    pub(crate) is_first_setup_over: bool,
    /// By mount point. A disk that we have formatted needs no entry while it is in use.
    pub(crate) mounts: BTreeMap<String, MountState>,
    /// File systems of ours that were removed, and so are neither mounted nor formatted.
    pub(crate) removed_uuids: BTreeSet<String>,
    /// The mount points that have had the type ext4 in fstab. Another type is the administrator's.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) given_to_ext4_driver: BTreeSet<String>,
    /// The disks that the plan of `cias setup` was to format. The first setup formats no others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) confirmed_formats: Option<Vec<FormatRecord>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) osd_disks: Vec<OsdDisk>,
    /// The ZFS pool was made or imported. If it is gone, the administrator has exported or destroyed it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_had_pool: bool,
}

impl DiskRecord {
    pub fn read(root: &Sysroot) -> Result<Self> {
        RECORD_FILE.read_or_default(root)
    }

    pub(crate) fn update(root: &Sysroot, change: impl FnOnce(&mut Self)) -> Result<()> {
        let _lock = lock_in_run_dir(root, RECORD_LOCK_FILE)?;
        let old = Self::read(root)?;
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            return Ok(());
        }
        RECORD_FILE.write(root, &new)
    }

    pub fn state(&self, mount_point: &str) -> Option<MountState> {
        self.mounts.get(mount_point).copied()
    }

    pub fn is_draining(&self) -> bool {
        self.mounts.values().any(|it| *it == MountState::Draining)
    }

    pub fn set_state(root: &Sysroot, mount_point: &str, state: MountState) -> Result<()> {
        Self::update(root, |record| {
            record.mounts.insert(mount_point.to_owned(), state);
        })
    }
}

//! Tells the data disks from the administrator's own file systems below `/data`.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_machine::data_disks::decide::labelled_ext;
use cias_machine::data_disks::{DATA_DIR, data_name, has_generated_name};
use cias_machine::facts::disks::{Disk, DiskSignatures};

use super::fstab::Fstab;
use super::record::{DiskRecord, MountState};
use crate::moosefs::creation::has_chunks;
use crate::moosefs::rival::configured_disks;

/// Marks a file system that was handed over, so that another one at its mount point is not taken.
const HANDOVER_MARKER: &str = ".cias-data-disk";

/// The last of the directories that a chunkserver creates on each of its disks.
const LAST_CHUNK_DIR: &str = "FF";

pub(crate) struct DiskOwnership<'a> {
    root: &'a Sysroot,
    pub(crate) record: DiskRecord,
    /// The mount points below `/data` that fstab gives to a UUID.
    in_fstab: BTreeMap<String, String>,
    in_chunkserver: Vec<String>,
}

impl<'a> DiskOwnership<'a> {
    pub(crate) fn read(root: &'a Sysroot) -> Result<Self> {
        let names = Fstab::read(root)?.data_disk_names();
        Ok(Self {
            root,
            record: DiskRecord::read(root)?,
            in_fstab: names
                .into_iter()
                .map(|(uuid, name)| (uuid, format!("{DATA_DIR}/{name}")))
                .collect(),
            in_chunkserver: configured_disks(root),
        })
    }

    /// Where data disks belong, mounted or not. This touches no disk, because one may hang.
    pub(super) fn expected_mount_points(&self) -> Vec<String> {
        let mut points: Vec<String> = self.in_fstab.values().cloned().collect();
        points.retain(|point| has_generated_name(point) || self.was_in_use(point));
        points.extend(self.record.mounts.keys().cloned());
        points.retain(|point| self.record.state(point) != Some(MountState::Removed));
        points.sort();
        points.dedup();
        points
    }

    fn was_in_use(&self, point: &str) -> bool {
        self.record.state(point).is_some() || self.in_chunkserver.iter().any(|used| used == point)
    }

    /// Whether we have formatted the file system at `point`. Only fstab can tell that of a `disk`
    /// that is missing or unreadable.
    pub(super) fn is_made_by_us(&self, disk: Option<&Disk>, point: &str) -> bool {
        match disk.filter(|disk| matches!(disk.contents, DiskSignatures::Read(_))) {
            Some(disk) => {
                labelled_ext(disk).is_some_and(|(uuid, _)| self.in_fstab.contains_key(uuid))
            }
            None => has_generated_name(point) && self.uuid_at(point).is_some(),
        }
    }

    pub(super) fn uuid_at(&self, point: &str) -> Option<&String> {
        let (uuid, _) = self.in_fstab.iter().find(|(_, listed)| *listed == point)?;
        Some(uuid)
    }

    /// The mount points of `disk` that the chunkserver gets.
    pub(crate) fn data_mounts<'d>(&self, disk: &'d Disk) -> Vec<&'d String> {
        disk.mounts
            .iter()
            .filter(|point| self.is_data_disk(disk, point))
            .collect()
    }

    /// Whether `disk` has a data disk on it that we have not formatted.
    pub(super) fn is_handed_over(&self, disk: &Disk) -> bool {
        self.data_mounts(disk)
            .iter()
            .any(|point| !self.is_made_by_us(Some(disk), point))
    }

    pub(super) fn is_data_disk(&self, disk: &Disk, point: &str) -> bool {
        if data_name(point).is_none() || self.record.state(point) == Some(MountState::Removed) {
            return false;
        }
        if self.is_made_by_us(Some(disk), point) {
            return true;
        }

        let has = |name: &str| self.root.try_exists(&format!("{point}/{name}"));
        if self.was_in_use(point) {
            // A data disk that cannot be read stays one, so that its fault is reported.
            return [LAST_CHUNK_DIR, HANDOVER_MARKER]
                .into_iter()
                .any(|name| has(name).unwrap_or(true));
        }
        has(LAST_CHUNK_DIR).unwrap_or(false) && has_chunks(self.root, point).unwrap_or(false)
    }
}

/// Makes the file system at `point` a data disk, or calls its removal off.
pub(super) fn hand_over(root: &Sysroot, point: &str) -> Result<()> {
    // A disk that is drained because of its errors may take no writes.
    if !root.try_exists(&format!("{point}/{LAST_CHUNK_DIR}"))? {
        files::write(&root.path(&format!("{point}/{HANDOVER_MARKER}")), "", 0o644)?;
    }
    DiskRecord::set_state(root, point, MountState::InUse)
}

//! What `cias disk remove` does to a disk that the chunkserver has given up. Nothing is erased.

use std::path::Path;

use anyhow::Result;
use cias_host::mounts;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::disk_claims::{self, DeviceName};

use super::fstab::Fstab;
use super::ownership::DiskOwnership;
use super::record::{DiskRecord, MountState};
use super::{DataDisks, claims};
use crate::recovery::store;

/// A data disk that is to be removed.
#[derive(Debug)]
pub struct DiskRemoval {
    pub mount_point: String,
    /// The UUID, if we have made the file system. Any other stays mounted and in fstab.
    our_uuid: Option<String>,
}

impl DataDisks {
    /// Finds the data disk `target`, a device or a mount point. The disk may be missing.
    pub fn plan_removal(&self, system: &System, target: &str) -> Result<DiskRemoval> {
        self.ensure_no_pool()?;
        let root = &system.root;
        let ownership = DiskOwnership::read(root)?;
        let disks = self.read_disks(system)?;
        let named = disks
            .iter()
            .find(|disk| claims::is_same_device(root, target, &disk.path));
        let point = match named.map(|disk| &disk.mounts[..]) {
            Some([only]) => only.clone(),
            _ => target.to_owned(),
        };

        let disk = disks.iter().find(|disk| disk.mounts.contains(&point));
        let is_data_disk = match disk {
            Some(disk) => ownership.is_data_disk(disk, &point),
            None => ownership.expected_mount_points().contains(&point),
        };
        if !is_data_disk && ownership.record.state(&point).is_none() {
            return Err(ErrorClass::BadInput.error(format!(
                "{target} is no data disk of this node: give a mount point that `cias disk list` shows"
            )));
        }

        let our_uuid = ownership
            .uuid_at(&point)
            .filter(|_| ownership.is_made_by_us(disk, &point));
        if our_uuid.is_some() {
            ensure_no_other_use(root, &point)?;
        }
        Ok(DiskRemoval {
            our_uuid: our_uuid.cloned(),
            mount_point: point,
        })
    }
}

/// Refuses to unmount a file system on which a storage or a guest has files.
fn ensure_no_other_use(root: &Sysroot, point: &str) -> Result<()> {
    for claim in disk_claims::read(root)? {
        if let DeviceName::Path(path) = &claim.device
            && Path::new(path).starts_with(point)
        {
            return Err(ErrorClass::Refused.error(format!(
                "refused: {} uses {path}: move that first",
                claim.owner
            )));
        }
    }
    Ok(())
}

impl DiskRemoval {
    pub fn describe(&self) -> String {
        let effect = match self.our_uuid {
            Some(_) => "is unmounted and leaves /etc/fstab",
            None => "is no longer a data disk, and is not unmounted",
        };
        format!("{} {effect}; nothing on it is erased", self.mount_point)
    }

    /// Keeps later boots from using the disk, and unmounts it if it is ours.
    pub fn finish(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let point = &self.mount_point;
        let _lock = DataDisks::lock_disks(system)?;
        DiskRecord::update(root, |record| {
            record.mounts.insert(point.clone(), MountState::Removed);
            record.removed_uuids.extend(self.our_uuid.clone());
        })?;
        if self.our_uuid.is_none() {
            return Ok(());
        }

        let _bundle_lock = store::lock_for_unmount(root, point)?;
        let path = root.path(point);
        if mounts::all(root)
            .iter()
            .any(|mount| Path::new(&mount.point) == path)
        {
            system
                .runner
                .run(&Command::new("umount").arg(path.to_string_lossy()))?;
        }
        let mut fstab = Fstab::read(root)?;
        fstab.remove(point);
        fstab.write(root)?;
        DiskRecord::update(root, |record| {
            record.mounts.remove(point);
        })
    }
}

//! Finds the mounted data disks, and checks what a chunkserver can do with each.

use std::fs;
use std::io::ErrorKind;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::disks::{Disk, DiskSource};

use super::mount_point::visible_mount;
use crate::disks::ownership::DiskOwnership;

/// A data disk of the chunkserver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDisk {
    pub mount_point: String,
    /// The size in bytes.
    pub size: u64,
    pub access: DiskAccess,
}

impl DataDisk {
    /// Whether a chunkserver can at least read the disk.
    pub fn is_usable(&self) -> bool {
        self.access != DiskAccess::Unreadable
    }
}

/// What a chunkserver can do with a data disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAccess {
    ReadWrite,
    /// The chunks can be read, but no new ones written.
    ReadOnly,
    Unreadable,
}

/// The data disks that are mounted now, sorted by mount point.
pub fn mounted_data_disks(system: &System) -> Result<Vec<DataDisk>> {
    let mut data_disks = Vec::new();
    let ownership = DiskOwnership::read(&system.root)?;
    for disk in read_disks(system)? {
        for mount_point in ownership.data_mounts(&disk) {
            data_disks.push(DataDisk {
                mount_point: mount_point.clone(),
                size: disk.size,
                access: probe_access(&system.root, mount_point),
            });
        }
    }

    data_disks.sort_by(|one, other| one.mount_point.cmp(&other.mount_point));
    data_disks.dedup_by(|one, other| one.mount_point == other.mount_point);
    Ok(data_disks)
}

/// The mount points of this node's disks that the chunkserver does not get.
pub(super) fn other_mount_points(system: &System) -> Result<Vec<String>> {
    let ownership = DiskOwnership::read(&system.root)?;
    let mut points = Vec::new();
    for disk in read_disks(system)? {
        let ours = ownership.data_mounts(&disk);
        let others = disk.mounts.iter().filter(|point| !ours.contains(point));
        points.extend(others.cloned());
    }
    Ok(points)
}

fn read_disks(system: &System) -> Result<Vec<Disk>> {
    DiskSource::of_this_server(system.runner)
        .with_root(&system.root)
        .disks_and_system_volume()
}

/// Tries what a chunkserver does first with a disk: list its top directory and find its lock file.
fn probe_access(root: &Sysroot, mount_point: &str) -> DiskAccess {
    let path = root.path(mount_point);
    let can_list = fs::read_dir(&path).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok()));
    let lock_is_broken = fs::symlink_metadata(path.join(".lock"))
        .is_err_and(|error| error.kind() != ErrorKind::NotFound);

    if !can_list || lock_is_broken {
        DiskAccess::Unreadable
    } else if is_read_only(root, mount_point) {
        DiskAccess::ReadOnly
    } else {
        DiskAccess::ReadWrite
    }
}

/// Whether a mount is read-only, as it becomes when the kernel finds errors in the file system.
pub(super) fn is_read_only(root: &Sysroot, mount_point: &str) -> bool {
    visible_mount(root, mount_point).is_some_and(|mount| mount.is_read_only)
}

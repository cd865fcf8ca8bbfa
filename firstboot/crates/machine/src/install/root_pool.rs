//! Finds the ZFS pool of an installed system on a disk.

use std::fs::File;

use cias_host::system::Sysroot;

use crate::facts::disks::{Disk, Partition};
use crate::facts::signatures::Signature;
use crate::facts::signatures::zfs::ZfsLabel;

fn find_member(disk: &Disk) -> Option<(&Partition, &Signature)> {
    disk.partitions.iter().find_map(|partition| {
        let mut signatures = partition.contents.signatures().iter();
        Some((partition, signatures.find(|it| it.is_of_root_pool())?))
    })
}

/// The GUID of the root pool, if all of `disks` belong to the same one.
pub(super) fn common_guid(disks: &[Disk]) -> Option<&str> {
    let mut guids = disks
        .iter()
        .map(|disk| find_member(disk)?.1.uuid.as_deref());
    let first = guids.next()??;
    guids.all(|guid| guid == Some(first)).then_some(first)
}

/// See [`ZfsLabel::last_transaction`].
pub(super) fn last_transaction(root: &Sysroot, disk: &Disk) -> Option<u64> {
    let (partition, found) = find_member(disk)?;
    let mut device = File::open(root.path(&partition.path.to_string_lossy())).ok()?;
    ZfsLabel::read(&mut device, found).ok()?.last_transaction()
}

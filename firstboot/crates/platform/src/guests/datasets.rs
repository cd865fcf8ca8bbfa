//! The ZFS datasets of this node, such as `rpool/data/vm-101-disk-0`.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;

use crate::zfs;

/// The storage that the installer of Proxmox VE 9 makes for the disks of guests on a ZFS root.
pub const DEFAULT_STORAGE: &str = "local-zfs";

/// The dataset that the installer mounts at the directory of the storage `local`.
pub const LOCAL_STORAGE_DATASET: &str = "rpool/var-lib-vz";

/// The guest that a volume of [`DEFAULT_STORAGE`] belongs to.
pub fn guest_on_default_storage(dataset: &str) -> Option<u32> {
    let name = dataset.strip_prefix("rpool/data/")?;
    match name.split('-').collect::<Vec<_>>()[..] {
        ["vm" | "base" | "subvol" | "basevol", id, "disk", ..] => id.parse().ok(),
        _ => None,
    }
}

/// The datasets in one pool, because another may hang. A pool that is not imported has none.
pub fn list(system: &System, pool: &str) -> Result<BTreeSet<String>> {
    if !zfs::pools(&system.root)?.iter().any(|name| name == pool) {
        return Ok(BTreeSet::new());
    }
    let list = Command::new("zfs")
        .args(["list", "-H", "-o", "name", "-t", "filesystem,volume"])
        .args(["-r", pool]);
    let output = system.runner.run(&list)?;
    Ok(output.stdout.lines().map(str::to_owned).collect())
}

pub fn exists(system: &System, dataset: &str) -> Result<bool> {
    Ok(list(system, zfs::pool_of(dataset))?.contains(dataset))
}

/// Renames a dataset with its snapshots. This fails if the new name is taken.
pub fn rename(from: &str, to: &str) -> Command {
    Command::new("zfs").args(["rename", from, to])
}

/// The dataset of the storage that holds a guest's `dataset`.
pub fn parent_of(dataset: &str) -> &str {
    dataset.rsplit_once('/').map_or("", |(parent, _)| parent)
}

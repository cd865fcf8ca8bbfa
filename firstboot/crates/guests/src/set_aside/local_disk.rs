//! Finds and renames a guest's disks on this node. A disk is given by the absolute path of its file
//! or directory, as `GROUP/VOLUME` if it is a logical volume, or as `zfs:DATASET`.

use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_platform::capabilities;
use cias_platform::guests::volume::Volume;
use cias_platform::guests::{datasets, lvm};

/// No name of a volume group has a colon.
const DATASET_PREFIX: &str = "zfs:";

/// The volume group of a logical volume, and its name in there.
fn split_logical_volume(disk: &str) -> Option<(&str, &str)> {
    disk.split_once('/').filter(|(group, _)| !group.is_empty())
}

/// How this module calls a volume, if it can.
pub(super) fn name_of(volume: &Volume) -> Option<String> {
    match &volume.dataset {
        Some(dataset) => Some(format!("{DATASET_PREFIX}{dataset}")),
        None => volume
            .path
            .as_ref()
            .or(volume.logical_volume.as_ref())
            .cloned(),
    }
}

/// What must be renamed to set `volume` aside: its file, its dataset, or its logical volume and the
/// snapshots of that.
pub(super) fn parts_of(system: &System, volume: &Volume) -> Result<Vec<String>> {
    if let Some(dataset) = &volume.dataset {
        let is_present = datasets::exists(system, dataset)?;
        return Ok(Vec::from_iter(name_of(volume).filter(|_| is_present)));
    }
    match &volume.logical_volume {
        Some(name) if capabilities::of(&system.root).manages_logical_volumes => {
            let mut parts = lvm::list(system)?;
            parts.retain(|other| other == name || lvm::is_snapshot_of(other, name));
            Ok(parts.into_iter().collect())
        }
        _ => Ok(volume.path.iter().cloned().collect()),
    }
}

/// A name under which Proxmox VE does not list the disk. It knows a file by its extension, and a
/// logical volume or a dataset by the start of its name.
pub(super) fn set_aside_name(disk: &str, timestamp: &str) -> String {
    match disk.rsplit_once('/').filter(|_| !disk.starts_with('/')) {
        Some((parent, name)) => format!("{parent}/set-aside-{timestamp}-{name}"),
        None => format!("{}.set-aside-{timestamp}", disk.trim_end_matches('/')),
    }
}

pub(super) fn exists(system: &System, disk: &str) -> Result<bool> {
    if let Some(dataset) = disk.strip_prefix(DATASET_PREFIX) {
        return datasets::exists(system, dataset);
    }
    if split_logical_volume(disk).is_some() {
        return Ok(lvm::list(system)?.contains(disk));
    }
    system.root.try_exists(disk)
}

/// Whether the storage that holds a disk is mounted, or its volume group or pool is there.
pub(super) fn is_storage_present(system: &System, disk: &str) -> Result<bool> {
    if let Some(dataset) = disk.strip_prefix(DATASET_PREFIX) {
        return datasets::exists(system, datasets::parent_of(dataset));
    }
    if let Some((group, _)) = split_logical_volume(disk) {
        let prefix = format!("{group}/");
        return Ok(lvm::list(system)?
            .iter()
            .any(|name| name.starts_with(&prefix)));
    }
    Ok(system
        .root
        .path(disk)
        .ancestors()
        .nth(2)
        .is_some_and(Path::exists))
}

pub(super) fn rename(system: &System, from: &str, to: &str) -> Result<()> {
    if let [Some(from), Some(to)] = [from, to].map(|disk| disk.strip_prefix(DATASET_PREFIX)) {
        system.runner.run(&datasets::rename(from, to))?;
        return Ok(());
    }
    if split_logical_volume(from).is_some() {
        system.runner.run(&lvm::rename(from, to))?;
        return Ok(());
    }

    let target = system.root.path(to);
    if let Some(directory) = target.parent().filter(|directory| !directory.exists()) {
        files::create_dir(directory, 0o755)?;
    }
    files::rename(&system.root.path(from), &target)
}

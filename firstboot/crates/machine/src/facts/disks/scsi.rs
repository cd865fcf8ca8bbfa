//! Disks that the SCSI layer knows and the block layer does not: they are still spinning up, or
//! failed when they were probed.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use super::DiskSource;
use super::sysfs::{Attachment, attribute};

/// SCSI device type of disks.
const SCSI_TYPE_DISK: &str = "0";

/// Describes each such disk as `0:0:0:0 ("LOGICAL VOLUME")`. Disks on USB or a network are left
/// out.
pub(super) fn late_disks(source: &DiskSource) -> Result<Vec<String>> {
    let directory = source.resolve("/sys/bus/scsi/devices");
    let entries = match std::fs::read_dir(&directory) {
        Ok(entries) => entries,
        // A server without SCSI.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(error).with_context(|| format!("reading {}", directory.display()));
        }
    };

    let paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<Vec<_>>>();
    let mut paths = paths.with_context(|| format!("reading {}", directory.display()))?;
    paths.retain(|path| attribute(path, "type").as_deref() == Some(SCSI_TYPE_DISK));
    paths.sort();

    // A disk has a driver as soon as it is found, even while it spins up. Disks that a RAID
    // controller uses for its volumes never get one, nor do addresses at which a controller has no
    // unit.
    let is_late = |path: &Path| {
        path.join("driver").exists()
            && !has_block_device(path)
            && Attachment::of_device(path).is_internal()
    };
    Ok(paths
        .iter()
        .filter(|path| is_late(path))
        .map(|path| describe(path))
        .collect())
}

fn describe(device: &Path) -> String {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    match attribute(device, "model") {
        Some(model) => format!("{name} ({model:?})"),
        None => name.into_owned(),
    }
}

/// `block/sda`, or `block:sda` in the kernel's old layout of sysfs.
fn has_block_device(device: &Path) -> bool {
    let has_entry = |path: &Path, prefix: &str| {
        let names = std::fs::read_dir(path).into_iter().flatten().flatten();
        names
            .into_iter()
            .any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
    };
    has_entry(&device.join("block"), "") || has_entry(device, "block:")
}

//! Disks that the SCSI layer knows and the block layer does not: they are still spinning up, or
//! failed when they were probed.

use std::path::Path;

use anyhow::Result;
use cias_host::system::Sysroot;

use super::DiskSource;
use super::sysfs::{Attachment, attribute};

const DEVICES_DIR: &str = "/sys/bus/scsi/devices";

/// SCSI device type of disks.
const SCSI_TYPE_DISK: &str = "0";

/// Describes each such disk as `0:0:0:0 ("LOGICAL VOLUME")`. Disks on USB or a network are left
/// out.
pub(super) fn late_disks(source: &DiskSource) -> Result<Vec<String>> {
    // A disk has a driver as soon as it is found, even while it spins up. Disks that a RAID
    // controller uses for its volumes never get one, nor do addresses at which a controller has no
    // unit.
    let is_late = |path: &Path| {
        attribute(path, "type").as_deref() == Some(SCSI_TYPE_DISK)
            && path.join("driver").exists()
            && !has_block_device(path)
            && Attachment::of_device(path).is_internal()
    };
    let mut late = Vec::new();
    // A server without SCSI lacks the directory.
    for name in source.sysroot().try_list_dir(DEVICES_DIR)? {
        let path = source.resolve(DEVICES_DIR).join(&name);
        if is_late(&path) {
            late.push(match attribute(&path, "model") {
                Some(model) => format!("{name} ({model:?})"),
                None => name,
            });
        }
    }
    Ok(late)
}

/// `block/sda`, or `block:sda` in the kernel's old layout of sysfs.
fn has_block_device(device: &Path) -> bool {
    let device = Sysroot::new(device);
    !device.list_dir("block").is_empty()
        || device
            .list_dir("")
            .iter()
            .any(|name| name.starts_with("block:"))
}

//! Opens the target disk exclusively, and makes the kernel reread its partitions afterwards.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use rustix::fs::OFlags;

use super::candidates::TargetDisk;
use super::safety::format_device_number;

/// How often the kernel is asked to read the new partition table. It refuses while another program
/// has a partition open.
const REREAD_ATTEMPTS: u32 = 10;
/// Between attempts, because there is no notification when that program closes the partition.
const REREAD_INTERVAL: Duration = Duration::from_millis(100);

/// Opens the disk exclusively, bypassing the page cache. The kernel grants that only if nothing has
/// claimed the disk or a partition of it: no mount, not even in a container, no RAID and no LVM.
pub(crate) fn open_exclusively(disk: &TargetDisk) -> Result<File> {
    let shown = disk.disk.path.display();
    let flags = (OFlags::EXCL | OFlags::DIRECT).bits();
    let flags = i32::try_from(flags).context("opening a disk")?;
    let opened = File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(&disk.disk.path);
    opened.map_err(|error| match error.kind() {
        ErrorKind::ResourceBusy => ErrorClass::Refused.error(format!(
            "{shown} is in use, perhaps by a container or as a part of a ZFS pool; end that \
             first, nothing was written"
        )),
        ErrorKind::PermissionDenied => ErrorClass::Failed.error(format!(
            "{shown} may only be written by root; use su or sudo"
        )),
        _ => ErrorClass::Failed.error(format!(
            "{shown} can't be opened: {error}; nothing was written"
        )),
    })
}

/// Fails if the device name belongs to another disk now than when `held` was opened.
pub(crate) fn require_same_disk(held: &File, disk: &TargetDisk) -> Result<()> {
    let found = held.metadata().context("looking at the open disk")?.rdev();
    if format_device_number(found) == disk.disk.device_number {
        return Ok(());
    }
    let shown = disk.disk.path.display();
    Err(ErrorClass::Refused.error(format!(
        "{shown} was exchanged meanwhile: nothing was written; run this again"
    )))
}

/// Makes the kernel reread the partition table, after the disk was closed. Returns a note for the
/// user if the kernel still shows the old partitions.
pub(crate) fn reread_partitions(runner: &dyn Runner, disk: &TargetDisk) -> Option<String> {
    let path = disk.disk.path.to_string_lossy();
    // udev examines each disk that was written. Without udev, `settle` fails and there is nothing
    // to wait for.
    let settle = Command::new("udevadm").args(["settle", "--timeout=10"]);
    let call = Command::new("blockdev").args(["--rereadpt", &*path]);
    for _ in 0..REREAD_ATTEMPTS {
        if let Err(error) = runner.run(&settle) {
            log::debug!("not waiting for udev: {error:#}");
        }
        match runner.run(&call) {
            Ok(_) => return None,
            Err(error) => log::debug!("the kernel did not reread the partitions: {error:#}"),
        }

        // After Ctrl-C, just stop retrying: the disk is complete.
        let slept = runner.sleep(REREAD_INTERVAL);
        if slept.is_err() {
            break;
        }
    }

    // A loop device may have no partitions at all, and then refuses to read any.
    if disk.disk.partitions.is_empty() {
        return None;
    }

    Some(format!(
        "this machine still shows the old partitions of {path}, until it is put in again"
    ))
}

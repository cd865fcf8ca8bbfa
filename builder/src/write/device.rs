//! The disk that is written, as the kernel's file of it.

use super::candidates::{self, Candidate};
use anyhow::{Context, Result};
use cias_firstboot::host::outcome::Class;
use cias_firstboot::host::runner::{Command, Runner};
use rustix::fs::OFlags;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::time::Duration;

/// How often the kernel is asked to read the new partition table. It refuses while another program has a
/// partition open.
const ATTEMPTS: u32 = 10;
/// The pause in between, as nothing tells when that program has closed it.
const PAUSE: Duration = Duration::from_millis(100);

/// Opens the disk for this program alone, past the kernel's cache. The kernel grants that only if nothing has
/// claimed the disk or a partition of it: no mount, not even in a container, no RAID and no LVM.
pub fn hold(disk: &Candidate) -> Result<File> {
    let shown = disk.disk.path.display();
    let flags = (OFlags::EXCL | OFlags::DIRECT).bits();
    let flags = i32::try_from(flags).context("opening a disk")?;
    let opened = File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(&disk.disk.path);
    opened.map_err(|error| match error.kind() {
        ErrorKind::ResourceBusy => Class::Refused.error(format!(
            "{shown} is in use, perhaps by a container or as a part of a ZFS pool; end that first, nothing was written"
        )),
        ErrorKind::PermissionDenied => {
            Class::Failed.error(format!("{shown} may only be written by root; use su or sudo"))
        }
        _ => Class::Failed.error(format!("{shown} can't be opened: {error}; nothing was written")),
    })
}

/// Refuses if another disk has got the name since it was opened.
pub fn is_same(held: &File, disk: &Candidate) -> Result<()> {
    let found = held.metadata().context("looking at the open disk")?.rdev();
    if candidates::text(found) == disk.disk.number {
        return Ok(());
    }
    let shown = disk.disk.path.display();
    Err(Class::Refused.error(format!(
        "{shown} was exchanged meanwhile: nothing was written; run this again"
    )))
}

/// Has the kernel read the partition table of a disk that nobody holds any more. Returns what a user
/// should know if it goes on showing old partitions.
pub fn read_table(runner: &dyn Runner, disk: &Candidate) -> Option<String> {
    let path = disk.disk.path.to_string_lossy();
    // udev looks at each disk that was written. Where there is no udev, nothing is waited for.
    let settle = Command::new("udevadm").args(["settle", "--timeout=10"]);
    let call = Command::new("blockdev").args(["--rereadpt", &*path]);
    for _ in 0..ATTEMPTS {
        let _ = runner.run(&settle);
        if runner.run(&call).is_ok() {
            return None;
        }
        // Whoever wants to stop has a finished disk.
        if runner.sleep(PAUSE).is_err() {
            break;
        }
    }
    // A loop device may have no partitions at all, and then refuses to read any.
    let has_old = !disk.disk.partitions.is_empty();
    has_old.then(|| {
        format!("this machine still shows the old partitions of {path}, until it is put in again")
    })
}

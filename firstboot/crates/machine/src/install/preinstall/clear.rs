//! Takes disks out of use and clears the old signatures at both of their ends and at those of their
//! partitions.
#![expect(
    clippy::disallowed_methods,
    reason = "raw disks and a switch of md in sysfs, with failpoints of their own"
)]

use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::failpoint;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::System;
use nix::fcntl::OFlag;

use super::writers;
use crate::facts::disks::{Disk, DiskSignatures, Partition, device_number};
use crate::facts::signatures::{self, SCANNED_END_SIZE};

/// How often the kernel is asked to read the partition table again; udev may hold a partition open
/// for a moment.
const REREAD_ATTEMPTS: u32 = 10;

/// The pause between two attempts. A child process that another thread is just starting holds our
/// open disk until its exec, and there is no way to wait for that.
const REREAD_INTERVAL: Duration = Duration::from_millis(100);

/// Stops the volume groups `groups`, all of which lie on these disks alone, and the arrays on them.
pub(crate) fn deactivate(system: &System, disks: &[Disk], groups: &[String]) -> Result<()> {
    for group in groups {
        system
            .runner
            .run(&Command::new("vgchange").args(["-an", group.as_str()]))?;
    }

    // Stacked arrays: the upper ones first, since they hold the lower ones.
    let mut arrays = Vec::new();
    for holder in disks.iter().flat_map(|disk| &disk.holders).rev() {
        if holder.starts_with("md") && !arrays.contains(&holder) {
            arrays.push(holder);
        }
    }
    for array in arrays {
        // The installer's root may lack mdadm; this is what `mdadm --stop` asks the kernel for.
        let state = system
            .root
            .path(&format!("/sys/block/{array}/md/array_state"));
        failpoint::hit(&format!("stop {array} before"));
        std::fs::write(&state, "clear")
            .with_context(|| format!("stopping {array} by {}", state.display()))?;
        failpoint::hit(&format!("stop {array} after"));
    }

    wait_for_udev(system)
}

/// Overwrites both ends of every partition and then of the disk, and has the kernel forget the
/// partitions. If the disk is in use or no longer matches `disk`, it is refused before the first
/// byte is written.
pub fn clear_disk(system: &System, disk: &Disk) -> Result<()> {
    clear_disks(
        system,
        std::slice::from_ref(disk),
        WipeOrder::PartitionsFirst,
    )
}

/// What a power cut in the middle of clearing leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WipeOrder {
    /// The boot partition is usually the first, and is cleared last, so the disk is still
    /// recognised as a system disk.
    PartitionsFirst,
    /// The old system stays whole until the disk is blank at one stroke. That is for systems with
    /// markers in two partitions, one of which would outlast the system.
    TableFirst,
}

/// As [`clear_disk`], in the given order. If one disk is refused, none is written to.
pub fn clear_disks(system: &System, disks: &[Disk], order: WipeOrder) -> Result<()> {
    let claimed: Vec<ClaimedDisk> = disks
        .iter()
        .map(|disk| claim_disk(system, disk))
        .collect::<Result<_>>()?;
    for disk in claimed {
        disk.wipe(order)?;
    }

    for disk in disks {
        // The kernel keeps no partitions of a logical volume, and refuses to read them again.
        if disk.is_system_volume() {
            wait_for_udev(system)?;
        } else {
            forget_partitions(system, disk)?;
        }
    }
    Ok(())
}

/// A disk that is open for this process alone, and is still what was decided about.
struct ClaimedDisk<'a> {
    disk: &'a Disk,
    file: File,
    open_partitions: Vec<(File, &'a Partition)>,
}

impl ClaimedDisk<'_> {
    fn wipe(mut self, order: WipeOrder) -> Result<()> {
        if order == WipeOrder::TableFirst {
            wipe_ends(&mut self.file, &self.disk.path, self.disk.size)?;
        }
        for (mut file, part) in self.open_partitions.into_iter().rev() {
            wipe_ends(&mut file, &part.path, part.size)?;
        }
        if order == WipeOrder::PartitionsFirst {
            wipe_ends(&mut self.file, &self.disk.path, self.disk.size)?;
        }
        Ok(())
    }
}

fn claim_disk<'a>(system: &System, disk: &'a Disk) -> Result<ClaimedDisk<'a>> {
    let shown = disk.path.display();
    wait_for_udev(system)?;
    if disk.in_use() {
        return Err(ErrorClass::Refused.error(format!(
            "{shown} is still in use by {}: nothing was written; stop that by hand, then start again",
            disk.mounts.iter().chain(&disk.holders).cloned().collect::<Vec<_>>().join(", ")
        )));
    }

    // The kernel grants O_EXCL only if nothing has claimed the disk or one of its partitions. All
    // writes go to the files opened here, even if the device names change meanwhile.
    let mut file = open_for_writing(system, &disk.path, OFlag::O_EXCL)
        .map_err(|error| busy_error(disk, &error.to_string()))?;
    let writers = writers::find_writers(&system.root, &disk.device_numbers());
    if !writers.is_empty() {
        return Err(busy_error(
            disk,
            &format!("{} writes to it", writers.join(", ")),
        ));
    }

    let mut open_partitions = Vec::new();
    for part in &disk.partitions {
        let opened = open_for_writing(system, &part.path, OFlag::empty());
        let mut file = opened
            .map_err(|error| busy_error(disk, &format!("{}: {error}", part.path.display())))?;
        ensure_device_matches(
            &mut file,
            &part.path,
            &part.device_number,
            part.size,
            &part.contents,
        )?;
        open_partitions.push((file, part));
    }
    ensure_device_matches(
        &mut file,
        &disk.path,
        &disk.device_number,
        disk.size,
        &disk.contents,
    )?;

    Ok(ClaimedDisk {
        disk,
        file,
        open_partitions,
    })
}

/// Overwrites both ends of a logical volume that the caller has just created.
pub(crate) fn clear_new_volume(path: &Path) -> Result<()> {
    let opening = || format!("opening {}", path.display());
    let mut file = OpenOptions::new()
        .write(true)
        .custom_flags(OFlag::O_EXCL.bits())
        .open(path)
        .with_context(opening)?;
    let size = file.seek(SeekFrom::End(0)).with_context(opening)?;
    wipe_ends(&mut file, path, size)
}

fn busy_error(disk: &Disk, why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "{} can't be had for this installation alone ({why}): nothing was written; find out what uses it, then start again",
        disk.path.display()
    ))
}

/// Refuses unless the path of a cleared disk still leads to that disk, blank at both ends.
pub fn ensure_cleared(system: &System, disk: &Disk) -> Result<()> {
    let mut file = File::open(system.root.path(&disk.path.to_string_lossy()))
        .with_context(|| format!("opening {}", disk.path.display()))?;
    ensure_device_matches(
        &mut file,
        &disk.path,
        &disk.device_number,
        disk.size,
        &DiskSignatures::Read(Vec::new()),
    )
}

fn open_for_writing(system: &System, path: &Path, flags: OFlag) -> std::io::Result<File> {
    let path = system.root.path(&path.to_string_lossy());
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(flags.bits())
        .open(path)
}

/// Refuses unless the open device has the expected number, size and contents.
fn ensure_device_matches(
    file: &mut File,
    path: &Path,
    number: &str,
    size: u64,
    contents: &DiskSignatures,
) -> Result<()> {
    let reading = || format!("reading {}", path.display());
    let actual_number = device_number(file).with_context(reading)?;
    let actual_size = file.seek(SeekFrom::End(0)).with_context(reading)?;

    let mismatch = if actual_number.as_deref() != Some(number) {
        format!(
            "it is the device {}, wanted {number}",
            actual_number.as_deref().unwrap_or("of no number")
        )
    } else if actual_size != size {
        format!("it has {actual_size} bytes, wanted {size}")
    } else if DiskSignatures::Read(signatures::scan(file, size).with_context(reading)?) != *contents
    {
        "what is on it has changed".to_owned()
    } else {
        return Ok(());
    };

    Err(ErrorClass::Refused.error(format!(
        "{} is not what was decided about ({mismatch}): it was not written to; start again",
        path.display()
    )))
}

/// The one place of the installer that writes to a raw disk: zeroes over the first and the last 2
/// MiB.
///
/// That covers GPT's second copy, every version of md's superblock, and the four ZFS labels except
/// for parts that are useless alone (`crate::facts::signatures`).
fn wipe_ends(file: &mut File, path: &Path, size: u64) -> Result<()> {
    let shown = path.display();
    let head = size.min(SCANNED_END_SIZE);
    let tail = size.saturating_sub(SCANNED_END_SIZE).max(head);

    failpoint::hit(&format!("wipe {shown} before"));
    for (at, length) in [(tail, size - tail), (0, head)] {
        let zeroes = vec![0; usize::try_from(length)?];
        file.seek(SeekFrom::Start(at))
            .and_then(|_| file.write_all(&zeroes))
            .with_context(|| format!("clearing {length} bytes at {at} of {shown}"))?;
        failpoint::hit(&format!("wipe {shown} at {at}"));
    }
    file.sync_all()
        .with_context(|| format!("syncing {shown}"))?;
    failpoint::hit(&format!("wipe {shown} after"));
    Ok(())
}

fn forget_partitions(system: &System, disk: &Disk) -> Result<()> {
    let call = Command::new("blockdev").args(["--rereadpt".into(), disk.path.to_string_lossy()]);
    let mut attempt = 1;
    loop {
        wait_for_udev(system)?;
        let Err(error) = system.runner.run(&call) else {
            return Ok(());
        };

        std::thread::sleep(REREAD_INTERVAL);
        if attempt == REREAD_ATTEMPTS {
            return Err(error.context(format!(
                "having the kernel forget the partitions of {}",
                disk.path.display()
            )));
        }
        attempt += 1;
    }
}

/// Waits until udev has handled what was closed or removed, since it opens devices for that.
/// Without udev there is no wait. Fails only if this program is asked to stop.
pub fn wait_for_udev(system: &System) -> Result<()> {
    let call = Command::new("udevadm")
        .args(["settle", "--timeout=10"])
        .timeout(Duration::from_secs(30));
    match system.runner.run(&call) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) => {
            log::debug!("going on without waiting for udev: {error:#}");
            Ok(())
        }
        Ok(_) => Ok(()),
    }
}

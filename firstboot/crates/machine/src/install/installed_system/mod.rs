//! Starts the installed system of a server that has booted from the install media.
//!
//! The boot check on the media does that if GRUB sees the disk. A UEFI may hide the disk from GRUB,
//! and still boot it when `BootNext` names it. A BIOS cannot boot a disk that it hides.

mod boot_entry;
mod variables;

use std::cmp::Reverse;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use anyhow::{Context, Result, bail};
use boot_entry::BootTarget;
use cias_host::console::Console;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use variables::Variable;

use super::preinstall::disk_rules::is_booted_by_uefi;
use super::preinstall::inspect::{self, ROOT_VOLUME};
use super::{esp, root_pool};
use crate::facts::disks::{Disk, DiskSource};
use crate::facts::signatures::lvm::LogicalVolume;

/// Where an ext superblock has the times of the last mount and write, and the number of mounts.
const MOUNT_STAMP_OFFSET: u64 = 1024 + 0x2c;
const MOUNT_STAMP_SIZE: usize = 10;

/// The internal disk with the installation of `build_id`, or else the only one with any finished
/// installation. Of a mirror, it is the half that is most likely to boot.
pub(super) fn find(
    system: &System,
    source: &DiskSource,
    build_id: Option<&str>,
) -> Result<Option<Disk>> {
    let mut carriers = Vec::new();
    let mut carriers_of_build = Vec::new();
    for disk in source.disks()? {
        if !disk.is_internal() {
            continue;
        }
        let found = inspect::inspect_disk(system, &disk)?.installations;
        let mut builds = found.iter().filter_map(|found| found.build.as_deref());
        if builds.any(|build| Some(build) == build_id) {
            carriers_of_build.push(disk);
        } else if !found.is_empty() {
            carriers.push(disk);
        }
    }

    if !carriers_of_build.is_empty() {
        carriers = carriers_of_build;
    } else if carriers.len() > 1 && root_pool::common_guid(&carriers).is_none() {
        return Ok(None);
    }

    // A new half may lack its boot loader, and one that has dropped out may have an old kernel.
    Ok(carriers.into_iter().min_by_key(|disk| {
        let lacks_loader = boot_target(&system.root, disk).is_err();
        (
            lacks_loader,
            Reverse(root_pool::last_transaction(&system.root, disk)),
        )
    }))
}

/// Counts down, and restarts the server into the system on `disk`. Writes to no disk.
pub(super) fn start(
    system: &System,
    console: &mut Console,
    disk: &Disk,
    countdown: u16,
) -> Result<()> {
    let root = &system.root;
    if !is_booted_by_uefi(root) {
        bail!(
            "a BIOS cannot be told which disk to boot next: remove the install media, or put that \
             disk first in the boot order"
        );
    }
    let target = boot_target(root, disk)?;

    // A firmware that ignores BootNext boots the install media again, and would do so for ever.
    let stamp = read_mount_stamp(root, disk).unwrap_or_default();
    let last_attempt = Variable::last_start_attempt();
    if last_attempt.read(root).as_deref() == Some(&stamp) {
        // The server now waits for a person, after whom it may try again.
        last_attempt.remove(system)?;
        bail!(
            "the firmware was already told to boot it, and it has not run since: remove the install \
             media, or put that disk first in the boot order"
        );
    }

    let shown = disk.path.display();
    console.print(&format!("cias: starting the installed system on {shown}"));
    console.countdown("Press any key to stop. Restarting in", countdown)?;

    last_attempt.write(system, &stamp)?;
    let entry = boot_entry::find_or_create(system, &target)?;
    Variable::global("BootNext").write(system, &entry.to_le_bytes())?;

    // No file system of a disk is mounted, so there is nothing to shut down.
    system
        .runner
        .run(&Command::new("reboot").args(["-n", "-f"]))?;
    Ok(())
}

fn boot_target(root: &Sysroot, disk: &Disk) -> Result<BootTarget> {
    let remedy = "let the firmware boot that disk by BIOS (legacy, CSM)";
    let partition = esp::find_partition(disk)
        .with_context(|| format!("it has no EFI system partition: {remedy}"))?;
    let shown = partition.path.display();
    let loader = esp::find_boot_loader(root, partition)
        .with_context(|| format!("reading {shown}"))?
        .with_context(|| format!("{shown} has no boot loader for UEFI: {remedy}"))?;
    BootTarget::read(root, disk, partition, loader)
}

/// Bytes of the root file system's superblock or uberblock that change whenever the system boots.
fn read_mount_stamp(root: &Sysroot, disk: &Disk) -> Option<[u8; MOUNT_STAMP_SIZE]> {
    let mut stamp = [0; MOUNT_STAMP_SIZE];
    if let Some(transaction) = root_pool::last_transaction(root, disk) {
        stamp[..8].copy_from_slice(&transaction.to_le_bytes());
        return Some(stamp);
    }

    disk.partitions.iter().find_map(|partition| {
        let device = File::open(root.path(&partition.path.to_string_lossy())).ok()?;
        let mut volume = LogicalVolume::open(device, ROOT_VOLUME).ok()??;
        volume.seek(SeekFrom::Start(MOUNT_STAMP_OFFSET)).ok()?;
        volume.read_exact(&mut stamp).ok()?;
        Some(stamp)
    })
}

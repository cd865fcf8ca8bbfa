//! Verifies what Proxmox's automated installer has left on the disk, and only then adds the site
//! and the markers.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts};
use cias_platform::packages::{self, DPKG_STATUS_FILE};
use cias_site::SystemFilesystem;

use super::{INSTALLER_LOG, new_pool};
use crate::facts::disks::{Disk, DiskSource, Partition};
use crate::install::esp;
use crate::install::postinstall::{self, PostinstallOptions};
use crate::install::preinstall::disk_rules::is_booted_by_uefi;
use crate::install::preinstall::preconditions::{self, PROXMOX_VOLUME_GROUP};
use crate::install::preinstall::{WORK_DIR, clear};

const TARGET_DIR: &str = "/target";
const ROOT_DEVICE: &str = "/dev/pve/root";

/// The logs of the installer's two parts, and of the commands that they ran.
const INSTALLER_LOGS: [&str; 3] = [
    "/tmp/auto_installer.log",
    "/tmp/install-low-level-start-session.log",
    INSTALLER_LOG,
];

/// The installer makes these files in its last steps (docs/dev/facts-pve-9.md 3.5).
const LAST_FILES: [&str; 2] = ["/boot/grub/grub.cfg", "/var/lib/pve-cluster/config.db"];

/// The installer removes these files in its last steps.
const TEMPORARY_FILES: [&str; 2] = ["/proxmox_install_mode", "/usr/sbin/policy-rc.d"];

const REQUIRED_PACKAGES: [&str; 3] = ["pve-cluster", "pve-manager", "cias-firstboot"];

/// Finishes the installation on the disks that were `cleared`.
pub(super) fn verify_and_finish(
    system: &System,
    source: &DiskSource,
    cleared: &[Disk],
    filesystem: SystemFilesystem,
    region: &Path,
) -> Result<()> {
    let root = &system.root;
    let mut disks = Vec::new();
    let mut esps = Vec::new();
    for cleared in cleared {
        let disk = reread_disk(system, source, cleared)?;
        esps.push(verify_disk(root, &disk, filesystem)?.path.clone());
        disks.push(disk);
    }

    let options = PostinstallOptions {
        root: root.clone(),
        target: root.path(TARGET_DIR),
        region: region.to_owned(),
        installer_log: root.path(WORK_DIR).join("install.log"),
        preinstall_log: root.path(WORK_DIR).join("preinstall.log"),
    };
    files::write(&options.installer_log, join_logs(root), 0o600)?;

    if !options.target.is_dir() {
        files::create_dir(&options.target, 0o755)?;
    }

    // Any marker alone means a finished installation. Unmounting puts the first one where it can be
    // read without the journal.
    let finish_root = || {
        verify_root(&Sysroot::new(&options.target))?;
        postinstall::postinstall(&options, system.runner)
    };
    let marker = if filesystem.is_zfs() {
        new_pool::finish(system, &disks, &options.target, finish_root)?
    } else {
        with_mounted(system, ROOT_DEVICE, "ext4", finish_root)?
    };
    for esp in esps {
        with_mounted(system, &esp.to_string_lossy(), "vfat", || {
            marker.write_to(&options.target)
        })?;
    }
    Ok(())
}

fn reread_disk(system: &System, source: &DiskSource, cleared: &Disk) -> Result<Disk> {
    clear::wait_for_udev(system)?;
    let mut disks = source.disks()?.into_iter();
    disks
        .find(|disk| disk.path == cleared.path && disk.serial == cleared.serial)
        .ok_or_else(|| incomplete(&format!("{} is gone", cleared.path.display())))
}

/// Checks the volume group and the boot loader, and returns the ESP.
fn verify_disk<'a>(
    root: &Sysroot,
    disk: &'a Disk,
    filesystem: SystemFilesystem,
) -> Result<&'a Partition> {
    let shown = disk.path.display();
    let target = root.path(TARGET_DIR);
    let mut mounted = mounts::all(root).into_iter();
    if mounted.any(|mount| Path::new(&mount.point).starts_with(&target)) {
        return Err(incomplete(&format!("{TARGET_DIR} is still mounted")));
    }
    if !filesystem.is_zfs()
        && !preconditions::volume_groups_on(disk).any(|group| group == PROXMOX_VOLUME_GROUP)
    {
        return Err(incomplete(&format!(
            "{shown} has no volume group {PROXMOX_VOLUME_GROUP}"
        )));
    }

    let partition = esp::find_partition(disk)
        .ok_or_else(|| incomplete(&format!("{shown} has no EFI system partition")))?;
    let has_boot_loader = if is_booted_by_uefi(root) {
        esp::find_boot_loader(root, partition).map(|loader| loader.is_some())
    } else {
        has_grub_in_first_sector(root, disk)
    };
    if !has_boot_loader.with_context(|| format!("reading {shown}"))? {
        return Err(incomplete(&format!("{shown} has no boot loader")));
    }
    // `proxmox-boot-tool` skips an ESP that udev has not announced, and still succeeds.
    if filesystem.is_zfs()
        && !esp::has_kernel(root, partition).with_context(|| format!("reading {shown}"))?
    {
        return Err(incomplete(&format!("the ESP of {shown} has no kernel")));
    }
    Ok(partition)
}

fn has_grub_in_first_sector(root: &Sysroot, disk: &Disk) -> std::io::Result<bool> {
    let mut code = [0; 440];
    File::open(root.path(&disk.path.to_string_lossy()))?.read_exact(&mut code)?;
    Ok(code.windows(4).any(|bytes| bytes == b"GRUB"))
}

/// Checks the installed system, which is mounted at `target`.
fn verify_root(target: &Sysroot) -> Result<()> {
    if let Some(path) = TEMPORARY_FILES.iter().find(|path| target.exists(path)) {
        return Err(incomplete(&format!("the new system still has {path}")));
    }
    if let Some(path) = LAST_FILES.iter().find(|path| !target.exists(path)) {
        return Err(incomplete(&format!("the new system lacks {path}")));
    }

    let boot_files = target.list_dir("/boot");
    for prefix in ["vmlinuz-", "initrd.img-"] {
        if !boot_files.iter().any(|name| name.starts_with(prefix)) {
            return Err(incomplete(&format!("the new system lacks /boot/{prefix}*")));
        }
    }

    let status = target.read_text(DPKG_STATUS_FILE)?;
    for name in REQUIRED_PACKAGES {
        let mut known = packages::parse_status(&status);
        if !known.any(|package| package.name == name && package.is_installed()) {
            return Err(incomplete(&format!("the package {name} is not installed")));
        }
    }
    Ok(())
}

pub(super) fn incomplete(finding: &str) -> anyhow::Error {
    ErrorClass::Failed.error(format!(
        "Proxmox's installer reported success, but {finding}: the installation is not complete"
    ))
}

/// All of the installer's logs as one text.
fn join_logs(root: &Sysroot) -> String {
    let logs = INSTALLER_LOGS.iter().filter_map(|path| {
        let text = root.read_trimmed(path)?;
        Some(format!("==> {path}\n{text}\n"))
    });
    logs.collect()
}

/// Runs `work` while `device` is mounted on [`TARGET_DIR`].
fn with_mounted<T>(
    system: &System,
    device: &str,
    file_system: &str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let target = system.root.path(TARGET_DIR);
    let device = system.root.path(device);
    let mount = Command::new("mount")
        .args(["-t", file_system])
        .args([device.to_string_lossy(), target.to_string_lossy()]);
    system.runner.run(&mount)?;

    let result = work();
    let unmount = Command::new("umount").arg(target.to_string_lossy());
    let unmounted = system.runner.run(&unmount);
    let value = result?;
    unmounted?;
    Ok(value)
}

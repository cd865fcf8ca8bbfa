//! The EFI system partitions (ESPs) of a system on ZFS. The install media cannot read ZFS, and start
//! the system only from an ESP with the installation's marker, which a replaced disk lacks.

use std::fs::File;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts};
use cias_machine::facts::signatures::fat::FatReader;
use cias_machine::install::preinstall::marker::MARKER_PREFIX;
use cias_platform::{boot_tool, reboot};

const MOUNT_POINT: &str = "/run/cias/esp";
const LOCK_FILE: &str = "/run/cias/esp.lock";

#[derive(Debug, PartialEq, Eq)]
pub enum EspState {
    InStep,
    Missing,
    Unreadable(String),
    /// The ESP lacks its menu or this file of `/boot`, or has the file in another size.
    Lacks(String),
    /// The ESP can boot the system, but lacks the marker of this name.
    Unmarked(String),
}

pub struct Esp {
    pub uuid: String,
    pub state: EspState,
}

impl Esp {
    /// The kernel's name of the partition.
    pub fn partition(&self, root: &Sysroot) -> Option<String> {
        root.link_target_name(&device_path(&self.uuid))
    }
}

fn device_path(uuid: &str) -> String {
    format!("/dev/disk/by-uuid/{uuid}")
}

/// The ESPs that Proxmox VE keeps in step. None is mounted for this.
pub fn inspect_all(root: &Sysroot) -> Result<Vec<Esp>> {
    let inspect = |uuid: String| {
        let state = read_state(root, &device_path(&uuid))
            .unwrap_or_else(|error| EspState::Unreadable(format!("{error:#}")));
        Esp { uuid, state }
    };
    let uuids = boot_tool::listed_esps(root)?;
    Ok(uuids.into_iter().map(inspect).collect())
}

fn read_state(root: &Sysroot, device: &str) -> Result<EspState> {
    if !root.try_exists(device)? {
        return Ok(EspState::Missing);
    }
    let mut esp = FatReader::open(File::open(root.path(device))?)?.context("it is not FAT32")?;

    let version = reboot::default_kernel(root)?.context("/boot has no kernel")?;
    for name in ["vmlinuz", "initrd.img"].map(|stem| format!("{stem}-{version}")) {
        let original = root.path("/boot").join(&name).metadata();
        let original = original.with_context(|| format!("reading /boot/{name}"))?;

        let mut has_copy = false;
        for directory in boot_tool::kernel_directories(&version) {
            has_copy |= esp.file_size(&format!("{directory}/{name}"))? == Some(original.len());
        }
        if !has_copy {
            return Ok(EspState::Lacks(name));
        }
    }

    let mut has_menu = false;
    for path in boot_tool::menu_files(&version) {
        has_menu |= esp.file_size(&path)?.is_some();
    }
    if !has_menu {
        return Ok(EspState::Lacks("boot menu".to_owned()));
    }

    for name in root.try_list_dir("/boot")? {
        if name.starts_with(MARKER_PREFIX) && esp.file_size(&name)?.is_none() {
            return Ok(EspState::Unmarked(name));
        }
    }
    Ok(EspState::InStep)
}

/// Copies the marker from `/boot` to each ESP that lacks nothing else. The install media would try
/// to boot any ESP with a marker.
pub(crate) fn restore_markers(system: &System) -> Result<()> {
    let root = &system.root;
    if !root.exists(MOUNT_POINT) {
        files::create_dir(&root.path(MOUNT_POINT), 0o755)?;
    }
    let _lock = files::lock_blocking(&root.path(LOCK_FILE))?;
    // A process that was killed may have left an ESP mounted, which `proxmox-boot-tool` refuses.
    if mounts::all(root).iter().any(|it| it.point == MOUNT_POINT) {
        unmount(system)?;
    }

    let mut result = Ok(());
    for Esp { uuid, state } in inspect_all(root)? {
        if let EspState::Unmarked(marker) = state {
            // A failing disk must not keep the marker from the other one.
            let copied = copy_marker(system, &uuid, &marker)
                .with_context(|| format!("copying /boot/{marker} to the ESP {uuid}"));
            result = result.and(copied);
        }
    }
    result
}

fn copy_marker(system: &System, uuid: &str, marker: &str) -> Result<()> {
    let root = &system.root;
    let text = root.read_text(&format!("/boot/{marker}"))?;
    let device = root.path(&device_path(uuid));
    let point = root.path(MOUNT_POINT);

    let mount = Command::new("mount")
        .args(["-t", "vfat"])
        .args([device.to_string_lossy(), point.to_string_lossy()]);
    system.runner.run(&mount)?;
    let written = files::write(&point.join(marker), text, 0o644);
    unmount(system)?;
    written?;

    log::info!("the ESP {uuid} now has the marker {marker}");
    Ok(())
}

fn unmount(system: &System) -> Result<()> {
    let point = system.root.path(MOUNT_POINT);
    let command = Command::new("umount").arg(point.to_string_lossy());
    system.runner.run(&command)?;
    Ok(())
}

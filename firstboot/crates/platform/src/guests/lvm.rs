//! The logical volumes of this node, each named `GROUP/VOLUME`. Proxmox VE 9 activates one only
//! while its guest runs, so `/dev` does not show which exist.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;

/// The storage that the installer of Proxmox VE 9 makes for the disks of guests.
pub const DEFAULT_STORAGE: &str = "local-lvm";

/// The guest that a volume of [`DEFAULT_STORAGE`] belongs to.
pub fn guest_on_default_storage(volume: &str) -> Option<u32> {
    match volume.split('-').collect::<Vec<_>>()[..] {
        ["pve/vm" | "pve/base", id, "disk", ..] => id.parse().ok(),
        _ => None,
    }
}

pub fn list(system: &System) -> Result<BTreeSet<String>> {
    let list = Command::new("lvs").args(["--noheadings", "-o", "lv_full_name"]);
    let output = system.runner.run(&list)?;
    Ok(output
        .stdout
        .split_whitespace()
        .map(str::to_owned)
        .collect())
}

/// Renames a volume within its group. This fails if the new name is taken.
pub fn rename(from: &str, to: &str) -> Command {
    Command::new("lvrename").args([from, to])
}

/// Whether `other` is a snapshot that Proxmox VE has made of `volume`.
pub fn is_snapshot_of(other: &str, volume: &str) -> bool {
    other.starts_with(&format!("{}_", volume.replacen('/', "/snap_", 1)))
}

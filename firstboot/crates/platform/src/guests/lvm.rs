//! The logical volumes of this node, each named `GROUP/VOLUME`. Proxmox VE 9 activates one only
//! while its guest runs, so `/dev` does not show which exist.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;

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

//! Verifies and marks the ZFS pool that Proxmox's installer has made (docs/dev/facts-pve-9.md 3.6).

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::System;
use cias_platform::guests::datasets::LOCAL_STORAGE_DATASET;

use super::finish::incomplete;
use crate::facts::disks::Disk;
use crate::facts::signatures::zfs::ROOT_POOL;
use crate::install::postinstall::MarkerFile;
use crate::install::preinstall::join_paths;
use crate::install::root_pool;

const ROOT_DATASET: &str = "rpool/ROOT/pve-1";

/// An import reads the labels of all disks, and an export waits for all writes.
const POOL_COMMAND_TIMEOUT: Duration = Duration::from_mins(10);

/// Without ZFS's module, Proxmox's installer would fail after the disks are cleared.
pub(super) fn ensure_module_loads(system: &System) -> Result<()> {
    system
        .runner
        .run(&Command::new("modprobe").arg("zfs"))
        .context("this installer cannot load ZFS, so nothing was written")?;
    Ok(())
}

/// Runs `finish_root` while the pool on `disks` is mounted on `target`, and then marks the pool.
pub(super) fn finish(
    system: &System,
    disks: &[Disk],
    target: &Path,
    finish_root: impl FnOnce() -> Result<MarkerFile>,
) -> Result<MarkerFile> {
    let guid = root_pool::common_guid(disks)
        .ok_or_else(|| incomplete(&format!("no pool {ROOT_POOL} covers {}", join_paths(disks))))?;

    // The installer goes on if its own export fails. Usually there is nothing left to export.
    let export = zpool(&["export", ROOT_POOL]);
    system.runner.output(&export)?;
    // With another root, the pool is not recorded in a cache file.
    system.runner.run(&zpool(&[
        "import",
        "-N",
        "-R",
        &target.to_string_lossy(),
        guid,
    ]))?;

    let result = finish_imported(system, finish_root);
    let exported = system.runner.run(&export);
    let marker = result?;
    exported?;
    Ok(marker)
}

fn finish_imported(
    system: &System,
    finish_root: impl FnOnce() -> Result<MarkerFile>,
) -> Result<MarkerFile> {
    // The installer sets `bootfs` last, after it has turned synchronous writes back on.
    let list = zpool(&["list", "-H", "-o", "health,bootfs", ROOT_POOL]);
    let output = system.runner.run(&list)?.stdout;
    let state: Vec<&str> = output.split_whitespace().collect();
    if state != ["ONLINE", ROOT_DATASET] {
        return Err(incomplete(&format!(
            "the health and bootfs of {ROOT_POOL} are {state:?}, not ONLINE and {ROOT_DATASET}"
        )));
    }

    // The second dataset would later hide what was written to its mount point.
    for dataset in [ROOT_DATASET, LOCAL_STORAGE_DATASET] {
        system
            .runner
            .run(&Command::new("zfs").args(["mount", dataset]))?;
    }
    let marker = finish_root()?;

    // A comment has at most 32 characters, and the marker's name has 31.
    let comment = format!("comment={}", marker.name);
    system.runner.run(&zpool(&["set", &comment, ROOT_POOL]))?;
    Ok(marker)
}

fn zpool(args: &[&str]) -> Command {
    Command::new("zpool")
        .args(args.iter().copied())
        .timeout(POOL_COMMAND_TIMEOUT)
}

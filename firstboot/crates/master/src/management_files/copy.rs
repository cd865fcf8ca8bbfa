//! Copies the Master's two files between nodes with rsync over ssh. Files are compared by checksum,
//! and a dry run afterwards verifies the copy.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::remote::rsync_shell;
use cias_host::runner::Command;
use cias_host::system::System;

use super::{INVENTORY_FILES, LOCAL_INVENTORY_DIR};

/// How long one copy may take: two files of some kilobytes.
const RSYNC_TIMEOUT: Duration = Duration::from_mins(1);

/// The exit code of rsync for files that it could not transfer.
const PARTIAL_TRANSFER: i32 = 23;

/// The direction of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyDirection {
    To(Ipv4Addr),
    From(Ipv4Addr),
}

/// The names of the files that differ.
pub(crate) fn differing_files(system: &System, direction: CopyDirection) -> Result<Vec<String>> {
    rsync(system, direction, true)
}

/// Copies the files that differ, and returns their names.
pub(crate) fn copy_files(system: &System, direction: CopyDirection) -> Result<Vec<String>> {
    let copied = rsync(system, direction, false)?;
    if !copied.is_empty() {
        let still_differing = differing_files(system, direction)?;
        ensure!(
            still_differing.is_empty(),
            "{}: it differs from what was copied",
            still_differing.join(", ")
        );
    }
    Ok(copied)
}

fn rsync(system: &System, direction: CopyDirection, is_dry_run: bool) -> Result<Vec<String>> {
    let local_dir = system.root.path(LOCAL_INVENTORY_DIR).display().to_string();
    let (source_dir, target_dir) = match direction {
        CopyDirection::To(address) => (local_dir, format!("root@{address}:{LOCAL_INVENTORY_DIR}/")),
        CopyDirection::From(address) => (
            format!("root@{address}:{LOCAL_INVENTORY_DIR}"),
            format!("{local_dir}/"),
        ),
    };

    let (CopyDirection::To(address) | CopyDirection::From(address)) = direction;

    let mut command = Command::new("rsync").args(["-a", "--checksum", "--itemize-changes"]);
    if is_dry_run {
        command = command.arg("--dry-run");
    }
    let command = command
        .args(["-e", &rsync_shell(&system.root, address)])
        .args(
            INVENTORY_FILES
                .iter()
                .map(|name| format!("{source_dir}/{name}")),
        )
        .arg(&target_dir)
        .env("HOME", "/root")
        .timeout(RSYNC_TIMEOUT);
    let context = || format!("copying {LOCAL_INVENTORY_DIR} to {target_dir}");
    let output = system.runner.output(&command).with_context(context)?;

    // A founder writes the files at the end of its setup, and then sends them to the other nodes.
    let is_not_written_yet = matches!(direction, CopyDirection::From(_))
        && output.code == PARTIAL_TRANSFER
        && output.stderr.contains("No such file or directory");
    ensure!(
        output.code == 0 || is_not_written_yet,
        "{}: rsync ended with exit code {}: {}",
        context(),
        output.code,
        output.stderr_summary()
    );

    // rsync prints `<f.st...... NAME` for each file that is copied. Version 3.2 also prints
    // `created directory PATH`.
    let names = output
        .stdout
        .lines()
        .filter(|line| !line.starts_with("created directory "))
        .filter_map(|line| line.split_whitespace().last());
    Ok(names.map(str::to_owned).collect())
}

//! Founding the file system: which node may do it, and how the cluster knows that it was begun.
//!
//! Before the first, empty metadata is made, this node writes a note to its own disk and then a record to
//! `/etc/pve`. If both agree, the power failed here during the founding. A record without the same note means
//! that there is metadata somewhere.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;

use super::conf::DataDisk;
use super::decide::Known;
use super::steps::data_disks;
use super::{DATA, metadata};
use crate::cluster::members::{self, Members};
use crate::cluster::{self, disk};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::disks;
use crate::site::NodeAddress;

/// This node's note of a founding that is not complete.
pub const BEGUN: &str = "/var/lib/cias/moosefs-begun";

/// How long another node may take to answer.
const ASK: Duration = Duration::from_secs(30);

/// The path of the cluster's record.
pub fn record() -> String {
    format!("{}/moosefs-founded", cluster::FOLDER)
}

/// Collects what is known about metadata. Other nodes are asked only if this one has none to start from.
pub fn look(system: &System, me: &NodeAddress) -> Result<Known> {
    let root = &system.root;
    let names = metadata::names(root, DATA)?;
    let known = Known {
        ended: metadata::version_of(root, metadata::ENDED)?,
        running: metadata::version_of(root, metadata::RUNNING)?,
        here: metadata::known(names.iter().map(String::as_str))
            .into_iter()
            .map(str::to_owned)
            .collect(),
        ..Known::default()
    };
    let is_enough = if known.ended.is_some() {
        known.ended
    } else {
        known.running
    };
    if metadata::is_a_base(is_enough) {
        return Ok(known);
    }
    if !members::is_mounted(root) {
        return Err(Class::TryLater.error(
            "the cluster's file system is not mounted at /etc/pve, so that nobody knows whether there is metadata: `service pve-cluster status` tells why",
        ));
    }
    let (readable, broken): (Vec<_>, Vec<_>) = data_disks(system)?
        .into_iter()
        .partition(DataDisk::is_usable);
    // A disk with errors may not be mounted, so that those in fstab count too.
    let listed = disks::points(root)?.into_iter();
    let unreadable = broken.into_iter().map(|disk| disk.point).chain(listed);
    let unreadable: BTreeSet<String> = unreadable
        .filter(|point| readable.iter().all(|disk| disk.point != *point))
        .collect();
    let mut known = Known {
        record: note(root, &record())?,
        begun: note(root, BEGUN)?,
        chunks: chunks(system, readable)?,
        unreadable: unreadable.into_iter().collect(),
        ..known
    };
    let nodes = Members::read(root)?.unwrap_or_default().nodes;
    // Shortly after a restart the cluster's file system lists no nodes.
    if !nodes.contains_key(&me.name) {
        return Err(Class::TryLater.error(format!(
            "{}: found {} not among the nodes, wanted to know all that may have metadata: `pvecm status` tells why",
            members::FILE,
            me.name
        )));
    }
    for (name, node) in nodes {
        if name == me.name {
            continue;
        }
        match node
            .ip
            .map(|address| ask(system, &address.to_string()))
            .transpose()?
            .flatten()
        {
            None => known.silent.push(name),
            Some(true) => known.elsewhere.push(name),
            Some(false) => {}
        }
    }
    Ok(known)
}

/// The text of a note; nothing if there is none.
fn note(root: &Sysroot, path: &str) -> Result<Option<String>> {
    let text = metadata::found(path, std::fs::read_to_string(root.path(path)))?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// Those of `disks` that have chunks. This site's data disks keep theirs when the system disk is installed
/// anew.
fn chunks(system: &System, disks: Vec<DataDisk>) -> Result<Vec<String>> {
    let holds = |point: &str| -> Result<bool> {
        // The chunkserver makes 256 folders, 00 to FF, before it has any chunk.
        for folder in metadata::names(&system.root, point)?
            .iter()
            .filter(|folder| folder.len() == 2)
        {
            let names = metadata::names(&system.root, &format!("{point}/{folder}"))?;
            if names.iter().any(|name| name.starts_with("chunk_")) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let mut found = Vec::new();
    for disk in disks {
        if holds(&disk.point)? {
            found.push(disk.point);
        }
    }
    Ok(found)
}

/// Does the node at `address` have metadata? Nothing if it does not answer.
fn ask(system: &System, address: &str) -> Result<Option<bool>> {
    let call = Command::new("ssh")
        .args(["-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"])
        .args([&format!("root@{address}"), "LC_ALL=C", "ls", DATA])
        .env("HOME", "/root")
        .limit(ASK);
    let output = match system.runner.output(&call) {
        Ok(output) => output,
        Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
        Err(_) => return Ok(None),
    };
    // `ls` exits with 2 for a missing and for an unreadable folder, ssh with 255 if it cannot connect.
    Ok(match output.code {
        0 => Some(!metadata::known(output.stdout.lines()).is_empty()),
        2 if output.stderr.contains("No such file or directory") => Some(false),
        _ => None,
    })
}

/// Writes this node's note, then the cluster's record. Both are synced when this returns.
pub fn begin(root: &Sysroot, me: &NodeAddress) -> Result<()> {
    let record = record();
    let begun = note(root, BEGUN)?.filter(|text| !text.is_empty());
    let text = begun.unwrap_or_else(|| {
        let at = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| time.as_secs());
        format!(
            "by {} with {} at {at}, number {:016x}",
            me.name,
            me.address,
            fastrand::u64(..)
        )
    });
    files::write_if_changed(&root.path(BEGUN), format!("{text}\n"), 0o644)?;
    if note(root, &record)?.as_deref() != Some(&text) {
        files::write_shared(&root.path(&record), format!("{text}\n"))?;
    }
    // Also if the record was there already: the run that wrote it may have ended before its sync.
    disk::sync(root)
}

/// Completes the founding. The file system's first changes must be on the disk by then.
pub fn end(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(BEGUN))
}

//! Creating the file system: the evidence that decides whether that is safe, and the record that it
//! was begun.
//!
//! Before the first, empty metadata is written, this node writes a marker to its own disk and then
//! a record to `/etc/pve`. If both exist and agree, this node lost power during the creation. A
//! record without a matching marker means that there is metadata somewhere.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::cluster::durability;
use cias_platform::cluster::members::{self, Members};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::MOOSEFS_CREATED;
use cias_site::NodeIdentity;

use super::daemon::MfsDaemon;
use super::data_disks::{mounted_data_disks, other_mount_points};
use super::decide::MetadataEvidence;
use super::{MFS_DATA_DIR, metadata};
use crate::disks;
use crate::recovery::chunks::ID_FILE;

/// This node's marker of a creation that it has not completed.
pub const CREATION_MARKER: &str = "/var/lib/cias/moosefs-begun";

/// How long another node may take to answer.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Collects every sign of existing metadata. Other nodes are asked only if this one has no usable
/// metadata of its own.
pub(crate) fn collect_evidence(
    system: &System,
    identity: &NodeIdentity,
) -> Result<MetadataEvidence> {
    let root = &system.root;
    let mut evidence = MetadataEvidence {
        local_files: metadata::local_files(root)?,
        saved_version: metadata::file_version(root, metadata::SAVED_FILE)?,
        running_version: metadata::file_version(root, metadata::RUNNING_FILE)?,
        ..MetadataEvidence::default()
    };
    if metadata::is_restorable(evidence.saved_version.or(evidence.running_version)) {
        return Ok(evidence);
    }

    if !pmxcfs::is_mounted(root) {
        return Err(ErrorClass::TryLater.error(format!(
            "the cluster's file system is not mounted at /etc/pve, so that nobody knows whether \
             there is metadata: {} shows why",
            cias_platform::init::command_advice(root, "pve-cluster", "status")
        )));
    }

    let mounted = mounted_data_disks(system)?;
    // A disk with errors may have failed to mount, so the disks in fstab count too.
    let mut unreadable = BTreeSet::from_iter(disks::data_mount_points(root)?);
    let others = other_mount_points(system)?;
    unreadable.retain(|point| !others.contains(point));

    evidence.cluster_record = read_marker(root, MOOSEFS_CREATED)?;
    evidence.local_marker = read_marker(root, CREATION_MARKER)?;
    for disk in mounted {
        if !disk.is_usable() {
            unreadable.insert(disk.mount_point);
            continue;
        }
        unreadable.remove(&disk.mount_point);
        // A site's data disks keep their chunks when the system is reinstalled.
        if has_chunks(root, &disk.mount_point)? {
            evidence.disks_with_chunks.push(disk.mount_point);
        }
    }
    evidence.unreadable_disks = unreadable.into_iter().collect();

    add_other_nodes(system, identity, &mut evidence)?;
    Ok(evidence)
}

/// Asks every other node whether it has metadata, and adds the answers to `evidence`.
fn add_other_nodes(
    system: &System,
    identity: &NodeIdentity,
    evidence: &mut MetadataEvidence,
) -> Result<()> {
    let nodes = Members::read(&system.root)?.unwrap_or_default().nodes;
    // Shortly after a restart the cluster's file system lists no nodes.
    if !nodes.contains_key(&identity.name) {
        return Err(ErrorClass::TryLater.error(format!(
            "{} does not list {} yet, so it is unknown which nodes may have metadata: \
             `pvecm status` shows why",
            pmxcfs::MEMBERS_FILE,
            identity.name
        )));
    }

    for (name, node) in nodes {
        if name == identity.name {
            continue;
        }
        let has_metadata = match node.ip {
            Some(address) => peer_has_metadata(system, address)?,
            None => None,
        };
        match has_metadata {
            None => evidence.unreachable_nodes.push(name),
            Some(true) => evidence.nodes_with_metadata.push(name),
            Some(false) => {}
        }
    }
    Ok(())
}

/// The text of the marker or record at `path`, if it exists.
fn read_marker(root: &Sysroot, path: &str) -> Result<Option<String>> {
    let text = metadata::none_if_missing(path, std::fs::read_to_string(root.path(path)))?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// Whether the cluster has no file system yet, or `None` if that cannot be read.
pub(super) fn is_still_to_begin(root: &Sysroot) -> Option<bool> {
    if !pmxcfs::is_mounted(root) {
        return None;
    }
    if root.path(MOOSEFS_CREATED).try_exists().ok()? {
        return Some(false);
    }
    Some(metadata::local_files(root).ok()?.is_empty())
}

/// Whether this node is creating the file system, and its disks are known to hold no data.
pub(crate) fn is_unfinished_and_empty(system: &System) -> Result<bool> {
    if !system.root.try_exists(CREATION_MARKER)? {
        return Ok(false);
    }
    for disk in mounted_data_disks(system)? {
        if !disk.is_usable() || has_data_chunks(&system.root, &disk.mount_point)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes the chunkserver forget the file system of an interrupted creation, because it would refuse
/// the next one. If any disk has data, it must go on refusing.
pub(crate) fn release_chunkserver(system: &System) -> Result<()> {
    let root = &system.root;
    let server_id = format!("{MFS_DATA_DIR}/chunkserverid.mfs");
    if !root.try_exists(&server_id)? || !is_unfinished_and_empty(system)? {
        return Ok(());
    }

    let was_running = MfsDaemon::Chunkserver.is_running(system.runner)?;
    if was_running {
        MfsDaemon::Chunkserver.stop(system)?;
    }
    for disk in mounted_data_disks(system)? {
        files::remove(&root.path(&disk.mount_point).join(ID_FILE))?;
    }
    files::remove(&root.path(&server_id))?;
    if was_running {
        MfsDaemon::Chunkserver.start(system)?;
    }
    Ok(())
}

pub fn has_chunks(root: &Sysroot, mount_point: &str) -> Result<bool> {
    has_chunk_where(root, mount_point, |_| true)
}

/// Like [`has_chunks`], without the chunks that write probes have left.
pub fn has_data_chunks(root: &Sysroot, mount_point: &str) -> Result<bool> {
    has_chunk_where(root, mount_point, |path| {
        !super::write_probe::is_probe_chunk(&root.path(path))
    })
}

fn has_chunk_where(
    root: &Sysroot,
    mount_point: &str,
    counts: impl Fn(&str) -> bool,
) -> Result<bool> {
    // The chunkserver creates 256 directories, 00 to FF, before it has any chunk.
    let directories = metadata::list_directory(root, mount_point)?;
    for directory in directories.iter().filter(|name| name.len() == 2) {
        let names = metadata::list_directory(root, &format!("{mount_point}/{directory}"))?;
        if names.iter().any(|name| {
            name.starts_with("chunk_") && counts(&format!("{mount_point}/{directory}/{name}"))
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the node at `address` has metadata, or `None` if it gives no clear answer.
fn peer_has_metadata(system: &System, address: Ipv4Addr) -> Result<Option<bool>> {
    let command = Command::new("ssh")
        .args(["-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"])
        .args(members::ssh_arguments(&system.root, address))
        .args([&format!("root@{address}"), "LC_ALL=C", "ls", MFS_DATA_DIR])
        .env("HOME", "/root")
        .timeout(PEER_QUERY_TIMEOUT);
    let output = match system.runner.output(&command) {
        Ok(output) => output,
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => {
            log::warn!("MooseFS: cannot ask {address} for metadata: {error:#}");
            return Ok(None);
        }
    };

    // `ls` exits with 2 for both a missing and an unreadable directory; ssh with 255 if it cannot
    // connect.
    Ok(match output.code {
        0 => Some(!metadata::metadata_files(output.stdout.lines()).is_empty()),
        2 if output.stderr.contains("No such file or directory") => Some(false),
        _ => None,
    })
}

/// Writes this node's marker, then the cluster's record. Both are on disk when this returns.
pub fn record_start(root: &Sysroot, identity: &NodeIdentity) -> Result<()> {
    let existing_marker = read_marker(root, CREATION_MARKER)?.filter(|text| !text.is_empty());
    let text = existing_marker.unwrap_or_else(|| {
        let now = clock::unix_now();
        format!(
            "by {} with {} at {now}, number {:016x}",
            identity.name,
            identity.address,
            fastrand::u64(..)
        )
    });

    files::write_if_changed(&root.path(CREATION_MARKER), format!("{text}\n"), 0o644)?;
    if read_marker(root, MOOSEFS_CREATED)?.as_deref() != Some(&text) {
        pmxcfs::write_shared(&root.path(MOOSEFS_CREATED), format!("{text}\n"))?;
    }

    // Sync even if the record existed: the run that wrote it may have died before its own sync.
    durability::sync_pmxcfs(root)
}

/// Marks the creation as complete. The file system's first changes must be on disk by then.
pub fn record_completion(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(CREATION_MARKER))
}

//! Makes writes to `/etc/pve` durable on this node's disk.
//!
//! A write below `/etc/pve` is not on the disk when it returns: `SQLite` keeps it in a write-ahead
//! log that nobody syncs, and a site-wide power cut can undo up to half a minute (docs/dev/facts.md
//! 15). So [`sync_pmxcfs`] must be called before anything relies on such a write: before an
//! identity is handed out, or before this node deletes its own copy.

use std::fs::File;
use std::io::{Error, ErrorKind};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_host::{failpoint, files};

use super::database::{DATABASE_FILE, DATABASE_WAL, membership_paths};

/// Syncs all that was written below `/etc/pve` so far to this node's disk.
pub fn sync_pmxcfs(root: &Sysroot) -> Result<()> {
    failpoint::hit("sync /etc/pve before");

    // SQLite syncs both files at a checkpoint, so a write-ahead log that is gone has left nothing
    // unsynced.
    let synced = match sync_file(root, DATABASE_WAL) {
        Err(error) if error.kind() == ErrorKind::NotFound => sync_file(root, DATABASE_FILE),
        other => other,
    };
    synced.with_context(|| {
        format!("syncing {DATABASE_FILE}, so that a power cut does not take back what was written below /etc/pve")
    })?;
    files::sync_parent_dir(&root.path(DATABASE_FILE))?;

    failpoint::hit("sync /etc/pve after");
    Ok(())
}

/// Like [`sync_pmxcfs`], and also syncs everything else that makes this node a member, which
/// `pvecm` copies without a sync.
pub fn sync_membership(root: &Sysroot) -> Result<()> {
    for path in membership_paths(root) {
        files::sync(&root.path(path))?;
    }
    sync_pmxcfs(root)
}

fn sync_file(root: &Sysroot, path: &str) -> Result<(), Error> {
    files::sync_file(&File::open(root.path(path))?)
}

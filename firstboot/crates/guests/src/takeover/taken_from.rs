//! The nodes from which this node, as Master, has taken guests.
//!
//! The list is on this node's own disk, so that it can be read without `/etc/pve`. A node that is
//! in no member's list still owns all its guests, and may thaw them although Proxmox VE has no
//! quorum.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

const TAKEN_FROM_DIRECTORY: &str = "/var/lib/cias/taken-from";

/// Adds a node. This must succeed before any guest is taken from it.
pub fn record(root: &Sysroot, node: &str) -> Result<()> {
    files::create_dir(&root.path(TAKEN_FROM_DIRECTORY), 0o755)?;
    files::write_if_changed(&root.path(&marker(node)), "", 0o644)?;
    Ok(())
}

pub fn contains(root: &Sysroot, node: &str) -> Result<bool> {
    root.try_exists(&marker(node))
}

/// Removes each node that `has_caught_up`, which means that it runs only its own guests again.
pub fn forget(root: &Sysroot, has_caught_up: impl Fn(&str) -> bool) -> Result<()> {
    for node in root.list_dir(TAKEN_FROM_DIRECTORY) {
        if has_caught_up(&node) {
            files::remove(&root.path(&marker(&node)))?;
        }
    }
    Ok(())
}

fn marker(node: &str) -> String {
    format!("{TAKEN_FROM_DIRECTORY}/{node}")
}

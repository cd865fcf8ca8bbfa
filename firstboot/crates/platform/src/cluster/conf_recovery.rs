//! Recovers from an interrupted edit of the cluster's configuration.
//!
//! On Proxmox VE 3.2, `pvecm` adds and removes nodes with `ccs_tool`, which renames the old file
//! away and then the new one into its place. If that is interrupted in between, there is no such
//! file. A node that boots then has a cluster file system of its own, writable without quorum, and
//! no cluster (docs/dev/facts.md 16).

use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;

use super::members::Members;
use super::{conf, stack};
use crate::{init, pmxcfs};

/// How long to wait for an edit that is still under way, which takes much less.
pub const EDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Is the shared configuration missing, while the leftovers of an edit exist?
pub fn is_conf_missing(root: &Sysroot) -> bool {
    pmxcfs::is_mounted(root)
        && !root.exists(super::of(root).shared_conf)
        && !edit_leftovers(root).is_empty()
}

fn edit_leftovers(root: &Sysroot) -> Vec<&'static str> {
    let mut leftovers = super::of(root).interrupted_edit_files.to_vec();
    leftovers.retain(|path| root.exists(path));
    leftovers
}

/// In a cluster with quorum: restores the file from this node's copy, before a node boots without
/// it.
pub fn restore_conf_with_quorum(system: &System) -> Result<()> {
    let root = &system.root;
    let is_intact = Wait::new(system.runner, EDIT_TIMEOUT).until(|| Ok(!is_conf_missing(root)))?;
    let shared = super::of(root).shared_conf;
    if is_intact || root.try_exists(shared)? {
        return Ok(());
    }

    let local = super::of(root).local_conf;
    let text = root.read_text(local)?;

    // A copy without this node would take it out of the cluster.
    let name = Members::read(root)?.unwrap_or_default().own_name;
    if !super::of(root).driver.parse_conf(&text).has_node(&name) {
        return Err(ErrorClass::Refused.error(format!(
            "{local} does not list the node {name}, so {shared} cannot be restored from it: \
             rewrite the file by hand, with the nodes that `pvecm nodes` shows"
        )));
    }

    pmxcfs::write_text(root, shared, &text)?;
    log::warn!(
        "{shared} was missing, because a `pvecm addnode` or `pvecm delnode` was cut off, and is there again as it was before: repeat that \
         command; a node that joins does so itself"
    );
    Ok(())
}

/// On a node that booted without the file: restores it from a copy that lists only this node. If
/// there are other nodes, this one's files may be older than theirs, and would replace them when
/// they meet.
pub fn restore_conf_on_lone_node(system: &System) -> Result<()> {
    let root = &system.root;
    let shared = super::of(root).shared_conf;
    let local = super::of(root).local_conf;
    let leftovers = edit_leftovers(root);
    let name = Members::read(root)?.unwrap_or_default().own_name;

    let source = std::iter::once(&local)
        .chain(&leftovers)
        .find(|path| conf::read(root, path).node_names() == [name.as_str()]);
    let Some(source) = source else {
        return Err(ErrorClass::Refused.error(format!(
            "{shared} is missing, and only {} is left: `pvecm addnode` or `pvecm delnode` was \
             cut off, and this node stands alone with files that may be older than the others'; \
             if `pvecm status` on another node shows quorum, stop pve-cluster here, remove \
             /var/lib/pve-cluster/config.db*, and start it again, which takes over the others' \
             files; if none does, run `cp {local} {shared}` and {} on the Master, then on each \
             other node",
            leftovers.first().unwrap_or(&local),
            init::command_advice(root, stack::PMXCFS_SERVICE, "restart")
        )));
    };

    log::info!(
        "{shared} is missing, because an edit of it was cut off, and is put back from {source}"
    );
    pmxcfs::write_text(root, shared, &root.read_text(source)?)?;
    stack::restart_pmxcfs(system)
}

//! Recovers from an interrupted edit of `/etc/pve/cluster.conf`.
//!
//! `pvecm` adds and removes nodes with `ccs_tool`, which renames the old file away and then the new
//! one into its place. If that is interrupted in between, there is no such file. A node that boots
//! then has a cluster file system of its own, writable without quorum, and no cluster
//! (docs/facts.md 16).

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;

use super::conf::{self, LOCAL_COPY};
use super::members::Members;
use super::stack;
use crate::pmxcfs::{self, CLUSTER_CONF, CLUSTER_CONF_OLD, CLUSTER_CONF_TMP};

/// How long to wait for an edit that is still under way, which takes much less.
pub const EDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Is `cluster.conf` missing, while the leftovers of an edit exist?
pub fn is_conf_missing(root: &Sysroot) -> bool {
    pmxcfs::is_mounted(root)
        && !root.exists(CLUSTER_CONF)
        && (root.exists(CLUSTER_CONF_OLD) || root.exists(CLUSTER_CONF_TMP))
}

/// In a cluster with quorum: restores the file from this node's copy, before a node boots without
/// it.
pub fn restore_conf_with_quorum(system: &System) -> Result<()> {
    let root = &system.root;
    let is_intact = Wait::new(system.runner, EDIT_TIMEOUT).until(|| Ok(!is_conf_missing(root)))?;
    if is_intact {
        return Ok(());
    }

    let text = root.read_text(LOCAL_COPY)?;
    require_this_node(root, &text)?;
    pmxcfs::write_shared(&root.path(CLUSTER_CONF), files::encode_lossless(&text))?;
    log::warn!(
        "{CLUSTER_CONF} was missing, because a `pvecm addnode` or `pvecm delnode` was cut off, and is there again as it was before: repeat that \
         command; a node that joins does so itself"
    );
    Ok(())
}

/// On a node that booted without the file: restores it from a copy that lists only this node. If
/// there are other nodes, this one's files may be older than theirs, and would replace them when
/// they meet.
pub fn restore_conf_on_lone_node(system: &System) -> Result<()> {
    let root = &system.root;
    let name = Members::read(root)?.unwrap_or_default().own_name;
    let lists_only_this_node = |path: &&str| {
        conf::parse_node_names(&root.read_trimmed(path).unwrap_or_default()) == [name.as_str()]
    };
    let Some(source) = [LOCAL_COPY, CLUSTER_CONF_OLD, CLUSTER_CONF_TMP]
        .into_iter()
        .find(lists_only_this_node)
    else {
        return Err(ErrorClass::Refused.error(format!(
            "{CLUSTER_CONF}: found none beside {}, wanted the cluster's list of nodes: `pvecm addnode` or `pvecm delnode` was cut off, and this node stands \
             alone with files that may be older than the others'; if `pvecm status` on another node shows quorum, stop pve-cluster here, remove \
             /var/lib/pve-cluster/config.db*, and start it again, which takes over the others' files; if none does, run `cp {LOCAL_COPY} {CLUSTER_CONF}` and \
             `service pve-cluster restart` on the Master, then on each other node",
            if root.exists(CLUSTER_CONF_OLD) { CLUSTER_CONF_OLD } else { CLUSTER_CONF_TMP }
        )));
    };

    log::info!(
        "{CLUSTER_CONF} is missing, because an edit of it was cut off, and is put back from {source}"
    );
    pmxcfs::write_shared(
        &root.path(CLUSTER_CONF),
        files::encode_lossless(&root.read_text(source)?),
    )?;
    stack::restart_pmxcfs(system)
}

/// A copy without this node would take it out of the cluster.
fn require_this_node(root: &Sysroot, text: &str) -> Result<()> {
    let name = Members::read(root)?.unwrap_or_default().own_name;
    if conf::parse_node_names(text).contains(&name) {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "{LOCAL_COPY}: found no node {name}, wanted the cluster's list of nodes, from which {CLUSTER_CONF} could be put back: `pvecm nodes` shows who is in the \
         cluster, and a person rewrites the file"
    )))
}

//! The cluster has one site file: that of its nodes, the Master's first. A server that has just
//! joined, and a node that was off during `cias site apply`, are *behind* until they have fetched it.
//!
//! `/etc/pve` holds no copy of the file, because an edit by hand would outdate it.

pub mod changes;
pub mod fetch;
pub mod logins;
pub mod merge;
pub mod pending_network;

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::Members;
use cias_platform::pmxcfs;
use cias_site::{Site, former_defaults, installed};

use crate::last_cluster::{self, MEMBER_OF_FILE};

/// Each node's file before the last change.
pub const PREVIOUS_SITE_FILE: &str = "/etc/cias/site.toml.before";

/// Exists from before a server's join until it has the cluster's file.
const NEWCOMER_MARKER: &str = "/var/lib/cias/site-file-unconfirmed";

/// How long a booting node may take to find a cluster that is running.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(20);

/// Marks a server that is about to join. Does nothing on a member.
pub fn mark_newcomer(root: &Sysroot) -> Result<()> {
    if !root.try_exists(MEMBER_OF_FILE)? {
        files::write_if_changed(&root.path(NEWCOMER_MARKER), "", 0o644)?;
    }
    Ok(())
}

/// Whether this server still has the file that it brought along.
pub fn is_newcomer(root: &Sysroot) -> Result<bool> {
    root.try_exists(NEWCOMER_MARKER)
}

/// Records whether the node `name` has missed `cias site apply`.
pub fn set_missed(root: &Sysroot, name: &str, is_missed: bool) -> Result<()> {
    let marker = root.path(&pmxcfs::cias::missed_site_file(name));
    match (has_missed(root, name)?, is_missed) {
        (false, true) => pmxcfs::write_shared(&marker, ""),
        (true, false) => files::remove(&marker),
        _ => Ok(()),
    }
}

fn has_missed(root: &Sysroot, name: &str) -> Result<bool> {
    root.try_exists(&pmxcfs::cias::missed_site_file(name))
}

/// Whether this node, `me`, must fetch the cluster's file.
pub fn is_behind(root: &Sysroot, me: &str) -> Result<bool> {
    Ok(is_newcomer(root)? || pmxcfs::is_mounted(root) && has_missed(root, me)?)
}

/// Like [`is_behind`], but also true for a member that gets no quorum: its `/etc/pve` cannot show
/// what it has missed.
pub fn may_be_behind(system: &System, me: &str) -> Result<bool> {
    let root = &system.root;
    if let Some(cluster) = last_cluster::read(root) {
        let has_quorum = || {
            matches!(Members::read(root), Ok(Some(members)) if members.is_quorate_in(&cluster))
                && liveness::is_writable(root)
        };
        if !liveness::wait_until(system.runner, QUORUM_TIMEOUT, has_quorum)? {
            return Ok(true);
        }
    }
    is_behind(root, me)
}

/// Records that this node, `me`, has the cluster's file.
pub fn confirm(root: &Sysroot, me: &str) -> Result<()> {
    set_missed(root, me, false)?;
    files::remove(&root.path(NEWCOMER_MARKER))
}

/// Parses `text` exactly as this node would load its site file.
pub fn parse(root: &Sysroot, text: &str) -> Result<Site> {
    files::create_dir(&root.path("/run/cias"), 0o755)?;
    let path = root.path(&format!("/run/cias/site-{}.toml", std::process::id()));

    files::write(&path, text, 0o600)?;
    let loaded = cias_site::load_on_node(&path);
    files::remove(&path)?;
    Ok(loaded?.site)
}

/// Makes `text` this node's site file, and keeps the old one. Returns whether they differ.
pub fn replace(root: &Sysroot, text: &str) -> Result<bool> {
    let path = root.path(installed::SITE_FILE);
    if files::has_content(&path, text, 0o600) {
        return Ok(false);
    }

    parse(root, text)?;
    files::copy(&path, &root.path(PREVIOUS_SITE_FILE))?;
    let has_changed = files::write_if_changed(&path, text, 0o600)?;
    // The upgrade's marker goes once the file means the same without it.
    if former_defaults::keep(text) == text {
        files::remove(&former_defaults::upgrade_marker(&path))?;
    }
    Ok(has_changed)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::join;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn only_a_member_with_quorum_knows_that_it_has_missed_nothing() {
        for (quorate, is_missed, wanted) in [(1, false, false), (1, true, true), (0, false, true)] {
            let tree = Tree::from_text("/run/cias/\n");
            let root = tree.root();
            join(tree.path(), "a", quorate, &[("a", 1), ("b", quorate)]);
            last_cluster::record(&root, &example_site().site.cluster_name).unwrap();
            set_missed(&root, "a", is_missed).unwrap();

            let found = may_be_behind(&Fake::default().on(root), "a").unwrap();
            assert_eq!(found, wanted, "{quorate} {is_missed}");
        }
    }
}

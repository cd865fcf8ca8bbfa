//! Tracks open mounts: those that were made while the storage was open, and so have no password.
//!
//! Such a mount would hang with its guests if the metadata server asked for a password. So each node
//! with one has a marker in [`OPEN_MOUNTS_DIR`], and no Master asks until the last marker is gone.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::{conf, liveness};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::OPEN_MOUNTS_DIR;
use cias_site::Site;

use super::config_file::{ConfigFile, GENERATED_HEADER};
use super::daemon::write_marker;
use super::mount_point::is_moosefs_mounted;
use super::password::{self, MountPassword};

/// Exists if this node got its password after it had mounted.
const PREDATES_PASSWORD_MARKER: &str = "/run/cias/mount-predates-password";

/// Call this before the node's password is written.
pub(super) fn remember_open_mount(root: &Sysroot) -> Result<()> {
    if !has_open_mount(root)? {
        return Ok(());
    }
    write_marker(root, PREDATES_PASSWORD_MARKER, "")
}

/// Call this while nothing is mounted.
pub(super) fn forget_open_mount(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(PREDATES_PASSWORD_MARKER))
}

/// Whether the storage has been closed since this node mounted it.
pub(super) fn predates_password(root: &Sysroot) -> bool {
    root.exists(PREDATES_PASSWORD_MARKER) && is_moosefs_mounted(root)
}

fn has_open_mount(root: &Sysroot) -> Result<bool> {
    // The marker is written before the password, so it must be read after it.
    Ok(is_moosefs_mounted(root)
        && (!MountPassword::Node.is_in_file(root)? || predates_password(root)))
}

fn cluster_marker(node: &str) -> String {
    format!("{OPEN_MOUNTS_DIR}/{node}")
}

/// Records that `node` may have an open mount, until it says otherwise.
pub fn mark(root: &Sysroot, node: &str) -> Result<()> {
    pmxcfs::write_shared(&root.path(&cluster_marker(node)), "")
}

/// Tells the cluster whether this node, `me`, has an open mount. Does nothing without quorum.
pub fn publish(root: &Sysroot, me: &str) -> Result<()> {
    if !liveness::is_writable(root) {
        return Ok(());
    }

    // A node without the password would make an open mount next.
    let has_password = MountPassword::Node.is_in_file(root)?;
    let is_open = has_open_mount(root)?;
    let is_marked = root.try_exists(&cluster_marker(me))?;
    let never_mounts = !root.exists(&ConfigFile::Exports.path());
    if is_open && !is_marked {
        mark(root, me)?;
    } else if !is_open && is_marked && (has_password || never_mounts) {
        files::remove(&root.path(&cluster_marker(me)))?;
    }
    Ok(())
}

/// The nodes that may have an open mount, or `None` if `/etc/pve` cannot tell.
pub fn marked_nodes(root: &Sysroot) -> Option<Vec<String>> {
    let mut marked = root.try_list_dir(OPEN_MOUNTS_DIR).ok()?;
    let configured = conf::configured_nodes(root).ok()?;
    marked.retain(|node| configured.contains(node));
    (!configured.is_empty() && liveness::is_writable(root)).then_some(marked)
}

/// Whether the exports that CIAS has written on this node ask for a password; `None` without any.
pub fn exports_ask_for_password(root: &Sysroot) -> Result<Option<bool>> {
    let text = files::read_editable(&root.path(&ConfigFile::Exports.path()))?;
    Ok(text
        .filter(|text| text.starts_with(GENERATED_HEADER))
        .map(|text| password::is_in_exports(&text)))
}

/// Whether the metadata server must ask for a password. While `/etc/pve` is unavailable, this node
/// keeps its current setting.
pub(super) fn is_password_required(root: &Sysroot, site: &Site) -> Result<bool> {
    if !site.moosefs.is_closed() || has_open_mount(root)? {
        return Ok(false);
    }
    match marked_nodes(root) {
        Some(nodes) => Ok(nodes.is_empty()),
        None => Ok(exports_ask_for_password(root)?.unwrap_or(true)),
    }
}

/// Whether the last open mount of closed storage has gone since the exports were written, or one has
/// turned up.
pub(super) fn are_exports_outdated(root: &Sysroot, site: &Site) -> Result<bool> {
    Ok(site.moosefs.is_closed()
        && exports_ask_for_password(root)? != Some(is_password_required(root, site)?))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn without_quorum_a_node_keeps_its_setting_unless_its_own_mount_is_open() {
        let site = example_with("[moosefs]\nclosed = true\n");
        let tree = Tree::from_text("/etc/\n");
        let root = tree.root();
        let is_required = || is_password_required(&root, &site).unwrap();
        assert!(is_required(), "on a new node");

        for (options, wanted) in [("rw", false), ("rw,password=x", true)] {
            let exports = format!("{GENERATED_HEADER}\n* / {options}\n");
            put(&root.path(&ConfigFile::Exports.path()), &exports);
            assert_eq!(is_required(), wanted, "{options}");
        }

        put(
            &root.path("/proc/mounts"),
            "mfs#m:9421 /mnt/mfs fuse rw 0 0\n",
        );
        assert!(!is_required());
        remember_open_mount(&root).unwrap();
        MountPassword::Node.update_file(&root, &site).unwrap();
        assert!(!is_required());
        forget_open_mount(&root).unwrap();
        assert!(is_required());
    }
}

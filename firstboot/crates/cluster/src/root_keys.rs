//! Keeps the keys that `pvecm` would lose. In a join it replaces root's `authorized_keys` by a link to
//! the cluster's file, and what was in the node's own database is gone (docs/dev/facts.md 16). Also
//! adds and removes the keys of the site.

use anyhow::Result;
use cias_host::files;
use cias_host::ssh_keys::{self, PublicKeyLine};
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;

use crate::peers::{self, NodeSshKeys};

pub const ROOT_AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys";

/// The copy of root's keys from before this node was in a cluster.
const BACKUP_FILE: &str = "/var/lib/cias/authorized_keys.before";

/// Backs up root's keys, unless an earlier try did: after that, the file holds more than the node's
/// own.
pub fn back_up(root: &Sysroot) -> Result<()> {
    if has_backup(root) {
        return Ok(());
    }

    let path = root.path(BACKUP_FILE);
    files::create_dir(files::parent_dir(&path), 0o755)?;
    let text = files::read_editable(&root.path(ROOT_AUTHORIZED_KEYS))?.unwrap_or_default();
    files::write(&path, files::encode_lossless(&text), 0o600)
}

pub(crate) fn has_backup(root: &Sysroot) -> bool {
    root.exists(BACKUP_FILE)
}

/// Adds the backed-up keys to the file that sshd reads now. The backup stays.
pub fn restore(root: &Sysroot) -> Result<()> {
    restore_except(root, &[])
}

/// Like [`restore`], but leaves out these `keys`.
pub(crate) fn restore_except(root: &Sysroot, keys: &[String]) -> Result<()> {
    let backup = files::read_editable(&root.path(BACKUP_FILE))?.unwrap_or_default();
    authorize(root, &without_keys(&backup, keys))
}

/// Whether `line` has one of `keys`, whatever their options and comments are.
pub(crate) fn is_one_of(line: &str, keys: &[String]) -> bool {
    let mut keys = keys.iter().filter_map(|key| PublicKeyLine::parse(key));
    PublicKeyLine::parse(line).is_some_and(|found| keys.any(|key| key.material == found.material))
}

fn without_keys(text: &str, keys: &[String]) -> String {
    text.split_inclusive('\n')
        .filter(|line| !is_one_of(line, keys))
        .collect()
}

/// The file that sshd reads now: the cluster's, or root's own.
fn active_file(root: &Sysroot) -> &'static str {
    let is_shared = pmxcfs::is_mounted(root)
        && std::fs::read_link(root.path(ROOT_AUTHORIZED_KEYS))
            .is_ok_and(|target| target.ends_with("priv/authorized_keys"));
    if is_shared {
        pmxcfs::AUTHORIZED_KEYS
    } else {
        ROOT_AUTHORIZED_KEYS
    }
}

/// The keys of `new` that are neither in `old` nor in root's file. So a key that the administrator
/// has deleted there, restricted or commented out stays that way.
pub fn missing_keys<'k>(root: &Sysroot, old: &[String], new: &'k [String]) -> Result<Vec<&'k str>> {
    let current = files::read_editable(&root.path(active_file(root)))?.unwrap_or_default();
    let known = current + &old.join("\n");
    let is_missing =
        |line: &&str| PublicKeyLine::parse(line).is_some_and(|key| !known.contains(key.material));
    Ok(new.iter().map(String::as_str).filter(is_missing).collect())
}

/// The keys with which the nodes log in to each other.
pub(crate) fn node_keys(root: &Sysroot) -> Result<Vec<String>> {
    let keys = peers::all(root)?.into_iter().filter_map(|peer| peer.keys);
    let keys = keys.chain(NodeSshKeys::read_local(root));
    Ok(keys.map(|keys| keys.root).collect())
}

/// The lines of root's file whose keys belong neither to the site nor to a node.
pub fn keys_outside_site(root: &Sysroot, site_keys: &[String]) -> Result<Vec<String>> {
    let known = [site_keys, &node_keys(root)?].concat();
    let current = files::read_editable(&root.path(active_file(root)))?.unwrap_or_default();
    let is_outside = |line: &&str| PublicKeyLine::parse(line).is_some() && !is_one_of(line, &known);
    Ok(current
        .lines()
        .filter(is_outside)
        .map(str::to_owned)
        .collect())
}

/// Names a key by its type and its end, which is usually its comment.
pub fn describe_key(line: &str) -> String {
    let Some(key) = PublicKeyLine::parse(line) else {
        return line.to_owned();
    };
    let end = key
        .material
        .get(key.material.len().saturating_sub(8)..)
        .unwrap_or_default();
    format!("{} ...{end} {}", key.kind, key.comment)
        .trim_end()
        .to_owned()
}

/// Adds `lines` to the file that sshd reads now.
pub(crate) fn authorize(root: &Sysroot, lines: &str) -> Result<()> {
    edit(root, active_file(root), |text| {
        ssh_keys::merge_authorized_keys(text, lines)
    })
}

/// Removes `keys` from the cluster's file, and from root's own if that has taken the link's place.
/// Proxmox VE merges the two when it starts.
pub(crate) fn revoke(root: &Sysroot, keys: &[String]) -> Result<()> {
    for file in [pmxcfs::AUTHORIZED_KEYS, active_file(root)] {
        edit(root, file, |text| without_keys(text, keys))?;
    }
    // While pmxcfs is down, the cluster's file looks empty.
    pmxcfs::require_mounted(root)
}

fn edit(root: &Sysroot, file: &str, change: impl Fn(&str) -> String) -> Result<()> {
    let path = root.path(file);
    let current = files::read_editable(&path)?.unwrap_or_default();
    let text = change(&current);
    if text == current {
        return Ok(());
    }

    let bytes = files::encode_lossless(&text);
    if file == pmxcfs::AUTHORIZED_KEYS {
        pmxcfs::write_shared(&path, bytes)
    } else {
        files::write(&path, bytes, 0o600)
    }
}

/// Deletes the backup once the keys are restored, so that a key that is removed later stays
/// removed.
pub fn remove_backup(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(BACKUP_FILE))
}

/// Puts the key of this node, `name`, back into the cluster's `authorized_keys` if it is missing.
///
/// At each start, Proxmox VE rewrites that file without a lock, so nodes that boot together can drop
/// each other's keys. Proxmox VE itself would add the key again only at this node's next start.
///
/// `last_seen` carries the file's text from one call to the next. The file is only changed once it
/// is at rest, because an editor that saves it empties it first.
pub(crate) fn keep_node_authorized(
    root: &Sysroot,
    name: &str,
    keys: &NodeSshKeys,
    last_seen: &mut Option<String>,
) -> Result<()> {
    let text = pmxcfs::read_or_empty(root, pmxcfs::AUTHORIZED_KEYS)?;
    let is_at_rest = last_seen.as_ref() == Some(&text);
    *last_seen = Some(text.clone());
    if !is_at_rest || text.contains(&keys.root) {
        return Ok(());
    }

    let text = ssh_keys::merge_authorized_keys(&text, &format!("{} root@{name}", keys.root));
    let path = root.path(pmxcfs::AUTHORIZED_KEYS);
    pmxcfs::write_shared(&path, files::encode_lossless(&text))?;
    log::warn!(
        "{} had lost this node's key, which is back now: check that your own keys are still there",
        pmxcfs::AUTHORIZED_KEYS
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_lost_key_of_the_node_comes_back_and_an_edited_line_stays() {
        let keys = NodeSshKeys {
            root: "ssh-rsa OWN".to_owned(),
            host: Vec::new(),
        };
        for (before, added) in [
            ("", "ssh-rsa OWN root@a\n"),
            ("ssh-rsa B root@a", "\nssh-rsa OWN root@a\n"),
            ("from=\"10.0.0.1\" ssh-rsa OWN root@a\n", ""),
            ("# ssh-rsa OWN root@a\n", ""),
        ] {
            let tree =
                Tree::from_text("/etc/pve/local -> nodes/a\n/etc/pve/priv/authorized_keys = x\n");
            let root = tree.root();
            let path = root.path(pmxcfs::AUTHORIZED_KEYS);
            std::fs::write(&path, before).unwrap();

            let mut last_seen = Some("an earlier text".to_owned());
            keep_node_authorized(&root, "a", &keys, &mut last_seen).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), before);

            keep_node_authorized(&root, "a", &keys, &mut last_seen).unwrap();
            assert_eq!(
                std::fs::read_to_string(path).unwrap(),
                format!("{before}{added}")
            );
        }
    }

    #[test]
    fn a_key_that_was_deleted_restricted_or_commented_out_is_not_missing() {
        let tree = Tree::from_text("/root/.ssh/authorized_keys = no-pty ssh-rsa LIMITED\n");
        let root = tree.root();
        authorize(&root, "# ssh-rsa OFF").unwrap();

        let old = ["ssh-rsa DELETED with another comment".to_owned()];
        let new = ["LIMITED", "OFF", "DELETED", "NEW"].map(|key| format!("ssh-rsa {key} a"));
        assert_eq!(missing_keys(&root, &old, &new).unwrap(), ["ssh-rsa NEW a"]);
    }

    #[test]
    fn only_keys_of_neither_the_site_nor_a_node_are_listed() {
        let tree = Tree::from_text("/root/.ssh/\n/var/lib/cias/\n");
        let root = tree.root();
        let peer = peers::ClusterPeer {
            name: "b".to_owned(),
            address: [10, 0, 0, 2].into(),
            keys: Some(NodeSshKeys {
                root: "ssh-rsa NODE".to_owned(),
                host: Vec::new(),
            }),
            in_maintenance: false,
        };
        peers::save(&root, &[peer]).unwrap();
        let keys = "ssh-rsa NODE root@b\nno-pty ssh-rsa SITE\n# ssh-rsa OFF\nssh-rsa OTHER root@b";
        authorize(&root, keys).unwrap();

        let found = keys_outside_site(&root, &["ssh-rsa SITE anna".to_owned()]).unwrap();
        assert_eq!(found, ["ssh-rsa OTHER root@b"]);
    }

    #[test]
    fn the_keys_of_before_are_put_back_into_the_cluster_or_the_node_and_only_once() {
        for link in ["", "/etc/pve/local -> nodes/a\n"] {
            let tree = Tree::from_text(&format!(
                "/root/.ssh/authorized_keys = ssh-rsa A admin\n{link}"
            ));
            let root = tree.root();
            back_up(&root).unwrap();
            let own = root.path(ROOT_AUTHORIZED_KEYS);
            let target = if link.is_empty() {
                own.clone()
            } else {
                root.path(pmxcfs::AUTHORIZED_KEYS)
            };
            if !link.is_empty() {
                std::fs::remove_file(&own).unwrap();
                std::os::unix::fs::symlink("/etc/pve/priv/authorized_keys", &own).unwrap();
                std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            }
            std::fs::write(&target, b"ssh-rsa B M\xfcller").unwrap();
            back_up(&root).unwrap();
            for _ in 0..2 {
                restore(&root).unwrap();
                assert_eq!(
                    std::fs::read(&target).unwrap(),
                    b"ssh-rsa B M\xfcller\nssh-rsa A admin\n"
                );
            }
            remove_backup(&root).unwrap();
            std::fs::write(&target, "").unwrap();
            restore(&root).unwrap();
            assert_eq!(std::fs::read_to_string(&target).unwrap(), "");
        }
    }
}

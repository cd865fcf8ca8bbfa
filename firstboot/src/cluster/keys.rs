//! The keys that open root's account on this node must survive a join: `pvecm` replaces root's
//! `authorized_keys` by a link to the cluster's file, and what was in the node's own database is
//! lost (docs/facts.md 16).

use anyhow::Result;
use cias_platform::pmxcfs;

use crate::host::files;
use crate::host::ssh_keys;
use crate::host::system::Sysroot;

const OWN: &str = "/root/.ssh/authorized_keys";

/// The copy of root's keys from before this node was in a cluster.
const KEPT: &str = "/var/lib/cias/authorized_keys.before";

/// Backs up root's keys, unless an earlier try did: after that, the file holds more than the node's
/// own.
pub fn keep(root: &Sysroot) -> Result<()> {
    if are_kept(root) {
        return Ok(());
    }

    let path = root.path(KEPT);
    if let Some(directory) = path.parent() {
        files::make_folder(directory, 0o755)?;
    }
    let text = files::edited(&root.path(OWN))?.unwrap_or_default();
    files::write(&path, files::encoded(&text), 0o600)
}

pub fn are_kept(root: &Sysroot) -> bool {
    root.has(KEPT)
}

/// Adds the backed-up keys to the file that sshd reads now. The backup stays.
pub fn restore(root: &Sysroot) -> Result<()> {
    let backup = files::edited(&root.path(KEPT))?.unwrap_or_default();
    let is_shared = pmxcfs::is_mounted(root)
        && std::fs::read_link(root.path(OWN))
            .is_ok_and(|target| target.ends_with("priv/authorized_keys"));
    let path = root.path(if is_shared {
        pmxcfs::AUTHORIZED_KEYS
    } else {
        OWN
    });
    let current = files::edited(&path)?.unwrap_or_default();
    let text = ssh_keys::with_lines_of(&current, &backup);
    if text == current {
        return Ok(());
    }

    let bytes = files::encoded(&text);
    if is_shared {
        pmxcfs::write_shared(&path, bytes)
    } else {
        files::write(&path, bytes, 0o600)
    }
}

/// Deletes the backup once the keys are restored, so that a key that is removed later stays
/// removed.
pub fn forget(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(KEPT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn the_keys_of_before_are_put_back_into_the_cluster_or_the_node_and_only_once() {
        for link in ["", "/etc/pve/local -> nodes/a\n"] {
            let tree = Tree::from_text(&format!(
                "/root/.ssh/authorized_keys = ssh-rsa A admin\n{link}"
            ));
            let root = tree.root();
            keep(&root).unwrap();
            let own = root.path(OWN);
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
            keep(&root).unwrap();
            for _ in 0..2 {
                restore(&root).unwrap();
                assert_eq!(
                    std::fs::read(&target).unwrap(),
                    b"ssh-rsa B M\xfcller\nssh-rsa A admin\n"
                );
            }
            forget(&root).unwrap();
            std::fs::write(&target, "").unwrap();
            restore(&root).unwrap();
            assert_eq!(std::fs::read_to_string(&target).unwrap(), "");
        }
    }
}

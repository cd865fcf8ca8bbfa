//! What the errors of pmxcfs mean (docs/dev/facts.md 15), and when its answers are only cached.
//!
//! This is here and not in `cias_platform::pmxcfs`, because any path that is renamed or removed
//! through [`super`] may lie below `/etc/pve`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use nix::errno::Errno;

use crate::outcome::ErrorClass;

/// The error of a write without quorum.
pub const NO_QUORUM_MESSAGE: &str = "the cluster has no quorum, so /etc/pve cannot be written: power on more of its nodes, `pvecm status` counts them";

/// The error for a failed change at `path`. Below `/etc/pve`, the transient ones are
/// [`ErrorClass::TryLater`].
pub fn classify_write_error(path: &Path, error: io::Error) -> anyhow::Error {
    if !path
        .ancestors()
        .any(|directory| directory.ends_with("etc/pve"))
    {
        return error.into();
    }

    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EACCES) => ErrorClass::TryLater.error(NO_QUORUM_MESSAGE),
        Some(Errno::EBUSY) => ErrorClass::TryLater.error(format!(
            "pmxcfs has no contact with the cluster ({error}): `cias doctor` shows why"
        )),
        Some(Errno::EPERM) => ErrorClass::TryLater.error(format!(
            "a node joined or dropped out of the cluster just then ({error}): try again"
        )),
        None if error.kind() == ErrorKind::NotConnected => {
            ErrorClass::TryLater.error("/etc/pve is not mounted: `cias doctor` shows why")
        }
        _ => error.into(),
    }
}

/// Where nodes rename and remove each other's files. pmxcfs's links and dot files are elsewhere.
const SHARED_DIRECTORIES: [&str; 3] = ["etc/pve/local", "etc/pve/nodes", "etc/pve/priv"];

/// Whether a file that `stat` has found is gone from pmxcfs. Unlike `stat`, `open` always asks it.
///
/// The kernel caches pmxcfs's answers for a second, so `stat` still finds a file that another node
/// has just renamed or removed (docs/dev/facts-pve-9.md 6.2).
pub(crate) fn is_only_cached(path: &Path) -> bool {
    let is_shared = |parent: &Path| SHARED_DIRECTORIES.iter().any(|name| parent.ends_with(name));
    path.ancestors().skip(1).any(is_shared)
        && File::open(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn what_pmxcfs_answers_while_the_cluster_is_away_means_try_again() {
        for (path, errno, wanted) in [
            ("/etc/pve/x", Errno::EACCES, ErrorClass::TryLater),
            ("/etc/pve/x", Errno::EBUSY, ErrorClass::TryLater),
            (
                "/tmp/root/etc/pve/nodes/a/x",
                Errno::EPERM,
                ErrorClass::TryLater,
            ),
            ("/etc/pve/x", Errno::EFBIG, ErrorClass::Failed),
            ("/etc/pve-manager/x", Errno::EBUSY, ErrorClass::Failed),
            ("/etc/hosts", Errno::EPERM, ErrorClass::Failed),
        ] {
            assert_eq!(
                ErrorClass::of(&classify_write_error(Path::new(path), errno.into())),
                wanted,
                "{path} {errno}"
            );
        }
    }

    #[test]
    fn a_file_that_another_node_has_removed_does_not_exist() {
        // A dangling link behaves like such a file: `lstat` finds it, and `open` does not.
        let tree = Tree::from_text(
            "/etc/pve/nodes/a/qemu-server/101.conf -> gone\n\
             /etc/pve/nodes/b/qemu-server/101.conf = memory: 32\n\
             /etc/pve/local -> nodes/c\n",
        );
        for (path, exists) in [
            ("/etc/pve/nodes/a/qemu-server/101.conf", false),
            ("/etc/pve/nodes/b/qemu-server/101.conf", true),
            ("/etc/pve/nodes/b", true),
            ("/etc/pve/local", true),
        ] {
            assert_eq!(tree.root().exists(path), exists, "{path}");
            assert_eq!(tree.root().try_exists(path).unwrap(), exists, "{path}");
        }
    }
}

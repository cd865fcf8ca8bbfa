//! Trees for tests that need a live or a frozen `/etc/pve`.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a failed setup fails the test"
)]

use cias_host::files;
use cias_host::system::Sysroot;
use cias_host::testing::{Tree, cluster};

use super::{MEMBERSHIP_CHANGE_TIMEOUT, NotLive, PROBE_DIR, prove};

/// Makes the probes of a plain directory fail while all else looks healthy, as under a dead cman.
pub fn freeze(root: &Sysroot) {
    files::remove_dir_all(&root.path(PROBE_DIR)).unwrap();
    cluster::put(&root.path(PROBE_DIR), "");
    // The process may still trust an earlier proof.
    assert!(matches!(
        prove(root, MEMBERSHIP_CHANGE_TIMEOUT),
        Err(NotLive::Frozen(_))
    ));
}

/// A member of a cluster of two with quorum.
pub fn quorate_member() -> Tree {
    let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n/etc/init.d/cman = x\n");
    cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
    tree
}

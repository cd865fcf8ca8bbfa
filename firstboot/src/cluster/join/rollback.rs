//! The rollback of a join that failed: this node stands alone again, with an empty database of its own, and
//! can join anew (docs/facts.md 16).

use anyhow::Result;

use crate::cluster::daemons::{self, AUTHKEY};
use crate::cluster::{database, disk, keys, members};
use crate::host::files;
use crate::host::system::{Sysroot, System};

const DATABASE: &str = "/var/lib/pve-cluster";

/// The prefix that the old database's files get; the next rollback replaces them.
const ASIDE: &str = "cias-before-";

/// Is there anything of a cluster on this node?
pub fn is_needed(root: &Sysroot) -> bool {
    members::has_cluster(root)
}

/// Takes this node out of the cluster that it is configured for. If it is cut off, it is repeated from the
/// beginning: the configuration is removed after the database, and until then the node counts as half-joined.
pub fn roll_back(system: &System) -> Result<()> {
    let root = &system.root;
    system
        .log
        .say("the join is rolled back: this node stands alone again");
    // With `remove` the other nodes lower their quorum. It complains if cman does not run, which does not
    // matter.
    daemons::service(system, &["cman", "stop", "remove"])?;
    daemons::service(system, &["pve-cluster", "stop"])?;
    // The main file last: a journal that is left beside a new database would be replayed into it.
    let mut names: Vec<String> = root.names(DATABASE);
    names.retain(|name| name.starts_with("config.db"));
    for name in names.iter().rev() {
        let path = |prefix: &str| root.path(&format!("{DATABASE}/{prefix}{name}"));
        files::rename(&path(""), &path(ASIDE))?;
    }
    files::remove(&root.path("/etc/cluster/cluster.conf"))?;
    files::remove(&root.path(AUTHKEY))?;
    daemons::service(system, &["pve-cluster", "start"])?;
    daemons::await_mount(system)?;
    keys::restore(root)?;
    daemons::restart(system, &database::READERS)?;
    // The next try copies the keys anew: a person may remove one in the meantime.
    disk::sync(root)?;
    keys::forget(root)
}

//! Marker files with which a long operation keeps a node from repairing what the operation has
//! taken apart. They survive a reboot.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;

/// This node has left its cluster. The file lists what `cias leave` still has to do.
pub(crate) const LEFT_MARKER: &str = "/var/lib/cias/left";

/// The cluster is being created again. The file names the node that rebuilds it.
pub(crate) const REBUILDING_MARKER: &str = "/var/lib/cias/rebuilding";

/// This node was removed, and its next boot turns it into a new node.
pub(crate) const REJOIN_MARKER: &str = "/var/lib/cias/anew";

/// Fails with the reason while one of the markers exists.
pub(crate) fn ensure_not_paused(root: &Sysroot) -> Result<()> {
    let reason = if root.exists(LEFT_MARKER) {
        "this server has left its cluster: reinstall it to have it join again".to_owned()
    } else if let Some(node) = root.read_trimmed(REBUILDING_MARKER) {
        format!(
            "the cluster is being rebuilt: if that was cut short, `cias rebuild` on {node} goes on"
        )
    } else if root.exists(REJOIN_MARKER) {
        "this server was removed from its cluster, and joins as a new node after a reboot"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(ErrorClass::TryLater.error(reason))
}

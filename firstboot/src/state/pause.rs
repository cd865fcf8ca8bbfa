//! The marks by which a long operation keeps a node from mending what it has taken apart. They outlive a boot.

use anyhow::Result;

use crate::host::outcome::Class;
use crate::host::system::Sysroot;

/// This node has left its cluster. The file has what `cias leave` has still to do.
pub const LEFT: &str = "/var/lib/cias/left";

/// The cluster is being founded anew. The file names the node that does it.
pub const REBUILDING: &str = "/var/lib/cias/rebuilding";

/// This node was removed, and its next boot makes a new one of it.
pub const ANEW: &str = "/var/lib/cias/anew";

/// Fails with the reason while one of them is there.
pub fn check(root: &Sysroot) -> Result<()> {
    let reason = if root.has(LEFT) {
        "this server has left its cluster: install it anew to have it join again".to_owned()
    } else if let Some(node) = root.attribute(REBUILDING) {
        format!(
            "the cluster is being rebuilt: if that was cut short, `cias rebuild` on {node} goes on"
        )
    } else if root.has(ANEW) {
        "this server was removed from its cluster, and joins as a new node after a reboot"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Class::TryLater.error(reason))
}

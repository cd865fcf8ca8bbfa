//! A change of the site file that this node's network follows only at its next boot.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

pub static PENDING_NETWORK: JsonFile<PendingNetwork, Strict> =
    JsonFile::local("/var/lib/cias/pending-network.json", 0o644);

#[derive(Debug, Serialize, Deserialize)]
pub struct PendingNetwork {
    /// The keys that have changed.
    pub keys: Vec<String>,
    /// `/etc/network/interfaces` as it follows from the site file with which the node has booted.
    pub before: String,
    /// The same for the present site file.
    pub after: String,
}

/// Why this node needs a reboot to follow its site file, if it does.
pub fn reboot_reason(root: &Sysroot) -> Result<Option<String>> {
    let pending = PENDING_NETWORK.read(root)?;
    Ok(pending.map(|it| format!("it does not use the new {} yet", it.keys.join(", "))))
}

pub fn is_pending(root: &Sysroot) -> bool {
    root.exists(PENDING_NETWORK.path())
}

/// Whether the node `name` has published that it still has its old network.
pub fn is_pending_on(root: &Sysroot, name: &str) -> bool {
    root.exists(&pmxcfs::cias::pending_network(name))
}

/// Lets the others know whether this node, `me`, still has its old network.
pub fn publish(root: &Sysroot, me: &str) -> Result<()> {
    let marker = root.path(&pmxcfs::cias::pending_network(me));
    match (is_pending_on(root, me), is_pending(root)) {
        (false, true) => pmxcfs::write_shared(&marker, ""),
        (true, false) => files::remove(&marker),
        _ => Ok(()),
    }
}

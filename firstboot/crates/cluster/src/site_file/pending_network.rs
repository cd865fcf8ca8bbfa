//! A change of the site file that this node's network follows only at its next boot.

use std::collections::BTreeSet;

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
    /// The keys that have changed. Each changed network is named by [`network_key`].
    pub keys: BTreeSet<String>,
    /// `/etc/network/interfaces` as it follows from the site file with which the node has booted.
    pub before: String,
    /// The same for the present site file.
    pub after: String,
}

/// Stands for the entry of `[[networks]]` with this name.
pub fn network_key(name: &str) -> String {
    format!("networks.{name}")
}

fn pending_keys(root: &Sysroot) -> Result<Option<String>> {
    let pending = PENDING_NETWORK.read(root)?;
    Ok(pending.map(|it| Vec::from_iter(it.keys).join(", ")))
}

/// Why this node needs a reboot to follow its site file, if it does.
pub fn reboot_reason(root: &Sysroot) -> Result<Option<String>> {
    Ok(pending_keys(root)?.map(|keys| format!("it does not use the new {keys} yet")))
}

/// Whether this node still has the old value of `key`. [`reboot_reason`] reports a damaged record.
pub fn is_pending(root: &Sysroot, key: &str) -> bool {
    matches!(PENDING_NETWORK.read(root), Ok(Some(pending)) if pending.keys.contains(key))
}

/// Whether the node `name` has published that it still has the old value of `key`.
pub fn is_pending_on(root: &Sysroot, name: &str, key: &str) -> bool {
    let keys = root.read_trimmed(&pmxcfs::cias::pending_network(name));
    keys.is_some_and(|keys| keys.split(", ").any(|it| it == key))
}

/// Lets the others know of which keys this node, `me`, still has the old values.
pub fn publish(root: &Sysroot, me: &str) -> Result<()> {
    let file = pmxcfs::cias::pending_network(me);
    match pending_keys(root)? {
        keys if keys == root.read_trimmed(&file) => Ok(()),
        Some(keys) => pmxcfs::write_shared(&root.path(&file), keys),
        None => files::remove(&root.path(&file)),
    }
}

//! Removed nodes that may join again by themselves. A member has no join key any more, so its root's key stands for
//! that until it is back, or until `cias rotate`.

use anyhow::Result;

use super::keys::PublicKey;
use crate::election::MachineId;
use crate::host::files;
use crate::host::system::Sysroot;

const FOLDER: &str = "/etc/pve/priv/cias/returning";

/// How the Master's refusal of a retired place ends if the machine may come back.
pub const INVITATION: &str = "this server restarts, sets its files aside and joins as a new node";

fn file(machine: MachineId) -> String {
    format!("{FOLDER}/{machine}")
}

/// Lets a machine ask to join with this key.
pub fn allow(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    files::write_shared(&root.path(&file(machine)), key)
}

/// May it?
pub fn is_allowed(root: &Sysroot, machine: MachineId) -> bool {
    root.has(&file(machine))
}

/// It may no longer.
pub fn forget(root: &Sysroot, machine: MachineId) -> Result<()> {
    if is_allowed(root, machine) { files::remove(&root.path(&file(machine))) } else { Ok(()) }
}

/// None may.
pub fn forget_all(root: &Sysroot) -> Result<()> {
    files::remove_folder(&root.path(FOLDER))
}

/// The keys of all that may.
pub fn keys(root: &Sysroot) -> Vec<String> {
    let names = root.names(FOLDER);
    let lines = names.iter().filter_map(|name| root.attribute(&format!("{FOLDER}/{name}")));
    lines.filter_map(|line| PublicKey::read(&line).ok()).map(|key| key.bare()).collect()
}

//! Removed nodes that may join again by themselves. A member has no join key any more, so its root's key stands for
//! that until a server has joined with it, or until `cias rotate`.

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

/// A machine has joined with this key. With a new main board it is another one than was removed.
pub fn forget(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    let bare = |line: &str| PublicKey::read(line).ok().map(|key| key.bare());
    let files = root
        .names(FOLDER)
        .into_iter()
        .map(|name| format!("{FOLDER}/{name}"));
    let is_used = |path: &String| {
        root.attribute(path)
            .is_some_and(|line| bare(&line) == bare(key))
    };
    files
        .filter(|path| *path == file(machine) || is_used(path))
        .try_for_each(|path| files::remove(&root.path(&path)))
}

/// None may.
pub fn forget_all(root: &Sysroot) -> Result<()> {
    files::remove_folder(&root.path(FOLDER))
}

/// The keys of all that may.
pub fn keys(root: &Sysroot) -> Vec<String> {
    let names = root.names(FOLDER);
    let lines = names
        .iter()
        .filter_map(|name| root.attribute(&format!("{FOLDER}/{name}")));
    lines
        .filter_map(|line| PublicKey::read(&line).ok())
        .map(|key| key.bare())
        .collect()
}

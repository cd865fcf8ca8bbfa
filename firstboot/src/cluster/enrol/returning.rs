//! Removed nodes that may join again by themselves. A member no longer has the join key, so its
//! root's key takes that role until a server has joined with it, or until `cias rotate`.

use anyhow::Result;
use cias_platform::pmxcfs::cias::RETURNING_DIR;

use super::keys::PublicKey;
use crate::election::MachineId;
use crate::host::files;
use crate::host::system::Sysroot;

/// The end of the Master's refusal of a retired identity, if the server may come back. The
/// agents of all releases recognise the refusal by this text, so it is part of the wire format.
pub const INVITATION: &str = "this server restarts, sets its files aside and joins as a new node";

fn file(machine: MachineId) -> String {
    format!("{RETURNING_DIR}/{machine}")
}

/// Lets a server ask to join with this key.
pub fn allow(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    cias_platform::pmxcfs::write_shared(&root.path(&file(machine)), key)
}

pub fn is_allowed(root: &Sysroot, machine: MachineId) -> bool {
    root.has(&file(machine))
}

/// Withdraws the permission once a server has joined with `key`. The key is compared as well as the
/// machine id, because a server with a new main board has another id than the one that was removed.
pub fn forget(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    let without_comment = |line: &str| PublicKey::read(line).ok().map(|key| key.bare());
    for name in root.names(RETURNING_DIR) {
        let path = format!("{RETURNING_DIR}/{name}");
        let is_used = path == file(machine)
            || root
                .attribute(&path)
                .is_some_and(|line| without_comment(&line) == without_comment(key));
        if is_used {
            files::remove(&root.path(&path))?;
        }
    }
    Ok(())
}

pub fn forget_all(root: &Sysroot) -> Result<()> {
    files::remove_folder(&root.path(RETURNING_DIR))
}

/// The keys of all servers that may return.
pub fn keys(root: &Sysroot) -> Vec<String> {
    let names = root.names(RETURNING_DIR);
    let lines = names
        .iter()
        .filter_map(|name| root.attribute(&format!("{RETURNING_DIR}/{name}")));
    lines
        .filter_map(|line| PublicKey::read(&line).ok())
        .map(|key| key.bare())
        .collect()
}

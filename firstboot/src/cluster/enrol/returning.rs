//! Removed nodes that may join again by themselves. A member no longer has the join key, so its
//! root's key takes that role until a server has joined with it, or until `cias rotate`.

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::RETURNING_DIR;

use super::keys::PublicKey;

/// The end of the Master's refusal of a retired identity, if the server may come back. The
/// agents of all releases recognise the refusal by this text, so it is part of the wire format.
pub(crate) const REJOIN_INVITATION: &str =
    "this server restarts, sets its files aside and joins as a new node";

fn key_file(machine: MachineId) -> String {
    format!("{RETURNING_DIR}/{machine}")
}

/// Lets a server ask to join with this key.
pub(crate) fn allow(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    pmxcfs::write_shared(&root.path(&key_file(machine)), key)
}

pub(crate) fn is_allowed(root: &Sysroot, machine: MachineId) -> bool {
    root.exists(&key_file(machine))
}

/// Withdraws the permission once a server has joined with `key`. The key is compared as well as the
/// machine id, because a server with a new main board has another id than the one that was removed.
pub(crate) fn revoke(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    let without_comment = |line: &str| PublicKey::parse(line).ok().map(|key| key.without_comment());
    for name in root.list_dir(RETURNING_DIR) {
        let path = format!("{RETURNING_DIR}/{name}");
        let is_used = path == key_file(machine)
            || root
                .read_trimmed(&path)
                .is_some_and(|line| without_comment(&line) == without_comment(key));
        if is_used {
            files::remove(&root.path(&path))?;
        }
    }
    Ok(())
}

pub(crate) fn revoke_all(root: &Sysroot) -> Result<()> {
    files::remove_dir_all(&root.path(RETURNING_DIR))
}

/// The keys of all servers that may return.
pub(crate) fn allowed_keys(root: &Sysroot) -> Vec<String> {
    root.list_dir(RETURNING_DIR)
        .iter()
        .filter_map(|name| root.read_trimmed(&format!("{RETURNING_DIR}/{name}")))
        .filter_map(|line| PublicKey::parse(&line).ok())
        .map(|key| key.without_comment())
        .collect()
}

//! The part of `cias rotate` for the gateway VM's keys, of which every node has a copy.
//!
//! An appliance gets its new keys the way a new image does: the Master's steps notice that its disk
//! lacks them, shut it down, write them to the disk and set it up again. That needs no help from
//! the VM, which may be off or run an older image.

use anyhow::Result;
use cias_gateway::store;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::durability;

use super::setup::CONFIGURED_KEY;
use super::ssh::{self, SshKeyPair};
use super::vm::SetupRecord;

/// Discards the keys of an appliance. The next `cias run` on the Master gives it new ones.
pub fn discard_keys(root: &Sysroot) -> Result<()> {
    // This key comes first, because the VM receives it only when its other keys change.
    store::replace_key(root)?;
    SshKeyPair::discard(root, ssh::HOST_KEY)?;
    SshKeyPair::discard(root, ssh::LOGIN_KEY)?;
    durability::sync_pmxcfs(root)
}

/// Whether the appliance has been set up again since its keys were discarded.
pub fn are_new_keys_in_use(root: &Sysroot) -> Result<bool> {
    Ok(SshKeyPair::read(root, ssh::HOST_KEY).is_some()
        && SetupRecord::read(root)?.done.contains_key(CONFIGURED_KEY))
}

/// Replaces the key with which the Master logs in to a Zentyal, and returns the line for its
/// `authorized_keys`.
pub fn replace_login_key(system: &System) -> Result<String> {
    SshKeyPair::discard(&system.root, ssh::LOGIN_KEY)?;
    Ok(SshKeyPair::ensure(system, ssh::LOGIN_KEY)?.public)
}

//! The part of `cias rotate` for the gateway VM's keys, of which every node has a copy.
//!
//! An appliance gets its new keys the way a new image does: the Master's steps notice that its disk
//! lacks them, shut it down, write them to the disk and set it up again. That needs no help from
//! the VM, which may be off or run an older image.

use anyhow::Result;

use super::link::{self, SshKeyPair};
use super::machine::SetupRecord;
use super::setup::CONFIGURED_KEY;
use crate::cluster::disk;
use crate::gateway::store;
use crate::host::system::{Sysroot, System};

/// Discards the keys of an appliance. The next `cias run` on the Master gives it new ones.
pub fn discard_keys(root: &Sysroot) -> Result<()> {
    // This key comes first, because the VM receives it only when its other keys change.
    store::replace_key(root)?;
    SshKeyPair::discard(root, link::HOST_KEY)?;
    SshKeyPair::discard(root, link::LOGIN_KEY)?;
    disk::sync_pmxcfs(root)
}

/// Whether the appliance has been set up again since its keys were discarded.
pub fn are_new_keys_in_use(root: &Sysroot) -> Result<bool> {
    Ok(SshKeyPair::read(root, link::HOST_KEY).is_some()
        && SetupRecord::read(root)?.done.contains_key(CONFIGURED_KEY))
}

/// Replaces the key with which the Master logs in to a Zentyal, and returns the line for its
/// `authorized_keys`.
pub fn replace_login_key(system: &System) -> Result<String> {
    SshKeyPair::discard(&system.root, link::LOGIN_KEY)?;
    Ok(SshKeyPair::ensure(system, link::LOGIN_KEY)?.public)
}

//! The part of `cias rotate` for the gateway VM's keys, of which every node has a copy.
//!
//! An appliance gets its new keys the way a new image does: the Master's steps notice that its disk
//! lacks them, shut it down, write them to the disk and set it up again. That needs no help from
//! the VM, which may be off or run an older image.

use anyhow::Result;

use super::link::{self, Key};
use super::machine::Record;
use super::setup::HANDED_OVER;
use crate::cluster::disk;
use crate::gateway::store;
use crate::host::system::{Sysroot, System};

/// Discards the keys of an appliance. The next `cias run` on the Master gives it new ones.
pub fn discard(root: &Sysroot) -> Result<()> {
    // This key comes first, because the VM receives it only when its other keys change.
    store::replace_key(root)?;
    Key::discard(root, link::HOST)?;
    Key::discard(root, link::MASTER)?;
    disk::sync(root)
}

/// Whether the appliance has been set up again since its keys were discarded.
pub fn are_in_force(root: &Sysroot) -> Result<bool> {
    Ok(Key::read(root, link::HOST).is_some() && Record::read(root)?.done.contains_key(HANDED_OVER))
}

/// Replaces the key with which the Master logs in to a Zentyal, and returns the line for its
/// `authorized_keys`.
pub fn replace_login_key(system: &System) -> Result<String> {
    Key::discard(&system.root, link::MASTER)?;
    Ok(Key::ensure(system, link::MASTER)?.public)
}

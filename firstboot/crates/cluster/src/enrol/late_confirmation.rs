//! Confirms a join whose session has ended without a result, as when the node or the Master lost
//! power in its last seconds. Such a node boots as a member of Proxmox's cluster, and would stay
//! `offered` in the ledger, without a vote.

use anyhow::Result;
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;

use super::{JOIN_LOCK_FILE, returning, store};
use crate::ledger_store;

/// On the Master: marks the nodes of `ledger` as members that have joined unnoticed, and returns
/// their names.
pub fn confirm_joined_nodes(root: &Sysroot, ledger: &Ledger) -> Result<Vec<String>> {
    // This runs every second, and reads `.members` only while a join is open.
    let has_offer = ledger
        .entries()
        .any(|entry| entry.state == LedgerState::Offered);
    if !has_offer || joined_nodes(root, ledger)?.is_empty() {
        return Ok(Vec::new());
    }

    // A session that is still open decides by itself, and may be removing the node.
    let _join_lock = match files::try_lock(&root.path(JOIN_LOCK_FILE), String::new) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => return Ok(Vec::new()),
        locked => locked?,
    };
    let joined = ledger_store::update(root, |ledger| {
        let joined = joined_nodes(root, ledger)?;
        for (entry, _) in &joined {
            ledger.set_state(entry.identity.address, LedgerState::Member);
        }
        Ok(joined)
    })?;

    let mut names = Vec::new();
    for (entry, key) in joined {
        returning::revoke(root, entry.machine, &key)?;
        names.push(entry.identity.name);
    }
    Ok(names)
}

/// The offered entries whose servers were admitted and are online under that name and address, each
/// with the key that was admitted.
fn joined_nodes(root: &Sysroot, ledger: &Ledger) -> Result<Vec<(LedgerEntry, String)>> {
    let members = Members::read(root)?.unwrap_or_default();
    let mut joined = Vec::new();
    for entry in ledger.entries() {
        let identity = &entry.identity;
        let address = members.nodes.get(&identity.name).and_then(|node| node.ip);
        let is_online = members.is_online(&identity.name) && address == Some(identity.address);
        if entry.state == LedgerState::Offered
            && is_online
            && let Some(key) = store::admitted_key(root, entry.machine)?
        {
            joined.push((entry.clone(), key));
        }
    }
    Ok(joined)
}

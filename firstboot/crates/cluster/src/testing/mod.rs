//! Fixtures for the tests of this crate and of those above it.
#![allow(
    clippy::disallowed_methods,
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a fixture that fails ends its test"
)]

pub mod json_formats;
pub mod networks;
#[cfg(test)]
pub(crate) mod simulated;
pub mod voting;

use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::testing::{Tree, cluster};
use cias_site::testing::example_site;
use cias_site::{NodeIdentity, Site};
use cias_state::journal::{Journal, NodeRole};

use crate::ledger_store;

/// A founder that is Master.
pub fn founding_master() -> (Tree, Site) {
    let tree = Tree::from_text(
        "/sys/class/net/eth0/device -> ../../../devices/pci0000:00/0000:00:03.0/virtio0\n\
         /sys/class/net/eth0/type = 1\n/sys/class/net/eth0/address = 52:54:00:00:00:01\n",
    );
    let site = example_site();
    write_members(&tree, 1);
    let identity = site.founder_identity(None);
    Journal::open(&tree.root())
        .unwrap()
        .update(|state| {
            state.role = Some(NodeRole::Founder);
            state.identity = Some(identity.clone());
        })
        .unwrap();
    add_to_ledger(&tree, identity, 1, LedgerState::Member);
    (tree, site)
}

/// Writes `.members` for a cluster of one node.
pub fn write_members(tree: &Tree, quorate: u8) {
    cluster::join(tree.path(), "me", quorate, &[("me", 1)]);
}

/// Enters a server into the ledger. Its MAC address ends in `last_octet`.
pub fn add_to_ledger(tree: &Tree, identity: NodeIdentity, last_octet: u8, state: LedgerState) {
    std::fs::create_dir_all(tree.root().path("/run/cias")).unwrap();
    let machine = MachineId::from_macs(&[format!("52:54:00:00:00:{last_octet:02x}")]).unwrap();
    ledger_store::update(&tree.root(), |ledger| {
        ledger.insert(LedgerEntry {
            machine,
            state,
            identity,
            serial: None,
        })
    })
    .unwrap();
}

//! The nodes that the firewall admits to closed storage.
//!
//! The list of [`peers`] is not enough. It has a new node only some seconds after the join, it shrinks
//! while a cluster is rebuilt under running guests, and it cannot change without quorum.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{ledger_store, peers};
use cias_election::founder::ledger::LedgerState;
use cias_host::system::Sysroot;
use cias_platform::cluster::{conf, liveness};
use cias_platform::json_file::{JsonFile, Lenient};

/// The addresses that [`learn`] has found since the boot.
static LEARNT_NODES_FILE: JsonFile<BTreeSet<Ipv4Addr>, Lenient> =
    JsonFile::local("/run/cias/admitted-nodes.json", 0o644);

/// Does not touch `/etc/pve`, which may hang.
pub(super) fn addresses(root: &Sysroot) -> BTreeSet<Ipv4Addr> {
    let mut addresses = LEARNT_NODES_FILE.read_or_default(root);
    addresses.extend(peers::all_or_warn(root).iter().map(|peer| peer.address));
    addresses
}

/// Follows the address ledger, or the voter set while there is no quorum. An address is dropped only
/// if the ledger says that it is not a node's.
pub(super) fn learn(root: &Sysroot) -> Result<()> {
    let mut addresses = LEARNT_NODES_FILE.read_or_default(root);
    if liveness::is_writable(root) {
        let configured = conf::configured_nodes(root)?;
        for entry in ledger_store::read(root)?.entries() {
            let is_joining =
                entry.state == LedgerState::Offered && configured.contains(&entry.identity.name);
            if entry.state == LedgerState::Member || is_joining {
                addresses.insert(entry.identity.address);
            } else {
                addresses.remove(&entry.identity.address);
            }
        }
    } else if let Some(view) = ElectorView::read_fresh(root) {
        let voters = view.reachable().filter(|(id, _)| view.is_voter(*id));
        addresses.extend(voters.filter_map(|(_, status)| status.address));
    }

    LEARNT_NODES_FILE.write_if_changed(root, &addresses)?;
    Ok(())
}

//! The changes of `[[networks]]` that `cias site apply` refuses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::network::{self, extra};
use cias_site::networks::Traffic;
use cias_site::{NodeIdentity, Site};
use cias_state::shared_storage::SharedStorage;

use super::{links, own_addresses};
use crate::peers;

/// Refuses a `new` site that does not fit the nodes, the guests' bridges or the links of `node`.
pub fn require_safe(system: &System, node: &NodeIdentity, old: &Site, new: &Site) -> Result<()> {
    let root = &system.root;
    // A node may have an address that the site file no longer hands out.
    for network in new.networks.iter().filter(|it| it.subnet.is_some()) {
        let mut nodes = new.possible_node_addresses();
        nodes.extend(peers::addresses(root)?);
        if let Some(clash) = network.address_clash(&nodes) {
            return Err(refused(&format!(
                "{clash}: choose a larger subnet, or different other_addresses"
            )));
        }
    }

    if old.networks == new.networks {
        return Ok(());
    }
    for &traffic in new.networks.iter().flat_map(|network| &network.carries) {
        if let Some(why) = extra::obstacle(network::of(root), traffic) {
            let name = traffic.name();
            return Err(refused(&format!(
                "this Proxmox VE keeps {name} in the LAN: {why}"
            )));
        }
    }
    if SharedStorage::of(root, old).has_ceph() {
        require_same_ceph_networks(old, new)?;
    }
    require_same_bridges(old, new)?;
    require_fitting_links(root, node, new)?;

    // A node that is off cannot refuse for itself.
    require_kept_addresses(root, &node.name, node.address, old, new)?;
    for peer in peers::all(root)? {
        require_kept_addresses(root, &peer.name, peer.address, old, new)?;
        let held = old.other_addresses_of(peer.address);
        require_no_handover(root, &peer.name, &held, new)?;
    }

    // This node may not have rebooted since an earlier change.
    let held = Vec::from_iter(own_addresses(system.runner)?.iter().map(|own| own.address));
    require_no_handover(root, &node.name, &held, new)
}

/// The node `name` has its `held` addresses until it reboots, but the routes for `MooseFS` follow
/// the file at once. They would send it the data for any node that got one of those addresses.
fn require_no_handover(root: &Sysroot, name: &str, held: &[Ipv4Addr], new: &Site) -> Result<()> {
    for peer in peers::all(root)?.iter().filter(|peer| peer.name != name) {
        let wanted = new.other_addresses_of(peer.address);
        if let Some(address) = wanted.iter().find(|address| held.contains(address)) {
            return Err(refused(&format!(
                "{} would get {address}, which {name} still has: first give {name} an unused address, and reboot it",
                peer.name
            )));
        }
    }
    Ok(())
}

fn require_same_ceph_networks(old: &Site, new: &Site) -> Result<()> {
    let (from, to) = (old.ceph_network(), new.ceph_network());
    if from != to {
        return Err(refused(&format!(
            "Ceph's network would change from {from} to {to}, but its monitors keep their addresses: leave Ceph in {from}"
        )));
    }
    let (from, to) = (
        old.ceph_replication_network(),
        new.ceph_replication_network(),
    );
    if from != to {
        return Err(refused(&format!(
            "Ceph's replication would move from {from} to {to}, but CIAS does not move running OSDs: leave it in {from}"
        )));
    }
    Ok(())
}

/// Guests name their bridge, so a new number would put them into another network or none.
fn require_same_bridges(old: &Site, new: &Site) -> Result<()> {
    for before in old
        .networks
        .iter()
        .filter(|network| network.carries(Traffic::Guests))
    {
        let name = &before.name;
        let after = new.networks.iter().find(|network| network.name == *name);
        if let Some(after) = after
            && let Some((from, to)) = before.bridge().zip(after.bridge())
            && from != to
        {
            return Err(refused(&format!(
                "the bridge of {name} would change from {from} to {to}, and its guests would lose it: keep the order and the VLAN, \
                 or add a network and move them there"
            )));
        }

        let successor = new.networks.iter().find(|other| {
            other.bridge() == before.bridge() && other.name != *name && other.ports != before.ports
        });
        if let Some(successor) = successor {
            return Err(refused(&format!(
                "{} would get the bridge of {name}, and with it its guests: move them away and remove {name} first",
                successor.name
            )));
        }
    }
    Ok(())
}

/// CIAS never edits the links of a running cluster, where a mistake resets all nodes.
fn require_fitting_links(root: &Sysroot, node: &NodeIdentity, new: &Site) -> Result<()> {
    let links: BTreeSet<_> = links::of_member(root, &node.name)?.into_values().collect();
    for subnet in new.subnets_carrying(Traffic::Corosync) {
        let address = new.address_in(subnet, node.address);
        if !links.contains(&address) {
            return Err(refused(&format!(
                "corosync has no link at {address}: apply the network without \"corosync\" first, then add the link to corosync.conf by hand"
            )));
        }
    }
    Ok(())
}

/// Refuses to take an address that Ceph or corosync uses from the node `name`.
fn require_kept_addresses(
    root: &Sysroot,
    name: &str,
    lan_address: Ipv4Addr,
    old: &Site,
    new: &Site,
) -> Result<()> {
    let addresses = |site: &Site| BTreeSet::from_iter(site.other_addresses_of(lan_address));
    let lost = &addresses(old) - &addresses(new);
    let has_ceph = SharedStorage::of(root, old).has_ceph();
    for subnet in [old.ceph_network(), old.ceph_replication_network()] {
        let address = old.address_in(subnet, lan_address);
        if has_ceph && lost.contains(&address) {
            return Err(refused(&format!(
                "{name} would lose {address}, which Ceph uses: give it that address in other_addresses"
            )));
        }
    }

    let links = links::of_member(root, name)?.into_values().collect();
    match lost.intersection(&links).next() {
        Some(address) => Err(refused(&format!(
            "{name} would lose {address}, which corosync uses: remove that link from corosync.conf first"
        ))),
        None => Ok(()),
    }
}

fn refused(why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!("refused: networks: {why}"))
}

//! The interfaces of the site's `[[networks]]`, for either template. No I/O.

use std::net::Ipv4Addr;

use cias_host::interfaces::vlan_aware_bridge;
use cias_site::Site;
use cias_site::networks::{ExtraNetwork, Traffic};
use serde::Serialize;

use super::NetworkStack;

/// One stanza of `/etc/network/interfaces`: a bond, a VLAN or a bridge.
#[derive(Debug, Default, Serialize)]
pub struct ExtraInterface {
    pub name: String,
    /// The bond that this interface is, or rests on.
    pub bond: String,
    /// Set for a bond.
    pub bond_mode: Option<String>,
    /// A bond's NICs, which the caller fills in.
    pub nics: Vec<String>,
    /// Set for a bridge.
    bridge_port: Option<String>,
    vlan: Option<u16>,
    mtu: u16,
    address: Option<StanzaAddress>,
}

#[derive(Debug, Serialize)]
struct StanzaAddress {
    host: Ipv4Addr,
    prefix: u8,
    netmask: Ipv4Addr,
}

/// The interfaces of the node that has `lan_address`, each after the one below it.
pub fn interfaces(stack: &NetworkStack, site: &Site, lan_address: Ipv4Addr) -> Vec<ExtraInterface> {
    let mut all: Vec<ExtraInterface> = Vec::new();
    for network in &site.networks {
        let mut layers = layers(stack, site, network);
        if let Some(top) = layers.last_mut() {
            top.address = network.subnet.map(|subnet| StanzaAddress {
                host: site.address_in(subnet, lan_address),
                prefix: subnet.prefix,
                netmask: subnet.mask(),
            });
        }

        for layer in layers {
            if let Some(shared_bond) = all.iter_mut().find(|other| other.name == layer.name) {
                shared_bond.mtu = shared_bond.mtu.max(layer.mtu);
                shared_bond.address = shared_bond.address.take().or(layer.address);
            } else {
                all.push(layer);
            }
        }
    }
    all
}

/// The names of the [`interfaces`], which are the same on all nodes.
pub fn interface_names(stack: &NetworkStack, site: &Site) -> Vec<String> {
    let all = interfaces(stack, site, site.network.founder);
    all.into_iter().map(|interface| interface.name).collect()
}

/// The interfaces of one network, from the bottom up.
fn layers(stack: &NetworkStack, site: &Site, network: &ExtraNetwork) -> Vec<ExtraInterface> {
    let layer = |name: &str| ExtraInterface {
        name: name.to_owned(),
        bond: network.bond(),
        mtu: network.mtu,
        ..ExtraInterface::default()
    };

    let mut layers = Vec::new();
    let mut top = network.bond();
    if !network.ports.is_empty() {
        layers.push(ExtraInterface {
            bond_mode: Some(network.bond_mode.clone()),
            ..layer(&top)
        });
    } else if site.network.vlan_aware {
        // A VLAN on the bond would take its frames away from the guests that have this tag.
        vlan_aware_bridge(site.network.vlan).clone_into(&mut top);
    }

    if let Some(vlan) = network.vlan {
        top = format!("{top}.{vlan}");
        if stack.has_vlan_stanzas {
            layers.push(layer(&top));
        }
    }

    if let Some(bridge) = network.bridge()
        && (network.carries(Traffic::Guests) || !stack.has_vlan_stanzas)
    {
        layers.push(ExtraInterface {
            bridge_port: Some(top),
            vlan: network.vlan,
            ..layer(&bridge)
        });
    }
    layers
}

/// Why `stack` cannot put `traffic` into another network than the LAN, if it cannot.
pub fn obstacle(stack: &NetworkStack, traffic: Traffic) -> Option<&'static str> {
    if stack.separates_cluster_traffic {
        return None;
    }
    match traffic {
        Traffic::Corosync => Some("its pvecm sets up only one link"),
        Traffic::Migration => Some("it has no setting for a migration network"),
        Traffic::Moosefs => Some("its kernel has no routing rules for TCP ports"),
        Traffic::Ceph | Traffic::CephReplication => Some("CIAS sets up Ceph only on Proxmox VE 9"),
        Traffic::Guests => None,
    }
}

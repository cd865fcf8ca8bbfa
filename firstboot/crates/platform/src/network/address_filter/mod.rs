//! Keeps guests from using the nodes' addresses. On a guest's port, the filter drops ARP that claims
//! such an address, and IP from one of them to another. Whatever a guest routes passes.

mod nftables;
mod traffic_control;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::system::{Sysroot, System};

use super::guest_ports::GuestPort;
use crate::Platform;

/// A network in which the nodes have addresses.
pub struct ProtectedNetwork {
    /// `None` if only the nodes are connected to the network.
    pub bridge: Option<String>,
    pub bond: String,
    /// The network's tag on the bond.
    pub vlan: Option<u16>,
    pub addresses: BTreeSet<Ipv4Addr>,
}

pub struct AddressRules {
    pub networks: Vec<ProtectedNetwork>,
    pub ports: Vec<GuestPort>,
    /// The guests that may use the addresses.
    pub exempt_guests: BTreeSet<u32>,
}

impl AddressRules {
    /// The ports that Proxmox VE has made, each with the id of its guest.
    fn proxmox_ports(&self) -> impl Iterator<Item = (&GuestPort, u32)> {
        self.ports.iter().filter_map(|it| Some((it, it.guest?)))
    }
}

/// The kernel's means to enforce [`AddressRules`].
pub trait AddressFilter: Sync {
    /// The text that [`Self::load`] takes. It is empty if there is nothing to load.
    fn script(&self, system: &System, rules: &AddressRules) -> Result<String>;

    /// Replaces the earlier rules.
    fn load(&self, system: &System, rules: &AddressRules, script: &str) -> Result<()>;

    /// What the kernel has now, as a text that stays the same until somebody changes that.
    fn listing(&self, system: &System, rules: &AddressRules) -> Result<String>;
}

pub fn of(root: &Sysroot) -> &'static dyn AddressFilter {
    match Platform::of(root) {
        Platform::Pve3 => &traffic_control::TrafficControl,
        Platform::Pve9 => &nftables::Nftables,
    }
}

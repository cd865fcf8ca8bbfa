//! `[[networks]]`: the networks that the nodes have besides the LAN.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::Serialize;

use crate::read::{BOND_MODES, MAX_MTU_BYTES, VLAN_IDS};
use crate::reader::TableReader;
use crate::schema::Effect::AfterReboot;
use crate::schema::declare;
use crate::{Network, NicSelector, Site, ports, values};

/// The MTU of an interface for which the site sets none.
pub const DEFAULT_MTU: u16 = 1500;

/// The least that Proxmox's own network settings take.
const MIN_MTU_BYTES: i64 = 1280;

/// One entry of `[[networks]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExtraNetwork {
    pub name: String,
    /// The NICs of the network's bond, sorted. Without any, it is a VLAN on the LAN's bond.
    pub ports: Vec<NicSelector>,
    pub vlan: Option<u16>,
    pub bond_mode: String,
    pub mtu: u16,
    /// Without a subnet, the nodes have no address in the network.
    pub subnet: Option<Network>,
    /// The addresses in the subnet that servers' entries fix, by their addresses in the LAN.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    fixed_addresses: BTreeMap<Ipv4Addr, Ipv4Addr>,
    /// Sorted.
    pub carries: Vec<Traffic>,
    /// The number of the network's bond, which is 0 for the LAN's. Networks with the same `ports`
    /// share a bond.
    #[serde(skip)]
    pub bond_number: usize,
}

/// What a network can carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Traffic {
    Corosync,
    Migration,
    Moosefs,
    Ceph,
    #[serde(rename = "ceph-replication")]
    CephReplication,
    Guests,
}

impl Traffic {
    const ALL: [Self; 6] = [
        Self::Corosync,
        Self::Migration,
        Self::Moosefs,
        Self::Ceph,
        Self::CephReplication,
        Self::Guests,
    ];

    /// The word in the site file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Corosync => "corosync",
            Self::Migration => "migration",
            Self::Moosefs => "moosefs",
            Self::Ceph => "ceph",
            Self::CephReplication => "ceph-replication",
            Self::Guests => "guests",
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| format!("one of: {}", Self::ALL.map(Self::name).join(", ")))
    }
}

impl ExtraNetwork {
    pub fn carries(&self, traffic: Traffic) -> bool {
        self.carries.contains(&traffic)
    }

    /// The address in this network of the node that has `lan_address`: the one in its entry, or else
    /// the one that ends alike. Nothing else derives such an address.
    pub fn address_of(&self, lan_address: Ipv4Addr) -> Option<Ipv4Addr> {
        let subnet = self.subnet?;
        let fixed = self.fixed_addresses.get(&lan_address).copied();
        Some(fixed.unwrap_or(subnet.base | (lan_address & !subnet.mask())))
    }

    /// Why the nodes with these `lan_addresses` cannot each have their own address in this network.
    pub fn address_clash(&self, lan_addresses: &BTreeSet<Ipv4Addr>) -> Option<String> {
        let subnet = self.subnet?;
        let mut owners = BTreeMap::new();
        for node in lan_addresses {
            let address = self.address_of(*node)?;
            if !subnet.has_host_address(address) {
                return Some(format!(
                    "in {subnet}, the node {node} would get the reserved address {address}"
                ));
            }
            let previous = owners.insert(address, node);
            if let Some(other) = previous {
                return Some(format!(
                    "in {subnet}, the nodes {other} and {node} would both get {address}"
                ));
            }
        }
        None
    }

    pub fn bond(&self) -> String {
        format!("bond{}", self.bond_number)
    }

    /// The name of the bridge, which guests need, and on Proxmox VE 3.2 each VLAN. It has the
    /// number of the VLAN, or else that of the bond.
    pub fn bridge(&self) -> Option<String> {
        let number = self.vlan.map_or(self.bond_number, usize::from);
        (self.carries(Traffic::Guests) || self.vlan.is_some()).then(|| format!("vmbr{number}"))
    }
}

impl Site {
    /// The subnets of the networks that carry `traffic`, in the order of the file.
    pub fn subnets_carrying(&self, traffic: Traffic) -> impl Iterator<Item = Network> {
        self.networks
            .iter()
            .filter(move |network| network.carries(traffic))
            .filter_map(|network| network.subnet)
    }

    /// The address in `subnet`, which is the LAN or that of a further network, of the node that has
    /// `lan_address`.
    pub fn address_in(&self, subnet: Network, lan_address: Ipv4Addr) -> Ipv4Addr {
        let network = self.networks.iter().find(|it| it.subnet == Some(subnet));
        let address = network.and_then(|it| it.address_of(lan_address));
        address.unwrap_or(lan_address)
    }

    /// The addresses in the further networks of the node that has `lan_address`.
    pub fn other_addresses_of(&self, lan_address: Ipv4Addr) -> Vec<Ipv4Addr> {
        let networks = self.networks.iter();
        networks
            .filter_map(|it| it.address_of(lan_address))
            .collect()
    }

    /// Each address in the LAN that this site can give to a node.
    pub fn possible_node_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let nodes = &self.nodes;
        let mut addresses = BTreeSet::from([self.network.founder]);
        for row in nodes.rows.0..=nodes.rows.1 {
            let positions = nodes.positions.0..=nodes.positions.1;
            addresses.extend(positions.map(|position| self.address_of((row, position))));
        }
        for entry in &nodes.machine {
            addresses.extend(self.entry_identity(entry).map(|identity| identity.address));
        }
        addresses
    }
}

/// Copies each entry's `other_addresses` to their networks. A node knows its peers by their addresses
/// in the LAN, and not by their hardware.
pub(crate) fn take_fixed_addresses(site: &mut Site) {
    for network in &mut site.networks {
        let is_inside =
            |address: &&Ipv4Addr| network.subnet.is_some_and(|it| it.contains(**address));
        for entry in &site.nodes.machine {
            let fixed = entry.other_addresses.iter().find(is_inside).copied();
            network.fixed_addresses.extend(entry.address.zip(fixed));
        }
    }
}

pub(crate) fn read(sections: &[TableReader]) -> Vec<ExtraNetwork> {
    let mut networks = Vec::new();
    for section in sections {
        networks.push(read_network(section, &networks));
        section.finish();
    }
    networks
}

fn read_network(section: &TableReader, earlier: &[ExtraNetwork]) -> ExtraNetwork {
    let name = declare(section, "name", AfterReboot)
        .means("the name of a [network besides the LAN](../how-to/add-networks.md), for messages")
        .required("a name such as \"storage\"", values::dns_label);
    let ports = declare(section, "ports", AfterReboot)
        .means("the network's own NICs; without any, it is a VLAN on the LAN's NICs")
        .list(ports::nic_selector);
    let ports = sorted(ports);
    ExtraNetwork {
        name: name.unwrap_or_default(),
        bond_number: bond_number(&ports, earlier),
        ports,
        vlan: declare(section, "vlan", AfterReboot)
            .means("the network's VLAN, if the switch carries it tagged")
            .number(VLAN_IDS),
        bond_mode: declare(section, "bond_mode", AfterReboot)
            .means("how the network's own NICs share the load")
            .text_or("active-backup", values::one_of(BOND_MODES)),
        mtu: declare(section, "mtu", AfterReboot)
            .means("the network's MTU")
            .number_or(DEFAULT_MTU, MIN_MTU_BYTES..=MAX_MTU_BYTES),
        subnet: declare(section, "subnet", AfterReboot)
            .means("by default each node's address in it ends like that in the LAN")
            .with_example("172.16.0.0/16")
            .text(values::network),
        fixed_addresses: BTreeMap::new(),
        carries: sorted(
            declare(section, "carries", AfterReboot)
                .means(
                    "what uses the network; a change adds no link to corosync, and does \
                     not move Ceph",
                )
                .list(Traffic::parse),
        ),
    }
}

fn bond_number(ports: &[NicSelector], earlier: &[ExtraNetwork]) -> usize {
    if ports.is_empty() {
        return 0;
    }
    if let Some(same) = earlier.iter().find(|other| other.ports == ports) {
        return same.bond_number;
    }
    let highest = earlier.iter().map(|other| other.bond_number).max();
    highest.unwrap_or(0) + 1
}

fn sorted<T: Ord>(mut list: Vec<T>) -> Vec<T> {
    list.sort();
    list.dedup();
    list
}

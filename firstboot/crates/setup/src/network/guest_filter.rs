//! Keeps guests from taking the address of a node or the VIP.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::ledger_store;
use cias_election::founder::MachineId;
use cias_host::files;
use cias_host::interfaces::{BOND, BRIDGE};
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::liveness;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::list::GuestList;
use cias_platform::network::address_filter::{self, AddressRules, ProtectedNetwork};
use cias_platform::network::guest_ports::{GuestPort, guest_ports};
use cias_platform::pmxcfs::{self, cias::NODE_GUESTS};
use cias_site::Site;

use super::admitted_nodes;

/// What [`find_node_guests`] has last found. The rules must not depend on `/etc/pve`, which may hang.
pub(super) const KNOWN_NODE_GUESTS: &str = "/var/lib/cias/node-guests.json";

/// The script that was loaded last, and what the kernel has made of it.
const LOADED_RULES_FILE: &str = "/run/cias/guest-filter";

pub(super) const ACTION: &str = "keep guests from using the nodes' addresses";

/// What the rules depend on, beside the site file.
#[derive(PartialEq, Eq)]
pub struct GuestFilterFacts {
    ports: Vec<GuestPort>,
    nodes: BTreeSet<Ipv4Addr>,
    node_guests: BTreeSet<u32>,
}

impl GuestFilterFacts {
    /// `None` until it is known which guests are nodes: the rules would cut those off.
    pub(super) fn read(system: &System) -> Result<Option<Self>> {
        let Some(node_guests) = system.root.try_read_json(KNOWN_NODE_GUESTS)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            ports: guest_ports(system)?,
            nodes: admitted_nodes::addresses(&system.root),
            node_guests,
        }))
    }

    fn into_rules(self, site: &Site) -> AddressRules {
        let mut networks = vec![ProtectedNetwork {
            bridge: Some(BRIDGE.to_owned()),
            bond: BOND.to_owned(),
            vlan: site.network.vlan,
            addresses: &self.nodes | &BTreeSet::from([site.network.vip]),
        }];
        for network in &site.networks {
            let addresses = self.nodes.iter().filter_map(|it| network.address_of(*it));
            networks.push(ProtectedNetwork {
                bridge: network.bridge(),
                bond: network.bond(),
                vlan: network.vlan,
                addresses: addresses.collect(),
            });
        }
        networks.retain(|network| !network.addresses.is_empty());

        AddressRules {
            networks,
            ports: self.ports,
            exempt_guests: &self.node_guests | &site.guests.cluster_nodes,
        }
    }
}

/// The rules and their script, if there is any to load.
fn wanted_rules(system: &System, site: &Site) -> Result<Option<(AddressRules, String)>> {
    let Some(facts) = GuestFilterFacts::read(system)? else {
        return Ok(None);
    };
    let rules = facts.into_rules(site);
    let script = address_filter::of(&system.root).script(system, &rules)?;
    Ok((!script.is_empty()).then_some((rules, script)))
}

pub(super) fn is_due(system: &System, site: &Site) -> Result<bool> {
    let Some((rules, script)) = wanted_rules(system, site)? else {
        return Ok(false);
    };
    let listing = address_filter::of(&system.root).listing(system, &rules)?;
    let record = system.root.path(LOADED_RULES_FILE);
    Ok(!files::has_content(&record, script + &listing, 0o644))
}

pub(super) fn apply(system: &System, site: &Site) -> Result<()> {
    let Some((rules, script)) = wanted_rules(system, site)? else {
        return Ok(());
    };
    let filter = address_filter::of(&system.root);
    filter.load(system, &rules, &script)?;

    let listing = filter.listing(system, &rules)?;
    let record = system.root.path(LOADED_RULES_FILE);
    files::write(&record, script + &listing, 0o644)
}

/// Finds the guests that were nodes before the cluster had these rules, by their MAC addresses. The
/// cluster is searched only once, because any user who may edit a guest can give it a node's.
pub fn find_node_guests(root: &Sysroot) -> Result<()> {
    if !liveness::is_writable(root) {
        return Ok(());
    }
    let recorded: Option<BTreeSet<u32>> = root.try_read_json(NODE_GUESTS)?;

    let mut found = BTreeSet::new();
    if recorded.as_ref().is_none_or(|ids| !ids.is_empty()) {
        let ledger = ledger_store::read(root)?;
        let is_of_node = |mac: String| {
            MachineId::from_macs(&[mac]).is_some_and(|machine| ledger.entry_of(machine).is_some())
        };
        // A recorded guest is checked again, because another guest may have its id by now.
        let mut guests = GuestList::read(root)?.ids;
        guests.retain(|id, _| recorded.as_ref().is_none_or(|ids| ids.contains(id)));
        for (id, guest) in guests {
            let config = GuestConfig::read(root, &guest.kind().config_file(&guest.node, id))?;
            if config.macs.into_iter().any(is_of_node) {
                found.insert(id);
            }
        }
    }

    let text = serde_json::to_vec(&found)?;
    if recorded.is_none() {
        pmxcfs::write_shared(&root.path(NODE_GUESTS), &text)?;
    }
    files::write_if_changed(&root.path(KNOWN_NODE_GUESTS), text, 0o644)?;
    Ok(())
}

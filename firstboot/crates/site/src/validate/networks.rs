//! Checks the entries of `[[networks]]` against each other and against the LAN.

use std::collections::BTreeMap;

use super::SiteValidator;
use crate::networks::{DEFAULT_MTU, ExtraNetwork, Traffic};

/// corosync has eight links, and the first is the LAN.
const MAX_COROSYNC_NETWORKS: usize = 7;

/// A key of one entry, its problem, and the fix.
type Conflict = (&'static str, String, String);

fn conflict(key: &'static str, problem: impl Into<String>, fix: impl Into<String>) -> Conflict {
    (key, problem.into(), fix.into())
}

/// Finds the earlier networks that a new one may conflict with. A site may have thousands.
#[derive(Default)]
struct NetworkIndex<'s> {
    by_resource: BTreeMap<String, Vec<&'s ExtraNetwork>>,
    by_first_address: BTreeMap<u32, &'s ExtraNetwork>,
}

impl<'s> NetworkIndex<'s> {
    /// Adds `network`, and returns those that share a name, addresses, a bridge or NICs with it.
    fn add(&mut self, network: &'s ExtraNetwork) -> Vec<&'s ExtraNetwork> {
        let mut rivals = Vec::new();
        if let Some(subnet) = network.subnet {
            let first = subnet.base.to_bits();
            let below = self
                .by_first_address
                .range(..=first | !subnet.mask().to_bits());
            rivals.extend(below.map(|(_, other)| *other).next_back());
            self.by_first_address.insert(first, network);
        }

        let mut resources = vec![format!("name {}", network.name), network.bond()];
        resources.extend(network.bridge());
        resources.extend(network.ports.iter().map(|port| format!("NIC {port}")));
        // Only these keys can conflict on a shared bond, so one network stands for all its like.
        let settings = |it: &'s ExtraNetwork| (it.vlan.is_some(), &it.bond_mode, it.mtu);
        for resource in resources {
            let users = self.by_resource.entry(resource).or_default();
            rivals.extend(users.iter());
            if users.iter().all(|it| settings(it) != settings(network)) {
                users.push(network);
            }
        }
        rivals
    }
}

impl SiteValidator<'_> {
    pub(super) fn check_networks(&self) {
        let mut earlier: Vec<&ExtraNetwork> = Vec::new();
        let mut known = NetworkIndex::default();
        for (index, network) in self.site.networks.iter().enumerate() {
            let path = format!("networks[{index}]");
            if self.findings.has_error(&path) {
                continue;
            }

            let rivals = known.add(network);
            let conflicts = [
                self.conflict_on_lan_bond(network, &path),
                self.conflict_with_lan_names(network),
                self.conflict_of_traffic(network, &earlier),
                self.conflict_of_subnet(network),
                rivals
                    .iter()
                    .find_map(|other| conflict_between(network, other)),
            ];
            for (key, problem, fix) in conflicts.into_iter().flatten() {
                self.findings
                    .report_problem(&format!("{path}.{key}"), problem, fix);
            }
            earlier.push(network);
        }
    }

    /// A network without NICs of its own must fit onto those of the LAN.
    fn conflict_on_lan_bond(&self, network: &ExtraNetwork, path: &str) -> Option<Conflict> {
        if !network.ports.is_empty() {
            return None;
        }
        let lan = &self.site.network;
        let Some(vlan) = network.vlan else {
            let fix = "name the network's own NICs, or the VLAN that it has on the LAN's NICs";
            return Some(conflict("ports", "neither ports nor vlan is set", fix));
        };

        if lan.vlan == Some(vlan) {
            let problem = format!("{vlan} is also network.vlan");
            return Some(conflict("vlan", problem, "choose another VLAN"));
        }
        if self.findings.is_set(&format!("{path}.bond_mode")) {
            let fix = "remove it, because the LAN's NICs have network.bond_mode";
            return Some(conflict("bond_mode", "it is set without ports", fix));
        }
        let lan_mtu = lan.mtu.unwrap_or(DEFAULT_MTU);
        if network.mtu > lan_mtu {
            let problem = format!("{} exceeds the LAN's MTU of {lan_mtu}", network.mtu);
            return Some(conflict("mtu", problem, "lower it, or raise network.mtu"));
        }
        if lan.vlan_aware && network.carries(Traffic::Guests) {
            let fix = format!("remove the entry, and give their NICs the tag {vlan}");
            let problem = "guests get no bridge of their own with network.vlan_aware";
            return Some(conflict("carries", problem, fix));
        }
        None
    }

    /// The LAN and a network must not claim the same NIC or bridge.
    fn conflict_with_lan_names(&self, network: &ExtraNetwork) -> Option<Conflict> {
        let lan = &self.site.network;
        let mut lan_ports = lan.ports.only.iter().chain(&lan.ports.also);
        if let Some(port) = lan_ports.find(|port| network.ports.contains(port)) {
            let problem = format!("network.ports gives {port} to the LAN");
            let fix = "choose other NICs, or set vlan without ports";
            return Some(conflict("ports", problem, fix));
        }

        let bridge = network.bridge()?;
        let mut guest_vlans = lan.guest_vlans.iter();
        let vlan = guest_vlans.find(|vlan| format!("vmbr{vlan}") == bridge)?;
        let problem = format!("{bridge} is used twice");
        let fix = format!("remove {vlan} from network.guest_vlans");
        Some(conflict("vlan", problem, fix))
    }

    fn conflict_of_traffic(
        &self,
        network: &ExtraNetwork,
        earlier: &[&ExtraNetwork],
    ) -> Option<Conflict> {
        if network.subnet.is_none() && network.carries != [Traffic::Guests] {
            let fix = "specify one, unless the network carries only guests";
            return Some(conflict("subnet", "not set", fix));
        }
        if network.carries(Traffic::Moosefs) && !self.site.moosefs.enable {
            let problem = "it lists moosefs, but moosefs.enable is false";
            return Some(conflict("carries", problem, "remove the entry"));
        }
        for traffic in [Traffic::Ceph, Traffic::CephReplication] {
            if network.carries(traffic) && !self.site.ceph.enable {
                let problem = format!("it lists {}, but ceph.enable is false", traffic.name());
                return Some(conflict("carries", problem, "remove the entry"));
            }
        }

        for (traffic, limit) in [
            (Traffic::Corosync, MAX_COROSYNC_NETWORKS),
            (Traffic::Migration, 1),
            (Traffic::Moosefs, 1),
            (Traffic::Ceph, 1),
            (Traffic::CephReplication, 1),
        ] {
            if !network.carries(traffic) {
                continue;
            }
            let others = earlier.iter().filter(|other| other.carries(traffic));
            let count = others.count() + 1;
            if count > limit {
                let problem = format!("{} is listed in {count} networks", traffic.name());
                let fix = format!("list it in at most {limit}");
                return Some(conflict("carries", problem, fix));
            }
        }
        None
    }

    fn conflict_of_subnet(&self, network: &ExtraNetwork) -> Option<Conflict> {
        let subnet = network.subnet?;
        if self.findings.has_any_error(&["network", "nodes"]) {
            return None;
        }
        let lan = &self.site.network;
        let wan = lan.wan_address.map(|wan| ("WAN", wan.network));
        for (name, other) in [("LAN", lan.lan)].into_iter().chain(wan) {
            if subnet.overlaps(&other) {
                let problem = format!("{subnet} overlaps the {name}, which is {other}");
                return Some(conflict("subnet", problem, "choose another subnet"));
            }
        }

        let problem = network.address_clash(&self.site.possible_node_addresses())?;
        let fix =
            "choose a larger subnet, fewer addresses in [nodes], or different other_addresses";
        Some(conflict("subnet", problem, fix))
    }
}

fn conflict_between(network: &ExtraNetwork, other: &ExtraNetwork) -> Option<Conflict> {
    let name = &other.name;
    if network.name == *name {
        let problem = format!("another network is named {name}");
        return Some(conflict("name", problem, "choose another name"));
    }
    if let Some((own, others)) = network.subnet.zip(other.subnet)
        && own.overlaps(&others)
    {
        let problem = format!("{own} overlaps the network {name}, which is {others}");
        return Some(conflict("subnet", problem, "choose another subnet"));
    }
    if let Some(bridge) = network.bridge()
        && network.bridge() == other.bridge()
    {
        let problem = format!("{bridge} is also the bridge of the network {name}");
        return Some(conflict("vlan", problem, "choose another VLAN"));
    }
    if network.ports == other.ports {
        return conflict_on_shared_bond(network, other);
    }

    let mut ports = network.ports.iter();
    let port = ports.find(|port| other.ports.contains(port))?;
    let problem = format!("{port} is also used by the network {name}");
    let fix = "choose other NICs, or exactly the same ones and another VLAN";
    Some(conflict("ports", problem, fix))
}

fn conflict_on_shared_bond(network: &ExtraNetwork, other: &ExtraNetwork) -> Option<Conflict> {
    let reason = format!("the network {} has the same NICs", other.name);
    if network.vlan.is_none() && other.vlan.is_none() {
        let fix = format!("specify one, because {reason}");
        return Some(conflict("vlan", "not set", fix));
    }
    if network.bond_mode != other.bond_mode {
        let problem = format!("{reason}, but does not use {}", network.bond_mode);
        let fix = format!("set it to {}", other.bond_mode);
        return Some(conflict("bond_mode", problem, fix));
    }

    let limits =
        |bond: &ExtraNetwork, vlan: &ExtraNetwork| bond.vlan.is_none() && bond.mtu < vlan.mtu;
    if limits(network, other) || limits(other, network) {
        let problem = format!(
            "it is {}, but {reason}, and a VLAN's MTU cannot exceed the untagged network's",
            network.mtu
        );
        return Some(conflict("mtu", problem, format!("set it to {}", other.mtu)));
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::from_text;
    use crate::testing::example;

    const FIRST: &str = "[[networks]]\nname = 'a'\nports = ['ixgbe']\nsubnet = '172.16.0.0/16'\n\
                         carries = ['migration']\n";

    #[test]
    fn a_network_is_compared_with_few_of_a_thousand_and_each_conflict_is_still_found() {
        let entry = |number: u32, keys: &str| {
            format!(
                "[[networks]]\nname = 'n{number}'\nvlan = {number}\ncarries = ['guests']\n{keys}\n"
            )
        };
        let subnet = |number| format!("subnet = '172.{}.{}.0/24'", 16 + number / 256, number % 256);
        let entries: Vec<_> = (2..1002).map(|it| entry(it, &subnet(it))).collect();
        let text = example() + "[nodes]\naddresses = '10.1.1.1..10.1.1.3'\n" + &entries.concat();

        let site = from_text(&text).unwrap();
        let mut index = super::NetworkIndex::default();
        assert!(site.networks.iter().all(|it| index.add(it).len() <= 2));

        for last in [
            entry(2000, &subnet(500)),
            entry(2000, "subnet = '172.17.0.0/16'"),
            entry(2000, "subnet = '172.17.8.0/25'"),
            entry(2000, "").replace("n2000", "n500"),
            entry(500, "").replace("n500", "other"),
        ] {
            assert_eq!(
                from_text(&(text.clone() + &last)).unwrap_err().len(),
                1,
                "{last}"
            );
        }
    }

    #[test]
    fn each_conflict_is_one_finding_in_the_entry_that_causes_it() {
        let guests = "carries = ['guests']";
        for (keys, more, key, problem) in [
            (guests, "", "ports", "neither"),
            (guests, "vlan = 5\nmtu = 9000", "mtu", "9000"),
            (
                guests,
                "vlan = 5\nbond_mode = '802.3ad'",
                "bond_mode",
                "without ports",
            ),
            (
                guests,
                "vlan = 5\n[network]\nvlan = 5",
                "vlan",
                "network.vlan",
            ),
            (
                guests,
                "vlan = 5\n[network]\nvlan = 4\nguest_vlans = [5]",
                "vlan",
                "vmbr5",
            ),
            (
                guests,
                "vlan = 5\n[network]\nvlan_aware = true",
                "carries",
                "guests",
            ),
            (
                guests,
                "ports = ['igb']\n[network.ports]\nonly = ['igb']",
                "ports",
                "LAN",
            ),
            (guests, "ports = ['ixgbe']", "vlan", "not set"),
            (guests, "ports = ['ixgbe', 'igb']", "ports", "ixgbe"),
            (
                guests,
                "ports = ['ixgbe']\nvlan = 5\nmtu = 9000",
                "mtu",
                "9000",
            ),
            ("vlan = 5", "carries = ['corosync']", "subnet", "not set"),
            (
                "vlan = 5",
                "subnet = '10.9.0.0/16'",
                "subnet",
                "10.9.0.0/16",
            ),
            (
                "vlan = 5",
                "subnet = '172.16.8.0/21'",
                "subnet",
                "172.16.8.0/21",
            ),
            (
                "vlan = 5",
                "subnet = '172.17.0.0/24'",
                "subnet",
                "both get 172.17.0.1",
            ),
            (
                "vlan = 5",
                "subnet = '172.17.0.0/16'\ncarries = ['migration']",
                "carries",
                "in 2",
            ),
        ] {
            let head = example() + FIRST;
            let text = format!("{head}[[networks]]\nname = 'b'\n{keys}\n{more}\n");
            let findings = from_text(&text).unwrap_err();
            let [finding] = &findings[..] else {
                panic!("{more}: {findings:?}")
            };
            assert_eq!(finding.key, format!("networks.{key}"), "{more}");
            assert!(finding.found.contains(problem), "{finding:?}");
            assert!(finding.line > head.lines().count(), "{finding:?}");
        }
    }
}

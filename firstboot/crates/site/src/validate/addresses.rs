//! Checks that addresses are unique and lie in the right networks.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::SiteValidator;
use crate::{MachineEntry, NasConfig};

/// A host outside the cluster that the nodes use: a name server, the witness or the mail relay.
pub(super) struct ExternalHost {
    key: &'static str,
    pub(crate) address: Ipv4Addr,
    wanted: &'static str,
}

impl SiteValidator<'_> {
    /// Every address has one owner and lies in the LAN.
    pub(super) fn check_lan_addresses(&self) {
        let net = &self.site.network;
        let mut claims = vec![
            ("network.gateway".to_owned(), net.gateway),
            ("network.vip".to_owned(), net.vip),
        ];
        if !self.has_address_range() && !self.is_founder_address_overridden() {
            claims.push(("network.founder".to_owned(), net.founder));
        }
        claims.extend(self.machine_addresses());
        claims.extend(self.storage_addresses());

        let mut taken: BTreeMap<Ipv4Addr, String> = BTreeMap::new();
        for (path, address) in claims {
            if self.findings.has_error(&path) {
                continue;
            }

            if !net.lan.has_host_address(address) && !self.findings.has_error("network.lan") {
                let what = if path.ends_with(".position") {
                    "a position with an address"
                } else {
                    "an address"
                };
                let wanted = format!("{what} inside network.lan, {}", net.lan);
                self.findings.report(&path, address, wanted);
            } else if let Some(other) = taken.get(&address) {
                self.findings.report_problem(
                    &path,
                    format!("{address} is also used by {}", self.describe_key(other)),
                    "choose another address",
                );
            } else {
                taken.insert(address, path);
            }
        }
    }

    /// Whether a `[[nodes.machine]]` entry overrides the founder's address.
    pub(super) fn is_founder_address_overridden(&self) -> bool {
        self.entries_with_path()
            .any(|(_, machine)| self.is_founder_entry(machine) && machine.address.is_some())
    }

    /// The address of each entry that fixes one, with the path of the key that fixes it.
    pub(super) fn machine_addresses(&self) -> Vec<(String, Ipv4Addr)> {
        let address = |(path, machine): (String, &MachineEntry)| {
            let key = if machine.address.is_some() {
                "address"
            } else {
                "position"
            };
            // A founder that has only a position keeps the founder's address.
            let own = match machine.position {
                Some(position) if !self.is_founder_entry(machine) => {
                    machine.address.or(Some(self.site.address_of(position)))
                }
                _ => machine.address,
            };
            own.map(|address| (format!("{path}.{key}"), address))
        };
        self.entries_with_path().filter_map(address).collect()
    }

    /// The address of each storage server, with its key.
    pub(super) fn storage_addresses(&self) -> Vec<(String, Ipv4Addr)> {
        let nas = self.site.nas.iter().enumerate();
        // A server with an invalid position has no address.
        nas.filter(|(index, _)| !self.findings.has_error(&format!("nas[{index}].position")))
            .map(|(index, nas)| (format!("nas[{index}].address"), nas.address))
            .collect()
    }

    /// Storage servers follow the standard address plan, from which the gateway derives their
    /// ports.
    pub(super) fn check_nas_addresses(&self) {
        let lan = self.site.network.lan;
        if self.findings.has_error("network.lan")
            || lan.prefix > NasConfig::NETWORK.prefix
            || !lan.overlaps(&NasConfig::NETWORK)
        {
            return;
        }

        for (path, address) in self.storage_addresses() {
            let [_, _, row, pos] = address.octets();
            let follows_plan = address == NasConfig::address_of((row, pos))
                && (1..=5).contains(&row)
                && (1..=99).contains(&pos);
            if !follows_plan && !self.findings.has_error(&path) && lan.has_host_address(address) {
                let wanted =
                    "10.253.ROW.POSITION with rows 1 to 5 and positions 1 to 99 (in this LAN)";
                self.findings.report(&path, address, wanted);
            }
        }
    }

    /// All other addresses lie outside the node pool.
    pub(super) fn check_pool(&self) {
        let net = &self.site.network;
        let keys = [
            "nodes.addresses",
            "nodes.rows",
            "nodes.positions",
            "network.founder",
        ];
        if self.findings.has_any_error(&keys) {
            return;
        }

        let mut others = vec![
            ("network.vip".to_owned(), net.vip),
            ("network.gateway".to_owned(), net.gateway),
        ];
        let wanted = if self.has_address_range() {
            "an address outside nodes.addresses, or a range without it"
        } else {
            others.push(("network.founder".to_owned(), net.founder));
            "an address outside nodes.rows and nodes.positions, or a pool without it"
        };
        for host in self.external_hosts() {
            others.push((host.key.to_owned(), host.address));
        }
        others.extend(self.storage_addresses());

        for (path, address) in others {
            if self.site.in_pool(address) && !self.findings.has_error(&path) {
                let found = format!("{address}, inside the node pool");
                self.findings.report(&path, found, wanted);
            }
        }
    }

    /// The WAN's address and router are given together, and do not overlap the LAN.
    pub(super) fn check_wan(&self) {
        let net = &self.site.network;
        let address_key = "network.wan_address";
        let gateway_key = "network.wan_gateway";
        if self.findings.has_any_error(&[address_key, gateway_key]) {
            return;
        }

        match (net.wan_address, net.wan_gateway) {
            (None, None) => {}
            (Some(_), None) => self.report_half_of_pair(address_key, "it needs wan_gateway"),
            (None, Some(_)) => self.report_half_of_pair(gateway_key, "it needs wan_address"),
            (Some(wan), Some(router)) => {
                if wan.network.overlaps(&net.lan) && !self.findings.has_error("network.lan") {
                    let found = format!("{}, a part of network.lan", wan.address);
                    self.findings
                        .report(address_key, found, "an address of the upstream network");
                }
                if !wan.network.has_host_address(router) || router == wan.address {
                    let wanted = format!("another address inside {}", wan.network);
                    self.findings.report(gateway_key, router, wanted);
                }
            }
        }
    }

    pub(super) fn external_hosts(&self) -> Vec<ExternalHost> {
        let net = &self.site.network;
        let mut hosts = Vec::new();
        let mut add = |key, address, wanted| {
            hosts.push(ExternalHost {
                key,
                address,
                wanted,
            });
        };

        // The default name server is the gateway, which is checked under its own key.
        for address in net.dns.iter().filter(|address| **address != net.gateway) {
            add("network.dns", *address, "a name server that is no node");
        }
        if let Some(address) = net.witness {
            let wanted = "an address of a machine that is no node";
            add("network.witness", address, wanted);
        }
        if let Some(address) = net.qdevice {
            add("network.qdevice", address, "a host outside the cluster");
        }
        if let Some(Ok(address)) = self.site.notify.relay.as_deref().map(str::parse) {
            add("notify.relay", address, "a mail relay that is no node");
        }
        hosts
    }

    /// Name servers, witness and mail relay are single hosts, and none of them is a node.
    pub(super) fn check_external_hosts(&self) {
        let net = &self.site.network;
        let networks = [Some(net.lan), net.wan_address.map(|wan| wan.network)];
        let mut nodes = vec![
            ("network.vip".to_owned(), net.vip),
            ("network.founder".to_owned(), net.founder),
        ];
        if let Some(wan) = net.wan_address {
            nodes.push(("network.wan_address".to_owned(), wan.address));
        }
        nodes.extend(self.machine_addresses());

        // Decide this first: a finding for one name server must not hide those for the others.
        let was_dns_valid = !self.findings.has_error("network.dns");
        let mut hosts = self.external_hosts();
        hosts.retain(|host| !self.findings.has_error(host.key));

        for host in hosts {
            let address = host.address;
            let owner = nodes
                .iter()
                .find(|(path, own)| *own == address && !self.findings.has_error(path));
            let is_network_or_broadcast = networks
                .iter()
                .flatten()
                .any(|network| network.contains(address) && !network.has_host_address(address));
            if let Some((path, _)) = owner {
                let found = format!("{address}, which {} has", self.describe_key(path));
                self.findings.report(host.key, found, host.wanted);
            } else if is_network_or_broadcast {
                let found = format!("{address}, which stands for a whole network");
                self.findings.report(host.key, found, host.wanted);
            }
        }

        let duplicate = net
            .dns
            .iter()
            .enumerate()
            .find(|(index, address)| net.dns[..*index].contains(address));
        if was_dns_valid && let Some((_, address)) = duplicate {
            self.findings.report_problem(
                "network.dns",
                format!("{address} is listed twice"),
                "remove one of the entries",
            );
        }
    }

    /// All nodes may mount `MooseFS`.
    pub(super) fn check_moosefs_networks(&self) {
        let keys = [
            "network.lan",
            "network.founder",
            "nodes",
            "moosefs.networks",
        ];
        if self.findings.has_any_error(&keys) {
            return;
        }

        let nodes = &self.site.nodes;
        let ends = [nodes.positions.0, nodes.positions.1];
        let mut addresses = vec![self.site.network.founder];
        for row in nodes.rows.0..=nodes.rows.1 {
            addresses.extend(ends.map(|pos| self.site.address_of((row, pos))));
        }
        addresses.extend(self.machine_addresses().iter().map(|(_, address)| address));

        let networks = &self.site.moosefs.networks;
        let is_admitted = |node| networks.iter().any(|network| network.contains(node));
        if let Some(excluded) = addresses.into_iter().find(|node| !is_admitted(*node)) {
            self.findings.report_problem(
                "moosefs.networks",
                format!("no network contains {excluded}"),
                "list the networks of all nodes, because each of them mounts MooseFS",
            );
        }
    }
}

//! Checks a LAN other than the default. One run reports every key that must change with it, and
//! suggests values that fit.

use std::net::Ipv4Addr;

use super::SiteValidator;
use crate::findings::Findings;
use crate::read::node_network;
use crate::{Network, Site};

/// Rows or positions, from first to last.
type OctetRange = (u8, u8);

/// A finding that is reported last, because the other checks skip a key that has one.
pub(super) struct DeferredFinding {
    pub(crate) key: &'static str,
    pub(crate) found: String,
    pub(crate) wanted: String,
}

/// Moves the gateway, the founder, the VIP and the pool into the LAN if they lie outside it.
/// Returns the adjusted site, on which the other checks run, and a finding for each key that was
/// moved.
pub(super) fn fit_into_lan(site: &Site, findings: &Findings) -> (Site, Vec<DeferredFinding>) {
    let mut fitter = LanFitter {
        site: site.clone(),
        findings,
        reserved: Vec::new(),
        entry_addresses: Vec::new(),
        changes: Vec::new(),
    };
    if findings.has_error("network.lan") {
        return (fitter.site, fitter.changes);
    }

    let has_room = fitter.move_addresses().is_some() && fitter.move_pool().is_some();
    if has_room {
        return (fitter.site, fitter.changes);
    }

    let found = format!("{}, in which too few addresses are left", site.network.lan);
    let wanted = "a network with room for the gateway, the VIP, the founder and the nodes";
    findings.report("network.lan", found, wanted);
    (site.clone(), Vec::new())
}

struct LanFitter<'f> {
    site: Site,
    findings: &'f Findings,
    /// Addresses in the LAN that no node of the pool may have.
    reserved: Vec<Ipv4Addr>,
    /// Addresses that `[[nodes.machine]]` entries fix. These may lie in the pool.
    entry_addresses: Vec<Ipv4Addr>,
    changes: Vec<DeferredFinding>,
}

impl LanFitter<'_> {
    /// Moves the gateway, the founder and the VIP into the LAN. `None` if it has no room for them.
    fn move_addresses(&mut self) -> Option<()> {
        let original = self.site.network.clone();
        let lan = original.lan;
        let is_outside =
            |key, address| !self.findings.has_error(key) && !lan.has_host_address(address);
        let moves_gateway = is_outside("network.gateway", original.gateway);
        let moves_founder = self.is_founder_outside();
        let moves_vip = is_outside("network.vip", original.vip);

        let mut hosts = lan.to_ipnet().hosts();
        let first_host = hosts.next()?;
        let last_host = hosts.next_back()?;
        if moves_founder {
            // Do this first: the addresses of positions are derived from the founder's.
            self.site.network.founder = first_host;
        }

        for (address, moves) in [
            (original.gateway, moves_gateway),
            (original.founder, moves_founder),
            (original.vip, moves_vip),
        ] {
            if !moves {
                self.reserved.push(address);
            }
        }
        self.reserve_fixed_addresses();

        let inside = format!("inside network.lan, {lan}");
        if moves_gateway {
            self.site.network.gateway = self.free_addresses().next()?;
            // Most routers have the first or the last address, so suggest neither for another host.
            self.reserved
                .extend([self.site.network.gateway, first_host, last_host]);
            let wanted = format!("the router's address {inside}");
            self.defer_finding("network.gateway", original.gateway, wanted);
        }
        if moves_founder {
            self.site.network.founder = self.free_addresses().next()?;
            self.reserved.push(self.site.network.founder);
            let wanted = format!("an address {inside}, such as {}", self.site.network.founder);
            self.defer_finding("network.founder", original.founder, wanted);
        }
        if moves_vip {
            self.site.network.vip = self.free_addresses().next_back()?;
            self.reserved.push(self.site.network.vip);
            let wanted = format!("an address {inside}, such as {}", self.site.network.vip);
            self.defer_finding("network.vip", original.vip, wanted);
        }

        // Recompute the defaults that depend on the moved addresses.
        let net = &mut self.site.network;
        if !self.findings.is_set("network.dns") {
            net.dns = vec![net.gateway];
        }
        if !self.findings.is_set("moosefs.networks") {
            self.site.moosefs.networks = vec![node_network(lan, net.founder)];
        }
        Some(())
    }

    /// If an entry overrides the founder's address, only the /16 of `network.founder` has to
    /// overlap the LAN.
    fn is_founder_outside(&self) -> bool {
        let lan = self.site.network.lan;
        let founder = self.site.network.founder;
        let validator = SiteValidator {
            site: &self.site,
            findings: self.findings,
        };

        let is_outside = if validator.is_founder_address_overridden() {
            !lan.overlaps(&Network::containing(founder, 16))
        } else {
            !lan.has_host_address(founder)
        };
        is_outside && !validator.has_address_range() && !self.findings.has_error("network.founder")
    }

    /// Reserves the addresses of external hosts, storage servers and `[[nodes.machine]]` entries.
    fn reserve_fixed_addresses(&mut self) {
        let validator = SiteValidator {
            site: &self.site,
            findings: self.findings,
        };
        let address_of = |(_, address): (String, Ipv4Addr)| address;

        self.reserved
            .extend(validator.external_hosts().iter().map(|host| host.address));
        self.reserved
            .extend(validator.storage_addresses().into_iter().map(address_of));
        self.entry_addresses
            .extend(validator.machine_addresses().into_iter().map(address_of));
    }

    /// The free addresses in the founder's row. The pool counts as taken if it lies in the LAN.
    fn free_addresses(&self) -> std::vec::IntoIter<Ipv4Addr> {
        let lan = self.site.network.lan;
        let founder = self.site.network.founder;
        // A wrong range leaves the founder outside the LAN.
        let is_range_wrong = self.findings.is_set("nodes.addresses") && !lan.contains(founder);
        let [a, b, row, _] = if is_range_wrong { lan.base } else { founder }.octets();
        let nodes = &self.site.nodes;
        let is_pool_in_lan = self.pool_end_outside(nodes.rows, nodes.positions).is_none();
        let is_taken = |address: &Ipv4Addr| {
            self.reserved.contains(address)
                || self.entry_addresses.contains(address)
                || (is_pool_in_lan && self.site.in_pool(*address))
        };

        let mut addresses: Vec<_> = (1..=254)
            .map(|position| Ipv4Addr::new(a, b, row, position))
            .collect();
        addresses.retain(|address| lan.has_host_address(*address) && !is_taken(address));
        addresses.into_iter()
    }

    /// Moves the pool into the LAN. `None` if it has no room for one.
    fn move_pool(&mut self) -> Option<()> {
        let keys = ["nodes.rows", "nodes.positions", "network.founder"];
        let rows = self.site.nodes.rows;
        let positions = self.site.nodes.positions;
        let Some((which, address)) = self.pool_end_outside(rows, positions) else {
            return Some(());
        };
        let has_range = self.findings.is_set("nodes.addresses");
        if has_range || self.findings.has_any_error(&keys) {
            return Some(());
        }

        let row = self.site.network.founder.octets()[2];
        let (new_rows, new_positions) =
            match longest_run(|row| self.is_pool_usable((row, row), positions)) {
                Some(rows) => (rows, positions),
                None => (
                    (row, row),
                    longest_run(|position| self.is_pool_usable((row, row), (position, position)))?,
                ),
            };

        for (key, old, new) in [
            (keys[0], rows, new_rows),
            (keys[1], positions, new_positions),
        ] {
            if old != new {
                let found = format!("{address} as the pool's {which} address");
                let wanted = format!(
                    "a pool inside network.lan, {}, such as \"{}..{}\"",
                    self.site.network.lan, new.0, new.1
                );
                self.changes.push(DeferredFinding { key, found, wanted });
            }
        }
        self.site.nodes.rows = new_rows;
        self.site.nodes.positions = new_positions;
        Some(())
    }

    /// The first or last address of a pool, if it is not a host address of the LAN.
    fn pool_end_outside(
        &self,
        rows: OctetRange,
        positions: OctetRange,
    ) -> Option<(&'static str, Ipv4Addr)> {
        let ends = [
            ("first", (rows.0, positions.0)),
            ("last", (rows.1, positions.1)),
        ];
        let mut ends = ends
            .into_iter()
            .map(|(which, end)| (which, self.site.address_of(end)));
        ends.find(|(_, address)| !self.site.network.lan.has_host_address(*address))
    }

    /// Whether a pool lies in the LAN and contains no reserved address.
    fn is_pool_usable(&self, rows: OctetRange, positions: OctetRange) -> bool {
        let is_inside = |address: &Ipv4Addr| {
            let [a, b, row, position] = address.octets();
            self.site.network.founder.octets()[..2] == [a, b]
                && (rows.0..=rows.1).contains(&row)
                && (positions.0..=positions.1).contains(&position)
        };
        positions.0 > 0
            && self.pool_end_outside(rows, positions).is_none()
            && !self.reserved.iter().any(is_inside)
    }

    fn defer_finding(&mut self, key: &'static str, found: Ipv4Addr, wanted: String) {
        let found = if self.findings.is_set(key) {
            found.to_string()
        } else {
            format!("{found}, the default")
        };
        self.changes.push(DeferredFinding { key, found, wanted });
    }
}

/// The longest run of usable rows or positions.
fn longest_run(is_usable: impl Fn(u8) -> bool) -> Option<OctetRange> {
    let mut runs: Vec<OctetRange> = Vec::new();
    for number in (0..=254).filter(|number| is_usable(*number)) {
        match runs.last_mut() {
            Some(run) if run.1 + 1 == number => run.1 = number,
            _ => runs.push((number, number)),
        }
    }
    // Of equally long runs, take the first.
    runs.into_iter().rev().max_by_key(|run| run.1 - run.0)
}

#[cfg(test)]
mod tests {
    use crate::from_text;
    use crate::testing::example;

    #[test]
    fn following_the_suggestions_of_one_run_makes_another_lan_valid() {
        for (lan, gateway) in [
            ("192.168.10.0/24", "192.168.10.1"),
            ("192.168.10.0/24", "192.168.10.254"),
            ("192.168.1.0/24", "192.168.1.1"),
            ("172.16.0.0/12", "172.16.0.1"),
            ("172.20.0.0/16", "172.20.255.254"),
            ("10.1.8.0/22", "10.1.8.1"),
            ("10.1.8.0/23", "10.1.9.254"),
            ("192.168.10.128/26", "192.168.10.129"),
            ("10.0.0.8/29", "10.0.0.9"),
        ] {
            let text = format!("{}[network]\nlan = \"{lan}\"\n", example());
            let findings = from_text(&text).unwrap_err();
            let lines = |table: &str| {
                let lines = findings.iter().filter_map(|finding| {
                    let key = finding.key.strip_prefix(table)?;
                    // No gateway is suggested: only its owner knows it.
                    let value = finding
                        .wanted
                        .split_once("such as ")
                        .map_or(gateway, |(_, value)| value);
                    Some(format!("{key} = \"{}\"\n", value.trim_matches('"')))
                });
                lines.collect::<String>()
            };
            let fixed = format!("{text}{}[nodes]\n{}", lines("network."), lines("nodes."));
            assert_eq!(from_text(&fixed).err(), None, "{fixed}");
        }
    }

    #[test]
    fn a_lan_that_is_too_small_is_reported() {
        for lan in ["10.0.0.0/30", "10.0.0.8/30"] {
            let findings =
                from_text(&format!("{}[network]\nlan = \"{lan}\"\n", example())).unwrap_err();
            let found: Vec<&str> = findings
                .iter()
                .map(|finding| finding.found.as_str())
                .collect();
            assert!(
                found.contains(&format!("{lan}, in which too few addresses are left").as_str()),
                "{found:?}"
            );
        }
    }
}

//! Checks a LAN other than the default: one run reports all keys that must change with it, with values that
//! fit.

use std::net::Ipv4Addr;

use super::super::findings::Findings;
use super::super::read::nodes_of;
use super::super::{Network, Site};
use super::Judge;

/// Rows or positions, from first to last.
type Range = (u8, u8);

/// A finding that is noted after all other checks, because they skip a key that has one.
pub(super) struct Change {
    pub key: &'static str,
    pub found: String,
    pub wanted: String,
}

/// Moves gateway, founder, role address and pool into the LAN if they lie outside, and returns the changed
/// site with a finding for each such key. The other checks use this site, so that one run reports everything.
pub(super) fn settle(site: &Site, findings: &Findings) -> (Site, Vec<Change>) {
    let mut lan = Lan {
        site: site.clone(),
        findings,
        others: Vec::new(),
        machines: Vec::new(),
        changes: Vec::new(),
    };
    if findings.is_bad("network.lan") || lan.addresses().and_then(|()| lan.pool()).is_some() {
        return (lan.site, lan.changes);
    }
    let found = format!("{}, in which too few addresses are left", lan.shown());
    let wanted = "a network with room for the gateway, the role address, the founder and the nodes";
    findings.note("network.lan", found, wanted);
    (site.clone(), Vec::new())
}

struct Lan<'f> {
    site: Site,
    findings: &'f Findings,
    /// Addresses in the LAN that no node of the pool may have.
    others: Vec<Ipv4Addr>,
    /// Those that entries of `[[nodes.machine]]` fix, which may lie in the pool.
    machines: Vec<Ipv4Addr>,
    changes: Vec<Change>,
}

impl Lan<'_> {
    /// Moves gateway, founder and role address into the LAN. `None` if it has no room for them.
    fn addresses(&mut self) -> Option<()> {
        let lan = self.site.network.lan;
        let is_stray = |key, address| !self.findings.is_bad(key) && !lan.holds(address);
        let strays = [
            is_stray("network.gateway", self.site.network.gateway),
            self.is_founder_stray(),
            is_stray("network.vip", self.site.network.vip),
        ];
        let first = u32::from(lan.base) + 1;
        let last = u32::from(lan.base) + !u32::from(lan.mask()) - 1;
        let found = [
            self.site.network.gateway,
            self.site.network.founder,
            self.site.network.vip,
        ];
        if strays[1] {
            // Set first, as the addresses of positions begin like the founder's.
            self.site.network.founder = Ipv4Addr::from(first);
        }
        self.collect(strays);
        let inside = format!("inside network.lan, {}", self.shown());
        if strays[0] {
            self.site.network.gateway = self.free(false)?;
            // Most routers have the first or the last address: no other host gets these.
            self.others
                .extend([self.site.network.gateway, first.into(), last.into()]);
            self.change(
                "network.gateway",
                found[0],
                format!("the router's address {inside}"),
            );
        }
        if strays[1] {
            self.site.network.founder = self.free(false)?;
            self.others.push(self.site.network.founder);
            let wanted = format!("an address {inside}, such as {}", self.site.network.founder);
            self.change("network.founder", found[1], wanted);
        }
        if strays[2] {
            self.site.network.vip = self.free(true)?;
            self.others.push(self.site.network.vip);
            let wanted = format!("an address {inside}, such as {}", self.site.network.vip);
            self.change("network.vip", found[2], wanted);
        }
        let net = &mut self.site.network;
        if !self.findings.is_set("network.dns") {
            net.dns = vec![net.gateway];
        }
        if !self.findings.is_set("moosefs.networks") {
            self.site.moosefs.networks = vec![nodes_of(lan, net.founder)];
        }
        Some(())
    }

    /// If an entry gives the founder another address, `network.founder` only has to begin like one of the
    /// LAN.
    fn is_founder_stray(&self) -> bool {
        let lan = self.site.network.lan;
        let founder = self.site.network.founder;
        let judge = Judge {
            site: &self.site,
            findings: self.findings,
        };
        let [a, b, _, _] = founder.octets();
        let is_outside = if judge.has_founder_elsewhere() {
            !lan.overlaps(&Network {
                base: Ipv4Addr::new(a, b, 0, 0),
                prefix: 16,
            })
        } else {
            !lan.holds(founder)
        };
        is_outside && !self.findings.is_bad("network.founder")
    }

    /// Collects the addresses that are taken.
    fn collect(&mut self, strays: [bool; 3]) {
        let judge = Judge {
            site: &self.site,
            findings: self.findings,
        };
        let net = &self.site.network;
        let own = [net.gateway, net.founder, net.vip];
        let mut others: Vec<Ipv4Addr> = own
            .into_iter()
            .zip(strays)
            .filter(|(_, is_stray)| !*is_stray)
            .map(|(address, _)| address)
            .collect();
        others.extend(judge.helpers().into_iter().map(|(_, address, _)| address));
        others.extend(
            judge
                .storage_addresses()
                .into_iter()
                .map(|(_, address)| address),
        );
        let machines = judge
            .machine_addresses()
            .into_iter()
            .map(|(_, address)| address)
            .collect();
        (self.others, self.machines) = (others, machines);
    }

    /// The first or the last free address of the founder's row, outside the pool if that lies in the LAN.
    fn free(&self, is_last: bool) -> Option<Ipv4Addr> {
        let lan = self.site.network.lan;
        let [a, b, row, _] = self.site.network.founder.octets();
        let nodes = &self.site.nodes;
        let has_pool = self.stray_end(nodes.rows, nodes.positions).is_none();
        let is_taken = |address: &Ipv4Addr| {
            self.others.contains(address)
                || self.machines.contains(address)
                || has_pool && self.site.in_pool(*address)
        };
        let row = (1..=254).map(|last| Ipv4Addr::new(a, b, row, last));
        let mut free = row.filter(|address| lan.holds(*address) && !is_taken(address));
        if is_last {
            free.next_back()
        } else {
            free.next()
        }
    }

    /// Moves the pool into the LAN. `None` if it has no room for one.
    fn pool(&mut self) -> Option<()> {
        let keys = ["nodes.rows", "nodes.positions", "network.founder"];
        let rows = self.site.nodes.rows;
        let positions = self.site.nodes.positions;
        let Some((which, address)) = self.stray_end(rows, positions) else {
            return Some(());
        };
        if keys.iter().any(|key| self.findings.is_bad(key)) {
            return Some(());
        }
        let row = self.site.network.founder.octets()[2];
        let (new_rows, new_positions) = match longest(|row| self.is_free((row, row), positions)) {
            Some(rows) => (rows, positions),
            None => (
                (row, row),
                longest(|position| self.is_free((row, row), (position, position)))?,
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
                    self.shown(),
                    new.0,
                    new.1
                );
                self.changes.push(Change { key, found, wanted });
            }
        }
        (self.site.nodes.rows, self.site.nodes.positions) = (new_rows, new_positions);
        Some(())
    }

    /// The first or last address of a pool, if it cannot be a host's in the LAN.
    fn stray_end(&self, rows: Range, positions: Range) -> Option<(&'static str, Ipv4Addr)> {
        let ends = [
            ("first", (rows.0, positions.0)),
            ("last", (rows.1, positions.1)),
        ];
        let mut ends = ends
            .into_iter()
            .map(|(which, end)| (which, self.site.address_of(end)));
        ends.find(|(_, address)| !self.site.network.lan.holds(*address))
    }

    /// Does a pool lie in the LAN, and nobody else in the pool?
    fn is_free(&self, rows: Range, positions: Range) -> bool {
        let is_inside = |address: &Ipv4Addr| {
            let [a, b, row, position] = address.octets();
            self.site.network.founder.octets()[..2] == [a, b]
                && (rows.0..=rows.1).contains(&row)
                && (positions.0..=positions.1).contains(&position)
        };
        positions.0 > 0
            && self.stray_end(rows, positions).is_none()
            && !self.others.iter().any(is_inside)
    }

    fn change(&mut self, key: &'static str, found: Ipv4Addr, wanted: String) {
        let found = if self.findings.is_set(key) {
            found.to_string()
        } else {
            format!("{found}, the default")
        };
        self.changes.push(Change { key, found, wanted });
    }

    fn shown(&self) -> String {
        let lan = self.site.network.lan;
        format!("{}/{}", lan.base, lan.prefix)
    }
}

/// The longest run of rows or positions that are all good.
fn longest(is_good: impl Fn(u8) -> bool) -> Option<Range> {
    let mut runs: Vec<Range> = Vec::new();
    for number in (0..=254).filter(|number| is_good(*number)) {
        match runs.last_mut() {
            Some(run) if run.1 + 1 == number => run.1 = number,
            _ => runs.push((number, number)),
        }
    }
    // Of equally long ones the first.
    runs.into_iter().rev().max_by_key(|run| run.1 - run.0)
}

#[cfg(test)]
mod tests {
    use crate::{from_text, testing::example};

    #[test]
    fn what_a_site_in_another_lan_has_to_change_is_said_in_one_run_and_then_it_is_good() {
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
            let mended = format!("{text}{}[nodes]\n{}", lines("network."), lines("nodes."));
            assert_eq!(from_text(&mended).err(), None, "{mended}");
        }
    }

    #[test]
    fn a_lan_without_room_is_said_to_be_one() {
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

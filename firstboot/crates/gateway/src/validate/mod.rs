//! Checks the keys of `router.toml` against each other: addresses, names, NICs and ports are
//! unique.

mod names;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use cias_site::Network;
use cias_site::findings::{Findings, display_path};

use self::names::{check_https, check_names};
use super::schema::{BackendScheme, ForwardedPort, MachineKind, MachineRow, RouterConfig, TlsMode};
use super::{access, numbers};

/// Each port of a range is an element in the firewall, so a short file could fill the memory.
const MAX_PORTS_IN_RANGES: usize = 100_000;

/// Reports conflicts between keys. The rows must still be in the order of the file.
pub(crate) fn cross_check(router: &RouterConfig, findings: &Findings) {
    // Skip checks that depend on an invalid key: they would report the same mistake again.
    let can_check_lan = !findings.has_any_error(&["lan.address", "lan.master_vip"]);
    let can_check_upstream =
        !findings.has_any_error(&["external.pve", "wan.netmask", "wan.gateway"]);
    let can_check_ports = !findings.has_error("external");

    if can_check_lan {
        check_lan(router, findings);
    }
    if can_check_lan && can_check_upstream {
        check_wan(router, findings);
        warn_of_blocked_forwarders(router, findings);
    }
    if can_check_ports {
        match first_range_over_limit(router) {
            Some(path) => findings.report_problem(
                &path,
                "the file has too many ports in ranges",
                format!("use at most {MAX_PORTS_IN_RANGES}"),
            ),
            None => check_ports(router, findings),
        }
    }
    check_names(router, findings);
    if can_check_ports && !findings.has_error("proxy") {
        check_https(router, findings);
    }
    if router.lan.device == router.wan.device {
        let wanted = "another NIC than lan.device";
        findings.report("wan.device", &router.wan.device, wanted);
    }
}

/// Tracks which key owns each value that must be unique.
struct UniqueClaims<'f, T> {
    owners: BTreeMap<T, String>,
    findings: &'f Findings,
    wanted: &'static str,
}

impl<'f, T: Ord + Display> UniqueClaims<'f, T> {
    fn new(findings: &'f Findings, wanted: &'static str) -> Self {
        Self {
            owners: BTreeMap::new(),
            findings,
            wanted,
        }
    }

    /// Claims `values` up to the first that another key has, so that one overlap is one finding.
    fn claim_all(&mut self, values: impl Iterator<Item = T>, path: &str) {
        for value in values {
            let is_taken = self.owners.contains_key(&value);
            self.claim(value, path.to_owned());
            if is_taken {
                return;
            }
        }
    }

    /// Gives `value` to the key at `path`, or reports that another key already has it.
    fn claim(&mut self, value: T, path: String) {
        match self.owners.entry(value) {
            Entry::Vacant(free) => {
                free.insert(path);
            }
            Entry::Occupied(taken) => {
                let other = display_path(taken.get());
                let line = self.findings.line_of(taken.get());
                self.findings.report_problem(
                    &path,
                    format!("{} is also used by {other} (line {line})", taken.key()),
                    format!("choose {}", self.wanted),
                );
            }
        }
    }
}

/// The key from which a machine's address follows.
fn address_key(machine: &MachineRow) -> String {
    let key = if matches!(machine.kind, MachineKind::Vm(_)) {
        "vmid"
    } else {
        "ip"
    };
    format!("{}.{key}", machine.path)
}

fn check_lan(router: &RouterConfig, findings: &Findings) {
    let lan = router.lan.address.network;
    let mut addresses = UniqueClaims::new(findings, "an address of its own");
    let mut claims = vec![
        ("lan.address".to_owned(), router.lan.address.address),
        ("lan.master_vip".to_owned(), router.lan.master_vip),
    ];
    for machine in &router.machines {
        claims.push((address_key(machine), machine.address));
    }

    for (path, address) in claims {
        if !lan.has_host_address(address) {
            findings.report(&path, address, format!("an address in {lan}"));
        } else if router.dhcp.is_in_pool(address) {
            findings.report(&path, address, "an address outside of dhcp.range");
        }
        addresses.claim(address, path);
    }

    for address in &router.lan.mgmt_ssh {
        if *address != router.lan.master_vip && !lan.has_host_address(*address) {
            let wanted = "addresses in the network of lan.address";
            findings.report("lan.mgmt_ssh", address, wanted);
        }
    }

    if !router.lan.mgmt_ssh.contains(&router.lan.master_vip) && !findings.has_error("lan.mgmt_ssh")
    {
        let consequence = format!(
            "without {}, the Master cannot log in to the gateway to set its password or give it a new key",
            router.lan.master_vip
        );
        findings.warn("lan.mgmt_ssh", &consequence);
    }

    let mut macs = UniqueClaims::new(findings, "the MAC address of this machine alone");
    for machine in &router.machines {
        if let Some(mac) = &machine.mac {
            macs.claim(mac, format!("{}.mac", machine.path));
        }
    }
}

fn check_wan(router: &RouterConfig, findings: &Findings) {
    let external = &router.external;
    let wan = Network::containing(external.pve, router.wan.prefix);
    if wan.overlaps(&router.lan.address.network) {
        let wanted = "one that has no address in common with that of lan.address";
        findings.report("external.pve", format!("the network {wan}"), wanted);
        return;
    }

    let mut claims = vec![
        ("external.pve".to_owned(), external.pve),
        ("wan.gateway".into(), router.wan.gateway),
    ];
    claims.extend(external.nas.map(|address| ("external.nas".into(), address)));
    for (index, address) in &external.vm {
        claims.push((format!("external.vm.{index}"), *address));
    }
    for machine in &router.machines {
        if let Some(address) = machine.direct {
            claims.push((format!("{}.direct", machine.path), address));
        }
    }

    let mut addresses = UniqueClaims::new(findings, "a WAN address of its own");
    for (path, address) in claims {
        if !wan.has_host_address(address) {
            let wanted = format!("an address in {wan}, the network of external.pve");
            findings.report(&path, address, wanted);
        }
        addresses.claim(address, path);
    }

    for address in &router.wan.forwarders {
        let is_claimed =
            *address == router.lan.address.address || addresses.owners.contains_key(address);
        if is_claimed && *address != router.wan.gateway {
            let wanted = "resolvers other than the gateway itself";
            findings.report("wan.forwarders", address, wanted);
        }
    }
}

fn warn_of_blocked_forwarders(router: &RouterConfig, findings: &Findings) {
    for address in &router.wan.forwarders {
        if access::is_blocked(router, *address) {
            let consequence = format!(
                "the answers of the resolver {address} are dropped too, so the LAN cannot look up names there; leave that address out"
            );
            findings.warn("lists.blacklist", &consequence);
        }
    }
}

/// The key of the range with which the file exceeds [`MAX_PORTS_IN_RANGES`].
fn first_range_over_limit(router: &RouterConfig) -> Option<String> {
    let mut total = 0;
    for machine in &router.machines {
        for port in machine.ports.iter().filter(|port| port.count > 1) {
            total += usize::from(port.count);
            if total > MAX_PORTS_IN_RANGES {
                return Some(format!("{}.ports[{}].count", machine.path, port.row?));
            }
        }
    }
    None
}

fn check_ports(router: &RouterConfig, findings: &Findings) {
    let proxy_ports = check_proxy_ports(router, findings);
    let mut blocks = UniqueClaims::new(
        findings,
        "other last two numbers in its address, or publish = false",
    );
    let mut absolute_ports = UniqueClaims::new(findings, "a port of its own");
    let mut seen_addresses = BTreeSet::new();

    for machine in router.machines.iter().filter(|machine| machine.publish) {
        let Some(address) = machine.wan_address(&router.external) else {
            report_missing_wan_address(machine, findings);
            continue;
        };

        // Guests need no check: their blocks differ because their ids do.
        if let (MachineKind::Pve | MachineKind::Nas, Some(first)) =
            (machine.kind, machine.port_block())
            && !machine.ports.is_empty()
        {
            // A second row with the same address already has a finding.
            let is_first_row = seen_addresses.insert(machine.address);
            if is_first_row {
                let block = format!("the block {address}:{}xx", first / 100);
                blocks.claim(block, address_key(machine));
            }
        }

        let mut block_ports = UniqueClaims::new(findings, "a port of its own");
        for port in &machine.ports {
            let path = port_key(machine, port);
            let Some(number) = port.wan_port(machine.port_block()) else {
                if port.row.is_some() || machine.kind == MachineKind::Nas {
                    let found = format!(
                        "{}, but {} has no block of ports",
                        port.external, machine.address
                    );
                    findings.report(&path, found, "a free port from 1024 to 10099");
                }
                continue;
            };

            let wan_ports = number..=number + (port.count - 1);
            let proxy_port = proxy_ports
                .iter()
                .find(|(_, used)| wan_ports.contains(used));
            if let Some((key, used)) = proxy_port
                && port.protocols[0] == "tcp"
            {
                findings.report(&path, used, format!("another port than {key}"));
            }

            let owners = if port.external < 100 {
                &mut block_ports
            } else {
                &mut absolute_ports
            };
            for protocol in port.protocols {
                let endpoints = wan_ports
                    .clone()
                    .map(|number| format!("{address}:{number}/{protocol}"));
                owners.claim_all(endpoints, &path);
            }
        }
    }
}

/// Returns the ports on which the proxy listens, each with its key.
fn check_proxy_ports(router: &RouterConfig, findings: &Findings) -> Vec<(&'static str, u16)> {
    let proxy = &router.proxy;
    let mut ports = vec![("proxy.http_port", proxy.http_port)];
    let asks_for_passthrough =
        |machine: &MachineRow| machine.is_proxied() && machine.scheme == BackendScheme::Passthrough;
    if proxy.tls != TlsMode::Off || router.all_machines().any(asks_for_passthrough) {
        ports.push(("proxy.https_port", proxy.https_port));
    }

    let mut listeners = UniqueClaims::new(findings, "a port of its own");
    for (path, port) in &ports {
        if !numbers::suits_proxy(*port) {
            findings.report(path, port, "a port up to 10099, other than 22 and 53");
        }
        if router.is_port_of_admin_page(*port) {
            let wanted = "another port, because the admin page listens on this one";
            findings.report(path, port, wanted);
        }
        listeners.claim(*port, (*path).to_owned());
    }
    ports
}

/// The key that sets a port's number on the WAN.
fn port_key(machine: &MachineRow, port: &ForwardedPort) -> String {
    match port.row {
        Some(index) => format!("{}.ports[{index}].ext", machine.path),
        None => format!("{}.services.{}.ext", machine.path, port.name),
    }
}

/// Reports a published machine whose kind or index has no WAN address.
fn report_missing_wan_address(machine: &MachineRow, findings: &Findings) {
    let (key, found) = match machine.kind {
        MachineKind::Vm(vmid) if machine.direct.is_none() => (
            format!("external.vm.{}", vmid.index()),
            format!("{vmid}, whose index has no WAN address"),
        ),
        MachineKind::Nas if !machine.ports.is_empty() => (
            "external.nas".into(),
            "ports of a NAS, and no WAN address for them".into(),
        ),
        _ => return,
    };
    let wanted = format!("an address in {key}, or publish = false");
    findings.report(&address_key(machine), found, wanted);
}

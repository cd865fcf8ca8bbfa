//! Checks the keys of `router.toml` against each other: addresses, names, NICs and ports are
//! unique.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::Ipv4Addr;

use cias_site::Network;
use cias_site::findings::{Findings, display_path};

use super::schema::{
    BackendScheme, ForwardedPort, MASTER_HOSTNAME, MachineKind, MachineRow, RouterConfig, TlsMode,
};

/// Reports conflicts between keys. The rows must still be in the order of the file.
pub(crate) fn cross_check(router: &RouterConfig, findings: &Findings) {
    let are_valid = |paths: &[&str]| !paths.iter().any(|path| findings.has_error(path));
    // Skip checks that depend on an invalid key: they would report the same mistake again.
    let can_check_lan = are_valid(&["lan.address", "lan.master_vip"]);
    let can_check_upstream = are_valid(&["external.pve", "wan.netmask", "wan.gateway"]);
    let can_check_ports = are_valid(&["external"]);

    if can_check_lan {
        check_lan(router, findings);
    }
    if can_check_lan && can_check_upstream {
        check_wan(router, findings);
    }
    if can_check_ports {
        check_ports(router, findings);
    }
    check_names(router, findings);
    if can_check_ports && are_valid(&["proxy"]) {
        check_https(router, findings);
    }
    if router.lan.device == router.wan.device {
        findings.report(
            "wan.device",
            &router.wan.device,
            "another NIC than lan.device",
        );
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

    /// Gives `value` to the key at `path`, or reports that another key already has it.
    fn claim(&mut self, value: T, path: String) {
        match self.owners.entry(value) {
            Entry::Vacant(free) => {
                free.insert(path);
            }
            Entry::Occupied(taken) => {
                let other = display_path(taken.get());
                let line = self.findings.line_of(taken.get());
                let found = format!("{}, which {other} (line {line}) has too", taken.key());
                self.findings.report(&path, found, self.wanted);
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
    claims.extend(
        router
            .machines
            .iter()
            .map(|machine| (address_key(machine), machine.address)),
    );

    for (path, address) in claims {
        if !lan.has_host_address(address) {
            findings.report(&path, address.to_string(), format!("an address in {lan}"));
        } else if router
            .dhcp
            .pool
            .is_some_and(|(first, last)| (first..=last).contains(&address))
        {
            findings.report(
                &path,
                address.to_string(),
                "an address outside of dhcp.range",
            );
        }
        addresses.claim(address, path);
    }

    for address in &router.lan.mgmt_ssh {
        if *address != router.lan.master_vip && !lan.has_host_address(*address) {
            findings.report(
                "lan.mgmt_ssh",
                address.to_string(),
                "addresses in the network of lan.address",
            );
        }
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
        let found = format!("the network {wan}");
        findings.report(
            "external.pve",
            found,
            "one that has no address in common with that of lan.address",
        );
        return;
    }

    let mut claims = vec![
        ("external.pve".to_owned(), external.pve),
        ("wan.gateway".into(), router.wan.gateway),
    ];
    claims.extend(external.nas.map(|address| ("external.nas".into(), address)));
    claims.extend(
        external
            .vm
            .iter()
            .map(|(index, address)| (format!("external.vm.{index}"), *address)),
    );
    let direct = |machine: &MachineRow| {
        machine
            .direct
            .map(|own| (format!("{}.direct", machine.path), own))
    };
    claims.extend(router.machines.iter().filter_map(direct));

    let mut addresses = UniqueClaims::new(findings, "a WAN address of its own");
    for (path, address) in claims {
        if !wan.has_host_address(address) {
            let wanted = format!("an address in {wan}, the network of external.pve");
            findings.report(&path, address.to_string(), wanted);
        }
        addresses.claim(address, path);
    }

    let is_own = |address: &Ipv4Addr| {
        let is_ours =
            *address == router.lan.address.address || addresses.owners.contains_key(address);
        is_ours && *address != router.wan.gateway
    };
    for address in router
        .wan
        .forwarders
        .iter()
        .filter(|address| is_own(address))
    {
        findings.report(
            "wan.forwarders",
            address.to_string(),
            "resolvers other than the gateway itself",
        );
    }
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
                blocks.claim(
                    format!("the block {address}:{}xx", first / 100),
                    address_key(machine),
                );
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

            let proxy_port = proxy_ports.iter().find(|(_, used)| *used == number);
            if let Some((key, _)) = proxy_port
                && port.protocols[0] == "tcp"
            {
                findings.report(
                    &path,
                    number.to_string(),
                    format!("another port than {key}"),
                );
            }

            let owners = if port.external < 100 {
                &mut block_ports
            } else {
                &mut absolute_ports
            };
            for protocol in port.protocols {
                owners.claim(format!("{address}:{number}/{protocol}"), path.clone());
            }
        }
    }
}

/// Returns the ports on which the proxy listens, each with its key.
fn check_proxy_ports(router: &RouterConfig, findings: &Findings) -> Vec<(&'static str, u16)> {
    let proxy = &router.proxy;
    let mut ports = vec![("proxy.http_port", proxy.http_port)];
    if router.listens_for_https() {
        ports.push(("proxy.https_port", proxy.https_port));
    }

    let mut listeners = UniqueClaims::new(findings, "a port of its own");
    for (path, port) in &ports {
        if [22, 53].contains(port) || *port > 10_099 {
            findings.report(
                path,
                port.to_string(),
                "a port up to 10099, other than 22 and 53",
            );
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
    findings.report(
        &address_key(machine),
        found,
        format!("an address in {key}, or publish = false"),
    );
}

fn check_names(router: &RouterConfig, findings: &Findings) {
    let mut names = UniqueClaims::new(findings, "a name of its own; only guests may share one");
    let fqdn = |name: &str| format!("{name}.{}", router.site.domain);
    names.claim(fqdn(MASTER_HOSTNAME), "lan.master_vip".into());
    names.claim(fqdn(&router.site.hostname), "site.hostname".into());
    names.claim(fqdn(&router.dns.nameserver), "dns.nameserver".into());

    for (key, name) in &router.master.domains {
        names.claim(name.clone(), format!("master.{key}"));
    }

    let mut seen_guests = BTreeSet::new();
    let mut seen_guest_names = BTreeSet::new();
    for machine in &router.machines {
        let path = |key: &str| format!("{}.{key}", machine.path);
        let is_guest = matches!(machine.kind, MachineKind::Vm(_));
        // A second row for one guest already has a finding about its address.
        if !is_guest || seen_guests.insert(machine.address) {
            names.claim(
                fqdn(&machine.name),
                path(if is_guest { "vmid" } else { "node" }),
            );
        }
        if let Some(legacy) = &machine.legacy {
            names.claim(fqdn(legacy), path("legacy"));
        }
        for (key, name) in &machine.domains {
            if !is_guest || seen_guest_names.insert(name) {
                names.claim(name.clone(), path(key));
            }
        }
    }

    let redirects = router.redirects.iter().map(|row| (&row.domain, &row.path));
    for (name, path) in redirects.chain(
        router
            .dns
            .records
            .iter()
            .map(|row| (&row.domain, &row.path)),
    ) {
        names.claim(name.clone(), format!("{path}.domain"));
    }
}

/// Checks that each redirect to HTTPS leads somewhere, and that a name has one kind of TLS.
fn check_https(router: &RouterConfig, findings: &Findings) {
    if router.proxy.redirect_to_https && router.proxy.tls == TlsMode::Off {
        findings.report(
            "proxy.redirect_to_https",
            "true, but proxy.tls is off",
            "false, or another proxy.tls",
        );
        return;
    }

    let mut first_of_name = BTreeMap::new();
    for machine in router.all_machines().filter(|machine| machine.is_proxied()) {
        if machine.redirect_to_https && router.https_port_of(machine).is_none() {
            findings.warn(
                &format!("{}.redirect_to_https", machine.path),
                "the proxy refuses this name: it is for HTTPS only, but proxy.tls is off and no HTTPS port is forwarded",
            );
        }

        let is_passthrough = |row: &MachineRow| row.scheme == BackendScheme::Passthrough;
        for (_, name) in &machine.domains {
            let first = *first_of_name.entry(name).or_insert(machine);
            if is_passthrough(first) != is_passthrough(machine) {
                let line = findings.line_of(&first.path);
                findings.report(
                    &format!("{}.scheme", machine.path),
                    format!("{name} with and without passthrough (line {line})"),
                    "passthrough for all machines of a name, or for none",
                );
            }
        }
    }
}

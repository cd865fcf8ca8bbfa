//! Judges the keys of `router.toml` together: no address, name, card or port may belong to two.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::Ipv4Addr;

use super::schema::{Kind, MASTER_NAME, Machine, Port, Router, Tls};
use super::values;
use cias_site::Network;
use cias_site::findings::{Findings, shown};

/// Notes what is wrong between the keys of a file whose rows are still in their order.
pub fn judge(router: &Router, findings: &Findings) {
    let is_known = |paths: &[&str]| !paths.iter().any(|path| findings.is_bad(path));
    // What follows from a wrong key would be a second finding about the same mistake.
    let knows_inside = is_known(&["lan.address", "lan.master_vip"]);
    let knows_outside = is_known(&["external.pve", "wan.netmask", "wan.gateway"]);
    let knows_external = is_known(&["external"]);
    if knows_inside {
        inside(router, findings);
    }
    if knows_inside && knows_outside {
        outside(router, findings);
    }
    if knows_external {
        ports(router, findings);
    }
    names(router, findings);
    if router.lan.device == router.wan.device {
        findings.note(
            "wan.device",
            &router.wan.device,
            "another card than lan.device",
        );
    }
}

/// Things that one key alone may have.
struct Owners<'f, T> {
    taken: BTreeMap<T, String>,
    findings: &'f Findings,
    wanted: &'static str,
}

impl<'f, T: Ord + Display> Owners<'f, T> {
    fn new(findings: &'f Findings, wanted: &'static str) -> Self {
        Self {
            taken: BTreeMap::new(),
            findings,
            wanted,
        }
    }

    /// Gives `thing` to the key at `path`, or notes who has it.
    fn claim(&mut self, thing: T, path: String) {
        match self.taken.entry(thing) {
            Entry::Vacant(free) => drop(free.insert(path)),
            Entry::Occupied(taken) => {
                let other = shown(taken.get());
                let line = self.findings.line_of(taken.get());
                let found = format!("{}, which {other} (line {line}) has too", taken.key());
                self.findings.note(&path, found, self.wanted);
            }
        }
    }
}

/// The key from which a machine's address follows.
fn address_key(machine: &Machine) -> String {
    format!(
        "{}.{}",
        machine.path,
        if matches!(machine.kind, Kind::Vm(_)) {
            "vmid"
        } else {
            "ip"
        }
    )
}

fn inside(router: &Router, findings: &Findings) {
    let lan = router.lan.address.network;
    let mut addresses = Owners::new(findings, "an address of its own");
    let own = [
        ("lan.address", router.lan.address.address),
        ("lan.master_vip", router.lan.master_vip),
    ];
    let of_machines = router
        .machines
        .iter()
        .map(|machine| (address_key(machine), machine.address));
    for (path, address) in own
        .map(|(path, address)| (path.to_owned(), address))
        .into_iter()
        .chain(of_machines)
    {
        if !lan.holds(address) {
            findings.note(
                &path,
                address.to_string(),
                format!("an address in {}/{}", lan.base, lan.prefix),
            );
        } else if router
            .dhcp
            .pool
            .is_some_and(|(first, last)| (first..=last).contains(&address))
        {
            findings.note(
                &path,
                address.to_string(),
                "an address outside of dhcp.range",
            );
        }
        addresses.claim(address, path);
    }
    for address in router
        .lan
        .mgmt_ssh
        .iter()
        .filter(|address| **address != router.lan.master_vip)
    {
        if !lan.holds(*address) {
            findings.note(
                "lan.mgmt_ssh",
                address.to_string(),
                "addresses in the network of lan.address",
            );
        }
    }
    let mut cards = Owners::new(findings, "the card of this machine alone");
    for machine in &router.machines {
        if let Some(mac) = &machine.mac {
            cards.claim(mac, format!("{}.mac", machine.path));
        }
    }
}

fn outside(router: &Router, findings: &Findings) {
    let external = &router.external;
    let prefix = router.wan.prefix;
    let wan = Network {
        base: external.pve & values::mask(prefix),
        prefix,
    };
    if wan.overlaps(&router.lan.address.network) {
        let found = format!("the network {}/{prefix}", wan.base);
        findings.note(
            "external.pve",
            found,
            "one that has no address in common with that of lan.address",
        );
        return;
    }
    let mut all = vec![
        ("external.pve".to_owned(), external.pve),
        ("wan.gateway".into(), router.wan.gateway),
    ];
    all.extend(external.nas.map(|address| ("external.nas".into(), address)));
    all.extend(
        external
            .vm
            .iter()
            .map(|(index, address)| (format!("external.vm.{index}"), *address)),
    );
    let direct = |machine: &Machine| {
        machine
            .direct
            .map(|own| (format!("{}.direct", machine.path), own))
    };
    all.extend(router.machines.iter().filter_map(direct));
    let mut addresses = Owners::new(findings, "an outside address of its own");
    for (path, address) in all {
        if !wan.holds(address) {
            let wanted = format!(
                "an address in {}/{prefix}, the network of external.pve",
                wan.base
            );
            findings.note(&path, address.to_string(), wanted);
        }
        addresses.claim(address, path);
    }
    let is_own = |address: &Ipv4Addr| {
        let is_ours =
            *address == router.lan.address.address || addresses.taken.contains_key(address);
        is_ours && *address != router.wan.gateway
    };
    for address in router
        .wan
        .forwarders
        .iter()
        .filter(|address| is_own(address))
    {
        findings.note(
            "wan.forwarders",
            address.to_string(),
            "resolvers other than the gateway itself",
        );
    }
}

fn ports(router: &Router, findings: &Findings) {
    let proxy = &router.proxy;
    let mut own = vec![("proxy.http_port", proxy.http_port)];
    own.extend((proxy.tls != Tls::Off).then_some(("proxy.https_port", proxy.https_port)));
    let mut listeners = Owners::new(findings, "a port of its own");
    for (path, port) in &own {
        if [22, 53].contains(port) || *port > 10_099 {
            findings.note(
                path,
                port.to_string(),
                "a port up to 10099, other than 22 and 53",
            );
        }
        listeners.claim(*port, (*path).to_owned());
    }
    let mut blocks = Owners::new(
        findings,
        "other last two numbers in its address, or publish = false",
    );
    let mut whole = Owners::new(findings, "a port of its own");
    let mut seen = BTreeSet::new();
    for machine in router.machines.iter().filter(|machine| machine.publish) {
        let Some(address) = machine.outside(&router.external) else {
            lacks_address(machine, findings);
            continue;
        };
        // The blocks of guests differ since their numbers do.
        if let (Kind::Pve | Kind::Nas, Some(first)) = (machine.kind, machine.block())
            && !machine.ports.is_empty()
            && seen.insert(machine.address)
        {
            blocks.claim(
                format!("the block {address}:{}xx", first / 100),
                address_key(machine),
            );
        }
        let path = |port: &Port| match port.row {
            Some(at) => format!("{}.ports[{at}].ext", machine.path),
            None => format!("{}.services.{}.ext", machine.path, port.name),
        };
        let mut in_block = Owners::new(findings, "a port of its own");
        for port in &machine.ports {
            let Some(number) = port.number(machine.block()) else {
                if port.row.is_some() || machine.kind == Kind::Nas {
                    let found = format!(
                        "{}, but {} has no block of ports",
                        port.outside, machine.address
                    );
                    findings.note(&path(port), found, "a free port from 1024 to 10099");
                }
                continue;
            };
            if let Some((key, _)) = own
                .iter()
                .find(|(_, own)| *own == number && port.protocols[0] == "tcp")
            {
                findings.note(
                    &path(port),
                    number.to_string(),
                    format!("another port than {key}"),
                );
            }
            for protocol in port.protocols {
                let owners = if port.outside < 100 {
                    &mut in_block
                } else {
                    &mut whole
                };
                owners.claim(format!("{address}:{number}/{protocol}"), path(port));
            }
        }
    }
}

/// Notes a published machine whose kind or index has no outside address.
fn lacks_address(machine: &Machine, findings: &Findings) {
    let (key, found) = match machine.kind {
        Kind::Vm(vmid) if machine.direct.is_none() => (
            format!("external.vm.{}", vmid.index()),
            format!("{vmid}, whose index has no outside address"),
        ),
        Kind::Nas if !machine.ports.is_empty() => (
            "external.nas".into(),
            "ports of a NAS, and no outside address for them".into(),
        ),
        _ => return,
    };
    findings.note(
        &address_key(machine),
        found,
        format!("an address in {key}, or publish = false"),
    );
}

fn names(router: &Router, findings: &Findings) {
    let mut names = Owners::new(findings, "a name of its own; only guests may share one");
    let whole = |name: &str| format!("{name}.{}", router.site.domain);
    names.claim(whole(MASTER_NAME), "lan.master_vip".into());
    names.claim(whole(&router.site.hostname), "site.hostname".into());
    names.claim(whole(&router.dns.nameserver), "dns.nameserver".into());
    let mut guests = BTreeSet::new();
    let mut shared = BTreeSet::new();
    for machine in &router.machines {
        let path = |key: &str| format!("{}.{key}", machine.path);
        let is_guest = matches!(machine.kind, Kind::Vm(_));
        // A second row of one guest has its finding already, about the address.
        if !is_guest || guests.insert(machine.address) {
            names.claim(
                whole(&machine.name),
                path(if is_guest { "vmid" } else { "node" }),
            );
        }
        if let Some(legacy) = &machine.legacy {
            names.claim(whole(legacy), path("legacy"));
        }
        for (key, name) in &machine.domains {
            if !is_guest || shared.insert(name) {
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

//! Derives the DNS records, and the machines behind each name at the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::Serialize;

use super::schema::{BackendScheme, MASTER_HOSTNAME, MachineRow, RouterConfig};

/// dnsmasq serves a wildcard to the WAN only as an alias. Its target has this label in place of
/// the `*`.
pub(crate) const WILDCARD_TARGET_LABEL: &str = "_wildcard";

/// The zones that the gateway serves.
pub(crate) struct Zones<'r>(BTreeSet<&'r str>);

impl<'r> Zones<'r> {
    pub(crate) fn of(router: &'r RouterConfig) -> Self {
        Self(router.dns.zones.iter().map(String::as_str).collect())
    }

    /// Whether `name` is the name of a zone itself.
    pub(crate) fn is_apex(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Whether `name` lies below the name of a zone.
    pub(crate) fn has_below_apex(&self, name: &str) -> bool {
        parents(name).any(|parent| self.is_apex(parent))
    }
}

/// The domains above `name`, the nearest first.
pub(crate) fn parents(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('.').map(|(dot, _)| &name[dot + 1..])
}

/// An address with its names.
#[derive(Debug, Serialize)]
pub struct HostRecord {
    pub address: Ipv4Addr,
    /// A reverse lookup gives the first.
    pub names: Vec<String>,
}

/// The published machines behind each name.
pub(crate) fn published(router: &RouterConfig) -> BTreeMap<&str, Vec<&MachineRow>> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for machine in router.all_machines().filter(|machine| machine.publish) {
        for (_, name) in &machine.domains {
            by_name.entry(&**name).or_default().push(machine);
        }
    }
    by_name
}

/// The guest's own WAN address, to which a name of these `machines` leads. A shared name needs the
/// proxy, which does not listen on such an address.
pub(crate) fn dedicated_address(machines: &[&MachineRow]) -> Option<Ipv4Addr> {
    match machines {
        [only] => only.direct,
        _ => None,
    }
}

/// The names for which the proxy needs a certificate, sorted.
pub fn proxied(router: &RouterConfig) -> Vec<&str> {
    let mut names: BTreeSet<&str> = router.redirects.iter().map(|row| &*row.domain).collect();
    for machine in router.all_machines() {
        if machine.is_proxied() && machine.scheme != BackendScheme::Passthrough {
            names.extend(machine.domains.iter().map(|(_, name)| &**name));
        }
    }
    names.into_iter().collect()
}

/// Those of the [`proxied`] names that lead to the proxy, and not to a guest's own address.
pub fn reaching_proxy(router: &RouterConfig) -> Vec<&str> {
    let published = published(router);
    let leads_to_guest_itself = |name: &str| {
        published
            .get(name)
            .is_some_and(|machines| dedicated_address(machines).is_some())
    };

    proxied(router)
        .into_iter()
        .filter(|name| !leads_to_guest_itself(name))
        .collect()
}

/// The public names, wildcards included, with their addresses.
pub fn public_records(router: &RouterConfig) -> Vec<HostRecord> {
    let host = |name: &str, address| HostRecord {
        address,
        names: vec![name.to_owned()],
    };
    let gateway_address = router.external.pve;
    let nameserver = format!("{}.{}", router.dns.nameserver, router.site.domain);
    let mut hosts = vec![host(&nameserver, gateway_address)];

    for (name, machines) in published(router) {
        let first_wan_address = || {
            machines
                .iter()
                .find_map(|machine| machine.wan_address(&router.external))
        };
        let address = dedicated_address(&machines).or_else(first_wan_address);
        hosts.push(host(name, address.unwrap_or(gateway_address)));
    }

    for row in &router.redirects {
        hosts.push(host(&row.domain, gateway_address));
    }
    for row in &router.dns.records {
        hosts.extend(row.ip.map(|address| host(&row.domain, address)));
    }
    hosts
}

/// The internal names, with their LAN addresses.
pub fn lan_records(router: &RouterConfig) -> Vec<HostRecord> {
    let fqdn = |name: &str| format!("{name}.{}", router.site.domain);
    let host = |name: &str, legacy: Option<&str>, address| HostRecord {
        address,
        names: [fqdn(name), name.to_owned()]
            .into_iter()
            .chain(legacy.map(fqdn))
            .collect(),
    };

    let fixed = [
        host(&router.site.hostname, None, router.lan.address.address),
        host(MASTER_HOSTNAME, None, router.lan.master_vip),
    ];
    let machines = router
        .machines
        .iter()
        .map(|row| host(&row.name, row.legacy.as_deref(), row.address));
    fixed.into_iter().chain(machines).collect()
}

/// Formats `hosts` as lines of `/etc/hosts`, which has no wildcards.
pub fn hosts_file(hosts: &[HostRecord]) -> String {
    let line = |host: &HostRecord| format!("{:<15} {}\n", host.address, host.names.join(" "));
    let is_plain = |host: &&HostRecord| !host.names[0].starts_with('*');
    hosts.iter().filter(is_plain).map(line).collect()
}

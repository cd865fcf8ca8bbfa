//! Derives who reaches a public name. That also depends on the other machines that have the name,
//! and on where its redirect to HTTPS leads.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::names;
use super::schema::{AccessLevel, MachineRow, RouterConfig};

/// What a client on the WAN gets for one name.
pub struct NameAccess<'r> {
    /// All published machines that have the name.
    pub owners: Vec<&'r MachineRow>,
    /// Those that answer for the name; none if it is only in DNS.
    pub machines: Vec<&'r MachineRow>,
    /// Who gets their answer; `None` if nobody does.
    pub level: Option<AccessLevel>,
    /// Whether the name leads to a guest's dedicated address instead of the proxy.
    pub is_direct: bool,
}

/// The access to each name of a published machine.
pub fn by_name(router: &RouterConfig) -> BTreeMap<&str, NameAccess<'_>> {
    let mut all = BTreeMap::new();
    for (name, mut machines) in names::published(router) {
        let owners = machines.clone();
        let is_direct = names::dedicated_address(&machines).is_some();
        let level = if is_direct {
            Some(machines[0].level)
        } else {
            machines.retain(|machine| machine.is_proxied());
            level_at_proxy(router, &machines)
        };
        all.insert(
            name,
            NameAccess {
                owners,
                machines,
                level,
                is_direct,
            },
        );
    }
    all
}

fn level_at_proxy(router: &RouterConfig, machines: &[&MachineRow]) -> Option<AccessLevel> {
    let strictest = machines.iter().map(|machine| machine.level).max()?;
    let is_passed_through = machines
        .iter()
        .all(|machine| router.passes_tls_through(machine));

    match machines.iter().find(|machine| machine.redirect_to_https) {
        Some(machine) if !is_passed_through => Some(strictest.max(router.https_level_of(machine)?)),
        _ => Some(strictest),
    }
}

/// Whether one of the `networks` of an access list contains `address`.
pub fn is_listed(networks: &[String], address: Ipv4Addr) -> bool {
    let mut networks = networks.iter().flat_map(|text| text.parse::<Ipv4Net>());
    networks.any(|network| network.contains(&address))
}

/// Whether the firewall drops what `address` sends. The blacklist applies only on the WAN.
pub fn is_blocked(router: &RouterConfig, address: Ipv4Addr) -> bool {
    !router.lan.address.network.contains(address) && is_listed(&router.lists.blacklist, address)
}

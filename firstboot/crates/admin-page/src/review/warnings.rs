//! Finds the effects of a change that its user may not expect. Each may be intended, so
//! `cias gateway check`, which sees only the result, does not warn of them.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;

use cias_gateway::access::{self, NameAccess};
use cias_gateway::load::{self, AccessLevel, MachineRow, RouterConfig};
use cias_site::findings::Warning;
use ipnet::Ipv4Net;

pub(super) fn of_change(active: &RouterConfig, new: &RouterConfig) -> Vec<String> {
    let mut warnings = load::change_warnings(active, new);
    warnings.extend(shared_names(active, new));
    warnings.extend(opened_guests(active, new));
    warnings.extend(moved_addresses(active, new));
    warnings.extend(added_networks(
        &active.lists.admin,
        &new.lists.admin,
        "this page, Proxmox VE and all forwarded ports",
    ));
    warnings.extend(added_networks(
        &active.lists.workplace,
        &new.lists.workplace,
        "the names and ports of the level workplace",
    ));

    if active.uses_certificates() && !new.uses_certificates() {
        warnings.push(
            "The proxy will stop using the site's certificates, also for this page.".to_owned(),
        );
    } else if active.acme.is_some() && new.acme.is_none() {
        warnings.push("The certificates from ACME will no longer be renewed.".to_owned());
    }
    warnings
}

/// The warnings of `check` that only the `new` file has, without their locations, which any edit
/// shifts. Several entries can have the same warning, so they are counted.
pub(super) fn added(active: &[Warning], new: &[Warning]) -> Vec<String> {
    let mut known: HashMap<&str, usize> = HashMap::new();
    for warning in active {
        *known.entry(&warning.text).or_default() += 1;
    }

    let mut added = Vec::new();
    for warning in new.iter().map(|warning| warning.text.as_str()) {
        match known.get_mut(warning) {
            Some(count) if *count > 0 => *count -= 1,
            _ => added.push(warning.to_owned()),
        }
    }
    added
}

fn audience(level: Option<AccessLevel>) -> &'static str {
    match level {
        Some(AccessLevel::Public) => "everybody",
        Some(AccessLevel::Workplace) => "the workplace and administrators",
        Some(AccessLevel::Admin) => "administrators",
        None => "nobody",
    }
}

/// Warns if a guest joins a name, and if a shared name gets other visitors.
fn shared_names(active: &RouterConfig, new: &RouterConfig) -> Vec<String> {
    let active_names = access::by_name(active);
    let mut warnings = Vec::new();
    for (name, after) in access::by_name(new) {
        let Some(before) = active_names.get(name) else {
            continue;
        };
        let is_new = |new: &&MachineRow| before.owners.iter().all(|old| old.address != new.address);

        let is_shared = after.owners.len() > 1;
        if is_shared && after.owners.iter().any(is_new) {
            warnings.push(format!(
                "{name} will be shared by {}. Each visitor is sent to one of them, so they must serve the same site.",
                machine_names(&after)
            ));
        }
        if (is_shared || before.owners.len() > 1) && before.level != after.level {
            warnings.push(format!(
                "{name} will be open to {} instead of {}, on {}.",
                audience(after.level),
                audience(before.level),
                machine_names(&after)
            ));
        }
        if before.is_direct && !after.is_direct {
            warnings.push(format!(
                "{name} will no longer lead to the dedicated address of {}.",
                machine_names(before)
            ));
        }
    }
    warnings
}

fn machine_names(access: &NameAccess) -> String {
    let names: Vec<&str> = access.owners.iter().map(|machine| &*machine.name).collect();
    names.join(", ")
}

/// Warns if a dedicated address opens a guest to more than administrators, and more than before.
fn opened_guests(active: &RouterConfig, new: &RouterConfig) -> Vec<String> {
    let before = dedicated_addresses(active);
    let mut warnings = Vec::new();
    for (name, (address, level)) in dedicated_addresses(new) {
        let old_level = before
            .get(name)
            .map_or(AccessLevel::Admin, |(_, level)| *level);
        if level < old_level {
            warnings.push(format!(
                "All ports of {name}, SSH included, will be open to {} at {address}. The access level of its names applies there, not those of its services.",
                audience(Some(level))
            ));
        }
    }
    warnings
}

fn dedicated_addresses(router: &RouterConfig) -> BTreeMap<&str, (Ipv4Addr, AccessLevel)> {
    let published = router.machines.iter().filter(|machine| machine.publish);
    published
        .filter_map(|machine| Some((&*machine.name, (machine.direct?, machine.level))))
        .collect()
}

fn moved_addresses(active: &RouterConfig, new: &RouterConfig) -> Vec<String> {
    let mut moves = BTreeMap::new();
    for machine in new.all_machines().filter(|machine| machine.publish) {
        if let Some(from) = machine.wan_address(&active.external)
            && let Some(to) = machine.wan_address(&new.external)
            && from != to
        {
            moves.insert(from, to);
        }
    }

    let warning = |(from, to)| {
        format!(
            "The names and ports at {from} will move to {to}, and their open connections will end."
        )
    };
    moves.into_iter().map(warning).collect()
}

/// A mistyped prefix admits many more, and an empty `lists.admin` means the whole WAN subnet.
fn added_networks(active: &[String], new: &[String], reached: &str) -> Vec<String> {
    let networks =
        |list: &[String]| -> Vec<Ipv4Net> { list.iter().flat_map(|text| text.parse()).collect() };

    let before = networks(active);
    let mut warnings = Vec::new();
    for network in networks(new) {
        let is_single_address = network.prefix_len() == network.max_prefix_len();
        if !is_single_address && !before.iter().any(|old| old.contains(&network)) {
            warnings.push(format!("Everybody in {network} will reach {reached}."));
        }
    }
    warnings
}

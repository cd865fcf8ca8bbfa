//! Makes the network of a settled node follow a new site file, at its next boot.
//!
//! The file of interfaces changes no earlier, because the web interface would put it into force
//! under running guests.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::address_conflict;
use cias_cluster::bond::attribute;
use cias_cluster::bond::nic_record::NicRecord;
use cias_cluster::site_file::pending_network::{PENDING_NETWORK, PendingNetwork, network_key};
use cias_host::files;
use cias_host::interfaces::BRIDGE;
use cias_host::outcome::refused;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::ServerFacts;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::{network, pmxcfs};
use cias_site::schema::Effect;
use cias_site::{Site, changes};
use cias_state::{journal, owned_file};

use super::interfaces::{INTERFACES_FILE, PENDING_INTERFACES_FILE, bond_nics};
use super::plan::render_interfaces;
use super::stanzas;
use crate::{bond, node};

/// What is left for the next boot once `new` has replaced the site `old`.
pub(crate) fn plan(system: &System, old: &Site, new: &Site) -> Result<Option<PendingNetwork>> {
    let identity = journal::read_identity(&system.root)?;
    let render = |site: &Site| {
        let probed = node::with_probing_results(&system.root, site, &mut gather(system, site))?;
        render_interfaces(network::of(&system.root), site, &probed, Some(&identity))
    };
    let earlier = PENDING_NETWORK.read(&system.root)?;
    let (before, after) = (render(old)?, render(new)?);
    if before == after {
        return Ok(earlier);
    }

    let (mut keys, before) = earlier.map_or((BTreeSet::new(), before), |it| (it.keys, it.before));
    keys.extend(changed_keys(old, new, identity.address)?);
    Ok((before != after).then_some(PendingNetwork {
        keys,
        before,
        after,
    }))
}

fn gather(system: &System, site: &Site) -> ServerFacts {
    ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports)
}

/// The changed keys that shape the interfaces of the node with this `address`.
fn changed_keys(old: &Site, new: &Site, address: Ipv4Addr) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for change in changes::between(old, new)? {
        let is_of_network = change.effect == Effect::AfterReboot || change.name == "nodes.machine";
        if is_of_network && change.name != "networks" {
            keys.push(change.name);
        }
    }
    for network in old.networks.iter().chain(&new.networks) {
        let state_in = |site: &Site| {
            let own_address = network.subnet.map(|it| site.address_in(it, address));
            (site.networks.contains(network), own_address)
        };
        if state_in(old) != state_in(new) {
            keys.push(network_key(&network.name));
        }
    }
    Ok(keys)
}

/// Refuses a change that would cut this node off, or take what guests or the administrator use.
pub(crate) fn require_safe(root: &Sysroot, pending: &PendingNetwork, new: &Site) -> Result<()> {
    changed_files(root, pending)?;
    for name in stanzas::removed(&pending.before, &pending.after) {
        require_no_guest_on(root, name)?;
    }

    // Nothing later would notice a wrong one, because the nodes reach each other without it.
    let gateway = new.network.gateway;
    let is_new = !pending.before.contains(&format!("gateway {gateway}\n"));
    if is_new && address_conflict::find_holder(BRIDGE, gateway)?.is_none() {
        return Err(refused(format!(
            "network.gateway: no machine in the LAN answers for {gateway}: correct it, or connect that router first"
        )));
    }
    Ok(())
}

fn require_no_guest_on(root: &Sysroot, bridge: &str) -> Result<()> {
    for node in pmxcfs::node_names(root) {
        for kind in GuestKind::ALL {
            for id in config::guests_of_node(root, &node, kind)? {
                let guest = GuestConfig::read(root, &kind.config_file(&node, id))?;
                if guest.bridges.contains(bridge) {
                    return Err(refused(format!(
                        "guest {id} would lose the bridge {bridge}: connect it to another one first"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// The path and the new text of each file that has to change.
fn changed_files(root: &Sysroot, pending: &PendingNetwork) -> Result<Vec<(&'static str, String)>> {
    // Only a NIC that is in the bond has shown that it reaches the LAN.
    let [old, new] = [&pending.before, &pending.after].map(|it| bond_nics(it).unwrap_or_default());
    if !old.is_empty() && old.iter().all(|nic| !new.contains(nic)) {
        return Err(refused(format!(
            "the LAN would keep none of its NICs ({}): first add the new one and reboot, then take the old ones out",
            old.join(", ")
        )));
    }

    let included = bond::read_included_files(root)?;
    let mut changed = Vec::new();
    // On Proxmox VE 3.2, the web interface's file replaces the other later in the boot.
    for path in [INTERFACES_FILE, PENDING_INTERFACES_FILE] {
        let Some(text) = files::read_editable(&root.path(path))? else {
            continue;
        };
        let new = stanzas::carry_over(&text, &included, &pending.before, &pending.after)
            .map_err(|why| refused(format!("{path}: {why}: change that file, or the site's")))?;
        if new != text {
            changed.push((path, new));
        }
    }
    Ok(changed)
}

/// Whether a change is recorded, and the node is booting and has no network yet.
pub(crate) fn is_due(root: &Sysroot) -> bool {
    root.exists(PENDING_NETWORK.path()) && attribute(root, BRIDGE, "flags").is_none()
}

/// Carries out the recorded change. The manual tells a user without network to restore the `.last`.
pub(crate) fn apply(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let Some(pending) = PENDING_NETWORK.read(root)? else {
        return Ok(());
    };

    for (path, text) in changed_files(root, &pending)? {
        owned_file::keep_copy(root, path, "last")?;
        files::rewrite(&root.path(path), files::encode_lossless(&text))?;
        log::info!("identity: {path} follows the new site file");
    }
    NicRecord::refresh(root, site, &gather(system, site), false)?;
    PENDING_NETWORK.remove(root)
}

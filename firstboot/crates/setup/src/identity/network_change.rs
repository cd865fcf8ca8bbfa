//! Makes the network of a settled node follow a new site file, at its next boot.
//!
//! The file of interfaces changes no earlier, because the web interface would put it into force
//! under running guests.

use anyhow::Result;
use cias_cluster::bond::attribute;
use cias_cluster::bond::nic_record::NicRecord;
use cias_cluster::site_file::pending_network::{PENDING_NETWORK, PendingNetwork};
use cias_host::files;
use cias_host::interfaces::BRIDGE;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::ServerFacts;
use cias_platform::network;
use cias_site::schema::Effect;
use cias_site::{Site, changes};
use cias_state::journal;

use super::interfaces::{INTERFACES_FILE, PENDING_INTERFACES_FILE};
use super::plan::render_interfaces;
use super::steps::replace_with_backup;
use super::{nic_names, stanzas};
use crate::node;

/// What is left for the next boot once `new` has replaced the site `old`.
pub(crate) fn plan(system: &System, old: &Site, new: &Site) -> Result<Option<PendingNetwork>> {
    let earlier = PENDING_NETWORK.read(&system.root)?;
    let (before, after) = (render(system, old)?, render(system, new)?);
    if before == after && earlier.as_ref().is_none_or(|it| it.after == after) {
        return Ok(earlier);
    }

    let (mut keys, before) = earlier.map_or((Vec::new(), before), |it| (it.keys, it.before));
    for change in changes::between(old, new)? {
        let is_of_network = change.effect == Effect::AfterReboot || change.name == "nodes.machine";
        if is_of_network && !keys.contains(&change.name) {
            keys.push(change.name);
        }
    }
    Ok((before != after).then_some(PendingNetwork {
        keys,
        before,
        after,
    }))
}

fn gather(system: &System, site: &Site) -> ServerFacts {
    ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports)
}

fn render(system: &System, site: &Site) -> Result<String> {
    let root = &system.root;
    let probed = node::with_probing_results(root, site, &mut gather(system, site))?;
    let identity = journal::read_identity(root)?;
    render_interfaces(network::of(root), site, &probed, Some(&identity))
}

/// Records the result of [`plan`].
pub(crate) fn record(
    system: &System,
    old: &Site,
    new: &Site,
    pending: Option<&PendingNetwork>,
) -> Result<()> {
    let root = &system.root;
    let Some(pending) = pending else {
        return PENDING_NETWORK.remove(root);
    };

    // The new interfaces may use further NICs, which udev names before this program runs.
    let facts = gather(system, new);
    NicRecord::refresh(root, new, &facts, false)?;
    let old_names = nic_names::name_files(network::of(root), &gather(system, old).nics)?;
    for file in nic_names::name_files(network::of(root), &facts.nics)? {
        if !old_names.contains(&file) {
            replace_with_backup(root, &file.0, file.1.as_bytes())?;
        }
    }
    PENDING_NETWORK.write(root, pending)
}

/// Carries out a recorded change, if the node is booting and has no network yet.
pub(crate) fn apply_at_boot(root: &Sysroot) -> Result<()> {
    if attribute(root, BRIDGE, "flags").is_some() {
        return Ok(());
    }
    let Some(pending) = PENDING_NETWORK.read(root)? else {
        return Ok(());
    };

    // On Proxmox VE 3.2, the web interface's file may replace the other later in this boot.
    for path in [INTERFACES_FILE, PENDING_INTERFACES_FILE] {
        if let Some(text) = files::read_editable(&root.path(path))? {
            let text = stanzas::carry_over(&text, &pending.before, &pending.after);
            replace_with_backup(root, path, &files::encode_lossless(&text))?;
        }
    }
    log::info!(
        "identity: {INTERFACES_FILE} has the new {}",
        pending.keys.join(", ")
    );
    PENDING_NETWORK.remove(root)
}

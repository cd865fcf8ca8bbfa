//! Before a dead node is removed, hands its remaining guests to live nodes. Failover has left these
//! behind: stopped guests, and those for which no node had enough memory.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::volume::Volume;
use cias_platform::guests::{GuestKind, config, ha};
use cias_platform::pmxcfs;

use super::local_node::LocalNode;
use super::report::OperationReport;
use super::request::{self, GuestAdoption, GuestArrival};
use crate::cluster::peers;
use crate::cluster::remote::OlderRelease;
use crate::master::failover;
use crate::master::guests::archive::{self, ArchiveChooser, BackupArchive, RestoreTrigger};
use crate::master::guests::placement::ClusterCapacity;
use crate::master::guests::restore::GuestRestore;
use crate::master::guests::{move_steps, moves};

/// ha-manager needs about two minutes to fence a node, and two more if its own master was there.
const HA_RECOVERY_TIMEOUT: Duration = Duration::from_mins(6);

/// The newest archive that belongs to `guest`; the error says why there is none.
pub(super) fn newest_archive_of(
    local_node: &LocalNode,
    guest: &GuestConfig,
) -> Result<BackupArchive> {
    ArchiveChooser {
        system: local_node.system,
        guest,
        gateway: local_node.site.gateway_vm(),
        trigger: RestoreTrigger::Requested,
    }
    .newest_matching()
}

/// On the Master: finds a node for each guest of the dead node `from`.
pub(super) fn reassign_all_guests(local_node: &LocalNode, from: &str) -> Result<OperationReport> {
    let root = local_node.root;
    wait_for_ha_manager(local_node, from)?;
    let mut capacity = failover::cluster_capacity(
        root,
        &local_node.wait_for_master()?,
        &[],
        local_node.site.gateway_vm(),
    );
    let mut done = OperationReport::default();

    for kind in GuestKind::ALL {
        // An interrupted restore leaves only the configuration that was set aside.
        for id in config::set_aside_guests(root, from, kind) {
            restore_config_if_unowned(local_node, kind, from, id)?;
        }
        for id in config::guests_of_node(root, from, kind)? {
            let guest = GuestConfig::read(root, &kind.config_file(from, id))?;
            let adopted = reassign_guest(local_node, &mut capacity, from, &guest);
            restore_config_if_unowned(local_node, kind, from, id)?;
            match adopted {
                Ok(step) => done.steps.push(step),
                Err(error) => done.follow_ups.push(format!("guest {id}: {error:#}")),
            }
        }
    }
    Ok(done)
}

/// Waits until ha-manager has fenced the dead node `from`, and has taken its own guests away. Two
/// managers must never move the same guest.
fn wait_for_ha_manager(local_node: &LocalNode, from: &str) -> Result<()> {
    let root = local_node.root;
    let has_guests_there = || {
        ha::ha_manager_guests(root)
            .into_iter()
            .any(|id| config::find_guest(root, id).is_some_and(|(owner, _)| owner == from))
    };
    if !has_guests_there() {
        return Ok(());
    }

    log::info!("ha-manager moves the guests of {from}, which takes two to three minutes");
    local_node
        .wait_for("the HA manager", HA_RECOVERY_TIMEOUT, || (!has_guests_there()).then_some(()))
        .with_context(|| {
            format!("{from} still has guests of HA: see `ha-manager status`, or take them out with `ha-manager remove`")
        })
}

/// Gives the configuration that was set aside back to the dead node, unless another node has the
/// guest by now.
fn restore_config_if_unowned(
    local_node: &LocalNode,
    kind: GuestKind,
    from: &str,
    id: u32,
) -> Result<()> {
    let root = local_node.root;
    let aside = config::set_aside_file(kind, from, id);
    let marker = moves::adoption_marker(kind, from, id);
    if root.exists(&marker)
        && let Some(placeholder) = config::restore_placeholder(root, id)
    {
        files::remove(&root.path(&placeholder))?;
    }
    if root.exists(&aside) && config::find_guest(root, id).is_none() {
        files::rename(&root.path(&aside), &root.path(&kind.config_file(from, id)))?;
    }
    files::remove(&root.path(&marker))
}

/// Chooses a node for one guest, has that node adopt it, and returns a line for the report.
fn reassign_guest(
    local_node: &LocalNode,
    capacity: &mut ClusterCapacity,
    from: &str,
    guest: &GuestConfig,
) -> Result<String> {
    let root = local_node.root;
    let &GuestConfig { id, kind, .. } = guest;
    let archive = if guest.disk_sharing == DiskSharing::Shared {
        None
    } else {
        Some(newest_archive_of(local_node, guest)?.path)
    };

    // A guest that fits nowhere still moves, but stays off.
    let may_start = guest.starts_at_boot && !guest.is_bound_to_node;
    let target_with_memory = if may_start {
        capacity.reserve(id, guest.memory_mib).ok()
    } else {
        None
    };
    let should_start = target_with_memory.is_some();
    let to = target_with_memory
        .or_else(|| capacity.reserve(id, 0).ok())
        .unwrap_or_else(|| capacity.master.clone());
    let peer = peers::find(root, &to)?;

    // A restore needs the guest's ID to be free, so the configuration is set aside for it.
    if archive.is_some() {
        pmxcfs::write_shared(&root.path(&moves::adoption_marker(kind, from, id)), "")?;
        files::rename(
            &root.path(&kind.config_file(from, id)),
            &root.path(&config::set_aside_file(kind, from, id)),
        )?;
    } else {
        moves::reassign(root, kind, id, from, &to)?;
    }

    log::info!("guest {id} goes to {to}");
    let arrival = GuestArrival {
        id,
        kind,
        archive,
        should_start,
    };
    let adoption = GuestAdoption {
        dead_node: from.to_owned(),
        arrival: arrival.clone(),
    };
    match local_node.request(&peer, request::AdoptGuest(adoption)) {
        // An earlier version can start any guest, and restore a VM. The archive was matched above.
        Err(error)
            if error.is::<OlderRelease>()
                && (kind == GuestKind::Vm || arrival.archive.is_none()) =>
        {
            local_node.request(&peer, request::ReceiveGuest(arrival.clone()))?;
            Ok(describe_arrival(local_node, &to, &arrival, &[]))
        }
        answer => answer,
    }
}

/// On the new node: restores and starts a guest as requested, and returns a line for the report.
pub(super) fn adopt_guest(local_node: &LocalNode, adoption: GuestAdoption) -> Result<String> {
    let me = &local_node.identity.name;
    let GuestAdoption {
        dead_node,
        mut arrival,
    } = adoption;
    let GuestArrival {
        id,
        kind,
        should_start,
        ..
    } = arrival;

    let mut notes = Vec::new();
    if let Some(planned) = &arrival.archive {
        let restored = restore_guest(
            local_node,
            &config::set_aside_file(kind, &dead_node, id),
            planned,
        )?;
        arrival.archive = Some(restored.path);
        notes = restored.notes;
    }
    notes.extend(move_steps::eject_missing_media(
        local_node.root,
        &kind.config_file(me, id),
    )?);

    if should_start {
        move_steps::start(local_node.system, me, id)?;
    }
    Ok(describe_arrival(local_node, me, &arrival, &notes))
}

/// Restores a VM for a Master of an earlier version, which does not name the dead node.
pub(super) fn restore_for_older_master(
    local_node: &LocalNode,
    id: u32,
    archive: &str,
) -> Result<()> {
    let mut candidates: Vec<String> = pmxcfs::node_names(local_node.root)
        .iter()
        .map(|node| config::set_aside_vm_file(node, id))
        .collect();
    candidates.retain(|file| local_node.root.exists(file));
    let [previous] = &candidates[..] else {
        anyhow::bail!(
            "found {} earlier configurations of guest {id}, wanted one",
            candidates.len()
        );
    };

    restore_guest(local_node, previous, archive)?;
    Ok(())
}

fn restore_guest(
    local_node: &LocalNode,
    previous_config: &str,
    planned_archive: &str,
) -> Result<BackupArchive> {
    let restore = GuestRestore {
        system: local_node.system,
        node_name: &local_node.identity.name,
        previous_config,
        is_lost: &Volume::is_local,
        gateway: local_node.site.gateway_vm(),
        trigger: RestoreTrigger::Requested,
    };
    restore.run(planned_archive)
}

fn describe_arrival(
    local_node: &LocalNode,
    node: &str,
    arrival: &GuestArrival,
    notes: &[String],
) -> String {
    let restored = arrival.archive.as_ref().map(|path| {
        format!(
            ", RESTORED from {}",
            archive::path_with_age(local_node.root, path)
        )
    });
    let state = if arrival.should_start {
        ""
    } else {
        ", and is off"
    };
    let mut parts = vec![format!(
        "guest {} is on {node}{}{state}",
        arrival.id,
        restored.unwrap_or_default()
    )];
    parts.extend_from_slice(notes);
    parts.join("; ")
}

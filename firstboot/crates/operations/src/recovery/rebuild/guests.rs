//! The guests in a rebuild: they start where their disks are, or come back from an archive if a disk
//! is certainly gone and the plan has said so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::ClusterPeer;
use cias_guests::restore::archive;
use cias_guests::{Guest, GuestState, Intent, Inventory, Plan};
use cias_host::system::System;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::presence::{self, VolumeState};
use cias_platform::guests::volume::{Storages, VolumeRole};
use cias_platform::guests::{GuestKind, local};
use cias_platform::storage;
use cias_storage::backup;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;

use super::merge::{self, MergedFiles};
use super::participant::running_guests;
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request::{self, GuestFiles};
use crate::departures::stranded;
use crate::evacuation::moving;

/// The restores of a rebuild, which its plan names.
#[derive(Default)]
pub(super) struct PlannedRestores {
    pub(super) ids: BTreeSet<u32>,
    pub(super) text: OperationReport,
}

/// Asks each of the `members` which of its guests have lost a disk. Only the archives are chosen
/// later, because their storages may need the cluster.
pub(super) fn plan_restores(
    local_node: &LocalNode,
    members: &[ClusterPeer],
    lost_nodes: &BTreeSet<String>,
    merged: &MergedFiles,
) -> Result<PlannedRestores> {
    let mut restores = PlannedRestores::default();
    let text = &mut restores.text;
    for peer in members {
        let name = &peer.name;
        let plan = local_node.request(peer, request::PlanRecovery(files_of(merged, name)))?;
        for planned in plan.moves {
            text.steps.push(format!(
                "guest {} is RESTORED on {name} from its newest archive, because it has lost {}",
                planned.id,
                planned.lost_disks.join(" and ")
            ));
            restores.ids.insert(planned.id);
        }
        for refusal in plan.refusals {
            text.follow_ups
                .push(format!("guest {} on {name}: {}", refusal.id, refusal.why()));
        }
    }

    for name in lost_nodes {
        let (_, guests) = parse(&files_of(merged, name));
        for guest in guests
            .iter()
            .filter(|guest| guest.disk_sharing != DiskSharing::Shared)
        {
            text.steps.push(format!("guest {} is RESTORED on another node from its newest archive, because it has a disk on {name}", guest.id));
        }
    }
    Ok(restores)
}

fn files_of(merged: &MergedFiles, node: &str) -> GuestFiles {
    let mut files = GuestFiles {
        storage_cfg: merged.files.get("storage.cfg").cloned().unwrap_or_default(),
        configs: BTreeMap::new(),
    };
    for (path, text) in &merged.files {
        if let Some(guest) = merge::parse_guest_path(path).filter(|guest| guest.node == node) {
            files.configs.insert(guest.id, (guest.kind, text.clone()));
        }
    }
    files
}

fn parse(files: &GuestFiles) -> (Storages, Vec<GuestConfig>) {
    let storages = storage::parse_storage_cfg(&files.storage_cfg);
    let guests = files
        .configs
        .iter()
        .map(|(id, (kind, text))| GuestConfig::parse(*kind, *id, text, &storages))
        .collect();
    (storages, guests)
}

/// The restores that this node's guests would need with these `files`. Does not read `/etc/pve`.
pub(crate) fn plan_recovery(local_node: &LocalNode, files: &GuestFiles) -> Plan {
    let running = running_guests(local_node.root);
    let (storages, configs) = parse(files);
    let mut inventory = Inventory::default();
    for config in configs
        .into_iter()
        .filter(|config| !running.contains(&config.id))
    {
        let mut guest = Guest::new(config, &local_node.identity.name, GuestState::Stopped);
        look_for_disks(local_node.system, &storages, &mut guest);
        guest.archive = Ok("its newest archive".to_owned());
        inventory.guests.push(guest);
    }
    cias_guests::planner::plan(&inventory, &Intent::Recover)
}

fn look_for_disks(system: &System, storages: &Storages, guest: &mut Guest) {
    for disk in guest.config.volumes_with_role(VolumeRole::Disk) {
        let state = presence::state_of(system, storages, disk);
        guest.volume_states.insert(disk.name.clone(), state);
    }
}

/// What has become of this node's guests.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) done: OperationReport,
    pub(crate) failed_restores: Vec<String>,
}

/// Restores those of this node's guests whose disks are gone, and starts those that start at boot.
/// The journal of an earlier release names no `shown_restores`, and allows them all. The report offers the
/// `alternative` for a guest whose restore is not allowed.
pub(crate) fn recover(
    local_node: &LocalNode,
    shown_restores: Option<&BTreeSet<u32>>,
    alternative: &str,
) -> Result<Recovery> {
    let me = &local_node.identity.name;
    // Listing the storages mounts each NAS, which nothing has done after a boot without `/etc/pve`.
    let mount_all = storage::mount_all().timeout(Duration::from_mins(1));
    if let Err(error) = local_node.system.runner.output(&mount_all) {
        log::warn!("cannot activate the storages: {error:#}");
    }
    moving::finish_interrupted(local_node, |planned| planned.to == *me)?;

    let own_guests = take_inventory(local_node, shown_restores, alternative)?;
    let plan = cias_guests::planner::plan(&own_guests.inventory, &Intent::Recover);
    let mut recovery = Recovery::default();
    let done = &mut recovery.done;
    for refusal in &plan.refusals {
        let line = format!("guest {} on {me}: {}", refusal.id, refusal.why());
        // What the restore lacks may be on a storage that is not mounted yet, so the command must
        // stay open.
        if let Some(error) = own_guests.listing_errors.get(&refusal.id) {
            recovery.failed_restores.push(format!("{line}; {error:#}"));
        } else {
            done.follow_ups.push(line);
        }
    }

    for planned in &plan.moves {
        let ended = moving::execute(local_node, planned)?;
        let is_unrestored = planned.method.is_restore() && ended.notes.is_none();
        match moving::report_line(local_node, &ended) {
            Ok(line) => done.steps.push(line),
            Err(error) if is_unrestored => recovery.failed_restores.push(format!("{error:#}")),
            Err(error) => done.follow_ups.push(format!("{error:#}")),
        }
    }
    Ok(recovery)
}

/// This node's guests that do not run.
#[derive(Default)]
struct OwnGuests {
    /// In the order in which they start.
    inventory: Inventory,
    /// For each guest that is to be restored: why some archives could not be listed.
    listing_errors: BTreeMap<u32, anyhow::Error>,
}

fn take_inventory(
    local_node: &LocalNode,
    shown_restores: Option<&BTreeSet<u32>>,
    alternative: &str,
) -> Result<OwnGuests> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let storages = config::read_storages(root)?;
    let mut running = BTreeSet::new();
    for kind in GuestKind::ALL {
        running.extend(local::running_guests(local_node.system, kind)?);
    }

    let mut own_guests = OwnGuests::default();
    for own in local::local_guests(root)?
        .iter()
        .filter(|own| !running.contains(&own.id))
    {
        let config = GuestConfig::read(root, &own.kind.config_file(me, own.id))?;
        let state = if own.starts_at_boot {
            GuestState::Down
        } else {
            GuestState::Stopped
        };
        let mut guest = Guest::new(config, me, state);
        guest.is_gateway = local_node.gateway_vm()? == Some(own.id);
        look_for_disks(local_node.system, &storages, &mut guest);

        let may_restore = shown_restores.is_none_or(|ids| ids.contains(&own.id));
        let has_lost_disk = !guest.disks_in(VolumeState::Missing).is_empty();
        // The gateway's restore must not wait for a mount that hangs.
        let has_local_archive = guest.is_gateway && root.exists(backup::LOCAL_GATEWAY_ARCHIVE);
        // This check precedes the search, during which a storage may get mounted.
        if may_restore
            && has_lost_disk
            && !has_local_archive
            && let Err(error) = archive::require_listable(local_node.system, me)
        {
            own_guests.listing_errors.insert(own.id, error);
        }

        if own.is_on_moosefs && !is_moosefs_mounted(root) {
            guest.obstacles.push(
                "it stays off, as MooseFS is not mounted: `cias doctor` shows why".to_owned(),
            );
        } else if !may_restore {
            guest.archive = Err(format!(
                "the plan did not name its restore: restore it by hand, or {alternative}"
            ));
        } else if has_lost_disk {
            stranded::match_archive(local_node, &mut guest);
        }
        own_guests.inventory.guests.push(guest);
    }
    Ok(own_guests)
}

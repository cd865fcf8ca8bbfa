//! The guests in a rebuild: they start where their disks are, or come back from an archive if a disk
//! is certainly gone and the plan has said so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_guests::{Guest, GuestState, Intent, Inventory};
use cias_host::system::System;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::presence::{self, VolumeState};
use cias_platform::guests::volume::{Storages, VolumeRole};
use cias_platform::guests::{GuestKind, local};
use cias_platform::storage;

use super::merge::{self, MergedFiles};
use crate::cluster::peers::ClusterPeer;
use crate::cluster::remote::OlderRelease;
use crate::master::guests::archive;
use crate::operations::local_node::LocalNode;
use crate::operations::report::OperationReport;
use crate::operations::request::{self, GuestFiles};
use crate::operations::{moving, stranded};
use crate::services::moosefs::mount_point::is_moosefs_mounted;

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
        let plan = match local_node.request(peer, request::PlanRecovery(files_of(merged, name))) {
            Err(error) if error.is::<OlderRelease>() => {
                text.steps.push(format!(
                    "{name} has an older version, and RESTORES any guest whose disk it misses"
                ));
                continue;
            }
            reply => reply?,
        };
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
pub(super) fn plan_recovery(
    local_node: &LocalNode,
    files: &GuestFiles,
    running: &BTreeSet<u32>,
) -> cias_guests::Plan {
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
    cias_guests::plan(&inventory, &Intent::Recover)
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
/// The plan of an earlier release names no `shown_restores`, and allows them all. The report offers the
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

    let inventory = take_inventory(local_node, shown_restores, alternative)?;
    let plan = cias_guests::plan(&inventory, &Intent::Recover);
    let mut recovery = Recovery::default();
    let done = &mut recovery.done;
    done.follow_ups = leftovers_of_earlier_release(local_node)?;
    for guest in &inventory.guests {
        let id = guest.config.id;
        let Some(refusal) = plan.refusal_of(id) else {
            continue;
        };
        // The archive may be on a storage that is not mounted yet, so the command must stay open.
        if lacks_archive(guest)
            && may_restore(shown_restores, id)
            && let Err(error) = archive::require_listable(local_node.system, me)
        {
            let failure = format!("guest {id} on {me} is not restored: {error:#}");
            recovery.failed_restores.push(failure);
        } else {
            done.follow_ups
                .push(format!("guest {id} on {me}: {}", refusal.why()));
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

/// Whether the guest has lost a disk, and no archive was chosen for it.
fn lacks_archive(guest: &Guest) -> bool {
    guest.archive.is_err() && !guest.disks_in(VolumeState::Missing).is_empty()
}

fn may_restore(shown_restores: Option<&BTreeSet<u32>>, id: u32) -> bool {
    shown_restores.is_none_or(|ids| ids.contains(&id))
}

/// This node's guests that do not run, in the order in which they start.
fn take_inventory(
    local_node: &LocalNode,
    shown_restores: Option<&BTreeSet<u32>>,
    alternative: &str,
) -> Result<Inventory> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let storages = config::read_storages(root)?;
    let mut running = BTreeSet::new();
    for kind in GuestKind::ALL {
        running.extend(local::running_guests(local_node.system, kind)?);
    }

    let mut inventory = Inventory::default();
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

        if own.is_on_moosefs && !is_moosefs_mounted(root) {
            guest.obstacles.push(
                "it stays off, as MooseFS is not mounted: `cias doctor` shows why".to_owned(),
            );
        } else if !may_restore(shown_restores, own.id) {
            guest.archive = Err(format!(
                "the plan did not name its restore: restore it by hand, or {alternative}"
            ));
        } else if !guest.disks_in(VolumeState::Missing).is_empty() {
            stranded::match_archive(local_node, &mut guest);
        }
        inventory.guests.push(guest);
    }
    Ok(inventory)
}

/// Earlier releases rename a configuration to `ID.conf.gone` for a restore, and never remove that.
/// So it may as well be of a guest that was destroyed since.
fn leftovers_of_earlier_release(local_node: &LocalNode) -> Result<Vec<String>> {
    let root = local_node.root;
    let mut lines = Vec::new();
    for kind in GuestKind::ALL {
        let directory = kind.config_dir(&local_node.identity.name);
        for name in root.try_list_dir(&directory)? {
            if let Some(id) = name
                .strip_suffix(".conf.gone")
                .and_then(|id| id.parse().ok())
                && config::find_guest(root, id)?.is_none()
            {
                lines.push(format!("an earlier rebuild has left {directory}/{name}: delete it if guest {id} was destroyed, or rename it to {id}.conf"));
            }
        }
    }
    Ok(lines)
}

//! The reasons why a guest cannot migrate: its own, and those of a target.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, ha_fencing};
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::ha_rules::HaRules;
use cias_platform::guests::ha_status::{ARM_COMMAND, DISARMED_CAUSE, HaStatus};
use cias_platform::guests::{GuestKind, ha};
use cias_platform::replication;

use self::migration::MigrationCheck;
use crate::moves::executor::{self, MoveExecutor};
use crate::outlook::ha_rules::HaPlacement;
use crate::{Guest, GuestMove, GuestState};

mod migration;
pub(crate) mod migration_target;
pub mod qemu;

/// A guest of this node with all that prevents its migration, and the bytes to be copied.
pub fn inspect_guest(
    executor: &MoveExecutor,
    kind: GuestKind,
    id: u32,
    is_running: bool,
) -> Result<(Guest, u64)> {
    let root = &executor.system.root;
    let me = executor.own_name;
    let config = GuestConfig::read(root, &kind.config_file(me, id))?;
    let check = MigrationCheck::inspect(executor.system, me, &config, is_running)?;

    let mut obstacles = check.obstacles;
    obstacles.extend(obstacles_to_any_action(root, &config)?);

    let state = if is_running {
        GuestState::Running
    } else {
        GuestState::Stopped
    };
    let mut guest = Guest {
        is_gateway: executor.gateway == Some(id),
        storages: check.storages,
        obstacles,
        can_migrate_live: check.is_live,
        ..Guest::new(config, me, state)
    };
    // A live migration runs only the hook script, and a stopped guest needs no snippet.
    let snippets = &mut guest.config.snippets;
    snippets.retain(|it| is_running && (it.is_hook || !check.is_live));
    guest
        .storages
        .extend(snippets.iter().map(|it| it.storage.clone()));

    limit_to_replicas(root, &mut guest)?;
    limit_by_ha_rules(root, &mut guest)?;
    Ok((guest, check.bytes))
}

/// Proxmox VE refuses a live migration to a node without a replica. ha-manager forces it, and the
/// guest's jobs fail from then on.
fn limit_to_replicas(root: &Sysroot, guest: &mut Guest) -> Result<()> {
    let Some(replicas) = replication::replicas_of_guest(root, guest.config.id, &guest.node)? else {
        return Ok(());
    };
    for node in conf::read_shared(root)?.node_names() {
        if !replicas.contains(&node) {
            let why = format!("it is not replicated to {node}");
            guest.objections.insert(node, why);
        }
    }
    Ok(())
}

/// Whether ha-manager decides by a rule where the guest `id` runs.
pub fn has_ha_rules(root: &Sysroot, id: u32) -> Result<bool> {
    Ok(ha::ha_manager_guests(root)?.contains(&id) && HaRules::read(root)?.governs(id))
}

/// Whether ha-manager would leave the guest `id` on `node`, and take only guests along that are
/// `returning` there too.
pub fn may_return_to(
    root: &Sysroot,
    id: u32,
    node: &str,
    returning: &BTreeSet<u32>,
) -> Result<bool> {
    let placement = HaPlacement {
        rules: &HaRules::read(root)?,
        status: &HaStatus::read(root),
        members: &Members::read(root)?.unwrap_or_default(),
        nodes: conf::read_shared(root)?.node_names(),
        // The guest's present node remains a candidate.
        lost: "",
    };
    Ok(placement.rules.group_of(id).is_subset(returning)
        && placement.for_running(id).nodes.contains(node))
}

pub(crate) fn limit_by_ha_rules(root: &Sysroot, guest: &mut Guest) -> Result<()> {
    let id = guest.config.id;
    if !has_ha_rules(root, id)? {
        return Ok(());
    }
    let placement = HaPlacement {
        rules: &HaRules::read(root)?,
        status: &HaStatus::read(root),
        members: &Members::read(root)?.unwrap_or_default(),
        nodes: conf::read_shared(root)?.node_names(),
        lost: &guest.node,
    };

    let choice = if guest.state == GuestState::Stopped {
        placement.for_stopped(id)
    } else {
        let choice = placement.for_running(id);
        guest.ha_targets.clone_from(&choice.nodes);
        guest.kept_with = placement.rules.group_of(id);
        guest.kept_with.remove(&id);
        choice
    };
    guest.objections.extend(choice.objections);
    let doubt = choice
        .doubt
        .map(|it| format!("{}: {}", it.cause, it.remedy));
    guest.obstacles.extend(doubt);
    Ok(())
}

/// Why a guest can be neither moved nor shut down just now.
pub fn obstacles_to_any_action(root: &Sysroot, config: &GuestConfig) -> Result<Vec<String>> {
    let id = config.id;
    let mut obstacles = Vec::new();
    if ha::rgmanager_guests(root)?.contains(&id) {
        obstacles.push("rgmanager decides where it runs: move it with `clusvcadm`".to_owned());
    }
    if ha::ha_manager_guests(root)?.contains(&id) {
        if let Some(operation) = ha_fencing::disarmed_by(root) {
            obstacles.push(format!(
                "only ha-manager may move it, which {operation} has disarmed: end that first"
            ));
        } else if HaStatus::read(root).is_disarmed() {
            obstacles.push(format!("{DISARMED_CAUSE}: run `{ARM_COMMAND}` first"));
        }
    }
    if executor::is_under_way(root, id)? {
        obstacles.push("it is being moved just now: wait for the end".to_owned());
    } else if !config.lock.is_empty() {
        obstacles.push(format!(
            "it is locked by a {}: wait for its end, or ask `cias doctor`",
            config.lock
        ));
    }
    Ok(obstacles)
}

/// Why the target of a planned migration cannot take the guest, if so.
pub fn objection_of_target(
    system: &System,
    planned: &GuestMove,
    ignores_qemu: bool,
    versions: &mut qemu::KnownVersions,
) -> Result<Option<String>> {
    let to = &planned.to;
    if !Members::read(&system.root)?.is_some_and(|members| members.is_online(to)) {
        return Ok(Some(format!("{to} is offline in Proxmox VE")));
    }
    let target = peers::find(&system.root, to)?;
    match migration_target::check(system, planned, &target) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Refused => {
            Ok(Some(format!("{error:#}")))
        }
        Err(error) => Err(error),
        Ok(()) if ignores_qemu => Ok(None),
        Ok(()) => qemu::objection(system, planned, &target, versions),
    }
}

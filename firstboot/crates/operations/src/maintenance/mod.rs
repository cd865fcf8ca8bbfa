//! `cias maintenance`: a node in maintenance accepts no guests, raises no alarm and is not removed.

pub mod site_maintenance;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_guests::ha::{ha_manager, placements};
use cias_guests::obstacles::{has_ha_rules, may_return_to};
use cias_guests::outlook::running;
use cias_guests::{GuestMove, MoveMethod};
use cias_platform::cluster::durability;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::volume::Volume;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_state::update::UpdateRecord;
use cias_storage::ceph::noout;

use crate::common::coordinator;
use crate::common::local_node::{Confirmation, LocalNode, confirm};
use crate::common::report::OperationReport;
use crate::common::request::{self, EvacuationOptions, PlannedMigration, StopConsent};
use crate::evacuation::{self, Evacuation, ha_placed, moving, parallel, stopped_guests};
use crate::storage::node_storage;

/// Lists the guests that have failed to return to the node `name` at the end of its last maintenance.
fn failed_returns_file(name: &str) -> JsonFile<Vec<PlannedMigration>, Strict> {
    JsonFile::shared_at(format!("{}/cias-returns.json", pmxcfs::node_dir(name)))
}

fn marker_file(name: &str) -> JsonFile<Vec<PlannedMigration>, Strict> {
    JsonFile::shared_at(peers::maintenance_marker(name))
}

/// Marks a node as in maintenance. The marker lists where its guests go, so that they can return.
pub(crate) fn mark_in_maintenance(
    local_node: &LocalNode,
    name: &str,
    new_migrations: &[GuestMove],
    consent: StopConsent,
) -> Result<()> {
    failed_returns_file(name).remove(local_node.root)?;
    let mut migrations = marker_file(name).read_or_default(local_node.root)?;
    migrations.retain(|old| new_migrations.iter().all(|new| new.id != old.id));
    migrations.extend(new_migrations.iter().map(|new| PlannedMigration {
        id: new.id,
        kind: new.kind,
        to: new.to.clone(),
        is_live_only: consent == StopConsent::LiveOnly,
    }));

    marker_file(name).write(local_node.root, &migrations)?;
    durability::sync_pmxcfs(local_node.root)?;
    local_node.refresh_peers()?;
    if let Err(error) = noout::set(local_node.system, &[name]) {
        log::warn!("the Master sets noout on the OSDs of {name} once it can: {error:#}");
    }
    Ok(())
}

fn clear_maintenance_mark(local_node: &LocalNode, name: &str) -> Result<()> {
    marker_file(name).remove(local_node.root)?;
    local_node.refresh_peers()?;
    if let Err(error) = noout::clear(local_node.system, name, false) {
        log::warn!("the Master clears noout from the OSDs of {name} once it can: {error:#}");
    }
    Ok(())
}

/// An update that was interrupted in the turn of the node `name` would end its next maintenance, which
/// is the administrator's. An unreadable record resumes nothing, and must not hold a maintenance up.
fn end_turn_of_update(local_node: &LocalNode, name: &str) {
    if let Err(error) = UpdateRecord::end_turn_of(local_node.root, name) {
        log::warn!("an unfinished update may still count {name} as its current node: {error:#}");
    }
}

/// The nodes that were in maintenance when the peers were last refreshed.
fn nodes_in_maintenance(local_node: &LocalNode) -> Result<Vec<String>> {
    Ok(peers::all(local_node.root)?
        .into_iter()
        .filter(|peer| peer.in_maintenance)
        .map(|peer| peer.name)
        .collect())
}

/// Starts maintenance on this node and migrates its guests away. Unless `is_forced`, no chunk may
/// depend on this node. If `node` names another node, which may be unreachable, it is only marked.
pub fn begin(
    local_node: &LocalNode,
    node: Option<&str>,
    is_forced: bool,
    stops_guests: bool,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    local_node.refresh_peers()?;
    let name = peers::find(local_node.root, node.unwrap_or(&local_node.identity.name))?.name;

    let mut done = OperationReport::default();
    let is_new =
        confirmation != Confirmation::DryRun && !peers::is_in_maintenance(local_node.root, &name)?;
    if is_new {
        end_turn_of_update(local_node, &name);
    }

    if name == local_node.identity.name {
        // Merely marking another node, which may have failed, waits for no operation.
        let _cluster_lock = match confirmation {
            Confirmation::DryRun => None,
            _ => Some(coordinator::lock(local_node, "`cias maintenance`")?),
        };
        let options = EvacuationOptions {
            consent: if stops_guests {
                StopConsent::AnyGuest
            } else {
                StopConsent::NoGuest
            },
            ..EvacuationOptions::default()
        };
        done = evacuate_this_node(local_node, is_forced, options, confirmation)?;
    } else {
        if confirmation != Confirmation::DryRun {
            mark_in_maintenance(local_node, &name, &[], StopConsent::NoGuest)?;
        }
        if local_node.wait_for_master()?.is_reachable(&name) {
            done.follow_ups
                .push(format!("`cias maintenance on` on {name} moves its guests"));
        }
    }
    let is = match confirmation {
        Confirmation::DryRun => "would be",
        _ => "is",
    };
    done.steps.push(format!(
        "{name} {is} in maintenance until `cias maintenance off`"
    ));
    Ok(done)
}

/// The caller holds the lock of operations.
pub(crate) fn evacuate_this_node(
    local_node: &LocalNode,
    is_forced: bool,
    options: EvacuationOptions,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let name = &local_node.identity.name;
    let mut done = OperationReport::default();
    if !is_forced {
        node_storage::check_stop(local_node, confirmation == Confirmation::DryRun)?;
    }
    if confirmation != Confirmation::DryRun {
        evacuation::finish_earlier_moves(local_node)?;
    }
    let mut evacuation = Evacuation::plan_with(local_node, false, None, options)?;
    if !confirm(confirmation, &evacuation.plan, name)? {
        return Ok(evacuation.plan);
    }

    let marked_before = nodes_in_maintenance(local_node)?;
    let copied_line = format!("the chunks that only {name} had were copied to other nodes");
    if !is_forced {
        let has_copied = node_storage::prepare_stop(local_node)?;
        if has_copied {
            done.steps.push(copied_line.clone());
            // Copying has taken minutes, so the plan may be stale.
            evacuation =
                Evacuation::plan_with(local_node, false, Some(&evacuation.guests), options)?;
        }
    }
    mark_in_maintenance(local_node, name, &evacuation.guests.moves, options.consent)?;

    // The lock of operations passes over a node that does not answer. That one may have begun its own
    // maintenance meanwhile, and counted on this node's copies.
    let is_new = |other: &String| other != name && !marked_before.contains(other);
    if !is_forced && nodes_in_maintenance(local_node)?.iter().any(is_new) {
        let rechecked = node_storage::confirm_stop(local_node);
        if rechecked.is_err() && !marked_before.contains(name) {
            clear_maintenance_mark(local_node, name)?;
        }
        rechecked?;
    }

    let mut moved = ha_placed::execute_and_hand_over(local_node, &evacuation)?;
    // If the Master has failed during the moves, this node may have taken over.
    if local_node.master()?.name == *name {
        moved.append(Evacuation::plan_with(local_node, false, None, options)?.execute(local_node)?);
    }
    let has_moved = !moved.steps.is_empty();
    done.append(moved);
    // The node may be powered off before its agent lists the running guests again.
    running::publish(local_node.root, name)?;

    // The moves may have taken long, and a write goes on with one copy if the other is away.
    if has_moved && !is_forced {
        let has_copied = node_storage::confirm_stop(local_node)
            .with_context(|| format!("{name} has handed over its work, but must stay on until `cias maintenance on` succeeds"))?;
        if has_copied && !done.steps.contains(&copied_line) {
            done.steps.push(copied_line);
        }
    }
    if let Some(unreachable) = local_node.nodes_needed_for_majority()? {
        done.follow_ups.push(format!(
            "leave {name} on until {unreachable} is back: the others have no majority"
        ));
    }
    Ok(done)
}

/// Ends maintenance, which also cancels an interrupted `cias leave`. All guests but the gateway VM
/// come back, and those that were shut down start again.
pub fn end(
    local_node: &LocalNode,
    node: Option<&str>,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let root = local_node.root;
    let _lock = local_node.lock_operations()?;
    local_node.refresh_peers()?;
    let name = peers::find(root, node.unwrap_or(&local_node.identity.name))?.name;
    let mut done = OperationReport::default();

    let is_dry_run = confirmation == Confirmation::DryRun;
    if !is_dry_run && name == local_node.identity.name {
        node_storage::resume(local_node)?;
    }
    let is_reachable = local_node.wait_for_master()?.is_reachable(&name);
    if !is_dry_run {
        moving::finish_interrupted(local_node, |planned| {
            planned.from == name || planned.to == name
        })?;
        ha_manager::end_maintenance(local_node.system, &name, is_reachable)?;
    }

    // A failure here must not keep the other guests from coming back.
    match start_stopped_guests(local_node, &name, is_reachable && !is_dry_run) {
        Ok(started) => done.append(started),
        Err(error) => done.follow_ups.push(format!("{error:#}")),
    }

    // The next node of an update must find all guests at rest.
    if is_reachable
        && !is_dry_run
        && let Err(error) =
            placements::wait_for_placements(local_node.system, &name, &BTreeSet::new())
    {
        done.follow_ups.push(format!("{error:#}"));
    }

    done.append(bring_all_back(local_node, &name, is_reachable, is_dry_run)?);

    if !is_dry_run {
        clear_maintenance_mark(local_node, &name)?;
        end_turn_of_update(local_node, &name);
    }
    done.steps.push(format!("{name} is not in maintenance"));
    Ok(done)
}

/// Unless the node `name` is to start them `at_once`, only says which guests wait.
fn start_stopped_guests(
    local_node: &LocalNode,
    name: &str,
    at_once: bool,
) -> Result<OperationReport> {
    let stopped = stopped_guests::of_node(local_node.root, name)?;
    if at_once && !stopped.is_empty() {
        let node = peers::find(local_node.root, name)?;
        return local_node.request(&node, request::StartStoppedGuests);
    }
    let line = |id| format!("guest {id} starts again once {name} is back in service");
    Ok(OperationReport::from_steps(stopped.iter().map(line)))
}

/// Returns the guests that the marker of the node `name` lists, unless ha-manager has done that.
/// Without a marker, tries those again that have failed to return.
fn bring_all_back(
    local_node: &LocalNode,
    name: &str,
    is_reachable: bool,
    is_dry_run: bool,
) -> Result<OperationReport> {
    let root = local_node.root;
    let mut migrations = match marker_file(name).read(root)? {
        Some(of_maintenance) => of_maintenance,
        None => failed_returns_file(name).read_or_default(root)?,
    };
    let listed = migrations.iter().map(|it| it.id).collect();
    let members = peers::all(root)?;

    let mut done = OperationReport::default();
    let mut returns = Vec::new();
    let mut bytes = BTreeMap::new();

    for PlannedMigration { id, kind, to, .. } in migrations.clone() {
        // A guest that has moved on since stays where it is.
        let config_file = kind.config_file(&to, id);
        let is_there = root.try_exists(&config_file)? && members.iter().any(|it| it.name == to);
        if has_ha_rules(root, id)? && !(is_there && may_return_to(root, id, name, &listed)?) {
            done.steps.extend(ha_placed::describe_place(root, id)?);
            continue;
        }
        if !is_there || Some(id) == local_node.gateway_vm()? {
            continue;
        }
        if !is_reachable {
            done.follow_ups.push(format!(
                "guest {id} stays on {to}, as {name} is unreachable"
            ));
            continue;
        }

        // Only the guest's present node knows the size of a local disk, so such a guest moves alone.
        let size = match GuestConfig::read(root, &config_file) {
            Ok(guest) if !guest.volumes.iter().any(Volume::is_local) => guest.memory_mib << 20,
            _ => parallel::MAX_BYTES_AT_ONCE,
        };
        bytes.insert(id, size);
        returns.push(GuestMove {
            kind,
            ..GuestMove::new(id, &to, name, MoveMethod::Migrate)
        });
    }

    // A guest that fails to return must not keep the others away.
    let try_return = |planned: &GuestMove| {
        let is_live_only = migrations
            .iter()
            .any(|migration| migration.id == planned.id && migration.is_live_only);
        let result = bring_back(local_node, planned, is_live_only, is_dry_run);
        Ok((planned.id, result))
    };
    let mut failed = BTreeSet::new();
    for (id, result) in parallel::migrate_all(local_node.system, &returns, &bytes, try_return)? {
        match result {
            Ok(line) => done.steps.extend(line),
            Err(error) => {
                failed.insert(id);
                let line = format!("{error:#}; `cias maintenance off {name}` tries again");
                done.follow_ups.push(line);
            }
        }
    }

    if is_reachable && !is_dry_run {
        migrations.retain(|it| failed.contains(&it.id));
        if migrations.is_empty() {
            failed_returns_file(name).remove(root)?;
        } else {
            failed_returns_file(name).write(root, &migrations)?;
        }
    }
    Ok(done)
}

/// The guest's present node chooses the method. Returns a line for the report, unless the guest was
/// destroyed.
fn bring_back(
    local_node: &LocalNode,
    planned: &GuestMove,
    is_live_only: bool,
    is_dry_run: bool,
) -> Result<Option<String>> {
    let root = local_node.root;
    let GuestMove { id, kind, .. } = *planned;
    let host = &peers::find(root, &planned.from)?;
    let migration = PlannedMigration {
        id,
        kind,
        to: planned.to.clone(),
        is_live_only,
    };
    if is_dry_run {
        let line = local_node.request(host, request::PlanMigration(migration))?;
        return Ok(Some(line));
    }

    // An earlier guest may have taken this one along, and the administrator may have moved it.
    if has_ha_rules(root, id)? {
        placements::wait_for_placements(local_node.system, &host.name, &BTreeSet::new())?;
    }
    let owner = config::find_guest(root, id)?.map(|(node, _)| node);
    if owner.as_ref() != Some(&host.name) {
        return Ok(owner.map(|node| format!("guest {id} is on {node}")));
    }
    log::info!("guest {id} comes back from {}", host.name);

    let sent = local_node.request(host, request::SendGuest(migration));
    sent.with_context(|| format!("guest {id} has not come back"))?;
    Ok(Some(format!("guest {id} is on {}", planned.to)))
}

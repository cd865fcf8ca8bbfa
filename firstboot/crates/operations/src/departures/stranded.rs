//! The guests of a dead node that is about to be removed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_failover::dead;
use cias_guests::moves::executor::{self, MoveStep};
use cias_guests::moves::{self, MoveRecord, put_back};
use cias_guests::restore::archive::{self, ArchiveChooser, RestoreTrigger};
use cias_guests::restore::{self, DISK_COPY_TIMEOUT};
use cias_guests::{Guest, GuestState, Intent, Inventory, Plan, inventory};
use cias_host::wait::Wait;
use cias_platform::guests::config::{self, DiskSharing};
use cias_platform::guests::{GuestKind, ha};
use cias_platform::pmxcfs;

use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::evacuation::moving;

/// ha-manager needs about two minutes to fence a node, and two more if its own master was there.
const HA_RECOVERY_TIMEOUT: Duration = Duration::from_mins(6);

fn take_inventory(local_node: &LocalNode, name: &str) -> Result<Inventory> {
    let view = local_node.wait_for_master()?;
    inventory::of_dead_node(local_node.root, &view, name, local_node.gateway_vm()?)
}

/// Finds the newest archive that belongs to `guest`, and returns what the plan should say about it.
pub(crate) fn match_archive(local_node: &LocalNode, guest: &mut Guest) -> Vec<String> {
    let chooser = ArchiveChooser {
        system: local_node.system,
        guest: &guest.config,
        gateway: guest.is_gateway.then_some(guest.config.id),
        trigger: RestoreTrigger::Requested,
    };
    let (archive, notes) = match chooser.newest_matching() {
        Ok(found) => (Ok(found.path), found.notes),
        Err(error) => (Err(format!("{error:#}")), Vec::new()),
    };
    guest.archive = archive;
    notes
}

/// The plan for the guests of the dead node `name`, and its text.
pub(crate) fn plan(local_node: &LocalNode, name: &str) -> Result<(Plan, OperationReport)> {
    let root = local_node.root;
    let mut inventory = take_inventory(local_node, name)?;
    let mut remarks = Vec::new();

    let ha_guests = ha::ha_manager_guests(root)?;
    for guest in inventory
        .guests
        .extract_if(.., |guest| ha_guests.contains(&guest.config.id))
    {
        remarks.push(format!("guest {} is left to ha-manager", guest.config.id));
    }
    for guest in &mut inventory.guests {
        if guest.config.disk_sharing != DiskSharing::Shared {
            for note in match_archive(local_node, guest) {
                remarks.push(format!("guest {}: {note}", guest.config.id));
            }
            if guest.archive.is_err() {
                archive::require_listable(local_node.system, &local_node.identity.name)?;
            }
        }
    }

    if !inventory.guests.is_empty() {
        remarks.extend(dead::warn_if_unheard(&local_node.wait_for_master()?, name));
    }

    let plan = cias_guests::planner::plan(&inventory, &Intent::Remove);
    let moves = plan
        .moves
        .iter()
        .map(|planned| dead::describe_move(root, planned));
    let text = OperationReport {
        steps: moves.chain(remarks).collect(),
        follow_ups: describe_refusals(&plan),
    };
    Ok((plan, text))
}

fn describe_refusals(plan: &Plan) -> Vec<String> {
    let refusals = plan.refusals.iter();
    refusals
        .map(|refusal| format!("guest {} is not restored: {}", refusal.id, refusal.why()))
        .collect()
}

/// On the Master: makes the moves of the `shown` plan that the failover manager has not made. Fails
/// if a guest is left on the node `name` although that plan did not say so.
pub(super) fn execute(
    local_node: &LocalNode,
    name: &str,
    shown: &Plan,
    require_still_dead: impl Fn() -> Result<()>,
) -> Result<OperationReport> {
    let root = local_node.root;
    wait_for_ha_manager(local_node, name)?;
    require_still_dead()?;
    end_open_moves(local_node, name)?;

    let mut done = OperationReport::default();
    for planned in &shown.moves {
        if let Some((owner, _)) =
            config::find_guest(root, planned.id)?.filter(|(owner, _)| owner != name)
        {
            done.steps
                .push(format!("guest {} is on {owner}", planned.id));
        }
    }

    let mut inventory = take_inventory(local_node, name)?;
    // The node that has made the plan may know better which guests were running.
    for guest in &mut inventory.guests {
        guest.state = GuestState::Down;
    }
    let plan = cias_guests::replan(&inventory, &Intent::Remove, shown);
    done.follow_ups = describe_refusals(&plan);
    let unforeseen = plan
        .refusals
        .iter()
        .filter(|refusal| !shown.refusals.contains(refusal));
    let mut failures: Vec<String> = unforeseen
        .map(|refusal| format!("guest {}: {}", refusal.id, refusal.why()))
        .collect();

    for planned in &plan.moves {
        require_still_dead()?;
        let ended = moving::execute(local_node, planned)?;
        let has_arrived = ended.owner(root)?.as_ref() == Some(&planned.to);
        match moving::report_line(local_node, &ended) {
            Ok(line) => done.steps.push(line),
            Err(error) if has_arrived => done.follow_ups.push(format!("{error:#}")),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }

    ensure!(
        failures.is_empty(),
        "{name} is not removed: {}; remove the cause, and the same command goes on; to give a guest up, move its configuration out of {}",
        failures.join("; "),
        pmxcfs::node_dir(name)
    );
    Ok(done)
}

/// Cancels the moves that wait for the dead node `name`, and waits for those that lead away from it.
fn end_open_moves(local_node: &LocalNode, name: &str) -> Result<()> {
    let root = local_node.root;
    for record in moves::open(root)? {
        let next = executor::next_step(root, &record)?;
        let Some((_, step)) = next.filter(|(node, _)| *node == name) else {
            continue;
        };
        match step {
            MoveStep::CheckHandOver if record.owner(root)?.as_deref() != Some(name) => {
                MoveRecord {
                    is_handed_over: true,
                    ..record.clone()
                }
                .write(root)?;
            }
            MoveStep::Reinstate(_) if !record.planned.is_in_place() => {
                let why = format!("has not gone to {name}, which is dead");
                put_back::to_replaced_copy(&record, why).write(root)?;
            }
            MoveStep::Restore(_) | MoveStep::Undo => {
                let (kind, id) = (record.planned.kind, record.planned.id);
                restore::remove_placeholder(root, &kind.config_file(name, id), id)?;
                record.undo(root)?;
                record.remove(root)?;
            }
            _ => record.remove(root)?,
        }
    }

    moving::finish_interrupted(local_node, |planned| planned.from == name)?;
    let have_ended = Wait::new(local_node.system.runner, DISK_COPY_TIMEOUT).until(|| {
        for record in moves::open(root)? {
            let planned = &record.planned;
            // A container on shared storage has left already.
            let is_awaited = planned.kind == GuestKind::Vm || planned.method.is_restore();
            if planned.from == name && is_awaited && executor::next_step(root, &record)?.is_some() {
                let to = &planned.to;
                ensure!(local_node.is_reachable(to), "guest {} is on its way to {to}, which is unreachable too: power that on, or remove it first", planned.id);
                return Ok(false);
            }
        }
        Ok(true)
    })?;
    ensure!(have_ended, "the guests of {name} are still moving");
    Ok(())
}

/// Waits until ha-manager has fenced the dead node `name`, and has taken its own guests away. Two
/// managers must never move the same guest.
fn wait_for_ha_manager(local_node: &LocalNode, name: &str) -> Result<()> {
    let root = local_node.root;
    let is_elsewhere = |id| {
        config::find_guest(root, id).is_ok_and(|found| found.is_none_or(|(owner, _)| owner != name))
    };
    let have_left =
        || ha::ha_manager_guests(root).is_ok_and(|ids| ids.into_iter().all(is_elsewhere));
    if have_left() {
        return Ok(());
    }

    log::info!("ha-manager moves the guests of {name}, which takes two to three minutes");
    local_node
        .wait_for("the HA manager", HA_RECOVERY_TIMEOUT, || have_left().then_some(()))
        .with_context(|| {
            format!("{name} still has guests of HA: see `ha-manager status`, or take them out with `ha-manager remove`")
        })
}

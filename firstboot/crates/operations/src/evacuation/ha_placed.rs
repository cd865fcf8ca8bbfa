//! The running guests that have HA rules. ha-manager would undo a move of ours that a rule does not
//! favour, so it places them itself once their node is in its maintenance mode.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::ha::{ha_manager, placements};
use cias_guests::moves::MoveRecord;
use cias_guests::obstacles::has_ha_rules;
use cias_guests::{GuestMove, Inventory, MoveMethod, Plan};
use cias_host::logging::Destination;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_platform::cluster::durability;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::ha_status::HaStatus;

use super::{Evacuation, moving, parallel};
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request::{self, GuestArrival};

/// Where a plan says that a guest goes. An unknown word in ha-manager's status is no reason to refuse
/// the move: no administrator could remove it, so the cluster could not be updated any more.
pub(super) fn route(root: &Sysroot, planned: &GuestMove, inventory: &Inventory) -> String {
    if let Some(unknown) = HaStatus::read(root).unknown_about(planned.id) {
        return format!("may move to any node or fail to move, as CIAS does not know {unknown},");
    }
    let guest = inventory
        .guests
        .iter()
        .find(|it| it.config.id == planned.id);
    let targets: Vec<&str> = guest
        .iter()
        .flat_map(|it| &it.ha_targets)
        .map(String::as_str)
        .collect();
    if targets.is_empty() {
        return format!("goes to {}", planned.to);
    }
    format!("goes to {}, as ha-manager decides,", targets.join(" or "))
}

/// The move of another stopped guest may be taking this one along, if a rule keeps them together.
pub(super) fn wait_for_group(local_node: &LocalNode, planned: &GuestMove) -> Result<()> {
    if planned.stays_off && has_ha_rules(local_node.root, planned.id)? {
        placements::wait_for_placements(local_node.system, &planned.from, &BTreeSet::new())?;
    }
    Ok(())
}

/// Executes the `evacuation`, and then does what [`hand_over`] does.
pub(crate) fn execute_and_hand_over(
    local_node: &LocalNode,
    evacuation: &Evacuation,
) -> Result<OperationReport> {
    let log = Destination::current();
    let (moved, has_begun) = thread::scope(|scope| {
        let moves = scope.spawn(|| {
            let _log = log.enter();
            evacuation.execute(local_node)
        });
        let has_begun = begin_once_empty(local_node, &evacuation.guests, || moves.is_finished());
        (parallel::join(moves), has_begun)
    });

    let mut done = moved?;
    if !has_begun? {
        done.append(hand_over(local_node, &evacuation.guests)?);
    }
    Ok(done)
}

/// Begins ha-manager's maintenance if all guests leave before the evacuation `has_ended`, and returns
/// whether it did. ha-manager then takes the request in the round in which it reports the last moves.
fn begin_once_empty(
    local_node: &LocalNode,
    plan: &Plan,
    has_ended: impl Fn() -> bool,
) -> Result<bool> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let has_arrived = |it: &GuestMove| root.exists(&it.kind.config_file(&it.to, it.id));
    let is_empty = || plan.refusals.is_empty() && plan.moves.iter().all(has_arrived);
    Wait::new(local_node.system.runner, Duration::MAX)
        .every(parallel::POLL_INTERVAL)
        .until(|| Ok(has_ended() || is_empty()))?;

    if has_ended() || HaStatus::read(root).moves_at(me).is_empty() {
        return Ok(false);
    }
    ha_manager::begin_maintenance(local_node.system, me)?;
    Ok(true)
}

/// Begins ha-manager's maintenance of this node, and waits for the rest of the `plan`'s moves.
///
/// That mode moves every running resource, without regard to memory, storages or replicas. So all
/// guests without rules have left before, and those that cannot move are off.
fn hand_over(local_node: &LocalNode, plan: &Plan) -> Result<OperationReport> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let mut leaving = BTreeSet::new();
    for GuestMove { id, kind, .. } in &plan.moves {
        if root.try_exists(&kind.config_file(me, *id))? {
            leaving.insert(*id);
        }
    }

    ha_manager::begin_maintenance(local_node.system, me)?;
    let mut done = OperationReport::default();
    if leaving.is_empty() {
        return Ok(done);
    }
    placements::wait_for_placements(local_node.system, me, &leaving)?;
    durability::sync_pmxcfs(root)?;

    for id in leaving {
        sync_local_disks(local_node, id)?;
        done.steps.extend(describe_place(root, id)?);
    }
    Ok(done)
}

/// Proxmox VE has deleted the source of a copied disk while the end of the copy is still in memory.
fn sync_local_disks(local_node: &LocalNode, id: u32) -> Result<()> {
    let root = local_node.root;
    if let Some((node, kind)) = config::find_guest(root, id)?
        && GuestConfig::read(root, &kind.config_file(&node, id))?.disk_sharing
            != DiskSharing::Shared
    {
        let arrival = GuestArrival {
            id,
            kind,
            should_start: false,
        };
        let host = peers::find(root, &node)?;
        local_node.request(&host, request::SyncArrivedGuest(arrival))?;
    }
    Ok(())
}

/// The new node's part of [`sync_local_disks`]: the last step of a move, without the start.
pub(crate) fn sync_arrived_guest(local_node: &LocalNode, arrival: &GuestArrival) -> Result<()> {
    let executor = local_node.move_executor()?;
    let record = MoveRecord::commanded(GuestMove {
        kind: arrival.kind,
        stays_off: true,
        ..GuestMove::new(arrival.id, "", executor.own_name, MoveMethod::Migrate)
    });
    moving::report_line(local_node, &executor.finish(&record)?).map(drop)
}

/// The line of a report for such a guest, unless it was destroyed.
pub(crate) fn describe_place(root: &Sysroot, id: u32) -> Result<Option<String>> {
    let owner = config::find_guest(root, id)?;
    Ok(owner
        .map(|(node, _)| format!("guest {id} is on {node}, as ha-manager decides by its rules")))
}

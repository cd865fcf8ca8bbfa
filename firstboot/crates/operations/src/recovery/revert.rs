//! `cias revert`: goes back to a copy of a guest that was set aside. The guest's present copy is
//! set aside in turn, so that nothing is lost.

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::moves::executor;
use cias_guests::restore::{archive, hibernation};
use cias_guests::set_aside::{self, SetAsideCopy};
use cias_guests::{Guest, GuestMove, GuestState, Intent, Inventory, Plan, Refusal, TargetNode};
use cias_host::outcome::ErrorClass;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha;

use crate::common::local_node::{Confirmation, LocalNode, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, RevertStep};
use crate::evacuation::moving;

/// Lists the copies that were set aside.
pub fn list(local_node: &LocalNode) -> Result<OperationReport> {
    local_node.refresh_peers()?;
    let copies = set_aside::all(local_node.root)?;
    if copies.is_empty() {
        return Ok(OperationReport::from_steps([
            "no copy of a guest is set aside",
        ]));
    }
    Ok(OperationReport::from_steps(
        copies.iter().map(|copy| copy.describe(local_node.root)),
    ))
}

/// Makes the copy with this name the guest again.
pub fn run(
    local_node: &LocalNode,
    name: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    local_node.refresh_peers()?;
    let copy = set_aside::find(local_node.root, name)?;
    let id = copy.id;
    let planned = plan_move(local_node, &copy, None)?;
    let holder = peers::find(local_node.root, &copy.node)?;
    let check = RevertStep::Check(copy.name.clone());
    let mut plan = local_node.request(&holder, request::Revert(check))?;
    if config::find_guest(local_node.root, id)?.is_some() {
        let owner = &planned.from;
        plan.steps.insert(
            0,
            format!(
                "guest {id} is SHUT DOWN on {owner}, which keeps its local disks under new names"
            ),
        );
    }
    if !confirm(confirmation, &plan, &id.to_string())? {
        return Ok(plan);
    }

    // The confirmation may have taken a long time.
    let shown = Plan {
        moves: vec![planned],
        refusals: Vec::new(),
    };
    let ended = moving::execute(local_node, &plan_move(local_node, &copy, Some(&shown))?)?;
    let mut done = OperationReport::default();
    let is_reverted = ended.planned == shown.moves[0]
        && ended.is_handed_over
        && ended.owner(local_node.root)?.as_ref() == Some(&copy.node);
    match moving::report_line(local_node, &ended) {
        Ok(line) => done.steps.push(line),
        Err(error) if is_reverted => {
            done.steps = ended.notes.unwrap_or_default();
            done.follow_ups.push(format!("{error:#}"));
        }
        Err(error) => return Err(error),
    }
    Ok(done)
}

fn plan_move(
    local_node: &LocalNode,
    copy: &SetAsideCopy,
    shown: Option<&Plan>,
) -> Result<GuestMove> {
    let mut inventory = Inventory {
        guests: vec![present_guest(local_node, copy)?],
        ..Inventory::default()
    };
    for peer in peers::all(local_node.root)? {
        if local_node.is_reachable(&peer.name) {
            inventory.nodes.insert(peer.name, TargetNode::default());
        }
    }

    let intent = Intent::Revert {
        copy: copy.name.clone(),
        node: copy.node.clone(),
    };
    let mut plan = match shown {
        Some(shown) => cias_guests::replan(&inventory, &intent, shown),
        None => cias_guests::planner::plan(&inventory, &intent),
    };
    if let Some(planned) = plan.moves.pop() {
        return Ok(planned);
    }
    let why: String = plan.refusals.iter().map(Refusal::why).collect();
    if inventory.guests[0].obstacles.is_empty() {
        return Err(ErrorClass::TryLater.error(format!("guest {}: {why}", copy.id)));
    }
    Err(refused(why))
}

/// The guest that `copy` would replace, or the copy itself if no node has the guest.
fn present_guest(local_node: &LocalNode, copy: &SetAsideCopy) -> Result<Guest> {
    let root = local_node.root;
    let id = copy.id;
    let kept = copy.guest(root)?;
    let Some((owner, kind)) = config::find_guest(root, id)? else {
        return Ok(Guest::new(kept, &copy.node, GuestState::Down));
    };
    if executor::is_under_way(root, id)? {
        return Err(ErrorClass::TryLater.error(format!("guest {id} is being moved just now")));
    }

    let present = GuestConfig::read(root, &kind.config_file(&owner, id))?;
    let mut obstacles = Vec::new();
    if !archive::is_same_guest(&present, &kept) {
        obstacles.push(format!(
            "another guest has the number {id} now: found {}, wanted {}",
            archive::describe_identity(&present),
            archive::describe_identity(&kept)
        ));
    }
    if !present.lock.is_empty() {
        obstacles.push(format!(
            "guest {id} is locked ({}): wait, or ask `cias doctor`",
            present.lock
        ));
    }
    if ha::managed_guests(root)?.contains(&id) {
        obstacles.push(format!(
            "Proxmox VE's HA decides where guest {id} runs: take it out of HA first"
        ));
    }
    Ok(Guest {
        obstacles,
        ..Guest::new(present, &owner, GuestState::Running)
    })
}

/// On the node that holds a copy: checks it, and says what would become of it.
pub(crate) fn execute_step(local_node: &LocalNode, step: &RevertStep) -> Result<OperationReport> {
    local_node.refresh_peers()?;
    let RevertStep::Check(name) = step;
    let copy = set_aside::find(local_node.root, name)?;
    copy.ensure_usable(local_node.system).map_err(refused)?;
    let renames = copy
        .files
        .iter()
        .map(|file| format!("{} on {} becomes {}", file.kept, copy.node, file.original));
    let mut plan = OperationReport::from_steps(renames);
    if let Some(memory) = hibernation::stale_memory(&copy.guest(local_node.root)?) {
        plan.steps.push(format!(
            "the copy was hibernated, and will boot afresh, because its shared volumes may have changed: its saved memory ({}) is detached",
            memory.name
        ));
    }
    plan.steps.push(format!(
        "guest {} starts on {}, with the settings that it had there",
        copy.id, copy.node
    ));
    Ok(plan)
}

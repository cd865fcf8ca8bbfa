//! `cias revert`: goes back to a copy of a guest that was set aside. The guest's present copy is
//! set aside in turn, so that nothing is lost.

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::ha;
use cias_platform::guests::{commands, config};

use super::local_node::{Confirmation, LocalNode, confirm, refused};
use super::report::OperationReport;
use super::request::{self, RevertStep};
use crate::cluster::peers;
use crate::master::guests::set_aside::{self, SetAsideCopy};
use crate::master::guests::{archive, move_steps, moves};

/// Lists the copies that were set aside.
pub(crate) fn list(local_node: &LocalNode) -> Result<OperationReport> {
    local_node.refresh_peers()?;
    let copies = set_aside::all(local_node.root);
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
    let copy = find_copy(local_node, name)?;
    let id = copy.id;
    let copy_holder = peers::find(local_node.root, &copy.node)?;
    let owner = present_owner(local_node, &copy)?;
    let mut plan: OperationReport = local_node.request(
        &copy_holder,
        request::Revert(RevertStep::Check(copy.name.clone())),
    )?;

    if let Some(owner) = &owner {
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

    // Look up the owner again: the confirmation may have taken a long time.
    let mut done = OperationReport::default();
    if let Some(owner) = present_owner(local_node, &copy)? {
        done = local_node.request(
            &peers::find(local_node.root, &owner)?,
            request::Revert(RevertStep::SetAside(id)),
        )?;
        for step in &done.steps {
            log::info!("{step}");
        }
    }
    done.append(local_node.request(
        &copy_holder,
        request::Revert(RevertStep::Reinstate(copy.name)),
    )?);
    Ok(done)
}

fn find_copy(local_node: &LocalNode, name: &str) -> Result<SetAsideCopy> {
    let copies = set_aside::all(local_node.root);
    let names: Vec<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
    let known = if names.is_empty() {
        "there is none".to_owned()
    } else {
        names.join(", ")
    };
    let found = copies.into_iter().find(|copy| copy.name == name);
    found.ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "found {name:?}, wanted a copy that was set aside: {known}"
        ))
    })
}

/// The node that has the guest now, if any. Refuses if the guest must not be touched.
fn present_owner(local_node: &LocalNode, copy: &SetAsideCopy) -> Result<Option<String>> {
    let root = local_node.root;
    let id = copy.id;
    if moves::open(root).iter().any(|open| open.id == id) {
        return Err(ErrorClass::TryLater.error(format!("guest {id} is being moved just now")));
    }
    let Some((owner, kind)) = config::find_guest(root, id) else {
        return Ok(None);
    };

    let present = GuestConfig::read(root, &kind.config_file(&owner, id))?;
    let kept = copy.guest(root)?;
    if !archive::is_same_guest(&present, &kept) {
        return Err(refused(format!(
            "another guest has the number {id} now: found {}, wanted {}",
            archive::describe_identity(&present),
            archive::describe_identity(&kept)
        )));
    }
    if !present.lock.is_empty() {
        return Err(refused(format!(
            "guest {id} is locked ({}): wait, or ask `cias doctor`",
            present.lock
        )));
    }
    if ha::managed_guests(root).contains(&id) {
        return Err(refused(format!(
            "Proxmox VE's HA decides where guest {id} runs: take it out of HA first"
        )));
    }
    Ok(Some(owner))
}

pub(super) fn execute_step(local_node: &LocalNode, step: &RevertStep) -> Result<OperationReport> {
    local_node.refresh_peers()?;
    match step {
        RevertStep::Check(name) => plan_revert(local_node, &find_copy(local_node, name)?),
        RevertStep::SetAside(id) => set_present_copy_aside(local_node, *id),
        RevertStep::Reinstate(name) => reinstate(local_node, &find_copy(local_node, name)?),
    }
}

fn plan_revert(local_node: &LocalNode, copy: &SetAsideCopy) -> Result<OperationReport> {
    copy.ensure_usable(local_node.system).map_err(refused)?;
    let renames = copy
        .files
        .iter()
        .map(|file| format!("{} on {} becomes {}", file.kept, copy.node, file.original));
    let mut plan = OperationReport::from_steps(renames);
    plan.steps.push(format!(
        "guest {} starts on {}, with the settings that it had there",
        copy.id, copy.node
    ));
    Ok(plan)
}

fn set_present_copy_aside(local_node: &LocalNode, id: u32) -> Result<OperationReport> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let Some((_, kind)) = config::find_guest(root, id).filter(|(owner, _)| owner == me) else {
        return Err(ErrorClass::TryLater.error(format!("guest {id} has left this node just now")));
    };
    let file = kind.config_file(me, id);
    let aside = config::set_aside_file(kind, me, id);
    if root.exists(&aside) {
        return Err(ErrorClass::TryLater.error(format!(
            "an earlier copy is not set aside yet: {aside} exists"
        )));
    }

    if move_steps::is_running(local_node.system, kind, id)? {
        local_node
            .system
            .runner
            .run(&commands::shut_down_or_kill(kind, id))?;
    }
    anyhow::ensure!(
        !move_steps::is_running(local_node.system, kind, id)?,
        "guest {id} still runs after its shutdown"
    );

    let _lock = set_aside::lock(root)?;
    files::rename(&root.path(&file), &root.path(&aside))?;
    let copy = set_aside::set_guest_aside(
        local_node.system,
        me,
        &GuestConfig::read(root, &aside)?,
        &aside,
        Vec::new(),
    )?;
    Ok(OperationReport::from_steps([copy.describe(root)]))
}

fn reinstate(local_node: &LocalNode, copy: &SetAsideCopy) -> Result<OperationReport> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let id = copy.id;
    let lock = set_aside::lock(root)?;
    copy.reinstate(local_node.system)?;
    drop(lock);

    let mut done = OperationReport::from_steps(move_steps::eject_missing_media(
        root,
        &copy.kind.config_file(me, id),
    )?);
    match move_steps::start(local_node.system, me, id) {
        Ok(()) => done.steps.push(format!(
            "guest {id} runs on {me}, with the disks that were set aside"
        )),
        Err(error) => done.follow_ups.push(format!(
            "guest {id} is back on {me}, but did not start: {error:#}"
        )),
    }
    Ok(done)
}

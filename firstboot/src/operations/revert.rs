//! `cias revert`: goes back to a copy of a guest that was set aside. The guest's present copy is
//! set aside in turn, so that nothing is lost.

use anyhow::Result;
use cias_platform::guests::commands;

use super::member::{Manner, Member, confirm, refused};
use super::report::Outcome;
use super::request::{self, RevertStep};
use crate::cluster::{conf, peers};
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::guests::config::{self, Config};
use crate::master::guests::set_aside::{self, SetAsideCopy};
use crate::master::guests::{archive, carry, moves};

/// Lists the copies that were set aside.
pub fn list(local_node: &Member) -> Result<Outcome> {
    local_node.members()?;
    let copies = set_aside::all(local_node.root);
    if copies.is_empty() {
        return Ok(Outcome::of(["no copy of a guest is set aside"]));
    }
    Ok(Outcome::of(
        copies.iter().map(|copy| copy.describe(local_node.root)),
    ))
}

/// Makes the copy with this name the guest again.
pub fn run(local_node: &Member, name: &str, confirmation: Manner) -> Result<Outcome> {
    let _lock = local_node.lock()?;
    local_node.members()?;
    let copy = find(local_node, name)?;
    let id = copy.id;
    let copy_holder = peers::find(local_node.root, &copy.node)?;
    let owner = present_owner(local_node, &copy)?;
    let mut plan: Outcome = local_node.order(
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
    let mut done = Outcome::default();
    if let Some(owner) = present_owner(local_node, &copy)? {
        done = local_node.order(
            &peers::find(local_node.root, &owner)?,
            request::Revert(RevertStep::SetAside(id)),
        )?;
        for step in &done.steps {
            log::info!("{step}");
        }
    }
    done.add(local_node.order(
        &copy_holder,
        request::Revert(RevertStep::Reinstate(copy.name)),
    )?);
    Ok(done)
}

fn find(local_node: &Member, name: &str) -> Result<SetAsideCopy> {
    let copies = set_aside::all(local_node.root);
    let names: Vec<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
    let known = if names.is_empty() {
        "there is none".to_owned()
    } else {
        names.join(", ")
    };
    let found = copies.into_iter().find(|copy| copy.name == name);
    found.ok_or_else(|| {
        Class::BadInput.error(format!(
            "found {name:?}, wanted a copy that was set aside: {known}"
        ))
    })
}

/// The node that has the guest now, if any. Refuses if the guest must not be touched.
fn present_owner(local_node: &Member, copy: &SetAsideCopy) -> Result<Option<String>> {
    let root = local_node.root;
    let id = copy.id;
    if moves::open(root).iter().any(|open| open.id == id) {
        return Err(Class::TryLater.error(format!("guest {id} is being moved just now")));
    }
    let Some((owner, kind)) = config::find(root, id) else {
        return Ok(None);
    };

    let present = Config::read(root, &kind.file(&owner, id))?;
    let kept = copy.guest(root)?;
    if !archive::is_same_guest(&present, &kept) {
        return Err(refused(format!(
            "another guest has the number {id} now: found {}, wanted {}",
            archive::identity(&present),
            archive::identity(&kept)
        )));
    }
    if !present.lock.is_empty() {
        return Err(refused(format!(
            "guest {id} is locked ({}): wait, or ask `cias doctor`",
            present.lock
        )));
    }
    if conf::managed_guests(root).contains(&id) {
        return Err(refused(format!(
            "rgmanager decides where guest {id} runs: take it out of HA first"
        )));
    }
    Ok(Some(owner))
}

pub(super) fn carry_out(local_node: &Member, step: &RevertStep) -> Result<Outcome> {
    local_node.members()?;
    match step {
        RevertStep::Check(name) => check(local_node, &find(local_node, name)?),
        RevertStep::SetAside(id) => set_present_copy_aside(local_node, *id),
        RevertStep::Reinstate(name) => reinstate(local_node, &find(local_node, name)?),
    }
}

fn check(local_node: &Member, copy: &SetAsideCopy) -> Result<Outcome> {
    copy.require_usable(local_node.root).map_err(refused)?;
    let renames = copy
        .files
        .iter()
        .map(|file| format!("{} on {} becomes {}", file.kept, copy.node, file.original));
    let mut plan = Outcome::of(renames);
    plan.steps.push(format!(
        "guest {} starts on {}, with the settings that it had there",
        copy.id, copy.node
    ));
    Ok(plan)
}

fn set_present_copy_aside(local_node: &Member, id: u32) -> Result<Outcome> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let Some((_, kind)) = config::find(root, id).filter(|(owner, _)| owner == me) else {
        return Err(Class::TryLater.error(format!("guest {id} has left this node just now")));
    };
    let file = kind.file(me, id);
    let aside = config::aside_of(kind, me, id);
    if root.has(&aside) {
        return Err(Class::TryLater.error(format!(
            "an earlier copy is not set aside yet: {aside} exists"
        )));
    }

    if carry::is_running(local_node.system, kind, id)? {
        local_node
            .system
            .runner
            .run(&commands::shut_down_or_kill(kind, id))?;
    }
    anyhow::ensure!(
        !carry::is_running(local_node.system, kind, id)?,
        "guest {id} still runs after its shutdown"
    );

    let _lock = set_aside::lock(root)?;
    files::rename(&root.path(&file), &root.path(&aside))?;
    let copy = set_aside::keep(root, me, &Config::read(root, &aside)?, &aside, Vec::new())?;
    Ok(Outcome::of([copy.describe(root)]))
}

fn reinstate(local_node: &Member, copy: &SetAsideCopy) -> Result<Outcome> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let id = copy.id;
    let lock = set_aside::lock(root)?;
    copy.reinstate(root)?;
    drop(lock);

    let mut done = Outcome::of(carry::eject_missing_media(root, &copy.kind.file(me, id))?);
    match carry::start(local_node.system, me, id) {
        Ok(()) => done.steps.push(format!(
            "guest {id} runs on {me}, with the disks that were set aside"
        )),
        Err(error) => done.left.push(format!(
            "guest {id} is back on {me}, but did not start: {error:#}"
        )),
    }
    Ok(done)
}

//! `cias revert`: goes back to a copy of a guest that was set aside. The guest's present copy is set aside in turn, so
//! that nothing is lost.

use anyhow::Result;
use cias_platform::guests::commands;

use super::member::{Manner, Member, refused};
use super::report::Outcome;
use super::request::{self, RevertStep};
use crate::cluster::{conf, peers};
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::guests::config::{self, Config};
use crate::master::guests::set_aside::{self, SetAsideCopy};
use crate::master::guests::{archive, carry, moves};

/// Lists the copies that were set aside.
pub fn list(member: &Member) -> Result<Outcome> {
    member.members()?;
    let copies = set_aside::all(member.root);
    if copies.is_empty() {
        return Ok(Outcome::of(["no copy of a guest is set aside"]));
    }
    Ok(Outcome::of(
        copies.iter().map(|copy| copy.describe(member.root)),
    ))
}

/// Makes the copy with this name the guest again.
pub fn run(member: &Member, name: &str, manner: Manner) -> Result<Outcome> {
    let _lock = member.lock()?;
    member.members()?;
    let copy = find(member, name)?;
    let id = copy.id;
    let copy_holder = peers::find(member.root, &copy.node)?;
    let owner = present_owner(member, &copy)?;
    let mut plan: Outcome = member.order(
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
    if !member.may_begin(manner, &plan, &id.to_string())? {
        return Ok(plan);
    }

    // Look up the owner again: the confirmation may have taken a long time.
    let mut done = Outcome::default();
    if let Some(owner) = present_owner(member, &copy)? {
        done = member.order(
            &peers::find(member.root, &owner)?,
            request::Revert(RevertStep::SetAside(id)),
        )?;
        for step in &done.steps {
            log::info!("{step}");
        }
    }
    done.add(member.order(
        &copy_holder,
        request::Revert(RevertStep::Reinstate(copy.name)),
    )?);
    Ok(done)
}

fn find(member: &Member, name: &str) -> Result<SetAsideCopy> {
    let copies = set_aside::all(member.root);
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
fn present_owner(member: &Member, copy: &SetAsideCopy) -> Result<Option<String>> {
    let root = member.root;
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

pub(super) fn carry_out(member: &Member, step: &RevertStep) -> Result<Outcome> {
    member.members()?;
    match step {
        RevertStep::Check(name) => check(member, &find(member, name)?),
        RevertStep::SetAside(id) => set_present_copy_aside(member, *id),
        RevertStep::Reinstate(name) => reinstate(member, &find(member, name)?),
    }
}

fn check(member: &Member, copy: &SetAsideCopy) -> Result<Outcome> {
    copy.require_usable(member.root).map_err(refused)?;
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

fn set_present_copy_aside(member: &Member, id: u32) -> Result<Outcome> {
    let root = member.root;
    let me = &member.place.name;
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

    if carry::is_running(member.system, kind, id)? {
        member
            .system
            .runner
            .run(&commands::shut_down_or_kill(kind, id))?;
    }
    anyhow::ensure!(
        !carry::is_running(member.system, kind, id)?,
        "guest {id} still runs after its shutdown"
    );

    let _lock = set_aside::lock(root)?;
    files::rename(&root.path(&file), &root.path(&aside))?;
    let copy = set_aside::keep(root, me, &Config::read(root, &aside)?, &aside, Vec::new())?;
    Ok(Outcome::of([copy.describe(root)]))
}

fn reinstate(member: &Member, copy: &SetAsideCopy) -> Result<Outcome> {
    let root = member.root;
    let me = &member.place.name;
    let id = copy.id;
    let lock = set_aside::lock(root)?;
    copy.reinstate(root)?;
    drop(lock);

    let mut done = Outcome::of(carry::eject_missing_media(root, &copy.kind.file(me, id))?);
    match carry::start(member.system, me, id) {
        Ok(()) => done.steps.push(format!(
            "guest {id} runs on {me}, with the disks that were set aside"
        )),
        Err(error) => done.left.push(format!(
            "guest {id} is back on {me}, but did not start: {error:#}"
        )),
    }
    Ok(done)
}

//! A node's part in a move: it hands a guest over, or restores and starts one. Each part may be repeated.

use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::config::{self, Config};
use super::moves::{self, Move, Way};
use super::processes;
use crate::cluster::disk;
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::storage::schedule::GATEWAY;

/// How long the disks of a guest may take to be copied.
pub const COPY: Duration = Duration::from_hours(12);

/// How long any other command may take.
const COMMAND: Duration = Duration::from_mins(5);

/// The pause before a failed restore or start is repeated: `MooseFS` is slow right after a takeover.
const AGAIN: Duration = Duration::from_secs(10);

/// What a node does next for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'m> {
    /// It shuts the guest down, and migrates it.
    HandOver,
    /// It restores the guest from this archive.
    Restore(&'m str),
    /// It starts the guest.
    Start,
}

/// The part that the node `me` has in an open move now.
pub fn part<'m>(root: &Sysroot, me: &str, open: &'m Move) -> Option<Part<'m>> {
    match (config::owner(root, open.id), &open.way) {
        (Some(owner), _) if owner == me && open.to == me => Some(Part::Start),
        (Some(owner), Way::Migrate) if owner == me && open.from == me => Some(Part::HandOver),
        (None, Way::Restore(archive)) if open.to == me => Some(Part::Restore(archive)),
        _ => None,
    }
}

/// Does a part, and notes the outcome if the move ends with it.
pub fn out(system: &System, open: &Move, part: Part) -> Result<()> {
    let (root, Move { id, from, to, way, .. }) = (&system.root, open);
    let done = match part {
        Part::HandOver => hand_over(system, open),
        Part::Restore(archive) => patiently(system, || restore(system, *id, archive)),
        Part::Start => patiently(system, || start(system, to, *id)),
    };
    // A Master may have given the guest to yet another node meanwhile.
    if !moves::open(root).contains(open) || done.is_ok() && part != Part::Start {
        return Ok(());
    }
    if matches!(part, Part::Restore(_))
        && config::owner(root, *id).is_none()
        && root.has(&config::aside(from, *id))
    {
        files::rename(&root.path(&config::aside(from, *id)), &root.path(&config::file(from, *id)))?;
    }
    let outcome = match (done, way) {
        (Err(error), _) => format!("DID NOT START on {to}: {error:#}"),
        (Ok(()), Way::Shared) => format!("runs on {to}, with its own disks"),
        (Ok(()), Way::Migrate) => format!("runs on {to}, migrated"),
        (Ok(()), Way::Restore(archive)) => format!(
            "runs on {to}, RESTORED from {archive}; its later data are on the disks that {} names",
            config::aside(from, *id)
        ),
    };
    Move { outcome: Some(line(*id, from, &outcome)), ..open.clone() }.write(root)
}

/// A line of the timeline about a guest of this node.
pub fn line(id: u32, node: &str, what: &str) -> String {
    format!("{} guest {id} of {node} {what}", humantime::format_rfc3339_millis(SystemTime::now()))
}

fn patiently(system: &System, work: impl Fn() -> Result<()>) -> Result<()> {
    let again = |_| system.runner.sleep(AGAIN).and_then(|()| work());
    work().or_else(again).or_else(again)
}

fn qm(word: &str, id: u32) -> Command {
    Command::new("qm").args([word, &id.to_string()]).limit(COMMAND)
}

/// A guest that cannot leave runs on where it was.
fn hand_over(system: &System, open: &Move) -> Result<()> {
    if processes::running(&system.root).contains_key(&open.id) {
        system.runner.run(&qm("shutdown", open.id).args(["-timeout", "120", "-forceStop", "1"]))?;
    }
    match system.runner.run(&qm("migrate", open.id).arg(&open.to).limit(COPY)) {
        Err(error) if system.root.has(&config::file(&open.from, open.id)) => {
            start(system, &open.from, open.id)?;
            Err(error.context(format!("it runs on {} again", open.from)))
        }
        _ => Ok(()),
    }
}

/// Makes a guest of this node from an archive.
pub fn restore(system: &System, id: u32, archive: &str) -> Result<()> {
    let command = Command::new("qmrestore").args([archive, &id.to_string()]).limit(COPY);
    system.runner.run(&if id == GATEWAY { command.args(["-storage", "local"]) } else { command }).map(drop)
}

/// Starts a virtual machine of this node, `me`, unless it runs.
pub fn start(system: &System, me: &str, id: u32) -> Result<()> {
    let root = &system.root;
    if processes::running(root).contains_key(&id) {
        return Ok(());
    }
    // A snapshot or a rollback that was cut short needs a person.
    if ["backup", "migrate"].contains(&&*Config::read(root, &config::file(me, id))?.lock) {
        system.runner.run(&qm("unlock", id))?;
    }
    // Otherwise a power cut of the site could give the guest back to its old node.
    disk::sync(root)?;
    system.runner.run(&qm("start", id)).map(drop)
}

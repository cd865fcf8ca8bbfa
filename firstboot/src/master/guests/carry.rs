//! A node's part in a move: it hands a guest over, or restores and starts one. Each part may be repeated.

use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::archive::{self, Trigger, with_retries};
use super::config::{self, Config};
use super::moves::{self, Move, Way};
pub use super::restore::COPY;
use super::restore::Restore;
use super::volume::{Role, Volume};
use super::{migration_target, processes, reattach};
use crate::cluster::disk;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::guests::own::{self, Kind};

/// How long a start, a shutdown or an unlock may take.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);

/// What a node does next for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'m> {
    /// It shuts the guest down, and migrates it.
    HandOver,
    /// It restores the guest from this archive, or from an older one if this one fails the checks.
    Restore(&'m str),
    /// It starts the guest.
    Start,
}

/// The part that the node `me` has in an open move now.
pub fn part<'m>(root: &Sysroot, me: &str, open: &'m Move) -> Option<Part<'m>> {
    match (config::find(root, open.id), &open.way) {
        (Some((owner, _)), _) if owner == me && open.to == me => Some(Part::Start),
        (Some((owner, _)), Way::Migrate) if owner == me && open.from == me => Some(Part::HandOver),
        (None, Way::Restore(archive)) if open.to == me => Some(Part::Restore(archive)),
        _ => None,
    }
}

/// Does a part, and records how far the move has got. `gateway` is the number of the site's gateway VM.
pub fn out(system: &System, open: &Move, part: Part, gateway: Option<u32>) -> Result<()> {
    let root = &system.root;
    let previous = config::aside_of(open.kind, &open.from, open.id);
    let trigger = if open.is_requested {
        Trigger::Requested
    } else {
        Trigger::Automatic
    };
    let restore = Restore {
        system,
        me: &open.to,
        previous: &previous,
        is_lost: &Volume::is_local,
        gateway,
        trigger,
    };

    let advanced = match part {
        Part::HandOver => hand_over(system, open).map(|()| None),
        Part::Restore(planned) => restore.run(planned).map(|archive| {
            Some(Move {
                way: Way::Restore(archive.path),
                notes: Some(archive.notes),
                ..open.clone()
            })
        }),
        Part::Start => {
            start_moved(system, open, &restore).map(|outcome| Some(open.ended(&outcome)))
        }
    };

    // The guest may have gone back to its old node meanwhile, or on to yet another one.
    if !moves::open(root).contains(open) {
        return Ok(());
    }
    match advanced {
        Ok(None) => Ok(()),
        Ok(Some(advanced)) => advanced.write(root),
        Err(error) => fail(system, open, part, &error),
    }
}

/// Ends a move that has failed. The guest goes back to its old node, where it may still run or be frozen.
fn fail(system: &System, open: &Move, part: Part, error: &anyhow::Error) -> Result<()> {
    let root = &system.root;
    let Move {
        id, kind, from, to, ..
    } = open;

    // A person who has declared the old node dead wants the guest here, even if it needs a repair to start.
    let stays_here = part == Part::Start && (open.is_requested || is_running(system, *kind, *id)?);
    if open.way != Way::Migrate && from != to && !stays_here {
        open.undo(root)?;
    }

    let outcome = match part {
        Part::Restore(_) if Class::of(error) == Class::Refused => format!("STAYS DOWN: {error:#}"),
        _ if stays_here || open.way == Way::Migrate => format!("DID NOT START on {to}: {error:#}"),
        _ => format!("DID NOT START on {to}, and belongs to {from} as before: {error:#}"),
    };
    open.ended(&outcome).write(root)
}

/// A line of the timeline about a guest of this node.
pub fn line(id: u32, node: &str, what: &str) -> String {
    format!(
        "{} guest {id} of {node} {what}",
        humantime::format_rfc3339_millis(SystemTime::now())
    )
}

/// Starts the guest of a move on its new node, and returns the outcome.
fn start_moved(system: &System, open: &Move, restore: &Restore) -> Result<String> {
    let root = &system.root;
    let Move {
        id,
        kind,
        from,
        to,
        way,
        ..
    } = open;
    let mut notes = open.notes.clone().unwrap_or_default();

    if !is_running(system, *kind, *id)? {
        if matches!(way, Way::Restore(_)) && open.notes.is_none() {
            notes = restore.finish()?;
        }
        notes.extend(eject_missing_media(root, &kind.file(to, *id))?);
        with_retries(system, || start(system, to, *id))?;
    }

    let outcome = match way {
        Way::Shared if from == to => {
            format!("stays on {to}, which came back before a restored copy had started")
        }
        Way::Shared => format!("runs on {to}, with its own disks"),
        Way::Migrate => format!("runs on {to}, migrated"),
        Way::Restore(path) => format!(
            "runs on {to}, RESTORED from {}; its later data are on {from}, which keeps them if it comes back",
            archive::with_age(root, path)
        ),
    };
    notes.insert(0, outcome);
    Ok(notes.join("; "))
}

/// Empties each CD drive of a stopped guest whose medium was on its old node, as the guest could not start otherwise.
/// Returns a note for each.
pub fn eject_missing_media(root: &Sysroot, file: &str) -> Result<Vec<String>> {
    let guest = Config::read(root, file)?;
    let is_missing = |medium: &&Volume| {
        let path = if medium.name == "cdrom" {
            Some("/dev/cdrom")
        } else {
            medium.path.as_deref()
        };
        medium.is_local() && !path.is_some_and(|path| root.path(path).exists())
    };
    let missing: Vec<&Volume> = guest.with_role(Role::Cd).filter(is_missing).collect();

    if !missing.is_empty() {
        let text = reattach::eject(&root.text(file)?, &missing);
        files::write_shared(&root.path(file), files::encoded(&text))?;
    }
    let note = |medium: &&Volume| {
        format!(
            "{} was EJECTED from {}: this node lacks it",
            medium.name, medium.key
        )
    };
    Ok(missing.iter().map(note).collect())
}

fn command(kind: Kind, action: &str, id: u32) -> Command {
    kind.program()
        .args([action, &id.to_string()])
        .limit(COMMAND_TIMEOUT)
}

/// Shuts a VM down and migrates it. One that cannot leave runs on where it was.
fn hand_over(system: &System, open: &Move) -> Result<()> {
    let Move {
        id, kind, from, to, ..
    } = open;
    migration_target::check_by_name(system, *kind, *id, from, to)
        .map_err(|error| error.context(format!("it stays on {from}")))?;

    if is_running(system, *kind, *id)? {
        system.runner.run(&command(*kind, "shutdown", *id).args([
            "-timeout",
            "120",
            "-forceStop",
            "1",
        ]))?;
    }
    match system
        .runner
        .run(&command(*kind, "migrate", *id).arg(to).limit(COPY))
    {
        Err(error) if system.root.has(&kind.file(from, *id)) => {
            start(system, from, *id)?;
            Err(error.context(format!("it runs on {from} again")))
        }
        _ => Ok(()),
    }
}

/// Whether a guest runs on this node.
pub fn is_running(system: &System, kind: Kind, id: u32) -> Result<bool> {
    Ok(match kind {
        Kind::Machine => processes::running(&system.root).contains_key(&id),
        Kind::Container => own::running(system, kind)?.contains(&id),
    })
}

/// Starts a guest of this node, `me`, unless it runs.
pub fn start(system: &System, me: &str, id: u32) -> Result<()> {
    let root = &system.root;
    let kind = if root.has(&Kind::Container.file(me, id)) {
        Kind::Container
    } else {
        Kind::Machine
    };
    if is_running(system, kind, id)? {
        return Ok(());
    }

    // A snapshot or a rollback that was cut short needs a person.
    if ["backup", "migrate"].contains(&&*Config::read(root, &kind.file(me, id))?.lock) {
        system.runner.run(&command(kind, "unlock", id))?;
    }
    // Otherwise a power cut of the site could give the guest back to its old node.
    disk::sync(root)?;
    system.runner.run(&command(kind, "start", id)).map(drop)
}

//! The steps that a node does for a guest's move: it hands the guest over, or restores and starts
//! it. Each step is idempotent.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::durability;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::volume::{Volume, VolumeRole};
use cias_platform::guests::{GuestKind, commands, config, host, local};

use super::archive::{self, RestoreTrigger, with_retries};
use super::moves::{self, GuestMove, MoveMethod};
pub(crate) use super::restore::DISK_COPY_TIMEOUT;
use super::restore::GuestRestore;
use super::{migration_target, processes, reattach};

/// How long a start, a shutdown or an unlock may take.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);

/// What a node does next for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveStep<'m> {
    /// Shut the guest down, and migrate it.
    HandOver,
    /// Restore the guest from this archive, or from an older one if this one fails the checks.
    Restore(&'m str),
    Start,
}

/// The step that the node `own_name` has to do now for an open move, if any.
pub(crate) fn next_step<'m>(
    root: &Sysroot,
    own_name: &str,
    guest_move: &'m GuestMove,
) -> Option<MoveStep<'m>> {
    let is_unfinished = matches!(guest_move.method, MoveMethod::Restore(_))
        && config::restore_placeholder(root, guest_move.id).is_some();
    let owner = config::find_guest(root, guest_move.id).filter(|_| !is_unfinished);

    match (owner, &guest_move.method) {
        (Some((owner, _)), _) if owner == own_name && guest_move.to == own_name => {
            Some(MoveStep::Start)
        }
        (Some((owner, _)), MoveMethod::Migrate)
            if owner == own_name && guest_move.from == own_name =>
        {
            Some(MoveStep::HandOver)
        }
        (None, MoveMethod::Restore(archive)) if guest_move.to == own_name => {
            Some(MoveStep::Restore(archive))
        }
        _ => None,
    }
}

/// Does a step, and records how far the move has got. `gateway` is the id of the site's gateway VM.
pub(crate) fn carry_out(
    system: &System,
    guest_move: &GuestMove,
    step: MoveStep,
    gateway: Option<u32>,
) -> Result<()> {
    let root = &system.root;
    let previous_config = config::set_aside_file(guest_move.kind, &guest_move.from, guest_move.id);
    let trigger = if guest_move.is_requested {
        RestoreTrigger::Requested
    } else {
        RestoreTrigger::Automatic
    };
    let restore = GuestRestore {
        system,
        node_name: &guest_move.to,
        previous_config: &previous_config,
        is_lost: &Volume::is_local,
        gateway,
        trigger,
    };

    let result = run_step(system, guest_move, step, &restore);

    // The guest may have gone back to its old node meanwhile, or on to yet another one.
    if !moves::open(root).contains(guest_move) {
        return Ok(());
    }
    match result {
        Ok(None) => Ok(()),
        Ok(Some(updated_move)) => updated_move.write(root),
        Err(error) => end_failed_move(system, guest_move, step, &error),
    }
}

/// Returns the move's new journal entry, if the step changes it.
fn run_step(
    system: &System,
    guest_move: &GuestMove,
    step: MoveStep,
    restore: &GuestRestore,
) -> Result<Option<GuestMove>> {
    match step {
        MoveStep::HandOver => {
            hand_over(system, guest_move)?;
            Ok(None)
        }
        MoveStep::Restore(planned) => {
            let archive = restore.run(planned)?;
            Ok(Some(GuestMove {
                method: MoveMethod::Restore(archive.path),
                notes: Some(archive.notes),
                ..guest_move.clone()
            }))
        }
        MoveStep::Start => {
            let outcome = start_on_new_node(system, guest_move, restore)?;
            Ok(Some(guest_move.with_outcome(&outcome)))
        }
    }
}

/// Ends a move that has failed. The guest goes back to its old node, where it may still run or be
/// frozen.
fn end_failed_move(
    system: &System,
    guest_move: &GuestMove,
    step: MoveStep,
    error: &anyhow::Error,
) -> Result<()> {
    let root = &system.root;
    let GuestMove {
        id, kind, from, to, ..
    } = guest_move;

    // An administrator who has declared the old node dead wants the guest here, even if it needs a
    // repair to start.
    let stays_here =
        step == MoveStep::Start && (guest_move.is_requested || is_running(system, *kind, *id)?);
    if guest_move.method != MoveMethod::Migrate && from != to && !stays_here {
        guest_move.undo(root)?;
    }

    let outcome = match step {
        MoveStep::Restore(_) if ErrorClass::of(error) == ErrorClass::Refused => {
            format!("STAYS DOWN: {error:#}")
        }
        _ if stays_here || guest_move.method == MoveMethod::Migrate => {
            format!("DID NOT START on {to}: {error:#}")
        }
        _ => format!("DID NOT START on {to}, and belongs to {from} as before: {error:#}"),
    };
    guest_move.with_outcome(&outcome).write(root)
}

/// Starts the guest of a move on its new node, and returns the outcome.
fn start_on_new_node(
    system: &System,
    guest_move: &GuestMove,
    restore: &GuestRestore,
) -> Result<String> {
    let root = &system.root;
    let GuestMove {
        id,
        kind,
        from,
        to,
        method,
        ..
    } = guest_move;
    let mut notes = guest_move.notes.clone().unwrap_or_default();

    if !is_running(system, *kind, *id)? {
        // A restore without notes was interrupted after its disks had been written.
        if matches!(method, MoveMethod::Restore(_)) && guest_move.notes.is_none() {
            notes = restore.finish()?;
        }
        notes.extend(eject_missing_media(root, &kind.config_file(to, *id))?);
        with_retries(system, || start(system, to, *id))?;
    }

    let outcome = match method {
        MoveMethod::Shared if from == to => {
            format!("stays on {to}, which came back before a restored copy had started")
        }
        MoveMethod::Shared => format!("runs on {to}, with its own disks"),
        MoveMethod::Migrate => format!("runs on {to}, migrated"),
        MoveMethod::Restore(path) => format!(
            "runs on {to}, RESTORED from {}; its later data are on {from}, which keeps them if it comes back",
            archive::path_with_age(root, path)
        ),
    };
    notes.insert(0, outcome);
    Ok(notes.join("; "))
}

/// Empties each CD drive of a stopped guest whose image or disc was on its old node, because the
/// guest could not start otherwise. Returns a note for each drive.
pub(crate) fn eject_missing_media(root: &Sysroot, file: &str) -> Result<Vec<String>> {
    let guest = GuestConfig::read(root, file)?;
    let is_missing = |medium: &&Volume| {
        let path = if medium.name == "cdrom" {
            Some("/dev/cdrom")
        } else {
            medium.path.as_deref()
        };
        medium.is_local() && !path.is_some_and(|path| root.path(path).exists())
    };
    let missing: Vec<&Volume> = guest
        .volumes_with_role(VolumeRole::Cd)
        .filter(is_missing)
        .collect();

    if !missing.is_empty() {
        let text = reattach::eject(&root.read_text(file)?, &missing);
        cias_platform::pmxcfs::write_shared(&root.path(file), files::encode_lossless(&text))?;
    }

    let note = |medium: &&Volume| {
        format!(
            "{} was EJECTED from {}: this node lacks it",
            medium.name, medium.key
        )
    };
    Ok(missing.iter().map(note).collect())
}

/// Shuts a VM down and migrates it. If the migration fails, the VM is started again where it was.
fn hand_over(system: &System, guest_move: &GuestMove) -> Result<()> {
    let GuestMove {
        id, kind, from, to, ..
    } = guest_move;
    migration_target::check_by_name(system, *kind, *id, from, to)
        .with_context(|| format!("it stays on {from}"))?;

    if is_running(system, *kind, *id)? {
        system
            .runner
            .run(&commands::shut_down_or_kill(*kind, *id).timeout(COMMAND_TIMEOUT))?;
    }

    match system
        .runner
        .run(&commands::migrate(*kind, *id, to).timeout(DISK_COPY_TIMEOUT))
    {
        Err(error) if system.root.exists(&kind.config_file(from, *id)) => {
            start(system, from, *id)?;
            Err(error.context(format!("it runs on {from} again")))
        }
        Err(error) => {
            log::warn!(
                "guests: {id} has arrived on {to}, although its migration has failed: {error:#}"
            );
            Ok(())
        }
        Ok(_) => Ok(()),
    }
}

/// Whether a guest runs on this node.
pub(crate) fn is_running(system: &System, kind: GuestKind, id: u32) -> Result<bool> {
    Ok(match kind {
        GuestKind::Vm => processes::running(&system.root).contains_key(&id),
        GuestKind::OpenVz | GuestKind::Lxc => local::running_guests(system, kind)?.contains(&id),
    })
}

/// Starts a guest of this node, unless it is running.
pub(crate) fn start(system: &System, own_name: &str, id: u32) -> Result<()> {
    let root = &system.root;
    let container_kind = host::of(root).container_kind();
    let kind = if root.exists(&container_kind.config_file(own_name, id)) {
        container_kind
    } else {
        GuestKind::Vm
    };
    if is_running(system, kind, id)? {
        return Ok(());
    }

    // Other locks stay: an interrupted snapshot or rollback needs the administrator.
    let guest = GuestConfig::read(root, &kind.config_file(own_name, id))?;
    if matches!(guest.lock.as_str(), "backup" | "migrate") {
        system
            .runner
            .run(&commands::unlock(kind, id).timeout(COMMAND_TIMEOUT))?;
    }

    // Without this sync, a power cut of the site could give the guest back to its old node.
    durability::sync_pmxcfs(root)?;
    system
        .runner
        .run(&commands::start(kind, id).timeout(COMMAND_TIMEOUT))?;
    Ok(())
}

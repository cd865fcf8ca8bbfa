//! Puts a guest back as it was after a step of its move has failed. Each function returns the
//! move's new record: either it has ended, or it leads back.

use anyhow::{Error, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::ha;

use super::{MoveRecord, revert_steps};
use crate::local::control;
use crate::restore::archive::with_retries;
use crate::{GuestMove, MoveMethod, set_aside};

/// The old node has failed to migrate the guest, or to set it aside.
pub(super) fn on_old_node(
    system: &System,
    record: &MoveRecord,
    error: &Error,
) -> Result<MoveRecord> {
    let root = &system.root;
    let &GuestMove {
        id,
        kind,
        ref from,
        ref to,
        ..
    } = &record.planned;
    let why = format!("has not gone to {to}: {error:#}");

    if let Some(copy) = &record.replaced_copy {
        revert_steps::cancel_setting_aside(system, record, &copy.name)?;
        if record.owner(root)?.is_none() {
            return Ok(to_replaced_copy(record, why));
        }
    }
    if record.owner(root)?.as_ref() != Some(from) {
        return Ok(record.failed(&format!("DID NOT START on {to}: {error:#}")));
    }

    let was_running = if record.planned.method.is_migration() {
        !record.planned.stays_off
    } else {
        record
            .replaced_copy
            .as_ref()
            .is_some_and(|copy| copy.was_running)
    };
    // A lock of a backup stays, because that may be why the move has failed.
    let restart = || {
        control::remove_lock(system, from, kind, id, &["migrate"])?;
        if was_running {
            control::start(system, from, id)?;
        }
        Ok(())
    };
    let restarted = if ha::ha_manager_guests(root)?.contains(&id) {
        Ok(())
    } else {
        with_retries(system, restart)
    };

    let state = match restarted {
        Ok(()) if was_running => format!("it runs on {from} again"),
        Ok(()) => format!("it stays on {from}"),
        Err(error) => format!("it DID NOT START on {from} either: {error:#}"),
    };
    Ok(record.failed(&format!("{why}; {state}")))
}

/// The new node has failed to make `copy` the guest.
pub(super) fn after_reinstating(
    system: &System,
    record: &MoveRecord,
    copy: &str,
    error: &Error,
) -> Result<MoveRecord> {
    let mut why = format!("has not gone back to {copy}: {error:#}");
    if record.owner(&system.root)?.is_some() {
        return Ok(record.failed(&why));
    }
    if let Err(error) = set_aside::keep_aside(system, copy) {
        why = format!("{why}; some of its disks may have their old names again: {error:#}");
    }
    Ok(to_replaced_copy(record, why))
}

/// A revert cannot go on, so the copy that it has set aside becomes the guest again.
pub fn to_replaced_copy(record: &MoveRecord, why: String) -> MoveRecord {
    let Some(replaced) = &record.replaced_copy else {
        return record.failed(&format!("{why}; `cias revert` lists its copies"));
    };
    let mut way_back = record.reversed(MoveMethod::Revert(replaced.name.clone()), why);
    way_back.planned.stays_off = !replaced.was_running;
    way_back.is_handed_over = true;
    way_back
}

/// The new node has failed to restore the guest.
pub(super) fn after_restoring(
    root: &Sysroot,
    record: &MoveRecord,
    error: &Error,
) -> Result<MoveRecord> {
    record.undo(root)?;
    let aside = record.aside_file();
    if root.try_exists(&aside)? {
        return Ok(record.failed(&format!(
            "STAYS DOWN: {error:#}; its settings are in {aside}: once its id is free, remove `.dead` from that name"
        )));
    }
    if ErrorClass::of(error) == ErrorClass::Refused {
        return Ok(record.failed(&format!("STAYS DOWN: {error:#}")));
    }
    Ok(given_back(record, error))
}

/// The new node has failed to start the guest, which `may_run` there all the same.
pub(super) fn after_starting(
    root: &Sysroot,
    record: &MoveRecord,
    may_run: bool,
    error: &Error,
) -> Result<MoveRecord> {
    let planned = &record.planned;
    let why = format!("DID NOT START on {}: {error:#}", planned.to);
    if may_run || planned.is_in_place() || record.failure.is_some() {
        return Ok(record.failed(&why));
    }
    if planned.method.is_migration() {
        return Ok(record.reversed(MoveMethod::Migrate, why));
    }
    // An administrator who has declared the old node dead, or has chosen this copy, wants the guest
    // here even if it needs a repair to start.
    if record.is_requested {
        return Ok(record.failed(&why));
    }

    record.undo(root)?;
    Ok(given_back(record, error))
}

fn given_back(record: &MoveRecord, error: &Error) -> MoveRecord {
    let GuestMove { from, to, .. } = &record.planned;
    record.failed(&format!(
        "DID NOT START on {to}, and belongs to {from} as before: {error:#}"
    ))
}

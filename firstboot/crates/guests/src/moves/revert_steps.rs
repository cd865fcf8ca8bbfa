//! What the two nodes do when a guest goes back to a copy that was set aside.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::config::{self, GuestConfig};

use super::{MoveRecord, rename};
use crate::local::control;
use crate::set_aside::{self, SetAsideCopy};

/// Fails while the name under which a guest's configuration would be set aside is taken.
pub(super) fn require_no_earlier_copy(root: &Sysroot, aside: &str) -> Result<()> {
    if root.try_exists(aside)? {
        return Err(ErrorClass::TryLater.error(format!(
            "an earlier copy is not set aside yet: {aside} exists"
        )));
    }
    Ok(())
}

/// On the old node: shuts the guest down and sets it aside as the copy `name`, or finishes doing so.
pub(super) fn set_present_copy_aside(
    system: &System,
    record: &MoveRecord,
    name: &str,
) -> Result<SetAsideCopy> {
    let root = &system.root;
    let planned = &record.planned;
    let file = planned.old_config();
    let aside = record.aside_file();
    let is_resumed = !root.try_exists(&file)?;
    if !is_resumed {
        require_no_earlier_copy(root, &aside)?;
        control::shut_down(system, planned.kind, planned.id)?;
    }

    let _lock = set_aside::lock(root)?;
    if !is_resumed {
        rename(root, &file, &aside)?;
    } else if !root.try_exists(&aside)? {
        return set_aside::find(root, name);
    }
    let guest = GuestConfig::read(root, &aside)?;
    set_aside::set_guest_aside(system, &planned.from, name, &guest, &aside, Vec::new())
}

/// Makes the guest the old node's again after [`set_present_copy_aside`] has failed half way.
pub(super) fn cancel_setting_aside(system: &System, record: &MoveRecord, name: &str) -> Result<()> {
    let root = &system.root;
    let aside = record.aside_file();
    let _lock = set_aside::lock(root)?;
    if config::find_guest(root, record.planned.id)?.is_some() || !root.try_exists(&aside)? {
        return Ok(());
    }
    set_aside::cancel(system, name)?;
    rename(root, &aside, &record.planned.old_config())
}

/// Makes the copy with this name, which this node has, the guest again.
pub(super) fn reinstate(system: &System, name: &str) -> Result<()> {
    let _lock = set_aside::lock(&system.root)?;
    set_aside::find(&system.root, name)?.reinstate(system)
}

//! What the two nodes do when a guest goes back to a copy that was set aside.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};

use super::rename;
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

/// Shuts a guest of this node down and sets it aside as the copy `name`, or finishes doing so.
pub(super) fn set_present_copy_aside(
    system: &System,
    own_name: &str,
    kind: GuestKind,
    id: u32,
    name: &str,
) -> Result<SetAsideCopy> {
    let root = &system.root;
    let file = kind.config_file(own_name, id);
    let aside = config::set_aside_file(kind, own_name, id);
    let is_resumed = !root.try_exists(&file)?;
    if !is_resumed {
        require_no_earlier_copy(root, &aside)?;
        control::shut_down(system, kind, id)?;
    }

    let _lock = set_aside::lock(root)?;
    if !is_resumed {
        rename(root, &file, &aside)?;
    } else if !root.try_exists(&aside)? {
        return set_aside::find(root, name);
    }
    let guest = GuestConfig::read(root, &aside)?;
    set_aside::set_guest_aside(system, own_name, name, &guest, &aside, Vec::new())
}

/// Makes a guest this node's again after [`set_present_copy_aside`] has failed half way.
pub(super) fn cancel_setting_aside(
    system: &System,
    own_name: &str,
    kind: GuestKind,
    id: u32,
    name: &str,
) -> Result<()> {
    let root = &system.root;
    let aside = config::set_aside_file(kind, own_name, id);
    let _lock = set_aside::lock(root)?;
    if config::find_guest(root, id)?.is_some() || !root.try_exists(&aside)? {
        return Ok(());
    }
    set_aside::cancel(system, name)?;
    rename(root, &aside, &kind.config_file(own_name, id))
}

/// Makes the copy with this name, which this node has, the guest again.
pub(super) fn reinstate(system: &System, name: &str) -> Result<()> {
    let _lock = set_aside::lock(&system.root)?;
    set_aside::find(&system.root, name)?.reinstate(system)
}

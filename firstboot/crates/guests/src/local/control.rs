//! Starts and stops the guests of this node.

use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::capabilities;
use cias_platform::cluster::durability;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::volume::{Volume, VolumeRole};
use cias_platform::guests::{GuestKind, commands, local};

use super::processes;
use crate::restore::reattach;

/// How long starting, stopping, unlocking or reconfiguring a guest may take.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);

/// Runs one of Proxmox VE's commands for a guest.
pub(crate) fn run(system: &System, command: Command) -> Result<()> {
    system.runner.run(&command.timeout(COMMAND_TIMEOUT))?;
    Ok(())
}

/// Whether a guest runs on this node.
pub fn is_running(system: &System, kind: GuestKind, id: u32) -> Result<bool> {
    Ok(match kind {
        GuestKind::Vm => processes::running(&system.root).contains_key(&id),
        GuestKind::OpenVz | GuestKind::Lxc => local::running_guests(system, kind)?.contains(&id),
    })
}

/// Starts a guest of this node, unless it is running.
pub fn start(system: &System, own_name: &str, id: u32) -> Result<()> {
    let root = &system.root;
    let container_kind = capabilities::of(root).container_kind;
    let kind = if root.try_exists(&container_kind.config_file(own_name, id))? {
        container_kind
    } else {
        GuestKind::Vm
    };
    if is_running(system, kind, id)? {
        return Ok(());
    }

    // Other locks stay: an interrupted snapshot or rollback needs the administrator.
    remove_lock(system, own_name, kind, id, &["backup", "migrate"])?;

    // Without this sync, a power cut of the site could give the guest back to its old node.
    durability::sync_pmxcfs(root)?;
    run(system, commands::start(kind, id))
}

/// Removes a guest's lock if one of these `operations` has left it.
pub(crate) fn remove_lock(
    system: &System,
    own_name: &str,
    kind: GuestKind,
    id: u32,
    operations: &[&str],
) -> Result<()> {
    let guest = GuestConfig::read(&system.root, &kind.config_file(own_name, id))?;
    if operations.contains(&guest.lock.as_str()) {
        run(system, commands::unlock(kind, id))?;
    }
    Ok(())
}

/// Shuts a guest down if it runs, and kills it if that takes too long.
pub fn shut_down(system: &System, kind: GuestKind, id: u32) -> Result<()> {
    if !is_running(system, kind, id)? {
        return Ok(());
    }
    run(system, commands::shut_down_or_kill(kind, id))?;
    ensure!(
        !is_running(system, kind, id)?,
        "guest {id} still runs after its shutdown"
    );
    Ok(())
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
        cias_platform::pmxcfs::write_text(root, file, &text)?;
    }

    let note = |medium: &&Volume| {
        format!(
            "{} was EJECTED from {}: this node lacks it",
            medium.name, medium.key
        )
    };
    Ok(missing.iter().map(note).collect())
}

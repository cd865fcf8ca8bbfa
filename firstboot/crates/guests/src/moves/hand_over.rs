//! What the two nodes do in a migration.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::volume::VolumeRole;
use cias_platform::guests::{commands, ha, local};

use crate::ha::{ha_manager, ha_resources};
use crate::local::control;
use crate::obstacles::migration_target;
use crate::restore::DISK_COPY_TIMEOUT;
use crate::{GuestMove, MoveMethod};

/// How long a guest's process may outlive its migration.
const EXIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Migrates a guest of this node, and succeeds once it belongs to the new one.
pub(super) fn migrate(system: &System, planned: &GuestMove) -> Result<()> {
    let root = &system.root;
    let GuestMove { id, kind, .. } = *planned;
    let to = &planned.to;
    let _ha_lock = files::lock_shared(&root.path(ha_resources::LOCK_FILE))?;
    migration_target::check_by_name(system, planned)?;
    if ha::ha_manager_guests(root)?.contains(&id) {
        return ha_manager::migrate(system, planned);
    }

    let guest = GuestConfig::read(root, &planned.old_config())?;
    let command = if planned.method == MoveMethod::Migrate {
        control::shut_down(system, kind, id)?;
        commands::migrate(kind, id, to)
    } else if guest.disk_sharing == DiskSharing::Shared {
        commands::migrate_live(kind, id, to)
    } else {
        commands::migrate_live_with_disks(id, to)
    };
    let result = system.runner.run(&command.timeout(DISK_COPY_TIMEOUT));

    // Where the configuration is afterwards decides, not the exit code.
    if !root.try_exists(&planned.new_config())? {
        return Err(result
            .err()
            .unwrap_or_else(|| anyhow!("it has not arrived")));
    }
    if let Err(error) = result {
        log::warn!(
            "guests: {id} has arrived on {to}, although its migration has failed: {error:#}"
        );
    }
    require_no_process(system, planned)
}

/// Succeeds if a migration whose command was killed has taken the guest to its new node.
pub(super) fn check_interrupted(system: &System, planned: &GuestMove) -> Result<()> {
    ha_manager::wait_for_earlier_request(system, planned)?;

    ensure!(
        system.root.try_exists(&planned.new_config())?,
        "its migration was interrupted"
    );
    require_no_process(system, planned)
}

fn require_no_process(system: &System, planned: &GuestMove) -> Result<()> {
    let has_ended =
        || Ok(!local::guests_with_processes(&system.root, planned.kind).contains(&planned.id));
    ensure!(
        Wait::new(system.runner, EXIT_TIMEOUT).until(has_ended)?,
        "its migration has left a process of it on {}: `cias doctor` shows more",
        planned.from
    );
    Ok(())
}

/// Syncs the local images of a guest that has just arrived. Proxmox VE deletes a migration's source
/// while the end of the copy is still in the target's memory.
///
/// A container's directory is left out: a flush for each file would keep it down for minutes, `sync`
/// would also wait for a NAS that hangs, and kernel 2.6.32 has no `syncfs`.
pub(super) fn sync_local_disks(root: &Sysroot, config_file: &str) -> Result<()> {
    if !root.try_exists(config_file)? {
        return Ok(());
    }

    let guest = GuestConfig::read(root, config_file)?;
    for volume in guest.volumes.iter().chain(&guest.snapshot_volumes) {
        if volume.is_local()
            && volume.role != VolumeRole::Cd
            && let Some(path) = &volume.path
            && root.try_exists(path)?
            && !root.path(path).is_dir()
        {
            files::sync(&root.path(path))?;
        }
    }
    Ok(())
}

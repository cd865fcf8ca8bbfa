//! The old node's part in a migration.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use cias_host::files;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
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
    let &GuestMove {
        id, kind, ref to, ..
    } = planned;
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

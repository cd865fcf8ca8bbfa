//! Starts and stops the cluster stack as a whole: pmxcfs, cman, and the services that depend on
//! them.

use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{logging, mounts};

use super::members::Members;
use super::{processes, start_cman, stop_cman};
use crate::init::{self, ServiceAction};
use crate::pmxcfs::MOUNT_POINT;

/// The service that runs pmxcfs.
pub const PMXCFS_SERVICE: &str = "pve-cluster";

/// Services that have the database open, and need a restart after it was replaced.
pub const DATABASE_READERS: [&str; 4] = ["pvedaemon", "pveproxy", "pvestatd", "spiceproxy"];

const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts pmxcfs, and waits until `/etc/pve` is mounted.
pub fn start_pmxcfs(system: &System) -> Result<()> {
    init::force(system, PMXCFS_SERVICE, ServiceAction::Start)?;
    wait_for_mount(system)
}

/// Restarts pmxcfs, which notices only when it starts that it belongs to a cluster.
pub fn restart_pmxcfs(system: &System) -> Result<()> {
    init::force(system, PMXCFS_SERVICE, ServiceAction::Restart)?;
    wait_for_mount(system)
}

/// Runs the stop script of pmxcfs. Returns the script's error text, as [`init::force`] does.
pub fn stop_pmxcfs(system: &System) -> Result<String> {
    init::force(system, PMXCFS_SERVICE, ServiceAction::Stop)
}

fn wait_for_mount(system: &System) -> Result<()> {
    // `.members` cannot be read while the file system is being mounted.
    let is_mounted = Wait::new(system.runner, MOUNT_TIMEOUT)
        .until(|| Ok(matches!(Members::read(&system.root), Ok(Some(_)))))?;
    if !is_mounted {
        return Err(ErrorClass::TryLater.error(
"the cluster's file system is not mounted at /etc/pve: `service pve-cluster status` and /var/log/syslog show why",
));
    }
    Ok(())
}

/// Restarts those of the `services` that are installed. A failure is only logged, since they can be
/// started by hand.
pub fn restart_services(system: &System, services: &[&str]) -> Result<()> {
    for service in services {
        if !init::is_installed(&system.root, service) {
            continue;
        }
        let failure = init::force(system, service, ServiceAction::Restart)?;
        if !failure.is_empty() {
            logging::record_warning(&format!("{service} was not restarted: {failure}"));
        }
    }
    Ok(())
}

/// Fails if cman cannot be stopped here without harm to guests.
pub fn require_stoppable(root: &Sysroot) -> Result<()> {
    if !processes::is_running(root, "rgmanager") {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(
"rgmanager runs, which would have this node fenced when cman ends: `service rgmanager stop` moves or ends its guests first",
))
}

/// Stops pmxcfs and cman, even if they hang. Guests keep running.
pub fn stop(system: &System) -> Result<()> {
    require_stoppable(&system.root)?;

    processes::terminate(system, &["pmxcfs"])?;
    if mounts::all(&system.root)
        .iter()
        .any(|mount| mount.point == MOUNT_POINT)
    {
        system.runner.run(&Command::new("umount").args([
            "--no-canonicalize",
            "-l",
            MOUNT_POINT,
        ]))?;
    }

    // cman does not stop while clvm uses it.
    control_clvm(system, ServiceAction::Stop)?;
    stop_cman(system)?;
    // The script does nothing without cluster.conf, and gives up where a daemon hangs.
    processes::terminate(system, &["corosync", "fenced", "dlm_controld"])
}

/// Starts pmxcfs, and cman on a member.
pub fn start(system: &System) -> Result<()> {
    let failure = init::force(system, PMXCFS_SERVICE, ServiceAction::Start)?;
    ensure!(
        processes::is_running(&system.root, "pmxcfs"),
        "pmxcfs does not start ({failure})"
    );
    wait_for_mount(system)?;

    start_cman(system)?;
    control_clvm(system, ServiceAction::Start)?;
    restart_services(system, &DATABASE_READERS)
}

fn control_clvm(system: &System, action: ServiceAction) -> Result<()> {
    if init::is_installed(&system.root, "clvm") {
        init::force(system, "clvm", action)?;
    }
    Ok(())
}

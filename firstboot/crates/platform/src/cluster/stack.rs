//! Starts and stops the cluster stack as a whole: pmxcfs, the daemon, and the services that
//! depend on them.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, logging, mounts};

use super::members::Members;
use super::{conf, daemon, liveness, pmxcfs_crash, processes};
use crate::init::{self, ServiceAction};
use crate::interruption;
use crate::pmxcfs::MOUNT_POINT;
use crate::pmxcfs::synthetic::LOCK_TIMEOUT;

/// The service that runs pmxcfs.
pub const PMXCFS_SERVICE: &str = "pve-cluster";

/// Services that have the database open, and need a restart after it was replaced.
pub const DATABASE_READERS: [&str; 4] = ["pvedaemon", "pveproxy", "pvestatd", "spiceproxy"];

const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Marks a restart of pmxcfs or the daemon, during which the database is whole and is to be kept.
pub const RESTART_MARKER: &str = "/run/cias/stack-restart";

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

/// Stops the service of pmxcfs. Returns the error text, as [`init::force`] does.
pub fn stop_pmxcfs(system: &System) -> Result<String> {
    init::force(system, PMXCFS_SERVICE, ServiceAction::Stop)
}

fn wait_for_mount(system: &System) -> Result<()> {
    // `.members` cannot be read while the file system is being mounted.
    let is_mounted = Wait::new(system.runner, MOUNT_TIMEOUT)
        .until(|| Ok(Members::read_unless_down(&system.root, LOCK_TIMEOUT)?.is_some()))?;
    if !is_mounted {
        return Err(ErrorClass::TryLater.error(format!(
            "the cluster's file system is not mounted at /etc/pve: {} and {} show why",
            init::command_advice(&system.root, PMXCFS_SERVICE, "status"),
            init::log_advice(&system.root, PMXCFS_SERVICE)
        )));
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

/// Starts the services that have failed for want of pmxcfs. A failure is only logged, since the
/// doctor reports it.
pub fn start_failed_services(system: &System) -> Result<()> {
    for service in super::of(&system.root).services_failing_without_pmxcfs {
        let state = Command::new("systemctl").args(["is-failed", service]);
        if system.runner.output(&state)?.stdout.trim() != "failed" {
            continue;
        }
        let failure = init::force(system, service, ServiceAction::Start)?;
        if !failure.is_empty() {
            logging::record_warning(&format!("{service} was not started: {failure}"));
        }
    }
    Ok(())
}

/// Fails if the stack cannot be stopped here without harm to guests.
pub fn require_stoppable(root: &Sysroot) -> Result<()> {
    super::of(root).driver.require_stoppable(root)
}

/// Stops pmxcfs and the daemon, even if they hang. Guests keep running. The caller has disarmed the
/// HA manager, with [`super::ha_fencing`].
pub fn stop(system: &System) -> Result<()> {
    require_stoppable(&system.root)?;
    super::of(&system.root).driver.stop_all(system)
}

/// Ends every pmxcfs, even one that hangs, and unmounts what it leaves behind.
pub(super) fn kill_pmxcfs(system: &System) -> Result<()> {
    processes::terminate(system, &["pmxcfs"])?;
    // With this file the agent would take the end for a crash.
    files::remove(&system.root.path(pmxcfs_crash::PID_FILE))?;
    unmount_dead_pmxcfs(system)
}

pub(super) fn unmount_dead_pmxcfs(system: &System) -> Result<()> {
    let is_mounted = mounts::all(&system.root)
        .iter()
        .any(|mount| mount.point == MOUNT_POINT);
    if is_mounted {
        let unmount = Command::new("umount").args(["--no-canonicalize", "-l", MOUNT_POINT]);
        system.runner.run(&unmount)?;
    }
    Ok(())
}

/// Stops the daemon, and the services that need it, on a node that leaves its cluster for good.
/// Their error texts do not matter: they may not be running or installed.
pub fn withdraw_with_dependents(system: &System) -> Result<()> {
    let stack = super::of(&system.root);
    for service in stack.dependent_services {
        init::force(system, service, ServiceAction::Stop)?;
    }
    stack.driver.withdraw(system)?;
    Ok(())
}

/// Starts pmxcfs, and the daemon on a member.
pub fn start(system: &System) -> Result<()> {
    let failure = init::force(system, PMXCFS_SERVICE, ServiceAction::Start)?;
    ensure!(
        processes::is_running(&system.root, "pmxcfs"),
        "pmxcfs does not start ({failure})"
    );
    wait_for_mount(system)?;

    super::of(&system.root).driver.start_after_pmxcfs(system)?;
    restart_services(system, &DATABASE_READERS)
}

/// Whether a restart was cut short, and nobody has run `pmxcfs -l` since.
pub fn is_restart_interrupted(root: &Sysroot) -> bool {
    interruption::has_happened(root, RESTART_MARKER)
        && !root.exists(pmxcfs_crash::LOCAL_MODE_MARKER)
}

/// Whether both pmxcfs and the daemon run.
pub fn is_running(root: &Sysroot) -> bool {
    processes::is_running(root, "pmxcfs") && processes::is_running(root, "corosync")
}

/// Starts what an interrupted restart has left stopped. After a failure that is still due.
pub fn finish_restart(system: &System) -> Result<()> {
    let root = &system.root;
    ensure!(
        is_restart_interrupted(root),
        "another repair has taken the restart over"
    );
    if !processes::is_running(root, "pmxcfs") {
        unmount_dead_pmxcfs(system)?;
        // Not `start`: see `pmxcfs_crash::restart`.
        restart_pmxcfs(system)?;
    }
    let had_daemon = processes::is_running(root, "corosync");
    super::of(root).driver.start_after_pmxcfs(system)?;
    if !had_daemon {
        daemon::start_and_wait(system)?;
    }
    // A new pmxcfs shows no cluster until the daemon has run, so that wait cannot tell.
    if !processes::is_running(root, "corosync") && conf::configured_name(root).is_some() {
        // The web interface works without the daemon. This is repeated, so it restarts nothing.
        for service in DATABASE_READERS {
            if init::is_installed(root, service) {
                init::force(system, service, ServiceAction::Start)?;
            }
        }
        let stack = super::of(root);
        bail!(
            "{} does not start: {} shows why",
            stack.daemon,
            stack.log_advice
        );
    }

    // pveproxy publishes root's keys when it starts, so pmxcfs should have caught up.
    liveness::wait_until(system.runner, MOUNT_TIMEOUT, || liveness::is_writable(root))?;
    restart_services(system, &DATABASE_READERS)?;
    start_failed_services(system)?;
    files::remove(&root.path(RESTART_MARKER))
}

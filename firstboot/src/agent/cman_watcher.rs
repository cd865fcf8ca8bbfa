//! Restarts a cman that has ended. Nothing in Proxmox VE does, and without cman `/etc/pve` is
//! frozen.

use std::time::Duration;

use anyhow::Result;
use cias_platform::cluster::COROSYNC_LOG;
use cias_platform::cluster::liveness;

use super::cman_restart;
use super::repeated_error::RepeatedError;
use crate::cluster::{cman, last_cluster};
use crate::host::system::{Sysroot, System};
use crate::notify::event::Kind;
use crate::notify::{self, Event};
use crate::site::installed;

const INTERVAL: Duration = Duration::from_secs(10);

/// An extra pause, because each attempt asks all nodes.
const PAUSE_AFTER_TRY: Duration = Duration::from_secs(20);

/// Starts the thread, which ends with the process.
pub fn start(root: &Sysroot) {
    let root = root.clone();
    std::thread::spawn(move || watch(&System::new(root, &cias_platform::programs::runner())));
}

fn watch(system: &System) {
    let mut was_dead = false;
    let mut errors = RepeatedError::default();
    loop {
        std::thread::sleep(INTERVAL);
        if !is_dead_on_a_member(&system.root) {
            was_dead = false;
            errors = RepeatedError::default();
            continue;
        }
        // Wait for a second check: this one may have fallen into somebody's `service cman restart`.
        if !was_dead {
            log::debug!("cman has ended, and is restarted if the next check finds that, too");
            was_dead = true;
            continue;
        }

        errors.observe(&restart_and_notify(system));
        std::thread::sleep(PAUSE_AFTER_TRY);
    }
}

/// A node that is still joining starts and stops cman itself. The process list is searched last,
/// because that is the expensive test.
fn is_dead_on_a_member(root: &Sysroot) -> bool {
    last_cluster::read(root).is_some() && !liveness::is_writable(root) && cman::has_ended(root)
}

fn restart_and_notify(system: &System) -> Result<()> {
    cman_restart::restart(system)?;

    let subject = "cman had ended, and was started again";
    log::info!("agent: {subject}");

    let site = installed::load(&system.root)?;
    let advice = format!("{COROSYNC_LOG} and /var/log/syslog on that node tell why it ended");
    let details = [format!(
        "to keep cman stopped until the next boot: `touch {}`",
        cman::KEEP_STOPPED
    )];
    let event = Event::report(
        Kind::Findings,
        &site,
        &notify::here(&system.root),
        subject,
        &advice,
        &details,
    );
    notify::tell_once(system, &site, event);
    Ok(())
}

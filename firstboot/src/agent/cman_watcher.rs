//! Restarts a cman that has ended. Nothing in Proxmox VE does, and without cman `/etc/pve` is
//! frozen.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::{COROSYNC_LOG, cman, liveness};
use cias_site::installed;

use super::cman_restart;
use crate::cluster::last_cluster;
use crate::notify::event::EventKind;
use crate::notify::{self, Event};
use crate::state::repeated_error::RepeatedError;

const CMAN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An extra pause, because each attempt asks all nodes.
const PAUSE_AFTER_ATTEMPT: Duration = Duration::from_secs(20);

/// Starts the thread, which ends with the process.
pub(crate) fn start(root: &Sysroot) {
    let root = root.clone();
    std::thread::spawn(move || watch(&System::new(root, &cias_platform::programs::runner())));
}

fn watch(system: &System) {
    let mut was_dead = false;
    let mut errors = RepeatedError::default();
    loop {
        std::thread::sleep(CMAN_CHECK_INTERVAL);
        if !is_cman_dead_in_cluster(&system.root) {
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
        std::thread::sleep(PAUSE_AFTER_ATTEMPT);
    }
}

/// A node that is still joining starts and stops cman itself. The process list is searched last,
/// because that is the expensive test.
fn is_cman_dead_in_cluster(root: &Sysroot) -> bool {
    last_cluster::read(root).is_some() && !liveness::is_writable(root) && cman::has_exited(root)
}

fn restart_and_notify(system: &System) -> Result<()> {
    // Loaded for each attempt, because this thread starts before the agent has a valid site file.
    let site = installed::load(&system.root)?;
    cman_restart::restart(system, &site)?;

    let subject = "cman had ended, and was started again";
    log::info!("agent: {subject}");

    let advice = format!("{COROSYNC_LOG} and /var/log/syslog on that node show why it ended");
    let details = [format!(
        "to keep cman stopped until the next boot: `touch {}`",
        cman::KEEP_CMAN_STOPPED_MARKER
    )];
    let event = Event::report(
        EventKind::Findings,
        &site,
        &notify::local_node(&system.root),
        subject,
        &advice,
        &details,
    );
    notify::send_event_rate_limited(system, &site, event);
    Ok(())
}

//! Restarts a corosync that has ended, without which `/etc/pve` takes no writes. Nothing in Proxmox
//! VE does: systemd restarts only pmxcfs, and is left to do that.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::{self, daemon, liveness};
use cias_platform::init;
use cias_site::installed;

use super::corosync_restart;
use crate::cluster::last_cluster;
use crate::notify::event::EventKind;
use crate::notify::{self, Event};
use crate::state::repeated_error::RepeatedError;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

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
        std::thread::sleep(CHECK_INTERVAL);
        if !has_died_in_cluster(system) {
            was_dead = false;
            errors = RepeatedError::default();
            continue;
        }
        // Wait for a second check: this one may have fallen into somebody's restart.
        if !was_dead {
            log::debug!("corosync has ended, and is restarted if the next check finds that, too");
            was_dead = true;
            continue;
        }

        errors.observe(&restart_and_notify(system));
        std::thread::sleep(PAUSE_AFTER_ATTEMPT);
    }
}

/// A node that is still joining starts and stops corosync itself. The expensive tests come last.
fn has_died_in_cluster(system: &System) -> bool {
    let root = &system.root;
    let has_exited = last_cluster::read(root).is_some()
        && !liveness::is_writable(root)
        && daemon::has_exited(root);
    if !has_exited {
        return false;
    }

    // This question repeats for as long as an administrator keeps corosync stopped.
    let runner = cias_platform::programs::quiet_runner();
    let was_stopped = cluster::of(root).was_stopped_cleanly(&System::new(root.clone(), &runner));
    matches!(was_stopped, Ok(false))
}

fn restart_and_notify(system: &System) -> Result<()> {
    let root = &system.root;
    // Loaded for each attempt, because this thread starts before the agent has a valid site file.
    let site = installed::load(root)?;
    corosync_restart::restart(system, &site)?;

    let stack = cluster::of(root);
    let name = stack.daemon();
    let subject = format!("{name} had ended, and was started again");
    log::info!("agent: {subject}");

    let system_log = init::log_advice(root, name);
    let advice = match stack.log_file() {
        Some(own_log) => format!("{own_log} and {system_log} on that node show why it ended"),
        None => format!("{system_log} on that node shows why it ended"),
    };
    let details = [format!(
        "to keep {name} stopped until the next boot: `touch {}`",
        daemon::KEEP_STOPPED_MARKER
    )];
    let event = Event::report(
        EventKind::Findings,
        &site,
        &notify::local_node(root),
        &subject,
        &advice,
        &details,
    );
    notify::send_event_rate_limited(system, &site, event);
    Ok(())
}

//! Restarts a corosync that has ended, without which `/etc/pve` takes no writes, and a pmxcfs that
//! has died or is stuck. Proxmox VE itself restarts only a pmxcfs that has died, and only on 9.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::last_cluster;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::{self, daemon, liveness, pmxcfs_crash, stack};
use cias_platform::init;
use cias_site::installed;
use cias_state::repeated_error::RepeatedError;

use super::corosync_restart::{self, StackFault};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An extra pause, because each attempt asks all nodes.
const PAUSE_AFTER_ATTEMPT: Duration = Duration::from_secs(20);

/// Starts the threads, which end with the process.
pub fn start(root: &Sysroot) {
    spawn_watcher(root, StackFault::CorosyncEnded, has_corosync_died);
    let mut errors = RepeatedError::default();
    spawn_watcher(root, StackFault::PmxcfsEnded, move |system| {
        errors.observe(&pmxcfs_crash::record_mode(&system.root));
        pmxcfs_crash::has_died(&system.root)
    });
    spawn_watcher(root, StackFault::PmxcfsStuck, |system| {
        pmxcfs_crash::is_stuck(&system.root)
    });
    spawn_watcher(root, StackFault::RestartInterrupted, |system| {
        stack::is_restart_interrupted(&system.root)
    });
}

fn spawn_watcher(
    root: &Sysroot,
    fault: StackFault,
    is_present: impl FnMut(&System) -> bool + Send + 'static,
) {
    let root = root.clone();
    std::thread::spawn(move || {
        let runner = cias_platform::programs::runner();
        watch(&System::new(root, &runner), fault, is_present);
    });
}

fn watch(system: &System, fault: StackFault, mut is_present: impl FnMut(&System) -> bool) {
    let name = fault.daemon(&system.root);
    let symptom = fault.symptom();
    let mut was_faulty = false;
    let mut errors = RepeatedError::default();
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        // A node that is still joining starts and stops the daemons itself.
        let is_faulty = last_cluster::read(&system.root).is_some() && is_present(system);
        if !is_faulty {
            was_faulty = false;
            errors = RepeatedError::default();
            continue;
        }
        // Wait for a second check: this one may have fallen into somebody's restart.
        if !was_faulty {
            log::debug!("{name} has {symptom}, and is restarted if the next check finds that, too");
            was_faulty = true;
            continue;
        }

        errors.observe(&restart_and_notify(system, fault));
        std::thread::sleep(PAUSE_AFTER_ATTEMPT);
    }
}

/// The expensive tests come last.
fn has_corosync_died(system: &System) -> bool {
    let root = &system.root;
    let has_exited = !liveness::is_writable(root) && daemon::has_exited(root);
    if !has_exited {
        return false;
    }

    // This question repeats for as long as an administrator keeps corosync stopped.
    let runner = cias_platform::programs::quiet_runner();
    let was_stopped = cluster::of(root)
        .driver
        .was_stopped_cleanly(&System::new(root.clone(), &runner));
    matches!(was_stopped, Ok(false))
}

fn restart_and_notify(system: &System, fault: StackFault) -> Result<()> {
    let root = &system.root;
    // Loaded for each attempt, because this thread starts before the agent has a valid site file.
    let site = installed::load(root)?;
    corosync_restart::restart(system, &site, fault)?;

    let name = fault.daemon(root);
    let subject = format!("{name} had {}, and was started again", fault.symptom());
    log::info!("agent: {subject}");

    let (service, log_file) = match fault {
        StackFault::CorosyncEnded => (name, cluster::of(root).log_file),
        StackFault::PmxcfsEnded | StackFault::PmxcfsStuck | StackFault::RestartInterrupted => {
            (stack::PMXCFS_SERVICE, None)
        }
    };
    let system_log = init::log_advice(root, service);
    let advice = match log_file {
        Some(own_log) => format!("{own_log} and {system_log} on that node show why"),
        None => format!("{system_log} on that node shows why"),
    };
    let details = [format!(
        "to keep {name} stopped until the next boot: `touch {}`",
        daemon::KEEP_STOPPED_MARKER
    )];
    let event = Event::report(
        EventKind::Findings,
        &site,
        &cias_notify::local_node(root),
        &subject,
        &advice,
        &details,
    );
    cias_notify::send_event_rate_limited(system, &site, event);
    Ok(())
}

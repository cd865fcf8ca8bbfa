//! Restarts a cman that has ended. Nothing in Proxmox VE does, and without cman `/etc/pve` is frozen.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use super::cman_restart;
use crate::cluster::{cman, last_cluster, members};
use crate::host::log::Log;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::notify::event::Kind;
use crate::notify::{self, Event};
use crate::site::installed;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(10);

/// The additional pause after a try, because each one asks all nodes.
const PAUSE_AFTER_TRY: Duration = Duration::from_secs(20);

/// Starts the thread, which ends with the process.
pub fn start(root: &Sysroot, log: &Arc<Log>) {
    let root = root.clone();
    let log = log.clone();
    std::thread::spawn(move || {
        let host = Host::new(|line| log.note(line));
        watch(&System {
            root,
            runner: &host,
            log: &log,
        });
    });
}

fn watch(system: &System) {
    let mut was_dead = false;
    let mut last_warning = None;
    loop {
        std::thread::sleep(INTERVAL);
        if !is_dead_on_a_member(&system.root) {
            was_dead = false;
            last_warning = None;
            continue;
        }
        // One check may fall into somebody's `service cman restart`.
        if !was_dead {
            was_dead = true;
            continue;
        }

        if let Err(error) = restart_and_notify(system) {
            let warning = format!("warning: {error:#}");
            if last_warning.as_ref() != Some(&warning) {
                system.log.note(&warning);
            }
            last_warning = Some(warning);
        }
        std::thread::sleep(PAUSE_AFTER_TRY);
    }
}

/// A node that is still joining starts and stops cman itself. The processes are searched last, as that costs most.
fn is_dead_on_a_member(root: &Sysroot) -> bool {
    last_cluster::read(root).is_some() && !members::is_writable(root) && cman::has_ended(root)
}

fn restart_and_notify(system: &System) -> Result<()> {
    cman_restart::restart(system)?;

    let subject = "cman had ended, and was started again";
    system.log.say(&format!("agent: {subject}"));

    let site = installed::load(&system.root)?;
    let advice = "/var/log/cluster/corosync.log and /var/log/syslog on that node tell why it ended";
    let details = [format!(
        "to keep cman stopped until the next boot: `touch {}`",
        cman::KEEP_STOPPED
    )];
    let event = Event::report(
        Kind::Findings,
        &site,
        &notify::here(&system.root),
        subject,
        advice,
        &details,
    );
    notify::tell_once(system, &site, event);
    Ok(())
}

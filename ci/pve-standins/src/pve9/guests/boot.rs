//! Stand-ins for what pve-guests.service does when it starts and stops. Read in the source.

use std::time::Duration;

use anyhow::Result;

use super::{all_local, noun, shut_down_or_stop, start, vzdump};
use crate::db::vm::GuestKind;
use crate::etc_pve;
use crate::guests::Guest;
use crate::guests::startall::startup_number;
use crate::host::Host;
use crate::pve9::{ha, nodes};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(3);

/// This node's guests, in the order in which they start. Those of HA are left to it.
fn boot_sequence(host: &Host) -> Vec<Guest> {
    let mut guests = all_local(host);
    guests.retain(|guest| !ha::is_managed(host, guest.id));
    guests.sort_by_key(|guest| {
        startup_number(guest, "order=")
            .or_else(|| startup_number(guest, ""))
            .unwrap_or(u64::MAX)
    });
    guests
}

/// Waits for quorum for ever, removes the locks of interrupted backups, and starts the guests.
pub fn start_all(host: &Host) -> Result<()> {
    if !etc_pve::is_quorate(host) {
        println!("waiting for quorum ...");
        while !etc_pve::is_quorate(host) {
            std::thread::sleep(Duration::from_secs(1));
        }
        println!("got quorum");
    }

    if !vzdump::is_running(host) {
        for guest in all_local(host) {
            if guest.value("lock:") == "backup" {
                guest.set_lock(None)?;
            }
        }
    }

    for guest in boot_sequence(host) {
        let is_template = guest.value("template:") == "1";
        if guest.value("onboot:") != "1" || is_template || guest.pid(host).is_some() {
            continue;
        }
        nodes::require_quorum(host)?;
        let subject = format!("{} {}", noun(guest.kind), guest.id);
        eprintln!("Starting {subject}");
        if let Err(error) = start(host, &guest) {
            eprintln!("Starting {subject} failed: {error:#}");
        }

        let default_delay = if guest.kind == GuestKind::Qemu { 3 } else { 0 };
        let delay = startup_number(&guest, "up=").unwrap_or(default_delay);
        std::thread::sleep(Duration::from_secs(delay));
    }
    Ok(())
}

pub fn stop_all(host: &Host) {
    for guest in boot_sequence(host).iter().rev() {
        if guest.pid(host).is_none() {
            continue;
        }
        let subject = format!("{} {}", noun(guest.kind), guest.id);
        eprintln!("Stopping {subject} (timeout = 180 seconds)");
        if let Err(error) = shut_down_or_stop(host, guest, SHUTDOWN_TIMEOUT) {
            eprintln!("Stopping {subject} failed: {error:#}");
        }
    }
    println!("all VMs and CTs stopped");
}

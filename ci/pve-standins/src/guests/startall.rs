//! A stand-in for `pvesh create /nodes/localhost/startall`, which the service pve-manager calls: it
//! starts the guests that are to start at boot, or none if quorum takes longer than ten seconds.
//! The service reports success either way.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::{Guest, local_guests};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::etc_pve::{NO_QUORUM_MESSAGE, is_quorate};
use crate::host::Host;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Seconds to wait after the start of a virtual machine.
const DEFAULT_DELAY_SECONDS: u64 = 3;

/// A guest that is set to start at boot.
struct BootEntry {
    guest: Guest,
    order: u64,
    delay_seconds: u64,
}

pub fn run(args: &Args) -> Result<u8> {
    args.require_empty()?;
    let host = Host::new();
    let started = Instant::now();
    while !is_quorate(&host) {
        if started.elapsed() >= QUORUM_TIMEOUT {
            bail!(NO_QUORUM_MESSAGE);
        }
        std::thread::sleep(Duration::from_millis(200));
    }

    for entry in boot_sequence(&host) {
        if entry.guest.pid(&host).is_some() {
            continue;
        }

        let id = entry.guest.id;
        eprintln!("Starting {id}");
        match entry.guest.start(&host) {
            Ok(()) => std::thread::sleep(Duration::from_secs(entry.delay_seconds)),
            Err(error) => eprintln!("Starting {id} failed: {error:#}"),
        }
    }
    Ok(0)
}

/// The guests to start, sorted by their configured order and then by VMID.
fn boot_sequence(host: &Host) -> Vec<BootEntry> {
    let mut entries = Vec::new();
    for guest in local_guests(host, GuestKind::Qemu) {
        if guest.value("onboot:") != "1" {
            continue;
        }
        let order = startup_number(&guest, "order=")
            .or_else(|| startup_number(&guest, ""))
            .unwrap_or(u64::MAX);
        let delay_seconds = startup_number(&guest, "up=").unwrap_or(DEFAULT_DELAY_SECONDS);
        entries.push(BootEntry {
            guest,
            order,
            delay_seconds,
        });
    }

    for guest in local_guests(host, GuestKind::OpenVz) {
        if guest.value("ONBOOT=") != "yes" {
            continue;
        }
        let order = guest.value("BOOTORDER=").parse().unwrap_or(u64::MAX);
        entries.push(BootEntry {
            guest,
            order,
            delay_seconds: 0,
        });
    }

    entries.sort_by_key(|entry| (entry.order, entry.guest.id));
    entries
}

/// The number after `prefix` in a setting such as `startup: order=1,up=30`.
pub fn startup_number(guest: &Guest, prefix: &str) -> Option<u64> {
    guest
        .value("startup:")
        .split(',')
        .find_map(|part| part.strip_prefix(prefix)?.parse().ok())
}

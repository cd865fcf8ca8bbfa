//! A stand-in for `pvesh create /nodes/localhost/startall`, which the service pve-manager calls: it starts
//! the guests that are to start at boot, or none if quorum takes longer than ten seconds. The service reports
//! success either way.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::all;
use crate::args::Args;
use crate::db::vm::Kind;
use crate::etc_pve::{NO_QUORUM, is_quorate};
use crate::host::Host;

/// How long quorum is waited for.
const QUORUM: Duration = Duration::from_secs(10);

/// Seconds to wait after the start of a virtual machine.
const PAUSE: u64 = 3;

/// Runs it.
pub fn run(args: &Args) -> Result<u8> {
    args.end()?;
    let host = Host::new();
    let begun = Instant::now();
    while !is_quorate(&host) {
        if begun.elapsed() >= QUORUM {
            bail!(NO_QUORUM);
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    let mut due = Vec::new();
    for guest in all(&host, Kind::Qemu)
        .into_iter()
        .filter(|guest| guest.value("onboot:") == "1")
    {
        let number = |key: &str| -> Option<u64> {
            guest
                .value("startup:")
                .split(',')
                .find_map(|word| word.strip_prefix(key)?.parse().ok())
        };
        let order = number("order=").or_else(|| number("")).unwrap_or(u64::MAX);
        due.push((order, guest.id, number("up=").unwrap_or(PAUSE), guest));
    }
    for guest in all(&host, Kind::OpenVz)
        .into_iter()
        .filter(|guest| guest.value("ONBOOT=") == "yes")
    {
        due.push((
            guest.value("BOOTORDER=").parse().unwrap_or(u64::MAX),
            guest.id,
            0,
            guest,
        ));
    }
    due.sort_by_key(|(order, id, ..)| (*order, *id));
    for (_, id, pause, guest) in due
        .into_iter()
        .filter(|(.., guest)| guest.pid(&host).is_none())
    {
        eprintln!("Starting {id}");
        match guest.start(&host) {
            Ok(()) => std::thread::sleep(Duration::from_secs(pause)),
            Err(error) => eprintln!("Starting {id} failed: {error:#}"),
        }
    }
    Ok(0)
}

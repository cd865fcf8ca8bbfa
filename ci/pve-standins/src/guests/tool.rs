//! A stand-in for `qm` and `pvectl`, which only know this node's guests.

use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::{Guest, all, find, find_on, migrate};
use crate::args::Args;
use crate::db::vm::Kind;
use crate::etc_pve;
use crate::host::Host;

/// Runs one command.
pub fn run(mut args: Args, kind: Kind) -> Result<u8> {
    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }
    let host = Host::new();
    etc_pve::warn_unless_mounted(&host);
    let command = args.next().unwrap_or_default();
    if command == "list" {
        args.end()?;
        list(&host, kind);
        return Ok(0);
    }
    let Some(id) = args.next() else {
        bail!("400 not enough arguments")
    };
    let target = if command == "migrate" {
        args.next().unwrap_or_default()
    } else {
        String::new()
    };
    let [timeout, force] = ["-timeout", "-forceStop"].map(|option| {
        (command == "shutdown")
            .then(|| args.value(option))
            .flatten()
    });
    let onboot = (command == "set").then(|| args.value("-onboot")).flatten();
    let is_online = command == "migrate" && args.value("-online").is_some();
    let source = (command == "start")
        .then(|| args.value("--migratedfrom"))
        .flatten();
    if source.is_some() || command == "resume" {
        args.flag("--skiplock");
    }
    args.end()?;

    let guest = || find(&host, kind, &id);
    match (command.as_str(), kind) {
        ("start", _) => match source {
            Some(node) => find_on(&host, &node, kind, &id)?.launch(&host, true)?,
            None => guest()?.start(&host)?,
        },
        ("resume", Kind::Qemu) => guest()?.resume(&host)?,
        ("stop", _) => guest()?.stop(&host)?,
        ("shutdown", _) => {
            let guest = guest()?;
            let limit = timeout.map_or(Ok(60), |seconds| seconds.parse())?;
            guest.require_unlocked()?;
            guest
                .shut_down(&host, Duration::from_secs(limit))
                .or_else(|error| force.map(drop).ok_or(error))?;
            guest.stop(&host)?;
        }
        ("set", Kind::Qemu) => {
            let guest = guest()?;
            let onboot = onboot.context("no options specified")?;
            guest.require_unlocked()?;
            println!("update VM {id}: -onboot {onboot}");
            if guest.value("onboot:") != onboot {
                guest.set("onboot", Some(&onboot))?;
            }
        }
        ("migrate", _) => migrate::run(&host, kind, &id, &target, is_online)?,
        ("status", Kind::Qemu) => println!("status: {}", status(&host, &guest()?)),
        ("unlock", Kind::Qemu) => guest()?.set_lock(None)?,
        _ => bail!("ERROR: unknown command '{command}'"),
    }
    Ok(0)
}

fn status(host: &Host, guest: &Guest) -> &'static str {
    if guest.pid(host).is_some() {
        "running"
    } else {
        "stopped"
    }
}

/// Prints the guests; without any, not even the head of the table.
fn list(host: &Host, kind: Kind) {
    let guests = all(host, kind);
    if guests.is_empty() {
        return;
    }
    match kind {
        Kind::Qemu => println!(
            "{:>10} {:<20} {:<10} {:<10} {:>12} {:<10}",
            "VMID", "NAME", "STATUS", "MEM(MB)", "BOOTDISK(GB)", "PID"
        ),
        Kind::OpenVz => {
            println!(
                "{:>10} {:<20} {:<10} {:<10} {:<12}",
                "VMID", "NAME", "STATUS", "MEM(MB)", "DISK(GB)"
            );
        }
    }
    for guest in guests {
        let id = guest.id;
        let status = status(host, &guest);
        match kind {
            Kind::Qemu => {
                let name = match guest.value("name:") {
                    "" => format!("VM {id}"),
                    name => name.to_owned(),
                };
                let memory = guest.value("memory:");
                let pid = guest.pid(host).unwrap_or_default();
                let config = guest.config();
                let boot_disk = config
                    .drives()
                    .find(|drive| drive.key == guest.value("bootdisk:"));
                let size = boot_disk
                    .and_then(|drive| drive.gibibytes())
                    .unwrap_or_default();
                println!("{id:>10} {name:<20} {status:<10} {memory:<10} {size:>12.2} {pid:<10}");
            }
            Kind::OpenVz => {
                println!(
                    "{id:>10} {:<20} {status:<10} {:<10} {:<12}",
                    guest.value("HOSTNAME="),
                    512,
                    "4.00"
                );
            }
        }
    }
}

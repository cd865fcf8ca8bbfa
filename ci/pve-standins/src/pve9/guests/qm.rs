//! A stand-in for `qm` of Proxmox VE 9. From transcript 03: `create`, `list` and an offline
//! `migrate`. The other commands were read in the source.

use anyhow::{Result, bail};

use super::{cloud_image, find, launch, memory, name, run_common, settings, state, vmid};
use crate::args::Args;
use crate::db::vm::GuestKind::Qemu;
use crate::guests::{Guest, find_guest_on, local_guests};
use crate::host::Host;
use crate::pve9::options::Options;

const SETTINGS: &str = "agent args balloon bios boot bootdisk cores cpu efidisk# hostpci# ide# \
    ipconfig# sshkeys kvm? lock machine memory name net# onboot? ostype protection? sata# scsi# scsihw serial# \
    sockets startup tablet? tags template? tpmstate# usb# vga virtio# virtiofs#";

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    let command = args.take_first().unwrap_or_default();
    let (usage, known) = match command.as_str() {
        "list" => ("qm list [OPTIONS]", String::new()),
        "create" => ("qm create <vmid> [OPTIONS]", format!("{SETTINGS} start?")),
        "set" => (
            "qm set <vmid> [OPTIONS]",
            format!("{SETTINGS} delete skiplock?"),
        ),
        "clone" => ("qm clone <vmid> <newid> [OPTIONS]", "full? name".into()),
        "status" => ("qm status <vmid> [OPTIONS]", String::new()),
        "config" => ("qm config <vmid> [OPTIONS]", String::new()),
        "unlock" => ("qm unlock <vmid>", String::new()),
        "destroy" => ("qm destroy <vmid> [OPTIONS]", String::new()),
        "resume" => ("qm resume <vmid> [OPTIONS]", "skiplock?".into()),
        "start" => ("qm start <vmid> [OPTIONS]", "migratedfrom timeout".into()),
        "stop" => ("qm stop <vmid> [OPTIONS]", "skiplock? timeout".into()),
        "shutdown" => (
            "qm shutdown <vmid> [OPTIONS]",
            "forceStop? skiplock? timeout".into(),
        ),
        "migrate" => (
            "qm migrate <vmid> <target> [OPTIONS]",
            "online? with-local-disks?".into(),
        ),
        _ => bail!("ERROR: unknown command 'qm {command}'"),
    };
    let mut options = Options::parse(usage, &known, &args.remaining)?;
    cloud_image::read_keys(&mut options)?;

    match (command.as_str(), options.get("migratedfrom")) {
        ("list", _) => print_list(host),
        ("create", _) => settings::create(host, Qemu, &options)?,
        ("clone", _) => cloud_image::clone(host, &options)?,
        ("set", _) => settings::set(host, Qemu, &options)?,
        ("resume", _) => find(host, Qemu, vmid(&options)?)?.resume(host)?,
        ("start", Some(node)) => {
            let guest = find_guest_on(host, node, Qemu, options.text("vmid"))?;
            launch(host, &guest, true)?;
        }
        _ => run_common(host, Qemu, &command, &options)?,
    }
    Ok(0)
}

/// The size of the first disk in the boot order, in GiB.
fn boot_disk_size(guest: &Guest) -> Option<f64> {
    let config = guest.config();
    let order = guest.value("boot:").trim_start_matches("order=");
    let mut keys = order.split(';').chain([guest.value("bootdisk:")]);
    keys.find_map(|key| {
        let mut drives = config.drives();
        drives.find(|drive| drive.key == key && !drive.is_cdrom())
    })?
    .size_in_gib()
}

/// Without guests even the header is left out.
fn print_list(host: &Host) {
    let guests = local_guests(host, Qemu);
    if !guests.is_empty() {
        println!(
            "{:>10} {:<20} {:<10} {:<10} {:>12} {:<10}",
            "VMID", "NAME", "STATUS", "MEM(MB)", "BOOTDISK(GB)", "PID"
        );
    }
    for guest in &guests {
        println!(
            "{:>10} {:<20} {:<10} {:<10} {:>12.2} {:<10}",
            guest.id,
            name(guest),
            state(host, guest),
            memory(guest),
            boot_disk_size(guest).unwrap_or_default(),
            guest.pid(host).unwrap_or_default()
        );
    }
}

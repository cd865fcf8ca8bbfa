//! A server with its system on one ZFS disk, and the pool of docs/examples/hooks on two others.

use std::fs;

use anyhow::{Result, ensure};
use toml_edit::{DocumentMut, value};

use super::server::{Step, ZfsServer, disk_path};
use crate::backends::qemu::hardware::BootMedia;
use crate::backends::qemu::modern_board::Firmware;
use crate::context::Lab;
use crate::harness::install_run::BOOT_TIMEOUT;
use crate::scenarios::pve9_install::{self, MENU_SHOWN, NODE_NAME};
use crate::site::SYSTEM_DISK_SERIAL;

const EXAMPLES: &str = "docs/examples/hooks";

const POOL_DISKS: [&str; 2] = ["TANK1", "TANK2"];
const DISKS: &[&str] = &[POOL_DISKS[0], SYSTEM_DISK_SERIAL, POOL_DISKS[1]];

/// Ctrl-N and Enter, which start the second entry of GRUB's menu.
const INSTALL_AGAIN: &str = "\x0e\r";

const STEPS: &[Step] = &[
    ("installed", install),
    ("the hook's pool is monitored", |server| {
        server.boot_with(DISKS, check_pool)
    }),
    ("installed again beside the pool", install_again),
];

pub(super) fn run(lab: &Lab, name: &str) -> Result<()> {
    let hooks = lab.directory.join(name).join("hooks");
    fs::create_dir_all(&hooks)?;
    fs::copy(format!("{EXAMPLES}/zfs-pool.sh"), hooks.join("zfs-pool.sh"))?;
    let rows = POOL_DISKS.map(|serial| format!("{NODE_NAME} {}\n", disk_path(serial)));
    fs::write(hooks.join("disks"), rows.concat())?;
    let example: DocumentMut = fs::read_to_string(format!("{EXAMPLES}/zfs-pool.toml"))?.parse()?;

    let server = ZfsServer::prepare(lab, name, Firmware::Bios, |site| {
        site["install"]["filesystem"] = value("zfs");
        site["disks"]["enable"] = value(false);
        site["moosefs"]["enable"] = value(false);
        site["hook"] = example["hook"].clone();
    })?;
    server.take_steps(STEPS)
}

fn install(server: &mut ZfsServer) -> Result<()> {
    server.insert(DISKS)?;
    pve9_install::install(&server.run)
}

fn check_pool(server: &ZfsServer) -> Result<()> {
    let node = server.run.node();
    server.wait_for("cias hook list | grep 'hook zfs-pool on .* is done'")?;
    node.assert_output("findmnt -no SOURCE /", "rpool/ROOT/pve-1")?;
    node.assert_output_contains("zpool status tank", "mirror-0")?;
    node.run("pvesm status | grep '^tank .* active'")?;
    server.wait_for_findings(&[])?;

    // One half of the mirror rots. ZFS fills each 512 MiB behind its labels from the start.
    node.run("dd if=/dev/urandom of=/tank/kept bs=1M count=8 && zpool sync tank")?;
    let garbage = vec![0xa5; 1 << 20];
    for mib in (5..9000).step_by(512) {
        server
            .run
            .write_to_disk(POOL_DISKS[0], mib << 20, &garbage)?;
    }
    node.run("zpool scrub -w tank")?;
    node.run("zfs create -o refreservation=8800M tank/large")?;
    // An update has made a new initrd, which has not reached the ESP.
    node.run("truncate --size +512 /boot/initrd.img-*")?;
    server.wait_for_findings(&["tank has had errors", "% full", "lacks the current"])?;

    node.run("zpool clear tank && zfs destroy tank/large && proxmox-boot-tool refresh")?;
    node.run(&format!("zpool offline tank {}", disk_path(POOL_DISKS[1])))?;
    server.wait_for_findings(&["tank is degraded"])
}

fn install_again(server: &mut ZfsServer) -> Result<()> {
    server.insert(DISKS)?;
    let before = POOL_DISKS.map(|serial| server.fingerprint(serial));

    let mut guest = server
        .run
        .boot_media(BootMedia::UsbDrive(&server.run.iso))?;
    guest.wait_for(MENU_SHOWN, BOOT_TIMEOUT)?;
    guest.send(INSTALL_AGAIN)?;
    pve9_install::wait_for_installer(&mut guest, "cias: installation done")?;
    guest.wait_for_exit(BOOT_TIMEOUT)?;

    for (serial, before) in POOL_DISKS.into_iter().zip(before) {
        ensure!(
            server.fingerprint(serial)? == before?,
            "the installer wrote to {serial}"
        );
    }
    Ok(())
}

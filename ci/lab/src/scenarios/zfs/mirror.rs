//! A server on a mirror loses its power and each of its system disks. The install media stay in it
//! throughout, first in the boot order.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use toml_edit::value;

use super::server::{Step, ZfsServer, disk_path};
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::hardware::BootMedia;
use crate::backends::qemu::modern_board::Firmware;
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::context::Lab;
use crate::harness::install_run::BOOT_TIMEOUT;
use crate::harness::workstation::{path_arg, run_script};
use crate::rack::Guide;
use crate::scenarios::pve9_install::{self, NO_SYSTEM_FOUND};
use crate::scenarios::pxe::{self, DhcpServer, PxeServer};

const FIRST: &str = "SYSTEM-A";
const SECOND: &str = "SYSTEM-B";
const NEW: &str = "SYSTEM-C";
const DATA: &str = "DATA";

const STEPS: &[Step] = &[
    ("installed", install),
    ("first boot finished", first_boot),
    ("booted from the second disk alone", second_alone),
    (
        "booted from the first disk alone, and replaced the second",
        replace_second,
    ),
    ("booted from the new disk alone", new_alone),
    ("not installed again without a marker", without_marker),
    ("not installed again with PXE first", with_pxe_first),
];

pub(super) fn run(lab: &Lab, name: &str, firmware: Firmware) -> Result<()> {
    let server = ZfsServer::prepare(lab, name, firmware, |site| {
        let install = &mut site["install"];
        install["filesystem"] = value("zfs-mirror");
        install["disk"]["serial"] = value(FIRST);
        install["disk"]["second_serial"] = value(SECOND);
        install["zfs"]["ashift"] = value(13);
        // An emulated server compresses slowly.
        install["zfs"]["compress"] = value("off");
        install["zfs"]["arc_max_mib"] = value(512);
        // Even then, the replacement must not become a data disk.
        site["disks"]["first_setup_only"] = value(false);
    })?;
    server.take_steps(STEPS)
}

fn install(server: &mut ZfsServer) -> Result<()> {
    server.insert(&[DATA, FIRST, SECOND])?;
    let log = server.run.directory.join("watch.log");
    let [program, prefix @ ..] = server.run.net.command_prefix();
    let mut watch = Command::new(program)
        .args(prefix)
        .arg(&server.lab.programs.builder)
        .arg("watch")
        .arg(&server.run.site.file)
        .stdout(File::create(&log)?)
        .spawn()
        .context("starting `cias-builder watch`")?;
    let installed = pve9_install::install(&server.run);
    watch.kill()?;
    watch.wait()?;
    installed?;

    let shown = fs::read_to_string(log)?;
    ensure!(
        shown
            .lines()
            .any(|line| line.matches("/dev/nvme").count() == 2),
        "`watch` has not named both system disks:\n{shown}"
    );
    Ok(())
}

fn first_boot(server: &mut ZfsServer) -> Result<()> {
    server.boot_with(&[DATA, FIRST, SECOND], |server| {
        let node = server.run.node();
        for (command, wanted) in [
            ("findmnt -no SOURCE /", "rpool/ROOT/pve-1"),
            ("zpool list -H -o health,ashift rpool", "ONLINE\t13"),
            ("zfs list -H -o compression,sync /", "off\tstandard"),
            ("cat /sys/module/zfs/parameters/zfs_arc_max", "536870912"),
            ("pvesm status | grep -c '^local-zfs .* active'", "1"),
            ("zfs get -H -o source reservation /", "local"),
            ("systemctl --failed --no-legend", ""),
        ] {
            node.assert_output(command, wanted)?;
        }
        check_disks(server, 2)?;
        server.wait_for_findings(&[])?;

        // The power is cut right after these flushes.
        server.wait_for(
            "mountpoint /mnt/mfs && dd if=/dev/urandom of=/mnt/mfs/kept bs=1M count=1 conv=fsync && \
             md5sum /mnt/mfs/kept /etc/corosync/authkey | dd of=/root/kept.md5 conv=fsync",
        )
    })
}

/// The node has so many system disks, and one data disk.
fn check_disks(server: &ZfsServer, system_disks: usize) -> Result<()> {
    let list = server.run.node().run("cias disk list")?;
    let rows = list.lines().filter(|row| row.starts_with("/dev/nvme"));
    let count = |role| rows.clone().filter(|row| row.contains(role)).count();
    ensure!(
        (count("  system"), count("  data")) == (system_disks, 1),
        "wanted {system_disks} system disks and one data disk in\n{list}"
    );
    Ok(())
}

fn check_lone_half(server: &ZfsServer) -> Result<()> {
    // The installation and the cluster are those of the first boot, and shared storage has its file.
    server.wait_for("md5sum --check /root/kept.md5")?;
    server.wait_for_findings(&["rpool is degraded"])?;
    check_disks(server, 1)
}

/// This step and the next one both begin with the disks as the first power cut has left them.
fn second_alone(server: &mut ZfsServer) -> Result<()> {
    server.copy_state(".", "whole")?;
    server.boot_with(&[DATA, SECOND], check_lone_half)?;
    server.copy_state("whole", ".")
}

fn replace_second(server: &mut ZfsServer) -> Result<()> {
    server.insert(&[NEW])?;
    let blank = server.fingerprint(NEW)?;
    server.boot_with(&[DATA, FIRST, NEW], |server| {
        check_lone_half(server)?;
        ensure!(
            server.fingerprint(NEW)? == blank,
            "the node wrote to the new disk"
        );

        follow_guide(server)?;
        server.wait_for_findings(&[])?;
        check_disks(server, 2)
    })
}

fn follow_guide(server: &ZfsServer) -> Result<()> {
    let node = server.run.node();
    let failed = node.run("zpool status rpool | awk '/UNAVAIL|FAULTED/ { print $1 }'")?;
    let variables = format!(
        "FAILED={failed} GOOD={} NEW={}",
        disk_path(FIRST),
        disk_path(NEW)
    );

    let mut guide = Guide::open("replace-a-system-disk")?;
    for part in [
        "zpool status",
        "zpool replace",
        "proxmox-boot-tool init",
        "cias doctor",
    ] {
        // The doctor may report that this site has no mail relay.
        let step = guide
            .step(part)?
            .replacing("cias doctor", "cias doctor || [ $? = 1 ]");
        eprintln!(
            "{}",
            node.run(&format!("{variables} {} 2>&1", step.command()))?
        );
    }
    guide.finish()
}

fn new_alone(server: &mut ZfsServer) -> Result<()> {
    server.boot_with(&[DATA, NEW], check_lone_half)
}

/// Proxmox's own way of replacing a disk leaves an ESP without the marker. Here that disk is all
/// that is left of the mirror, and a blank one makes it a pair that fits the site's rule.
fn without_marker(server: &mut ZfsServer) -> Result<()> {
    server.copy_state(".", "whole")?;
    let script =
        r#"cd "$1"; mv "$2.raw" "$3.raw"; rm "$4.raw"; mdel -i "$3.raw@@1M" '::cias-installed-*'"#;
    run_script(
        script,
        &[&path_arg(&server.run.directory), NEW, SECOND, FIRST],
    )?;
    let disks = [DATA, FIRST, SECOND];
    server.insert(&disks)?;
    let fingerprints = || {
        disks
            .iter()
            .map(|serial| server.fingerprint(serial))
            .collect::<Result<Vec<_>>>()
    };
    let before = fingerprints()?;

    let mut guest = pve9_install::start_default_entry(&server.run)?;
    guest.wait_for(NO_SYSTEM_FOUND, BOOT_TIMEOUT)?;
    if server.firmware == Firmware::Bios {
        guest.wait_for("a BIOS cannot be told", BOOT_TIMEOUT)?;
    } else {
        pve9_install::wait_for_installer(&mut guest, "cias: starting the installed system")?;
        guest.wait_for_exit(BOOT_TIMEOUT)?;
    }
    eprintln!("lab: {}", guest.console_tail());
    drop(guest);
    ensure!(fingerprints()? == before, "the installer wrote to a disk");

    // Only UEFI can be told what to boot next. Under BIOS, a person removes the media.
    server.run.machine.slow_motion = Some(SlowMotion::for_zfs_root());
    let mut guest = if server.firmware == Firmware::Bios {
        server.run.machine.disks[1].is_bootable = false;
        server.run.start()?
    } else {
        server
            .run
            .boot_media(BootMedia::UsbDrive(&server.run.iso))?
    };
    pve9_install::wait_for_installed_system(&mut guest)?;
    let image = path_arg(server.run.disk_image(SECOND)?);
    guest.wait_until("marker on the ESP", BOOT_TIMEOUT, |_| {
        let names = run_script(r#"mdir -b -i "$1@@1M""#, &[&image])?;
        Ok(names.contains("cias-installed-").then_some(()))
    })?;
    drop(guest);
    server.copy_state("whole", ".")
}

fn with_pxe_first(server: &mut ZfsServer) -> Result<()> {
    server.insert(&[DATA, NEW])?;
    let directory = pxe::make_netboot_directory(&server.lab, &mut server.run)?;
    let run = &server.run;
    let _dhcp = DhcpServer::start(&run.net, &run.directory)?;
    let allowed = ["--allow", &run.machine.nics[0]];
    let serve = PxeServer::start(&server.lab, run, &directory, &allowed)?;

    let consoles = run.directory.join("pxe");
    let mut guest = QemuGuest::start(&run.net, &run.machine, BootSource::Network, &consoles)?;
    pve9_install::wait_for_installed_system(&mut guest)?;

    // The firmware would also start the disk after a failed network boot. Under BIOS, the boot
    // check has no serial console, but reports to the server.
    let events = serve.stop()?;
    let has_found_system = if server.firmware == Firmware::Bios {
        events.iter().any(|it| it["event"] == "installed")
    } else {
        guest.console().contains(") carries ")
    };
    ensure!(
        has_found_system,
        "the boot check has not reported an installed system: {events:?}"
    );
    Ok(())
}

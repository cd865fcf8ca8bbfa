//! One server of today, from the ISO of Proxmox VE 9 to a cluster of one. The install media stay in
//! it throughout, first in the boot order.

use anyhow::{Context, Result, ensure};
use toml_edit::{DocumentMut, value};

use super::tagged_lan::{self, UNTAGGED_ADDRESS};
use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::hardware::BootMedia;
use crate::backends::qemu::modern_board::{Firmware, ModernBoard};
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun};
use crate::harness::ssh_node::SshNode;
use crate::phases::PhaseTimes;
use crate::pve9::backports;
use crate::site::{FOUNDER_SERIAL, SYSTEM_DISK_SERIAL};

pub(super) const SECURE_BOOT: Scenario = Scenario {
    name: "pve9-install",
    description: "Proxmox VE 9: installed under Secure Boot onto NVMe with 4096-byte sectors; the USB drive stays in, and erases nothing",
    image: ImageVariant::Pve9,
    run: under_secure_boot,
};

pub(super) const BIOS: Scenario = Scenario {
    name: "pve9-install-bios",
    description: "Proxmox VE 9: the same under BIOS, with 512-byte sectors, a thin pool, and a tagged LAN with jumbo frames",
    image: ImageVariant::Pve9,
    run: under_bios,
};

pub(super) const NEW_KERNEL: Scenario = Scenario {
    name: "pve9-new-kernel",
    description: "Proxmox VE 9: installed and set up on the newest kernel of Debian's backports; its bond moves to the faster NIC",
    image: ImageVariant::Pve9,
    run: on_newest_kernel,
};

/// The end of the help below GRUB's menu.
pub(super) const MENU_SHOWN: &str = "Press enter to boot";

/// What the boot check prints.
pub(super) const NO_SYSTEM_FOUND: &str = "cias: no disk carries an installed system";
pub(super) const SYSTEM_FOUND: &str = ") carries an installed system";

/// What the ISO's initrd prints first.
const INSTALLER_STARTED: &str = "Welcome to the Proxmox VE";

pub(super) const NODE_NAME: &str = "pve-rack-a-0-1";

fn under_secure_boot(lab: &Lab) -> Result<()> {
    let mut run = prepare(lab, SECURE_BOOT.name, Firmware::SecureBoot, 4096, |site| {
        site["network"]["vlan_aware"] = toml_edit::value(true);
    })?;
    let foreign = asserts::fingerprint(run.disk_image("FOREIGN")?)?;
    let mut phases = PhaseTimes::begin();
    install(&run)?;
    phases.note("installed");

    run.machine.slow_motion = Some(SlowMotion::for_this_host());
    let mut guest = boot_through_boot_check(&run)?;
    asserts::wait_until_done(&run, &mut guest)?;
    phases.note("cluster created");
    let node = run.node();
    check_node(node, "bond0")?;
    node.assert_output("cat /sys/class/net/vmbr0/bridge/vlan_filtering", "1")?;
    node.assert_output_contains("cias facts | grep ^nic0", "enp0s")?;
    node.assert_output_contains("cat /sys/kernel/security/lockdown", "[integrity]")?;
    node.assert_output(
        "cat /sys/block/nvme?n1/queue/logical_block_size | sort -u",
        "4096",
    )?;
    let system = identify_system(node)?;
    asserts::password_login(&mut guest)?;
    node.run("sync")?;
    drop(guest);
    phases.note("checked");

    // The firmware starts only the disks of its boot order and of its boot entries. Without both,
    // GRUB no longer sees this one.
    run.machine.modern_board = Some(ModernBoard::new(
        Firmware::SecureBoot,
        4096,
        &run.directory,
    )?);
    for disk in &mut run.machine.disks {
        disk.is_bootable = false;
    }
    let guest = boot_through_installer(&run)?;
    phases.note("started again, from a disk that GRUB does not see");
    let node = run.node();
    ensure!(
        identify_system(node)? == system,
        "the server was installed again"
    );
    check_node(node, "bond0")?;
    drop(guest);

    ensure!(
        asserts::fingerprint(run.disk_image("FOREIGN")?)? == foreign,
        "the disk with foreign data was changed"
    );
    Ok(())
}

fn under_bios(lab: &Lab) -> Result<()> {
    let mut run = prepare(
        lab,
        BIOS.name,
        Firmware::Bios,
        512,
        tagged_lan::use_tagged_lan,
    )?;
    let system_disk = std::fs::File::options()
        .write(true)
        .open(run.disk_image(SYSTEM_DISK_SERIAL)?);
    system_disk
        .and_then(|disk| disk.set_len(24 << 30))
        .context("enlarging the system disk")?;
    install(&run)?;

    run.machine.slow_motion = Some(SlowMotion::for_this_host());
    let mut guest = boot_through_boot_check(&run)?;
    let address = UNTAGGED_ADDRESS;
    tagged_lan::prepare_switch(&run.net, &guest)?;
    tagged_lan::add_untagged_address(&mut guest, address)?;
    let node = SshNode {
        address,
        ..run.node()
    };
    // No router answers in this VLAN, so the founder first listens for a whole election.
    guest.wait_until("status done over ssh", BOOT_TIMEOUT * 2, |_| {
        Ok(node.is_done()?.then_some(()))
    })?;

    check_node(node, "bond0.20")?;
    node.assert_output_contains("lvs --noheadings -o segtype pve/data", "thin-pool")?;
    tagged_lan::assert_lone_node_uses_tagged_lan(&node)
}

fn on_newest_kernel(lab: &Lab) -> Result<()> {
    let lab = Lab {
        base: backports::ensure(&lab.base_options)?,
        ..lab.clone()
    };
    let mut run = prepare(&lab, NEW_KERNEL.name, Firmware::Uefi, 512, |_| ())?;
    install(&run)?;

    run.machine.slow_motion = Some(SlowMotion::for_this_host());
    let mut guest = boot_through_boot_check(&run)?;
    asserts::wait_until_done(&run, &mut guest)?;
    let node = run.node();
    node.assert_output_contains("uname -v", "~bpo")?;
    eprintln!("lab: the kernel is {}", node.run("uname -r")?.trim());
    check_node(node, "bond0")?;
    guest.wait_until("the filter on guests' ports", BOOT_TIMEOUT, |_| {
        node.try_run("nft list table bridge cias | grep 'goto claims'")
    })?;

    // A virtio NIC reports the speed that it is given.
    let read_active = "cat /sys/class/net/bond0/bonding/active_slave";
    let (slow, fast) = match node.run(read_active)?.trim() {
        "nic0" => ("nic0", "nic1"),
        _ => ("nic1", "nic0"),
    };
    for (nic, speed) in [(slow, 1000), (fast, 10_000)] {
        node.run(&format!("ethtool -s {nic} speed {speed} duplex full"))?;
    }
    guest.wait_until("the bond on its faster NIC", BOOT_TIMEOUT, |_| {
        let active = node.try_run(read_active)?.unwrap_or_default();
        Ok((active.trim() == fast).then_some(()))
    })
}

/// A server with a blank data disk, the system disk, and a disk with somebody's data.
pub(super) fn prepare(
    lab: &Lab,
    name: &str,
    firmware: Firmware,
    sector_size: u32,
    change_site: impl FnOnce(&mut DocumentMut),
) -> Result<InstallRun> {
    let mut run = InstallRun::prepare(lab, name, FOUNDER_SERIAL, |site| {
        site["install"]["countdown"] = value(1);
        change_site(site);
    })?;
    use_modern_board(&mut run, firmware, sector_size)?;
    run.machine.disks.retain(|disk| disk.serial != "DATA2");
    run.put_foreign_data()?;
    Ok(run)
}

/// Gives the server enough memory for this installer, and a boot menu on its serial console.
pub(crate) fn use_modern_board(
    run: &mut InstallRun,
    firmware: Firmware,
    sector_size: u32,
) -> Result<()> {
    run.machine.modern_board = Some(ModernBoard::new(firmware, sector_size, &run.directory)?);
    run.machine.memory_mib = 2048;
    run.machine.has_video = false;
    Ok(())
}

/// Boots the USB drive, and starts the menu's default entry without its countdown.
pub(super) fn start_default_entry(run: &InstallRun) -> Result<QemuGuest<'_>> {
    let mut guest = run.boot_media(BootMedia::UsbDrive(&run.iso))?;
    guest.wait_for(MENU_SHOWN, BOOT_TIMEOUT)?;
    guest.send("\r")?;
    Ok(guest)
}

/// Waits for `text` from the installer, and fails as soon as that has given up.
pub(super) fn wait_for_installer(guest: &mut QemuGuest, text: &str) -> Result<()> {
    guest.wait_until(
        &format!("{text:?} on the console"),
        INSTALL_TIMEOUT,
        |guest| {
            let console = guest.console();
            if console.contains(text) {
                return Ok(Some(()));
            }
            let has_stopped = [
                "The installation stopped",
                "Installation aborted",
                "the installation over the network stopped",
            ]
            .iter()
            .any(|line| console.contains(line));
            ensure!(
                !has_stopped,
                "the installer has stopped:\n{}",
                guest.console_tail()
            );
            Ok(None)
        },
    )
}

pub(crate) fn install(run: &InstallRun) -> Result<()> {
    let mut guest = start_default_entry(run)?;
    wait_for_installer(&mut guest, "cias: installation done")?;
    guest.wait_for_exit(BOOT_TIMEOUT)?;
    ensure!(
        guest.console().contains("installer accepts the answers"),
        "the dry run of Proxmox's installer has failed:\n{}",
        guest.console()
    );
    // A failure after ours, such as one of Proxmox's last hook, would have opened a shell instead.
    ensure!(
        guest.console().contains("Installation done, rebooting"),
        "{}",
        guest.console_tail()
    );
    Ok(())
}

/// GRUB finds the installed system, and starts it. Returns at its login prompt.
pub(super) fn boot_through_boot_check(run: &InstallRun) -> Result<QemuGuest<'_>> {
    let mut guest = start_default_entry(run)?;
    ensure!(
        guest.console().contains(SYSTEM_FOUND),
        "{}",
        guest.console_tail()
    );
    wait_for_installed_system(&mut guest)?;
    Ok(guest)
}

/// GRUB starts the installer, which finds the installed system and has the firmware start it.
fn boot_through_installer(run: &InstallRun) -> Result<QemuGuest<'_>> {
    let mut guest = start_default_entry(run)?;
    ensure!(
        guest.console().contains(NO_SYSTEM_FOUND),
        "{}",
        guest.console_tail()
    );
    wait_for_installer(&mut guest, "cias: starting the installed system")?;
    guest.wait_for_exit(BOOT_TIMEOUT)?;
    drop(guest);

    let mut guest = run.boot_media(BootMedia::UsbDrive(&run.iso))?;
    wait_for_installed_system(&mut guest)?;
    asserts::wait_until_done(run, &mut guest)?;
    Ok(guest)
}

/// Waits for the login prompt of the installed system. Asking over ssh before that slows a boot.
pub(super) fn wait_for_installed_system(guest: &mut QemuGuest) -> Result<()> {
    guest.wait_until("login prompt", BOOT_TIMEOUT, |guest| {
        let console = guest.console();
        ensure!(
            !console.contains(INSTALLER_STARTED),
            "the installer started:\n{}",
            guest.console_tail()
        );
        Ok(console.contains("login: ").then_some(()))
    })
}

/// What a new installation, or a new cluster, would change.
fn identify_system(node: SshNode) -> Result<String> {
    node.run("blkid -o value -s UUID /dev/mapper/pve-root; cat /etc/machine-id; md5sum /etc/corosync/authkey")
}

/// Checks a founder whose bridge is on `bridge_port`.
pub(super) fn check_node(node: SshNode, bridge_port: &str) -> Result<()> {
    node.assert_output("hostname", NODE_NAME)?;
    node.assert_output("systemctl --failed --no-legend", "")?;

    node.assert_output("cat /sys/class/net/bond0/bonding/mode", "active-backup 1")?;
    node.assert_output(
        "xargs -n 1 </sys/class/net/bond0/bonding/slaves | sort",
        "nic0\nnic1",
    )?;
    node.assert_output("ls /sys/class/net/vmbr0/brif", bridge_port)?;
    node.assert_output_contains("ip -4 -o addr show vmbr0", "10.254.0.1/8")?;

    node.assert_output("corosync-quorumtool -s | grep -c '^Quorate: *Yes'", "1")?;
    node.assert_output("readlink /etc/pve/local", &format!("nodes/{NODE_NAME}"))?;

    // Each of the three disks has two paths; only the blank one is formatted.
    node.assert_output("grep -lx 1 /sys/block/nvme*/hidden | wc -l", "6")?;
    node.assert_output("grep -c '^/dev/nvme.* /data/.* ext3 ' /proc/mounts", "1")?;

    // The words of the lab's stock menu are copied, and ours are not.
    node.assert_output_contains("cat /proc/cmdline", "mitigations=off")?;
    node.assert_output(
        "grep -rE 'cias|proxmox-start|initrd=' /proc/cmdline /etc/default/grub* /boot/grub/grub.cfg || true",
        "",
    )
}

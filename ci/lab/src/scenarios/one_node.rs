//! One server, from the image to a provisioned node.

use anyhow::{Result, ensure};
use toml_edit::value;

use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun};
use crate::site::{FOUNDER_SERIAL, SYSTEM_DISK_SERIAL};

/// Installs without video and DHCP onto the second BIOS disk, which was used before; then checks
/// everything that the first boot must have done.
pub(crate) fn one_node(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "one-node", FOUNDER_SERIAL, |site| {
        site["install"]["filesystem"] = value("ext4");
        site["install"]["maxvz"] = value(1);
        site["install"]["power_off"] = value(true);
    })?;
    run.machine.has_video = false;
    plant_old_signatures(&run)?;
    run.put_foreign_data()?;
    let foreign = asserts::fingerprint(run.disk_image("FOREIGN")?)?;

    install_and_power_off(&run)?;
    let mut guest = run.boot()?;
    asserts::wait_until_done(&run, &mut guest)?;

    let node = run.node();
    let name = "pve-rack-a-0-1";
    node.assert_output("hostname", name)?;
    node.assert_output("hostname -f", &format!("{name}.example.com"))?;
    node.assert_output_contains(
        "cat /etc/hosts",
        &format!("10.254.0.1 {name}.example.com {name} pvelocalhost"),
    )?;
    node.assert_output_contains("cat /etc/hosts", "cias-pve-master")?;
    node.assert_output("cat /sys/class/net/bond0/bonding/mode", "active-backup 1")?;
    node.assert_output("cat /sys/class/net/bond0/bonding/slaves", "eth0 eth1")?;
    node.assert_output("ls /sys/class/net/vmbr0/brif", "bond0")?;
    node.assert_output_contains("ip -4 -o addr show vmbr0", "10.254.0.1/8")?;
    node.assert_output_contains(
        "ip route",
        &format!("default via {}", crate::net::LAB_ADDRESS),
    )?;

    // The stock start-up must never have seen the installer's throw-away name.
    node.assert_output("sort -u /var/lib/pve-cluster/started-as", name)?;
    // The cluster's file system is mounted, with what the installer put into its database.
    node.assert_output("readlink /etc/pve/local", &format!("nodes/{name}"))?;
    node.assert_output_contains("cat /etc/pve/user.cfg", "user:root@pam:1:")?;
    node.assert_output("ls /etc/pve/nodes", name)?;

    // What the site says of the system disk reaches the stock installer.
    node.assert_output("df --output=fstype / | tail -n 1", "ext4")?;
    node.assert_output(
        "lvs --noheadings --units g -o lv_size pve/data | tr -d ' '",
        "1.00g",
    )?;

    // Both blank disks, mounted by UUID; the third was refused with its reason.
    node.assert_output("mount | grep -c ' on /data/.* type ext4 '", "2")?;
    node.assert_output("grep -c '^UUID=[^ ]* /data/[^ ]* ext4 ' /etc/fstab", "2")?;
    node.assert_output_contains("cias status --json", "vdd")?;

    // Packages that came through the image and the stock loop.
    node.assert_output(
        "dpkg-query -W -f '${Status}\\n' cias-firstboot ifenslave ethtool | sort -u",
        "install ok installed",
    )?;
    node.assert_output("stat -c %a /etc/cias/site.toml", "600")?;
    node.assert_output_contains("cat /var/log/cias/install.log", "grub-install")?;
    // insserv changes the boot order when scripts depend on each other, and only logs it.
    node.assert_output(
        "grep -ci 'there is a loop' /var/log/cias/install.log || true",
        "0",
    )?;

    // The stock last boot script writes to /etc/issue too, so this waits until ours is back.
    node.run("until [ -z \"$(pidof -x rc)\" ] && grep -q '^CIAS ' /etc/issue; do sleep 0.2; done")?;

    // A second run changes nothing.
    let print_state = "md5sum /etc/fstab /etc/hosts /etc/network/interfaces /etc/hostname; dumpe2fs -h /dev/vda 2>/dev/null | grep UUID";
    let before = node.run(print_state)?;
    node.run("cias run")?;
    node.assert_output(print_state, &before)?;

    asserts::password_login(&mut guest)?;
    drop(guest);
    ensure!(
        asserts::fingerprint(run.disk_image("FOREIGN")?)? == foreign,
        "the disk with foreign data was changed"
    );
    Ok(())
}

/// Leaves on the system disk what would make parted ask, vgcreate fail or mdadm grab the disk.
fn plant_old_signatures(run: &InstallRun) -> Result<()> {
    let end = std::fs::metadata(run.disk_image(SYSTEM_DISK_SERIAL)?)?.len();
    // On-disk signatures: GPT at both ends, an LVM label, md superblocks 1.2 and 1.0, and swap.
    run.write_to_disk(SYSTEM_DISK_SERIAL, 512, b"EFI PART\0\0\x01\0\x5c\0\0\0")?;
    run.write_to_disk(
        SYSTEM_DISK_SERIAL,
        end - 512,
        b"EFI PART\0\0\x01\0\x5c\0\0\0",
    )?;
    run.write_to_disk(
        SYSTEM_DISK_SERIAL,
        (1 << 20) + 512,
        b"LABELONE\x01\0\0\0\0\0\0\0",
    )?;
    run.write_to_disk(
        SYSTEM_DISK_SERIAL,
        4096,
        &[0xfc, 0x4e, 0x2b, 0xa9, 1, 0, 0, 0],
    )?;
    run.write_to_disk(
        SYSTEM_DISK_SERIAL,
        (end - 8192) & !4095,
        &[0xfc, 0x4e, 0x2b, 0xa9, 1, 0, 0, 0],
    )?;
    run.write_to_disk(SYSTEM_DISK_SERIAL, 4086, b"SWAPSPACE2")
}

/// A server that is not pinned as the founder waits, says so, and holds back what needs an
/// identity.
pub(crate) fn not_founder(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::installed(lab, "not-founder")?;
    // Only the serial number distinguishes this server from the founder, and nothing reads it
    // before the first boot.
    "LAB-OTHER".clone_into(&mut run.machine.serial);
    let mut guest = run.boot()?;
    asserts::password_login(&mut guest)?;

    for (question, answer) in [
        ("cias run; echo \"code-$?\"", "code-6"),
        (
            "[ -e /var/lib/pve-cluster/started-as ] || echo \"held-$((40 + 2))\"",
            "held-42",
        ),
        ("cias status; echo \"status-$((40 + 2))\"", "status-42"),
    ] {
        guest.send(&format!("{question}\n"))?;
        guest.wait_for(answer, BOOT_TIMEOUT)?;
    }

    let console = guest.console();
    ensure!(
        console.contains("role.founder"),
        "the console does not say what to change:\n{console}"
    );
    Ok(())
}

/// QEMU also ends when the server reboots, so only the kernel's last line shows the difference.
fn install_and_power_off(run: &InstallRun) -> Result<()> {
    let mut guest = run.boot_image()?;
    guest.wait_for("cias: installation done", INSTALL_TIMEOUT)?;
    guest.wait_for_exit(BOOT_TIMEOUT)?;
    ensure!(
        guest.console().contains("Power down"),
        "the server did not power off after its installation"
    );
    Ok(())
}

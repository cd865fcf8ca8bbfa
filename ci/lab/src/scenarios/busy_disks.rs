//! Disks that something uses, and disks that are broken, under the policy that wipes most.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::hardware::DiskFault;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::harness::{asserts, install_run};

/// Disks after the usual four, in bus order: serial number, device, fault, and why it must be
/// refused.
const BUSY_DISKS: [(&str, &str, DiskFault, &str); 8] = [
    ("MD1", "/dev/vde", DiskFault::None, "it is in use by md7"),
    ("MD2", "/dev/vdf", DiskFault::None, "it is in use by md7"),
    ("LVM", "/dev/vdg", DiskFault::None, "it is in use by dm-"),
    (
        "MOUNTED",
        "/dev/vdh",
        DiskFault::None,
        "it is mounted at /mnt/busy",
    ),
    (
        "SWAP",
        "/dev/vdi",
        DiskFault::None,
        "it is in use as swap space",
    ),
    ("HELD", "/dev/vdj", DiskFault::None, "it is in use by dm-"),
    (
        "READ-ONLY",
        "/dev/vdk",
        DiskFault::ReadOnly,
        "it is read-only",
    ),
    (
        "BROKEN",
        "/dev/vdl",
        DiskFault::Unreadable,
        "it can't be read",
    ),
];

/// Commands that put the disks to use.
const START_USING_DISKS: &str = "set -e; mdadm --create /dev/md7 --run --assume-clean --level=1 --raid-devices=2 /dev/vde /dev/vdf; \
    pvcreate -q -y -ff /dev/vdg; vgcreate -q busy /dev/vdg; lvcreate -q -y -n it -L 64m busy; \
    mkfs.ext3 -q -F /dev/vdh; mkdir -p /mnt/busy; mount -o ro /dev/vdh /mnt/busy; \
    mkswap /dev/vdi; swapon /dev/vdi; dmsetup create held --table '0 2048 linear /dev/vdj 0'; udevadm settle; sync";

/// Commands that end the use.
const STOP_USING_DISKS: &str = "set -e; mdadm --stop /dev/md7; vgchange -q -an busy; umount /mnt/busy; swapoff /dev/vdi; dmsetup remove held; udevadm settle";

/// Busy and broken disks are left alone even if the site may wipe all; busy ones only until they
/// are free.
pub(crate) fn busy_disks(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::installed(lab, "busy-disks")?;
    for (serial, _, fault, _) in BUSY_DISKS {
        let disk = install_run::disk(&run.directory, serial, 2, false)?;
        run.machine
            .disks
            .push(crate::backends::qemu::hardware::VirtualDisk { fault, ..disk });
        // Foreign data, so that the first boot leaves the disk alone.
        run.write_to_disk(serial, 0, &[0xa5; 4096])?;
    }

    let mut guest = run.boot()?;
    asserts::wait_until_done(&run, &mut guest)?;
    let node = run.node();
    node.run(START_USING_DISKS)?;
    node.run("sed -i 's/^# first_setup_only = .*/first_setup_only = false/; s/^# wipe = .*/wipe = \"all\"/' /etc/cias/site.toml && grep -q '^wipe = \"all\"' /etc/cias/site.toml")?;
    guest.wait_until("clean array", BOOT_TIMEOUT, |_| {
        let state = run.node().run("cat /sys/block/md7/md/array_state")?;
        Ok((state == "clean").then_some(()))
    })?;

    let before = fingerprints(&run, &guest)?;
    let node = run.node();
    node.run("cias run --stage provision --again")?;
    let status = node.run("cias status")?;
    for (_, device, _, reason) in BUSY_DISKS {
        let line = status
            .lines()
            .find(|line| line.contains(device))
            .unwrap_or_default();
        ensure!(
            line.contains(reason),
            "{device}: found {line:?}, wanted {reason:?} in:\n{status}"
        );
    }

    for ((serial, ..), (old, new)) in BUSY_DISKS
        .iter()
        .zip(before.iter().zip(fingerprints(&run, &guest)?))
    {
        ensure!(*old == new, "{serial} was written to");
    }

    // The wipe policy is in force: the idle disk with foreign data was formatted, and the busy
    // disks are formatted once they are free.
    node.assert_output("grep -c ' /data/' /proc/mounts", "3")?;
    node.run(STOP_USING_DISKS)?;
    node.run("cias run --stage provision --again")?;
    node.assert_output("grep -c ' /data/' /proc/mounts", "9")
}

/// Fingerprints of all [`BUSY_DISKS`], taken while the server is paused.
fn fingerprints(run: &InstallRun, guest: &QemuGuest) -> Result<Vec<String>> {
    guest.qmp("stop", &json!({}))?;
    let read_all = || {
        BUSY_DISKS
            .iter()
            .map(|(serial, ..)| asserts::fingerprint(run.disk_image(serial)?))
            .collect()
    };
    let found: Result<Vec<String>> = read_all();
    guest.qmp("cont", &json!({}))?;
    found.context("reading the disks")
}

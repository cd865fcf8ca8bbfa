//! The root pool, as Proxmox's installer makes it. Read in the source.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::answer::LvmSizes;
use super::disk::{self, DiskLayout};
use super::environment::{DiskRow, Environment, names_in};
use super::{output_of, run_line, settings, write};
use crate::host::Host;

const ROOT_DATASET: &str = "rpool/ROOT/pve-1";

/// What the lab's image with ZFS has in place of Proxmox's packages for it.
const FILES_FOR_NODE: &str = "/usr/lib/lab/zfs.tar";

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ZfsOptions {
    raid: RaidLevel,
    ashift: Option<u8>,
    /// In MiB.
    arc_max: Option<u64>,
    checksum: Option<String>,
    compress: Option<String>,
    copies: Option<u8>,
    /// In GiB.
    hdsize: Option<f64>,
}

#[derive(Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum RaidLevel {
    Raid0,
    Raid1,
}

/// Erases the disks, makes the pool, and mounts its root on /target.
pub fn create_pool(host: &Host, disks: &[DiskRow], options: &ZfsOptions) -> Result<()> {
    run_line(host, "modprobe zfs").context("unable to load zfs kernel module")?;
    let mut vdev = Vec::new();
    if options.raid == RaidLevel::Raid1 {
        ensure!(disks.len() >= 2, "zfs (RAID1): need at least 2 devices");
        let size = disks[0].2;
        ensure!(
            disks.iter().all(|disk| disk.2.abs_diff(size) <= size / 10),
            "mirrored disks must have same size"
        );
        vdev.push("mirror".to_owned());
    }
    for disk in disks {
        vdev.push(prepare_member(host, disk, options)?);
    }
    rename_other_root_pools(host)?;

    let ashift = options.ashift.unwrap_or(12);
    let compress = options.compress.as_deref().unwrap_or("on");
    let checksum = options.checksum.as_deref().unwrap_or("on");
    let copies = options.copies.unwrap_or(1);
    let vdev = vdev.join(" ");
    for line in [
        &format!("zpool create -f -o cachefile=none -o ashift={ashift} rpool {vdev}"),
        &format!("zfs create -p {ROOT_DATASET}"),
        "zfs create rpool/data",
        &format!("zfs create -o mountpoint=/{ROOT_DATASET}/var/lib/vz rpool/var-lib-vz"),
        &format!("zfs set compression={compress} checksum={checksum} copies={copies} rpool"),
        "zfs set atime=on relatime=on sync=disabled rpool",
        &format!("zfs set acltype=posix {ROOT_DATASET}"),
        &format!("mount -n --rbind /{ROOT_DATASET} /target"),
    ] {
        run_line(host, line)?;
    }
    Ok(())
}

/// Partitions a disk, and returns the stable name of its partition for the pool.
fn prepare_member(host: &Host, disk: &DiskRow, options: &ZfsOptions) -> Result<String> {
    let member = disk::partition(&disk.1, 3);
    // A blank disk has no label to clear.
    let _ = host.run_quietly("zpool", &["labelclear", "-f", &member]);
    let sizes = LvmSizes {
        hdsize: options.hdsize,
        ..LvmSizes::default()
    };
    let layout = DiskLayout::new(disk.2 / 2048, 0, &sizes)?;
    disk::write_partitions(host, disk, &layout, "BF01")?;
    disk::format_esp(host, disk)?;
    run_line(host, "udevadm settle")?;

    let links = names_in(host, "/dev/disk/by-id")?;
    let mut links = links.iter().map(|name| format!("/dev/disk/by-id/{name}"));
    let link = links.find(|link| host.path(link).canonicalize().ok() == Some(host.path(&member)));
    Ok(link.unwrap_or(member))
}

/// A pool named `rpool` on other disks is renamed without a question.
fn rename_other_root_pools(host: &Host) -> Result<()> {
    let listing = output_of(host, "zpool", &["import"])?;
    let words: Vec<&str> = listing.split_whitespace().collect();
    for start in words.windows(5) {
        if let ["rpool", "id:", id, "state:", "ONLINE" | "DEGRADED"] = start {
            run_line(host, &format!("zpool import -f -N {id} rpool-OLD-{id}"))?;
            run_line(host, &format!("zpool export rpool-OLD-{id}"))?;
        }
    }
    Ok(())
}

pub fn make_bootable(
    host: &Host,
    disks: &[DiskRow],
    options: &ZfsOptions,
    environment: &Environment,
) -> Result<()> {
    let root = format!("root=ZFS={ROOT_DATASET} boot=zfs");
    let copied = settings::copied_kernel_args(&environment.kernel_cmdline);
    let memory = environment.total_memory;
    let arc_mib = options.arc_max.unwrap_or((memory / 10).min(16 * 1024));
    let arc_bytes = arc_mib.min(memory.saturating_sub(1024)).max(64) << 20;
    for (path, text) in [
        (
            "default/grub.d/zfs.cfg",
            format!("GRUB_CMDLINE_LINUX=\"$GRUB_CMDLINE_LINUX {root}\""),
        ),
        ("kernel/cmdline", format!("{root} {copied}\n")),
        (
            "modprobe.d/zfs.conf",
            format!("options zfs zfs_arc_max={arc_bytes}\n"),
        ),
    ] {
        write(host, &format!("/target/etc/{path}"), &text)?;
    }

    let run = |line: &str| run_line(host, line);
    run(&format!("tar -xf {FILES_FOR_NODE} -C /target"))?;
    run("cp /etc/hostid /target/etc")?;
    run("chroot /target update-initramfs -c -k all")?;
    for (_, device, ..) in disks {
        let esp = disk::partition(device, 2);
        run(&format!("chroot /target proxmox-boot-tool init {esp}"))?;
    }
    run("chroot /target update-grub")
}

/// Only a successful installation gets here. After a failure, the pool stays imported.
pub fn export_pool(host: &Host) -> Result<()> {
    for line in [
        "zfs umount -a",
        "zfs set sync=standard rpool",
        &format!("zfs set mountpoint=/ {ROOT_DATASET}"),
        "zfs set mountpoint=/var/lib/vz rpool/var-lib-vz",
        &format!("zpool set bootfs={ROOT_DATASET} rpool"),
    ] {
        run_line(host, line)?;
    }
    // The stock installer ignores this failure too.
    let _ = run_line(host, "zpool export rpool");
    Ok(())
}

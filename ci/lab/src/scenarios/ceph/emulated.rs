//! A server in QEMU, which has udev, LVM and the real `ceph-volume`, gives its disk to the Ceph in
//! containers. Emulation is too slow for a node's daemons, so it runs only `cias disk`, which shares
//! the agent's code.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::cluster::CephCluster;
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::hardware::{DiskFault, ServerHardware, VirtualDisk};
use crate::backends::qemu::modern_board::{Firmware, ModernBoard};
use crate::harness::install_run::copy_sparse;
use crate::harness::ssh_node::SshNode;
use crate::harness::workstation::{path_arg, run_script};
use crate::site::LabSite;
use crate::{cache, ceph, pve9};

const INSTALLER: &str = "ci/lab/standins/ceph/install-for-qemu";

/// The OSD that follows those of the containers.
const OSD: &str = "osd.3";

const DISK: &str = "/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_DATA";

fn directory(cluster: &CephCluster) -> PathBuf {
    cluster.disks.join("emulated")
}

fn run(cluster: &CephCluster, line: &str) -> Result<String> {
    let node = SshNode {
        net: cluster.rack.net,
        key: &LabSite::in_directory(&cluster.disks).key,
        address: ceph::NODE_ADDRESSES[3],
    };
    node.run(line)
}

pub(super) fn install(cluster: &mut CephCluster) -> Result<()> {
    cluster.emulated = None;
    let directory = directory(cluster);
    cache::remove(&directory)?;
    fs::create_dir(&directory)?;
    let base = pve9::base_system(&cluster.rack.lab.base_options)?;
    cluster.rack.authorize_site_key()?;
    // A file may vanish while it is copied.
    cluster.wait_for("mkdir -p /tmp/pve && cp -rP /etc/pve/* /etc/pve/.{members,vmlist} /tmp/pve && tar -cf /tmp/pve.tar -C /tmp pve")?;
    let archive = cluster.rack.servers[0].path("/tmp/pve.tar");
    fs::copy(
        archive.context("the server is off")?,
        directory.join("pve.tar"),
    )?;
    run_script(
        "unshare --net --mount --ipc --uts --pid --fork \"$@\"",
        &[
            INSTALLER,
            &path_arg(&directory),
            &path_arg(&cluster.disks.join("system")),
            &path_arg(&base),
        ],
    )?;

    copy_sparse(&directory.join("system"), &directory.join("SYSTEM.raw"))?;
    copy_sparse(&cluster.disks.join("data"), &directory.join("DATA.raw"))?;
    boot(cluster)
}

/// Powers the server on, and waits for a login.
fn boot(cluster: &mut CephCluster) -> Result<()> {
    let directory = directory(cluster);
    let disks = ["SYSTEM", "DATA"].map(|serial| VirtualDisk {
        image: directory.join(format!("{serial}.raw")),
        serial: serial.to_owned(),
        is_bootable: false,
        fault: DiskFault::None,
    });
    let board = ModernBoard::new(Firmware::Bios, 512, &directory)?;
    let hardware = ServerHardware {
        name: "emulated".into(),
        serial: "LAB-EMULATED".into(),
        memory_mib: 2048,
        disks: disks.into(),
        nics: vec!["52:54:00:ca:00:01".into()],
        has_video: false,
        has_link: true,
        clock: None,
        slow_motion: None,
        modern_board: Some(board.with_kernel_from(&directory)),
    };
    let rack = &cluster.rack;
    cluster.emulated = Some(QemuGuest::start(
        rack.net,
        &hardware,
        BootSource::Disk,
        &rack.directory(),
    )?);

    cluster.retry(|| run(cluster, "udevadm settle"))?;
    Ok(())
}

/// The power fails when the OSD has its id and its volume. Neither may be left over.
pub(super) fn add_disk_despite_power_cut(cluster: &mut CephCluster) -> Result<()> {
    run(
        cluster,
        &format!(
            "cias disk add {DISK} --yes >/tmp/add 2>&1 & until [ -e /var/lib/ceph/osd/ceph-3/block ]; do \
             sleep 2; kill -0 $! || {{ cat /tmp/add; exit 1; }}; done"
        ),
    )?;
    cluster.emulated = None;
    boot(cluster)?;
    run(
        cluster,
        &format!("cias disk add {DISK} --yes 2>&1 | grep 'is not blank'"),
    )?;
    cluster.rack.note(&run(
        cluster,
        &format!("cias disk add {DISK} --wipe --yes"),
    )?);
    cluster.retry(|| cluster.check_ceph())
}

pub(super) fn check_osd(cluster: &mut CephCluster) -> Result<()> {
    run(cluster, "lvs -o lv_tags | grep ceph.osd_id=3")?;
    let row = run(
        cluster,
        &format!("cias disk list | grep -E '^/dev/nvme.* data .*{OSD}'"),
    )?;
    cluster.rack.note(&row);
    Ok(())
}

pub(super) fn cut_power(cluster: &mut CephCluster) -> Result<()> {
    expect_same_osd(cluster, boot)
}

pub(super) fn reinstall(cluster: &mut CephCluster) -> Result<()> {
    let directory = directory(cluster);
    expect_same_osd(cluster, |cluster| {
        copy_sparse(&directory.join("system"), &directory.join("SYSTEM.raw"))?;
        boot(cluster)?;
        cluster
            .rack
            .note(&run(cluster, &format!("cias disk add {DISK} --yes"))?);
        Ok(())
    })
}

/// Cuts the server's power. After `restart`, the same OSD must come back.
fn expect_same_osd(
    cluster: &mut CephCluster,
    restart: impl FnOnce(&mut CephCluster) -> Result<()>,
) -> Result<()> {
    let before = cluster.osd_uuids()?;
    cluster.emulated = None;
    cluster.wait_for(&format!("ceph osd dump | grep '^{OSD} down'"))?;

    restart(cluster)?;
    cluster.retry(|| cluster.check_ceph())?;
    let after = cluster.osd_uuids()?;
    ensure!(
        after == before,
        "found the OSDs {after:?}, wanted {before:?}"
    );
    Ok(())
}

pub(super) fn remove_disk(cluster: &mut CephCluster) -> Result<()> {
    let printed = run(
        cluster,
        &format!("cias disk remove {OSD} --yes 2>&1 && cias disk list"),
    )?;
    cluster.rack.note(&printed);
    ensure!(
        printed.contains("it waits for `cias disk add"),
        "the disk is not free"
    );
    ensure!(cluster.osds()?.len() == 3, "{OSD} is still there");
    run(cluster, "! vgs | grep ceph-")?;
    Ok(())
}

//! A server in QEMU, which has udev, LVM and the real `ceph-volume`, joins those in containers.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};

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
    cluster.rack.authorize_site_key()?;
    boot(cluster)
}

/// Powers the server on, and waits until its OSD has its share of the pool.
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
        cpu_percent: None,
        clock: None,
        slow_motion: None,
        uses_kvm: false,
        modern_board: Some(board.with_kernel_from(&directory)),
    };
    let rack = &cluster.rack;
    cluster.emulated = Some(QemuGuest::start(
        rack.net,
        &hardware,
        BootSource::Disk,
        &rack.directory(),
    )?);

    cluster.wait_for(&crate::node_shell::online_count_is(4))?;
    cluster.retry(|| cluster.check_ceph())?;
    cluster.retry(|| run(cluster, "[ ! -e /run/cias/ceph-setup.json ]"))?;
    Ok(())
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
    restart_after(cluster, || Ok(()))
}

pub(super) fn reinstall(cluster: &mut CephCluster) -> Result<()> {
    let directory = directory(cluster);
    restart_after(cluster, || {
        copy_sparse(&directory.join("system"), &directory.join("SYSTEM.raw"))
    })
}

/// Cuts the server's power for `work`. The same OSD must come back.
fn restart_after(cluster: &mut CephCluster, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = cluster.osd_uuids()?;
    cluster.emulated = None;
    work()?;
    cluster.wait_for(&format!("ceph osd dump | grep '^{OSD} down'"))?;

    boot(cluster)?;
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

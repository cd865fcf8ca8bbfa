//! Servers and disks come, die and are replaced.

use anyhow::{Context, Result, ensure};

use super::cluster::CephCluster;
use super::guests;
use crate::rack::RackServer;

/// The server whose data disk dies.
const DISK_SERVER: usize = 1;

/// Expands to the id of a server's only OSD.
const OSD_ID: &str = "$(ceph osd ls-tree $HOSTNAME)";

pub(super) fn add_server(cluster: &mut CephCluster) -> Result<()> {
    cluster.rack.add_server()?.power_on()?;
    cluster.rack.slow_ha_manager_down()
}

/// A server with a monitor and a guest: the Master, if that is such a node.
pub(super) fn find_monitor_node(cluster: &CephCluster) -> Result<usize> {
    let rack = &cluster.rack;
    let has_both = "pgrep -x ceph-mon && pgrep -x qemu-io";
    let candidates = [vec![rack.wait_for_holder_of_vip()?], cluster.running()?].concat();
    candidates
        .into_iter()
        .find(|index| rack.servers[*index].run(has_both).is_ok())
        .context("no node has a monitor and a guest")
}

pub(super) fn kill_monitor_node(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    let victim = &rack.servers[find_monitor_node(cluster)?];
    let name = victim.run("hostname")?;
    victim.power_off()?;
    rack.note(&format!("{name} is dead"));

    cluster.dead_node = Some(name);
    guests::wait_for_flushes(cluster)
}

pub(super) fn remove_dead_node(cluster: &mut CephCluster) -> Result<()> {
    let name = cluster.dead_node.as_deref().context("no node is dead")?;
    let survivors = cluster.running()?.len();
    ensure!(
        cluster.osds()?.len() == survivors + 1,
        "an OSD was purged unasked"
    );

    cluster
        .rack
        .note(&cluster.wait_for(&format!("cias remove {name} --yes"))?);
    check_node_is_gone(cluster, name)
}

pub(super) fn check_node_is_gone(cluster: &CephCluster, name: &str) -> Result<()> {
    ensure!(
        cluster.osd_uuids()?.len() == cluster.running()?.len(),
        "the OSD of {name} is still there"
    );
    for command in ["osd tree", "mon dump", "auth ls"] {
        let answer = cluster.retry(|| cluster.ask_ceph(command))?.to_string();
        ensure!(
            !answer.contains(&format!("{name}\"")),
            "`ceph {command}` still names {name}"
        );
    }
    cluster.run(&format!("! grep -w {name} /etc/pve/ceph.conf"))?;
    guests::wait_for_flushes(cluster)
}

pub(super) fn cut_site_power(cluster: &mut CephCluster) -> Result<()> {
    let running = cluster.running()?;
    cluster.rack.cut_power(&running)?;
    let mut servers = running.iter().map(|index| &cluster.rack.servers[*index]);
    servers.try_for_each(RackServer::power_on)?;
    guests::wait_for_flushes(cluster)
}

/// A server gets a new system disk, and no command is typed.
pub(super) fn reinstall_server(cluster: &mut CephCluster) -> Result<()> {
    let before = cluster.osd_uuids()?;
    cluster.rack.reinstall(2, &["system"])?;
    cluster.rack.slow_ha_manager_down()?;
    cluster.retry(|| {
        cluster.rack.servers[2]
            .run("pgrep -x ceph-osd || { cat /run/cias/ceph-setup.json; false; }")
    })?;

    cluster.retry(|| cluster.check_ceph())?;
    let after = cluster.osd_uuids()?;
    ensure!(
        after == before,
        "found the OSDs {after:?}, wanted {before:?}"
    );
    Ok(())
}

/// Runs a line that changes the server's stand-in for /sys.
fn change_hardware(server: &RackServer, line: &str) -> Result<()> {
    server.run(&format!(
        "unshare --mount bash -c 'mount -o remount,bind,rw /sys && {line}'"
    ))?;
    Ok(())
}

/// The disk drops off its bus, and its OSD dies.
pub(super) fn kill_disk(cluster: &mut CephCluster) -> Result<()> {
    let server = &cluster.rack.servers[DISK_SERVER];
    change_hardware(
        server,
        "mv /sys/block/xvdb /sys/.pulled && mv /dev/xvdb /dev/.pulled",
    )?;
    server.run(&format!("systemctl kill --signal KILL ceph-osd@{OSD_ID}"))?;

    cluster.wait_for_report(&format!("on {} is down", server.run("hostname")?))?;
    cluster.rack.run_and_show(
        DISK_SERVER,
        "cias disk list",
        &["missing", "cias disk remove osd."],
    )?;
    guests::wait_for_flushes(cluster)
}

pub(super) fn replace_disk(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    // These attempts use up the three starts that systemd allows, but do not mark the unit as
    // failed. The new OSD gets the same id, and so the same unit.
    rack.servers[DISK_SERVER].run(&format!(
        "unit=ceph-osd@{OSD_ID} && systemctl stop $unit && systemctl reset-failed $unit \
         && for attempt in 1 2 3; do systemctl start $unit; systemctl stop $unit; done \
         && ! systemctl is-failed $unit"
    ))?;
    rack.run_and_show(
        DISK_SERVER,
        &format!("cias disk remove osd.{OSD_ID} --yes"),
        &[],
    )?;
    change_hardware(
        &rack.servers[DISK_SERVER],
        "blkdiscard --force /dev/.pulled && echo LAB-SPARE >/sys/.pulled/serial \
         && mv /dev/.pulled /dev/xvdb && mv /sys/.pulled /sys/block/xvdb",
    )?;
    rack.run_and_show(DISK_SERVER, "cias disk add /dev/xvdb --yes", &[])
}

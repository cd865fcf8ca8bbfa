//! A working disk and a working node are taken out of Ceph.

use anyhow::{Context, Result, ensure};

use super::cluster::CephCluster;
use super::{guests, hardware};

pub(super) fn remove_working_disk(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    rack.servers[0].run_expecting("cias disk remove /dev/xvdb </dev/null", 5, &["WIPED"])?;
    rack.note(&cluster.run("cias disk remove /dev/xvdb --yes")?);
    ensure!(cluster.osds()?.len() == 3, "the OSD is still there");
    rack.run_and_show(0, "cias disk list", &["it waits for `cias disk add"])?;

    // Each of the others has a copy that no further node could take.
    for command in ["cias disk remove /dev/xvdb --yes", "cias leave --yes"] {
        rack.servers[1].run_expecting(command, 5, &["only 2 would have a working OSD"])?;
    }
    guests::wait_for_flushes(cluster)
}

pub(super) fn add_disk_again(cluster: &mut CephCluster) -> Result<()> {
    ensure!(cluster.osds()?.len() == 3, "the disk was taken unasked");
    cluster.run("cias disk add /dev/xvdb --yes")?;
    cluster.wait_until_healthy()
}

/// A node with a monitor and a guest leaves, so the fourth must take its seat.
pub(super) fn leave(cluster: &mut CephCluster) -> Result<()> {
    let index = hardware::find_monitor_node(cluster)?;
    let server = &cluster.rack.servers[index];
    let name = server.run("hostname")?;
    cluster
        .rack
        .note(&cluster.run_on(index, "cias leave --stay --yes")?);
    server
        .run("! pgrep -lx 'ceph-(mon|mgr|osd)'")
        .context("a daemon still runs")?;
    server.power_off()?;
    hardware::check_node_is_gone(cluster, &name)
}

/// The steps of docs/how-to/remove-cias.md. Ceph must then start without CIAS.
pub(super) fn remove_cias(cluster: &mut CephCluster) -> Result<()> {
    let master = cluster.rack.wait_for_holder_of_vip()?;
    let mut nodes = cluster.running()?;
    nodes.sort_by_key(|index| *index == master);

    cluster.run("cias maintenance on --site")?;
    for line in [
        "cias end-services",
        "service keepalived stop && dpkg --purge cias-firstboot cias-keepalived keepalived",
        "systemctl start pve-ha-crm pve-ha-lrm && sync",
    ] {
        for index in &nodes {
            cluster.run_on(*index, line)?;
        }
    }
    guests::wait_for_flushes(cluster)?;
    hardware::cut_site_power(cluster)?;
    cluster.retry(|| cluster.check_ceph())
}

//! The site shuts down cleanly, and starts again with too few OSDs for its pool. Each server has the
//! OSD with its own number.

use anyhow::{Result, ensure};

use super::cluster::CephCluster;
use super::guests;

const HOLD_DROP_IN: &str = "/etc/systemd/system/ceph-osd@.service.d/hold.conf";

/// The administrator has a flag on osd.0. The guest 101 has a single attempt of ha-manager, 102 is
/// no resource, and 103 is as CIAS has added it.
pub(super) fn power_off_site(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    cluster.run("ceph osd add-noout osd.0 && ha-manager set vm:101 --max_restart 0 --max_relocate 0 && ha-manager remove vm:102")?;
    rack.servers[1].run(&format!(
        r"printf '[Unit]\nConditionPathExists={HOLD_DROP_IN}.over\n' | install -D -m 644 /dev/stdin {HOLD_DROP_IN}"
    ))?;

    for server in &rack.servers {
        // The shutdown may end the shell, so its exit code says nothing.
        server.output("poweroff")?;
    }
    (0..3).try_for_each(|index| rack.wait_until_off(index))
}

/// One server stays off, and another's OSD does not start.
pub(super) fn start_without_pool(cluster: &mut CephCluster) -> Result<()> {
    let servers = &cluster.rack.servers;
    servers[0].power_on()?;
    servers[1].power_on()?;
    cluster.wait_for("ha-manager status | grep 'vm:101.*error'")?;
    cluster.retry(|| servers[1].run("cias status | grep 'guests wait for their pool'"))?;

    let flagged = flagged_osds(cluster)?;
    ensure!(flagged.contains(&2), "only the OSDs {flagged:?} have noout");
    Ok(())
}

/// No command is typed for the guests, nor for the flags of CIAS.
pub(super) fn bring_pool_back(cluster: &mut CephCluster) -> Result<()> {
    let servers = &cluster.rack.servers;
    servers[1].run(&format!(
        "touch {HOLD_DROP_IN}.over && systemctl start ceph-osd@1"
    ))?;
    servers[2].power_on()?;
    guests::wait_for_flushes(cluster)?;

    cluster.wait_for("! ls /etc/pve/priv/cias/ceph-noout/*")?;
    let flagged = flagged_osds(cluster)?;
    ensure!(flagged == [0], "the OSDs {flagged:?} have noout");
    cluster.run("ceph osd rm-noout osd.0 && ha-manager add vm:102")?;
    Ok(())
}

fn flagged_osds(cluster: &CephCluster) -> Result<Vec<u32>> {
    let osds = cluster.retry(|| cluster.osds())?;
    let flagged = osds.iter().filter(|osd| osd.has_state("noout"));
    Ok(flagged.map(|osd| osd.id).collect())
}

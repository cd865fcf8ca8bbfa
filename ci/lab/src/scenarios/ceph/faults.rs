//! What stops Ceph while all nodes run.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::cluster::CephCluster;
use super::guests;
use crate::wait;

pub(super) fn enable_firewall(cluster: &mut CephCluster) -> Result<()> {
    cluster.run(r"printf '[OPTIONS]\nenable: 1\n' >>/etc/pve/firewall/cluster.fw")?;
    for server in &cluster.rack.servers {
        server.run("enforce-firewall")?;
    }
    // Without a firewall, a closed port would refuse at once.
    let neighbour = cluster.rack.servers[1].run("hostname -i")?;
    cluster.rack.servers[0].run_expecting(
        &format!("timeout 2 bash -c '</dev/tcp/{neighbour}/6799'"),
        124,
        &[],
    )?;

    cluster.run("timeout 60 rados --pool guests put probe /etc/hostname")?;
    guests::wait_for_flushes(cluster)
}

/// Ceph works, but one node's commands get no answer from it.
pub(super) fn cut_off_one_node(cluster: &mut CephCluster) -> Result<()> {
    const RULE: &str = "OUTPUT -p tcp -m multiport --dports 3300,6789 --syn -j DROP";
    const REPORT: &str = "gets no answer from Ceph";

    let rack = &cluster.rack;
    let server = &rack.servers[(rack.wait_for_holder_of_vip()? + 1) % 3];
    server.run(&format!("iptables -I {RULE}"))?;
    cluster.retry(|| server.run(&format!("cias status | grep '{REPORT}'")))?;
    let mailed = wait::until(Duration::from_mins(9), || {
        Ok((rack.count_mails(&[REPORT]) > 0).then_some(()))
    })?;
    ensure!(mailed.is_some(), "no mail says \"{REPORT}\"");
    server.run(&format!("iptables -D {RULE}"))?;
    Ok(())
}

/// Two of three OSDs stop, of which Ceph itself only warns.
pub(super) fn block_writes(cluster: &mut CephCluster) -> Result<()> {
    const REPORT: &str = "Ceph blocks writes";

    let rack = &cluster.rack;
    for server in &rack.servers[1..] {
        server.run("systemctl stop ceph-osd.target")?;
    }
    cluster.wait_for_report(REPORT)?;
    for server in &rack.servers {
        cluster.retry(|| server.run_expecting("cias status; true", 0, &["ERROR: ", REPORT]))?;
    }
    let flushes = guests::count_flushes(cluster)?;
    cluster.retry(|| {
        let health = cluster.page_health(0)?;
        ensure!(health["level"] == "error", "the page has {health}");
        Ok(())
    })?;
    rack.servers[0].run_expecting("cias doctor", 1, &[REPORT])?;
    rack.servers[0].run_expecting("cias maintenance on --dry-run", 5, &["Ceph"])?;
    rack.wait_for_mail(&[REPORT])?;
    ensure!(
        guests::count_flushes(cluster)? == flushes,
        "a guest has written to a single copy"
    );

    for server in &rack.servers[1..] {
        server.run("systemctl start ceph-osd.target")?;
    }
    Ok(())
}

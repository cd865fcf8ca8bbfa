//! A Ceph that the administrator makes, as the example hook of 0.3.0 did: with only one manager.

use anyhow::Result;

use super::cluster::CephCluster;

pub(super) fn set_up(cluster: &mut CephCluster) -> Result<()> {
    let run_on_each =
        |line: &str| (0..3).try_for_each(|index| cluster.run_on(index, line).map(drop));

    cluster.rack.wait_until_joined(3)?;
    run_on_each("yes | pveceph install --repository no-subscription")?;
    cluster.run("pveceph init --network 192.168.1.0/24")?;
    run_on_each(
        "pveceph mon create --mon-address $(hostname -i) \
         && until ceph status | grep \"quorum [^(]*$HOSTNAME\"; do sleep 2; done",
    )?;
    run_on_each("pveceph osd create /dev/xvdb")?;
    cluster.run("pveceph pool create guests --pg_num 32 --add_storages 1")?;
    Ok(())
}

/// CIAS neither adds nor removes a daemon of such a Ceph, and never stops its last manager.
pub(super) fn check_refusals(cluster: &mut CephCluster) -> Result<()> {
    let servers = &cluster.rack.servers;
    let maintenance = "cias maintenance on --dry-run";
    cluster.wait_for_report("it has only one manager")?;
    cluster
        .retry(|| servers[0].run_expecting(maintenance, 5, &["no other node runs a manager"]))?;
    servers[1].run_expecting("cias leave --yes", 5, &["take them out of Ceph first"])?;

    for server in &servers[1..] {
        server.run("pveceph mgr create")?;
    }
    cluster.wait_for(maintenance)?;
    Ok(())
}

pub(super) fn pause(cluster: &mut CephCluster) -> Result<()> {
    cluster.run("ceph osd pause")?;
    for server in &cluster.rack.servers {
        cluster.retry(|| server.run("cias status | grep 'Ceph blocks writes: it is paused'"))?;
    }
    cluster.run("ceph osd unpause")?;
    cluster.wait_until_healthy()
}

//! A cluster of three emulated servers that were powered on together.

use anyhow::{Context, Result, ensure};

use super::{failover, services};
use crate::cache;
use crate::context::Lab;
use crate::harness::fleet::Fleet;
use crate::harness::intruder::IntruderKeys;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::harness::{install_run, intruder, saved_clusters, service_cluster};
use crate::site::LabSite;

/// Forming the cluster takes the most time, so each part resumes the same saved state.
pub fn three_nodes(lab: &Lab) -> Result<()> {
    // The cluster is formed again: a saved one would show nothing about this run.
    cache::remove(&lab.directory.join(service_cluster::SAVED_THREE_NODES))?;
    check_formation(lab)?;
    services::services(lab)?;
    failover::hung(lab)
}

/// Nobody is pinned: one server has created the cluster, two have joined, and nobody else gets in.
fn check_formation(lab: &Lab) -> Result<()> {
    let site = LabSite::in_directory(&install_run::ensure_installation(lab)?);
    let fleet = service_cluster::saved_three_nodes(lab, "three-nodes")?;
    let _guests = service_cluster::resume(&fleet)?;

    let serials: Vec<String> = NODE_ADDRESSES
        .iter()
        .map(|address| {
            fleet
                .node(address)
                .run("cat /sys/class/dmi/id/product_serial")
        })
        .collect::<Result<_>>()?;
    ensure!(
        serials
            .iter()
            .all(|serial| serials.iter().filter(|other| *other == serial).count() == 1),
        "found the serial numbers {serials:?}, wanted three servers"
    );
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;

    let elected = |address: &&str| {
        fleet
            .node(address)
            .run("grep -c '\"elected\": true' /var/lib/cias/agent.json || true")
    };
    let elected: Vec<String> = NODE_ADDRESSES.iter().map(elected).collect::<Result<_>>()?;
    ensure!(
        elected == ["1", "0", "0"],
        "found the elected servers {elected:?}, wanted the one at {} alone",
        NODE_ADDRESSES[0]
    );

    for (address, phase) in NODE_ADDRESSES.iter().zip(["serving", "member", "member"]) {
        let node = fleet.node(address);
        node.assert_output_contains(
            "cat /run/cias/agent.json",
            &format!("\"phase\": \"{phase}\""),
        )?;
        assert_no_join_key(&site, &fleet, address)?;
        // All nodes can read what one writes.
        node.run(&format!("echo {address} >/etc/pve/{address}"))?;
    }

    for address in NODE_ADDRESSES {
        fleet
            .node(address)
            .assert_output("cat /etc/pve/10.254.*", &NODE_ADDRESSES.join("\n"))?;
    }
    let keys = IntruderKeys::make(&site, &fleet.directory)?;
    intruder::assert_kept_out(fleet.node(NODE_ADDRESSES[0]), &keys)
}

/// A stolen disk of a node must not contain the join key.
fn assert_no_join_key(site: &LabSite, fleet: &Fleet, address: &str) -> Result<()> {
    let key = intruder::join_key(site)?;
    let line = key
        .lines()
        .find(|line| !line.starts_with('-'))
        .context("reading the join key")?;
    // The key goes over standard input, because command lines are visible to others.
    let found = fleet
        .node(address)
        .run_with_stdin("grep -rlF -f - /etc /root /var/lib/cias || true", line)?;
    ensure!(
        found.is_empty(),
        "{address}: the join key is still in {found}"
    );
    Ok(())
}

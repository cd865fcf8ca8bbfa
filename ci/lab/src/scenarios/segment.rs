//! Two sites on one segment, and a segment that passes no multicast.

use anyhow::{Context, Result, ensure};
use toml_edit::{DocumentMut, value};

use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::fleet::{DiskTemplate, Fleet, unpin_founder};
use crate::harness::install_run::BOOT_TIMEOUT;
use crate::harness::saved_clusters;
use crate::harness::saved_clusters::{CLUSTER_NAME, NODE_ADDRESSES};
use crate::site;

/// Founder, first node and cluster of each site.
const SITES: [(&str, &str, &str); 2] = [
    (NODE_ADDRESSES[0], NODE_ADDRESSES[1], CLUSTER_NAME),
    ("10.253.0.1", "10.253.1.1", "OTHER"),
];

/// Two sites with their own keys and pools form two clusters; with equal pools the second founder
/// stops.
pub(crate) fn two_sites(lab: &Lab) -> Result<()> {
    with_separate_addresses(lab)?;
    with_equal_addresses(lab)
}

/// Two sites that share nothing but the wire.
fn with_separate_addresses(lab: &Lab) -> Result<()> {
    let use_other_addresses = |site: &mut DocumentMut| {
        let (founder, _, cluster) = SITES[1];
        site["site"]["cluster_name"] = value(cluster);
        site["site"]["rack"] = value("rack-b");
        site["network"]["founder"] = value(founder);
        site["network"]["vip"] = value("10.253.0.254");
        site["network"]["vrid"] = value(52);
    };

    let mut fleet = Fleet::new(lab, "two-sites", &DiskTemplate::unpinned(lab)?, 2)?;
    let other = other_site_template(lab, "other-site", use_other_addresses)?;
    fleet.add(&other)?;
    fleet.add(&other)?;
    let mut guests = fleet.start(0..4)?;

    for (founder, node, name) in SITES {
        guest::wait_until_all(
            &mut guests,
            &format!("cluster {name} of two"),
            BOOT_TIMEOUT * 3,
            |_| {
                let members = saved_clusters::read_members(&fleet, founder)?.unwrap_or_default();
                let online = members
                    .nodes
                    .keys()
                    .filter(|node| members.is_online(node))
                    .count();
                Ok((members.is_quorate_in(name) && online == 2).then_some(()))
            },
        )?;

        let members = saved_clusters::read_members(&fleet, founder)?.context("asking a founder")?;
        let mut found: Vec<String> = members
            .nodes
            .values()
            .filter_map(|node| Some(node.ip?.to_string()))
            .collect();
        found.sort();
        ensure!(
            found == [founder, node],
            "{name}: found the nodes {found:?}, wanted {founder} and {node}"
        );

        let joined_node = fleet.node(node);
        guest::wait_until_all(
            &mut guests,
            &format!("done at {node}"),
            BOOT_TIMEOUT,
            |_| Ok(joined_node.is_done()?.then_some(())),
        )?;
    }
    Ok(())
}

/// Two sites that use the same addresses.
fn with_equal_addresses(lab: &Lab) -> Result<()> {
    let mut fleet = saved_clusters::saved_founder(lab, "two-sites-equal")?;
    fleet.add(&other_site_template(lab, "equal-site", |_| ())?)?;
    let mut guests = fleet.start(0..2)?;
    guests[1].wait_for(
        "answers for it: give that device another address",
        BOOT_TIMEOUT,
    )?;
    // The first one's address did not move.
    fleet
        .node(NODE_ADDRESSES[0])
        .assert_output("cat /sys/class/dmi/id/product_serial", "LAB-A")
}

/// The lab's site with keys of its own and what `change` does to it.
fn other_site_template(
    lab: &Lab,
    name: &str,
    change: impl FnOnce(&mut DocumentMut),
) -> Result<DiskTemplate> {
    let made = site::make(
        &lab.programs,
        &lab.directory.join(format!("{name}-keys")),
        |_| (),
    )?;
    let text = std::fs::read_to_string(&made.file).context("reading the other site")?;
    let other: DocumentMut = text.parse().context("parsing the other site")?;
    DiskTemplate::with_site_change(lab, name, |document| {
        unpin_founder(document);
        document["site"]["secrets"] = other["site"]["secrets"].clone();
        change(document);
    })
}

/// A switch that drops multicast is noticed before the join begins, and the message says what to
/// do.
pub(crate) fn multicast_dropped(lab: &Lab) -> Result<()> {
    let mut fleet = saved_clusters::saved_founder(lab, "multicast-dropped")?;
    fleet.add(&DiskTemplate::unpinned(lab)?)?;
    let mut guests = fleet.start(0..2)?;

    fleet
        .net
        .set_multicast(guests.iter().flat_map(QemuGuest::ports), false)?;
    guests[1].wait_for("IGMP querier", BOOT_TIMEOUT)?;
    let conf = fleet
        .node(NODE_ADDRESSES[0])
        .run("cat /etc/pve/cluster.conf")?;
    ensure!(
        conf.matches("<clusternode ").count() == 1,
        "found a second node in:\n{conf}"
    );

    fleet
        .net
        .set_multicast(guests.iter().flat_map(QemuGuest::ports), true)?;
    saved_clusters::wait_until_joined(
        &fleet,
        &mut guests,
        &NODE_ADDRESSES[..2],
        &mut crate::phases::PhaseTimes::begin(),
    )
}

//! Servers that join a cluster which exists already.

use anyhow::{Context, Result, ensure};

use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::fleet::{DiskTemplate, Fleet};
use crate::harness::install_run::{BOOT_TIMEOUT, PHASES_FILE};
use crate::harness::saved_clusters;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::phases::PhaseTimes;

/// Name of the first node, by the plan.
const FIRST_NODE_NAME: &str = "pve-rack-a-1-1";

/// Name of the second node, by the plan.
const SECOND_NODE_NAME: &str = "pve-rack-a-1-2";

/// How far two clocks may be apart, in seconds: reading one over ssh takes several.
const MAX_CLOCK_SKEW_SECS: i64 = 20;

/// The power of a node is cut while it joins, then the Master's while another node joins: both
/// recover, and nobody is listed twice.
pub(crate) fn join_interrupted(lab: &Lab) -> Result<()> {
    let template = DiskTemplate::unpinned(lab)?;
    let mut fleet = saved_clusters::saved_founder(lab, "join-interrupted")?;
    fleet.add(&template)?;
    fleet.add(&template)?;
    let mut guests = fleet.start(0..2)?;
    let mut phases = PhaseTimes::begin();

    wait_until_join_begun(&fleet, &mut guests, FIRST_NODE_NAME)?;
    phases.note("the first node is being added");
    // Dropping a server cuts its power.
    drop(guests.pop());
    guests.push(fleet.boot(1)?);
    phases.note("its power was cut");
    saved_clusters::wait_until_joined(&fleet, &mut guests, &NODE_ADDRESSES[..2], &mut phases)?;
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES[..2])?;
    assert_no_duplicate_keys(&fleet)?;

    guests.push(fleet.boot(2)?);
    wait_until_join_begun(&fleet, &mut guests, SECOND_NODE_NAME)?;
    phases.note("the second node is being added");
    drop(guests.remove(0));
    guests.insert(0, fleet.boot(0)?);
    phases.note("the Master's power was cut");
    saved_clusters::wait_until_joined(&fleet, &mut guests, &NODE_ADDRESSES, &mut phases)?;
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;
    assert_no_duplicate_keys(&fleet)?;
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))
}

/// A removed node says so, has ended its services and does not report success.
fn check_removed_node_stops(guest: &mut QemuGuest) -> Result<()> {
    guest.wait_for("reinstall this server, with cias.reinstall", BOOT_TIMEOUT)?;
    // The keys for ssh went with the services, so only the console is left.
    guest.wait_for("and its services were ended", BOOT_TIMEOUT)?;
    guest.send("\r")?;
    guest.wait_for("(node, 10.254.1.2): STOPPED", BOOT_TIMEOUT)
}

/// Waits until the Master's configuration has the node `name`: it has begun to join, and is not in
/// yet.
fn wait_until_join_begun(fleet: &Fleet, guests: &mut [QemuGuest], name: &str) -> Result<()> {
    let is_listed = format!("grep -q {name} /etc/pve/cluster.conf");
    saved_clusters::wait_for_condition_every(
        fleet,
        guests,
        NODE_ADDRESSES[0],
        &is_listed,
        &format!("{name} in the Master's configuration"),
        0.2,
    )?;
    let members =
        saved_clusters::read_members(fleet, NODE_ADDRESSES[0])?.context("asking the Master")?;
    ensure!(
        !members.is_online(name),
        "{name} had joined before its power was cut: the scenario shows nothing"
    );
    Ok(())
}

/// No node has left duplicate keys on the cluster's file system.
fn assert_no_duplicate_keys(fleet: &Fleet) -> Result<()> {
    let node = fleet.node(NODE_ADDRESSES[0]);
    let keys = node.run("awk '{ print $2 }' /etc/pve/priv/authorized_keys | sort | uniq -d")?;
    ensure!(
        keys.is_empty(),
        "found keys twice in authorized_keys:\n{keys}"
    );
    for address in NODE_ADDRESSES {
        let known =
            format!("ssh-keygen -F {address} -f /etc/pve/priv/known_hosts | grep -vc '^#' || true");
        let count = node.run(&known)?;
        ensure!(
            matches!(count.as_str(), "0" | "1"),
            "found {count} host keys of {address}, wanted one"
        );
    }
    Ok(())
}

/// Servers whose clocks are years behind or days ahead get the time and an address, and join.
pub(crate) fn late_joiner(lab: &Lab) -> Result<()> {
    let template = DiskTemplate::unpinned(lab)?;
    let mut fleet = saved_clusters::saved_founder(lab, "late-joiner")?;
    for clock in ["2000-01-01T00:00:00".to_owned(), future_date()?] {
        fleet.add(&template)?;
        let last = fleet.servers.len() - 1;
        fleet.servers[last].machine.clock = Some(clock);
    }

    let mut guests = fleet.start(0..1)?;
    let mut phases = PhaseTimes::begin();
    for count in 1..=2 {
        guests.push(fleet.boot(count)?);
        saved_clusters::wait_until_joined(
            &fleet,
            &mut guests,
            &NODE_ADDRESSES[..=count],
            &mut phases,
        )?;

        let clock = |address: &str| -> Result<i64> {
            fleet
                .node(address)
                .run("date +%s")?
                .parse()
                .context("reading a clock")
        };
        let master_time = clock(NODE_ADDRESSES[0])?;
        let node_time = clock(NODE_ADDRESSES[count])?;
        ensure!(
            (master_time - node_time).abs() < MAX_CLOCK_SKEW_SECS,
            "found the clocks {master_time} and {node_time}, wanted the Master's"
        );

        // The hardware clock must be set too, or the next boot starts years back again.
        let hardware: i64 = fleet
            .node(NODE_ADDRESSES[count])
            .run("cat /sys/class/rtc/rtc0/since_epoch")?
            .parse()
            .context("reading the hardware's clock")?;
        ensure!(
            (master_time - hardware).abs() < MAX_CLOCK_SKEW_SECS,
            "found the hardware's clock {hardware}, wanted {master_time}"
        );
    }
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))
}

/// A date some days after today, as QEMU takes it.
fn future_date() -> Result<String> {
    use cias_host::runner::{Command, HostRunner, Runner};
    let call = Command::new("date").args(["-u", "-d", "9 days", "+%Y-%m-%dT%H:%M:%S"]);
    Ok(HostRunner::unrestricted()
        .run(&call)?
        .stdout
        .trim()
        .to_owned())
}

/// A reinstalled server gets its old address; after it was removed, another one.
pub(crate) fn rejoin(lab: &Lab) -> Result<()> {
    let template = DiskTemplate::unpinned(lab)?;
    let fleet = saved_clusters::saved_three_nodes(lab, "rejoin")?;
    let mut guests = fleet.start(0..3)?;
    let mut phases = PhaseTimes::begin();

    let index = fleet.index_of(NODE_ADDRESSES[2])?;
    let node = fleet.node(NODE_ADDRESSES[0]);
    drop(guests.remove(index));
    fleet.reinstall(index, &template)?;
    guests.insert(index, fleet.boot(index)?);
    phases.note("installed again");
    // Until the new installation is done, the others take it for the node that they know.
    guests[index].wait_for("10.254.1.2): done", BOOT_TIMEOUT)?;
    saved_clusters::wait_until_joined(&fleet, &mut guests, &NODE_ADDRESSES, &mut phases)?;
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;
    assert_no_duplicate_keys(&fleet)?;

    drop(guests.remove(index));
    // What `cias remove` does: take the node out of the cluster, and retire its address.
    node.run(&format!("pvecm delnode {SECOND_NODE_NAME}"))?;
    node.run("cd /etc/pve/priv/cias/ledger && sed '/10\\.254\\.1\\.2\"/s/\"member\"/\"retired\"/' 1 >1.new && mv 1.new 1")?;
    ensure!(
        saved_clusters::read_ledger(&fleet, NODE_ADDRESSES[0])?.is_retired([10, 254, 1, 2].into()),
        "the ledger does not have the node as retired"
    );

    // The node boots with its old cluster configuration and key, and learns that it was removed.
    guests.insert(index, fleet.boot(index)?);
    check_removed_node_stops(&mut guests[index])?;
    phases.note("removed, booted again and stopped");
    drop(guests.remove(index));
    for address in &NODE_ADDRESSES[..2] {
        let members =
            saved_clusters::read_members(&fleet, address)?.context("asking a node that stays")?;
        ensure!(
            members.is_quorate_in(saved_clusters::CLUSTER_NAME) && members.nodes.len() == 2,
            "{address}: found {members:?}, wanted a quorate cluster of two"
        );
    }

    fleet.reinstall(index, &template)?;
    guests.insert(index, fleet.boot(index)?);
    phases.note("removed, and installed again");
    let addresses = [NODE_ADDRESSES[0], NODE_ADDRESSES[1], "10.254.1.3"];
    saved_clusters::wait_until_joined(&fleet, &mut guests, &addresses, &mut phases)?;
    fleet
        .node(addresses[2])
        .assert_output("hostname", "pve-rack-a-1-3")?;
    ensure!(
        !fleet.net.answers_ping(NODE_ADDRESSES[2])?,
        "somebody answers at the old address {}",
        NODE_ADDRESSES[2]
    );
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))
}

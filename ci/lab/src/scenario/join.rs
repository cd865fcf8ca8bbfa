//! Servers that join a cluster which exists already.

use anyhow::{Context, Result, ensure};

use super::Lab;
use super::fleet::{Fleet, Template};
use super::install_run::{BOOT, PHASES};
use super::snapshots::{self, NODES};
use crate::guest::Guest;
use crate::phases::Phases;

/// Name of the first node, by the plan.
const FIRST: &str = "pve-rack-a-1-1";

/// Name of the second node, by the plan.
const SECOND: &str = "pve-rack-a-1-2";

/// How far two clocks may be apart, in seconds: reading one over ssh takes several.
const APART: i64 = 20;

/// The power of a node is cut while it joins, then the Master's while another node joins: both
/// recover, and nobody is listed twice.
pub fn join_interrupted(lab: &Lab) -> Result<()> {
    let template = Template::unpinned(lab)?;
    let mut fleet = snapshots::founder(lab, "join-interrupted")?;
    fleet.add(&template)?;
    fleet.add(&template)?;
    let mut guests = fleet.start(0..2)?;
    let mut phases = Phases::begin();

    begun(&fleet, &mut guests, FIRST)?;
    phases.note("the first node is being added");
    // Dropping a server cuts its power.
    drop(guests.pop());
    guests.push(fleet.boot(1)?);
    phases.note("its power was cut");
    snapshots::joined(&fleet, &mut guests, &NODES[..2], &mut phases)?;
    snapshots::whole(&fleet, &NODES[..2])?;
    once(&fleet)?;

    guests.push(fleet.boot(2)?);
    begun(&fleet, &mut guests, SECOND)?;
    phases.note("the second node is being added");
    drop(guests.remove(0));
    guests.insert(0, fleet.boot(0)?);
    phases.note("the Master's power was cut");
    snapshots::joined(&fleet, &mut guests, &NODES, &mut phases)?;
    snapshots::whole(&fleet, &NODES)?;
    once(&fleet)?;
    phases.end(&fleet.directory.join(PHASES))
}

/// A removed node says so, has ended its services and does not report success.
fn stays_out(guest: &mut Guest) -> Result<()> {
    guest.wait_for("reinstall this server, with cias.reinstall", BOOT)?;
    // The keys for ssh went with the services, so only the console is left.
    guest.wait_for("and its services were ended", BOOT)?;
    guest.send("\r")?;
    guest.wait_for("(node, 10.254.1.2): STOPPED", BOOT)
}

/// Waits until the Master's configuration has the node `name`: it has begun to join, and is not in
/// yet.
fn begun(fleet: &Fleet, guests: &mut [Guest], name: &str) -> Result<()> {
    let there = format!("grep -q {name} /etc/pve/cluster.conf");
    snapshots::holds_within(
        fleet,
        guests,
        NODES[0],
        &there,
        &format!("{name} in the Master's configuration"),
        0.2,
    )?;
    let members = snapshots::members(fleet, NODES[0])?.context("asking the Master")?;
    ensure!(
        !members.is_online(name),
        "{name} had joined before its power was cut: the scenario shows nothing"
    );
    Ok(())
}

/// No node has left duplicate keys on the cluster's file system.
fn once(fleet: &Fleet) -> Result<()> {
    let node = fleet.node(NODES[0]);
    let keys = node.ask("awk '{ print $2 }' /etc/pve/priv/authorized_keys | sort | uniq -d")?;
    ensure!(
        keys.is_empty(),
        "found keys twice in authorized_keys:\n{keys}"
    );
    for address in NODES {
        let known =
            format!("ssh-keygen -F {address} -f /etc/pve/priv/known_hosts | grep -vc '^#' || true");
        let count = node.ask(&known)?;
        ensure!(
            matches!(count.as_str(), "0" | "1"),
            "found {count} host keys of {address}, wanted one"
        );
    }
    Ok(())
}

/// Servers whose clocks are years behind or days ahead get the time and an address, and join.
pub fn late_joiner(lab: &Lab) -> Result<()> {
    let template = Template::unpinned(lab)?;
    let mut fleet = snapshots::founder(lab, "late-joiner")?;
    for clock in ["2000-01-01T00:00:00".to_owned(), later()?] {
        fleet.add(&template)?;
        let last = fleet.servers.len() - 1;
        fleet.servers[last].machine.clock = Some(clock);
    }

    let mut guests = fleet.start(0..1)?;
    let mut phases = Phases::begin();
    for count in 1..=2 {
        guests.push(fleet.boot(count)?);
        snapshots::joined(&fleet, &mut guests, &NODES[..=count], &mut phases)?;
        let clock = |address: &str| -> Result<i64> {
            fleet
                .node(address)
                .ask("date +%s")?
                .parse()
                .context("reading a clock")
        };
        let master_time = clock(NODES[0])?;
        let node_time = clock(NODES[count])?;
        ensure!(
            (master_time - node_time).abs() < APART,
            "found the clocks {master_time} and {node_time}, wanted the Master's"
        );

        // The hardware clock must be set too, or the next boot starts years back again.
        let hardware: i64 = fleet
            .node(NODES[count])
            .ask("cat /sys/class/rtc/rtc0/since_epoch")?
            .parse()
            .context("reading the hardware's clock")?;
        ensure!(
            (master_time - hardware).abs() < APART,
            "found the hardware's clock {hardware}, wanted {master_time}"
        );
    }
    snapshots::whole(&fleet, &NODES)?;
    phases.end(&fleet.directory.join(PHASES))
}

/// A date some days after today, as QEMU takes it.
fn later() -> Result<String> {
    use cias_host::runner::{Command, HostRunner, Runner};
    let call = Command::new("date").args(["-u", "-d", "9 days", "+%Y-%m-%dT%H:%M:%S"]);
    Ok(HostRunner::unrestricted()
        .run(&call)?
        .stdout
        .trim()
        .to_owned())
}

/// A reinstalled server gets its old address; after it was removed, another one.
pub fn rejoin(lab: &Lab) -> Result<()> {
    let template = Template::unpinned(lab)?;
    let fleet = snapshots::three(lab, "rejoin")?;
    let mut guests = fleet.start(0..3)?;
    let mut phases = Phases::begin();
    let index = fleet.at(NODES[2])?;
    let node = fleet.node(NODES[0]);
    drop(guests.remove(index));
    fleet.renew(index, &template)?;
    guests.insert(index, fleet.boot(index)?);
    phases.note("installed again");
    // Until then the others still take it for the node that they know.
    guests[index].wait_for("10.254.1.2): done", BOOT)?;
    snapshots::joined(&fleet, &mut guests, &NODES, &mut phases)?;
    snapshots::whole(&fleet, &NODES)?;
    once(&fleet)?;

    drop(guests.remove(index));
    // What `cias remove` does: take the node out of the cluster, and retire its address.
    node.ask(&format!("pvecm delnode {SECOND}"))?;
    node.ask("cd /etc/pve/priv/cias/ledger && sed '/10\\.254\\.1\\.2\"/s/\"member\"/\"retired\"/' 1 >1.new && mv 1.new 1")?;
    ensure!(
        snapshots::ledger(&fleet, NODES[0])?.is_retired([10, 254, 1, 2].into()),
        "the ledger does not have the node as retired"
    );
    // The node boots with its old cluster configuration and key, and learns that it was removed.
    guests.insert(index, fleet.boot(index)?);
    stays_out(&mut guests[index])?;
    phases.note("removed, booted again and stopped");
    drop(guests.remove(index));
    for address in &NODES[..2] {
        let members = snapshots::members(&fleet, address)?.context("asking a node that stays")?;
        ensure!(
            members.is_quorate_in(snapshots::CLUSTER) && members.nodes.len() == 2,
            "{address}: found {members:?}, wanted a quorate cluster of two"
        );
    }

    fleet.renew(index, &template)?;
    guests.insert(index, fleet.boot(index)?);
    phases.note("removed, and installed again");
    let addresses = [NODES[0], NODES[1], "10.254.1.3"];
    snapshots::joined(&fleet, &mut guests, &addresses, &mut phases)?;
    fleet
        .node(addresses[2])
        .equals("hostname", "pve-rack-a-1-3")?;
    ensure!(
        !fleet.net.answers(NODES[2])?,
        "somebody answers at the old address {}",
        NODES[2]
    );
    phases.end(&fleet.directory.join(PHASES))
}

//! `lab many-nodes`: blank servers elect their founder and form one large cluster. That loses its
//! Master, does a maintenance, and at last loses its majority.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use storage_lab::Pace;

use crate::context::Lab;
use crate::harness::cluster::unpin_founder;
use crate::net::LabNetwork;
use crate::rack::{DiskWriters, GuestDisks, GuestTraces, Rack};

const GUEST: u32 = 101;

/// The kernel's settings that all containers share, with how much a node needs of each.
const SHARED_LIMITS: [(&str, usize); 2] = [
    ("fs/inotify/max_user_instances", 10),
    ("kernel/pid_max", 500),
];

/// Makes `date +%s` run ahead, which only a comparison of the nodes shows.
const SKEW_CLOCK: &str = r#"printf '%s\n' '#!/bin/sh' 'exec /bin/date -d "+100 seconds" "$@"' >/run/date && install /run/date /usr/sbin"#;

const CLOCK_FINDING: &str = "its clock is";

/// What to run.
#[derive(Debug, clap::Args)]
pub struct ManyNodesOptions {
    /// How many nodes
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u8).range(5..=16))]
    nodes: u8,
    /// Boot each server once the one before it has joined, instead of all at once
    #[arg(long)]
    one_by_one: bool,
}

/// Runs all stages on one cluster, and prints its figures.
pub fn run(lab: &Lab, options: &ManyNodesOptions) -> Result<()> {
    let count = usize::from(options.nodes);
    check_host_limits(count)?;
    let name = format!("many-nodes-{count}");
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, &name)?;
    unpin_founder(&mut rack.site);
    for _ in 0..count {
        rack.add_server()?;
    }

    let forming = form(&rack, options.one_by_one)?;
    println!(
        "{count} nodes have formed a cluster in {} s",
        forming.as_secs()
    );
    rack.wait_until_healthy(count)?;

    let pause = lose_master(&rack)?;
    println!("the Master's death has paused the storage for {pause:.1?}");

    rack.expect_no_reset(|| {
        let pause = maintain_master(&rack)?;
        println!("the Master's maintenance has paused the storage for {pause:.1?}");
        Ok(())
    })?;
    lose_majority(&rack)
}

/// A container that meets one of these limits fails in a way that does not name it.
fn check_host_limits(count: usize) -> Result<()> {
    for (name, per_node) in SHARED_LIMITS {
        let path = format!("/proc/sys/{name}");
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
        let found: usize = text.trim().parse()?;
        let wanted = per_node * count;
        ensure!(
            found >= wanted,
            "{path}: found {found}, wanted {wanted} or more for {count} nodes: raise it with sysctl"
        );
    }
    Ok(())
}

/// Returns the time from the first power-on until all nodes have the shared storage and their votes.
fn form(rack: &Rack, is_one_by_one: bool) -> Result<Duration> {
    let count = rack.servers.len();
    let start = Instant::now();
    if !is_one_by_one {
        for server in &rack.servers {
            server.power_on()?;
        }
    }

    // The servers join one at a time, so each gets a deadline of its own.
    for wanted in 1..=count {
        if is_one_by_one {
            rack.servers[wanted - 1].power_on()?;
        }
        rack.retry(|| {
            let found = (0..count).filter(|index| rack.has_mount(*index)).count();
            ensure!(
                found >= wanted,
                "found {found} servers with a mount, wanted {wanted}"
            );
            Ok(())
        })?;
        rack.note(&format!("{wanted} of {count} have the shared storage"));
    }
    rack.wait_until_joined(count)?;
    let forming = start.elapsed();

    // A server reboots only to give up a second cluster.
    let boots = rack.boot_counts();
    ensure!(
        boots == vec![1; count],
        "found {boots:?} boots, wanted one each"
    );
    Ok(forming)
}

/// Cuts the Master's power, and boots it again. Returns the longest pause of another node's writers.
fn lose_master(rack: &Rack) -> Result<Duration> {
    let (master, term) = rack.master_and_term()?;
    let writers = start_writers(rack, master, 1)?;

    rack.servers[master].power_off()?;
    let successor = rack.wait_for_holder_of_vip()?;
    writers.wait_for_flushes(rack)?;
    rack.note(&format!(
        "server {successor} has taken over from server {master}"
    ));

    rack.servers[master].power_on()?;
    rack.wait_until_joined(rack.servers.len())?;
    let now = rack.master_and_term()?;
    ensure!(
        now.0 == successor && now.1 > term,
        "found the Master and term {now:?}, wanted server {successor} after term {term}"
    );
    longest_pause(rack, writers)
}

/// The Master hands over its role and a guest, and gets the guest back. Returns the longest pause of
/// another node's writers.
fn maintain_master(rack: &Rack) -> Result<Duration> {
    let (master, _) = rack.master_and_term()?;
    if rack.has_ha_manager() {
        rack.slow_ha_manager_down()?;
    }
    rack.create_guest(master, GUEST, GuestDisks::Shared)?;
    rack.wait_until_guest_protected(GUEST)?;
    let writers = start_writers(rack, master, 2)?;

    rack.run_and_show(master, "cias maintenance on", &["is the Master"])?;
    rack.wait_for_guest_elsewhere(master, GUEST)?;
    writers.wait_for_flushes(rack)?;

    rack.run_and_show(master, "cias maintenance off", &[])?;
    rack.wait_for_guest_writes(master, GUEST)?;
    GuestTraces::default().check_continuity(rack, GUEST)?;
    let pause = longest_pause(rack, writers)?;
    rack.wait_until_healthy(rack.servers.len())?;
    Ok(pause)
}

/// Starts writers on another node than the `master`, and waits until they write.
fn start_writers(rack: &Rack, master: usize, seed: u64) -> Result<DiskWriters> {
    let node = (master + 1) % rack.servers.len();
    let writers = DiskWriters::start(rack, &[node], Pace::Slow, seed)?;
    writers.wait_for_flushes(rack)?;
    Ok(writers)
}

fn longest_pause(rack: &Rack, writers: DiskWriters) -> Result<Duration> {
    let figures = writers.stop_and_check(rack)?;
    figures.longest_pause.context("the writers' node was reset")
}

/// Without a Master only one node compares the nodes. While the first cannot, the second does.
fn lose_majority(rack: &Rack) -> Result<()> {
    let survivors = choose_survivors(rack)?;
    let (first, last) = (survivors[0], survivors[survivors.len() - 1]);
    let signal_collector =
        |signal| format!("pkill -{signal} -f '^[^ ]*cias-firstboot status-collector'");
    rack.servers[first].run(&signal_collector("STOP"))?;
    rack.servers[last].run(SKEW_CLOCK)?;

    let mut others: Vec<usize> = (0..rack.servers.len()).collect();
    others.retain(|index| !survivors.contains(index));
    rack.cut_power(&others)?;
    rack.wait_for_mail(&[CLOCK_FINDING])?;
    wait_for_only_examiner(rack, &survivors[1..])?;
    rack.note("the second node examines while the first hangs");

    rack.servers[first].run(&signal_collector("CONT"))?;
    wait_for_only_examiner(rack, &survivors)?;
    rack.note("only the first node examines");
    Ok(())
}

/// A minority of the servers, in the order of their names. Without quorum ha-manager would reset one
/// whose watchdog it has armed, so none is such a one.
fn choose_survivors(rack: &Rack) -> Result<Vec<usize>> {
    let mut named = Vec::new();
    for (index, server) in rack.servers.iter().enumerate() {
        if server.output("[ -e /run/watchdog-mux.active ]")?.code != 0 {
            named.push((server.run("hostname")?, index));
        }
    }
    named.sort();
    named.truncate((rack.servers.len() - 1) / 2);
    ensure!(named.len() > 1, "only {named:?} have no armed watchdog");
    Ok(named.into_iter().map(|(_, index)| index).collect())
}

/// Waits until the first of the `nodes` has confirmed the wrong clock, and the others rely on it.
fn wait_for_only_examiner(rack: &Rack, nodes: &[usize]) -> Result<()> {
    let status_has = |text: &str| {
        format!("status=$(cias status); echo \"$status\"; grep '{text}' <<<\"$status\"")
    };
    rack.wait_on(
        nodes[0],
        &(status_has(CLOCK_FINDING) + " | grep -v pending"),
    )?;
    for index in &nodes[1..] {
        rack.wait_on(*index, &status_has("another node compares"))?;
    }
    Ok(())
}

//! Faults about which metadata a cluster goes on with, and how long that takes.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use cias_failover::elector::shutdown;
use cias_storage::moosefs::history;

use super::round::SoakRound;
use crate::net::METADATA_CLIENT_ADDRESS;

/// Succeeds if a node's chunkserver runs.
const CHUNKSERVER_RUNS: &str = "mfschunkserver test 2>&1 | grep pid:";

/// A split brain: the second of two nodes is promoted while the founder is merely cut off, and both
/// write to the same chunk.
pub(crate) fn rival_history(round: &mut SoakRound) -> Result<()> {
    let write = |text: &str| format!("echo {text} | dd of=/mnt/mfs/disk conv=fsync,notrunc");
    round.nodes[0].run(&format!(
        "{} && mfsfileinfo /mnt/mfs/disk | grep 'copy 2'",
        write("before")
    ))?;
    round.inject_lossy_fault(|round| round.nodes[0].set_connected(false))?;

    // Two Masters are this fault's premise, so the probe must not find the founder when it is back.
    round.nodes[0].run(&format!(
        "iptables -t raw -I PREROUTING -s {METADATA_CLIENT_ADDRESS} -p tcp --dport 9421 -j DROP"
    ))?;
    round.wait_for_command("a node that has given up", 1, "! cias check-master")?;

    round.nodes[1].run("echo DLLL-CIAS | cias promote --alone")?;
    round.nodes[1].run(&write("winner"))?;
    round.let_time_pass(Duration::from_secs(10))?;
    round.nodes[0].run(&write("losers"))?;

    round.nodes[0].set_connected(true)?;
    round.wait_for_voters(2)?;
    round.wait_for_mail(0, "keeps its chunkserver out")?;
    round.nodes[0].run(&format!("! {CHUNKSERVER_RUNS}"))?;

    // The chunkserver stays out after a boot, too.
    round.power_off(0)?;
    round.boot(0)?;
    round.wait_for_voters(2)?;
    round.wait_until("the mount", |round| round.rack.has_mount(0))?;
    round.nodes[0].run(&format!("! {CHUNKSERVER_RUNS}"))?;

    round.nodes[0].run("cias rival-chunks | grep 'no copy of 0 chunks'")?;
    ensure!(
        round.nodes[0]
            .output("echo yes | cias rival-chunks admit")?
            .code
            == 5,
        "the chunks get in unasked"
    );

    round.nodes[0].run(&format!(
        "cias rival-chunks set-aside && {CHUNKSERVER_RUNS}"
    ))?;
    round.nodes[0]
        .run("grep -r -l losers /data/disk1/rival-* && ls /var/lib/mfs/rival-*/metadata.mfs*")?;
    round.nodes[0].run("! grep -r -l losers /data/disk1/??")?;
    round.wait_for_command(
        "the chunkserver",
        0,
        "ss -Htn state established '( dport = :9420 )' | grep .",
    )?;
    round.wait_until_healthy(2)?;
    round.nodes[0].run("grep winner /mnt/mfs/disk")?;
    Ok(())
}

/// The whole site shuts down, the Master last and after one more change. The other two start it
/// again.
pub(crate) fn final_metadata(round: &mut SoakRound) -> Result<()> {
    shutdown::announce_site_shutdown(&round.nodes[0].root()?)?;
    round.wait_until("the announcement", |round| {
        round
            .nodes
            .iter()
            .all(|node| node.view().is_some_and(|view| view.is_site_shutdown()))
    })?;
    for node in &round.nodes[1..] {
        node.run("(cias end-services; sync; : >/run/ended) >/dev/null 2>&1 &")?;
    }
    round.wait_until("the end of the other chunkservers", |round| {
        round.nodes[1..]
            .iter()
            .all(|node| node.run(CHUNKSERVER_RUNS).is_err())
    })?;
    // The shipped Master needs one of the two metaloggers.
    let first_stopped = if round.workload.is_lossy { 1 } else { 2 };
    for node in &round.nodes[first_stopped..] {
        node.run("mfsmetalogger stop")?;
    }

    round.nodes[0].run("mkdir /mnt/mfs/last-change && cias end-services && sync")?;
    round.power_off(0)?;
    for index in 1..3 {
        round.wait_for_command("the end of the services", index, "[ -e /run/ended ]")?;
        round.power_off(index)?;
    }

    round.boot(1)?;
    round.boot(2)?;
    round.nodes[2]
        .run("grep last-change /var/lib/mfs/metadata_ml.mfs.back")
        .context("the node without a metalogger lacks the final metadata")?;
    // The two nodes wait two minutes for the last Master.
    round.let_time_pass(Duration::from_secs(90))?;
    round.wait_for_successor(0)?;
    round.start_writers_on(1)?;
    round.nodes[1].run("ls -d /mnt/mfs/last-change")?;
    Ok(())
}

/// The new metadata server skips its change log without an error. The takeover must notice, and
/// restore first.
pub(crate) fn log_skipped(round: &mut SoakRound) -> Result<()> {
    const LOG_DAMAGING_WRAPPER: &str = "#!/bin/sh\n# A stand-in for a metadata server that cannot read its log.\n\
        [ \"$1\" != -a ] || printf x 1<>/var/lib/mfs/changelog.0.mfs\nexec /usr/sbin/real/mfsmaster \"$@\"\n";
    for node in &round.nodes[1..] {
        node.run("mkdir /usr/sbin/real && mv /usr/sbin/mfsmaster /usr/sbin/real")?;
        node.server
            .write_file("/usr/sbin/mfsmaster", 0o755, LOG_DAMAGING_WRAPPER)?;
    }

    round.inject_lossy_fault(|round| round.power_off(0))?;
    let new_master = round.wait_for_successor(0)?;
    round.wait_for_mail(
        new_master,
        "restored before it is loaded: the metadata server has loaded version",
    )?;
    round.boot(0)?;
    round.wait_until_healthy(3)
}

/// Prints the most memory that the metadata server and each of our daemons has had.
const PRINT_PEAK_MEMORY: &str = "for process in $(pgrep -ox mfsmaster) $(pgrep -x cias-firstboot); do \
    grep -shE '^(Name|VmHWM)' /proc/$process/status | paste - -; done";

/// The Master of a million files loses power. Prints how long each phase of the takeover has taken.
pub(crate) fn million_files(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run(
        "mkdir -p /mnt/mfs/many/0/0 && cd /mnt/mfs/many/0/0 && seq -f file-%g 1000 | xargs touch",
    )?;
    round.nodes[0]
        .run("cd /mnt/mfs/many/0 && for copy in $(seq 9); do mfsmakesnapshot 0 $copy; done")?;
    round.nodes[0]
        .run("cd /mnt/mfs/many && for copy in $(seq 99); do mfsmakesnapshot 0 $copy; done")?;

    // `cias switch` saves the metadata, as the server does every hour.
    round.nodes[1].run("cias switch && cias release")?;
    round.wait_until_healthy(3)?;
    for node in &round.nodes {
        let size = history::base_size(&node.root()?);
        ensure!(
            size > 60 << 20,
            "found {size} bytes of metadata, wanted those of a million files"
        );
        round.wait_until("the metalogger's download", |_| {
            node.run("ls /var/lib/mfs/metadata_ml.mfs.back.1").is_ok()
        })?;
    }
    round.wait_for_writers()?;

    round.measure_from_now();
    let fault_time = SystemTime::now();
    round.inject_lossy_fault(|round| round.power_off(1))?;
    let new_master = round.wait_for_successor(1)?;
    round.wait_for_mail(new_master, "clients write again")?;
    let log = round.nodes[new_master].run("cat /var/log/cias/master.log")?;
    print_phases(&log, fault_time)?;
    ensure!(
        !log.contains("is restored before it is loaded"),
        "the metadata was loaded twice"
    );
    eprintln!(
        "lab: soak: the new Master's peak memory:\n{}",
        round.nodes[new_master].run(PRINT_PEAK_MEMORY)?
    );
    Ok(())
}

/// Prints the lines of a takeover's timeline in `log` from `fault_time` on, each with its
/// duration.
pub(super) fn print_phases(log: &str, fault_time: SystemTime) -> Result<()> {
    eprintln!("lab: soak: since the fault | this phase | ended by");
    let mut last = fault_time;
    for line in log
        .lines()
        .filter_map(|line| Some(line.split_once(" takeover: ")?.1))
    {
        let (time, event) = line
            .split_once(' ')
            .context("a line of the timeline has no time")?;
        let Some(time) = humantime::parse_rfc3339(time)
            .ok()
            .filter(|time| *time >= last)
        else {
            continue;
        };
        let total = time.duration_since(fault_time)?;
        let phase = time.duration_since(last)?;
        eprintln!(
            "lab: soak: {:13.1} s | {:8.1} s | {event}",
            total.as_secs_f64(),
            phase.as_secs_f64()
        );
        last = time;
    }
    Ok(())
}

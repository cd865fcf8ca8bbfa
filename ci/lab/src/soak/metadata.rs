//! Faults at the worst moment for the metadata, each of which needs one precaution of the takeover.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::round::SoakRound;
use crate::node_shell::{FAILOVER_MANAGER_PID, moosefs_pid};

/// Keeps the Master's further changes from its metaloggers.
const BLOCK_METALOGGERS: &str = "iptables -I OUTPUT -p tcp --sport 9419 -j DROP";

/// A mount over loopback waits for no metalogger, and is not stopped by the end of the lease.
pub(crate) const ENTER_LOOPBACK_MOUNT: &str = "mkdir -p /run/loopback \
    && mfsmount /run/loopback -o mfsmaster=127.0.0.1,mfsbind=10.254.0.1 && cd /run/loopback";

/// The Master of two nodes goes on without the other one's metalogger, and dies. The other node gets
/// the witness's vote, and must not take over with what it has.
pub(crate) fn sole_copy(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run(BLOCK_METALOGGERS)?;
    round.wait_for_writers()?;
    let refusal = if round.workload.is_lossy {
        // Without the patches, only changes that are older than 5 s are known to be missing.
        round.let_time_pass(Duration::from_secs(10))?;
        "which a node has that is unreachable now"
    } else {
        round.nodes[0].run("cias status | grep 'confirms changes alone'")?;
        "has confirmed changes alone"
    };

    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_for_mail(1, refusal)?;
    round.boot(0)?;
    round.wait_until_healthy(3)
}

/// The end of a write reaches no metalogger, so that its chunk is locked in their copies.
pub(crate) fn write_unfinished(round: &mut SoakRound) -> Result<()> {
    const WRITE: &str = "echo line | timeout -s KILL 60 dd of=/mnt/mfs/locked conv=fsync,notrunc";
    let signal_chunkservers = |round: &SoakRound, signal: &str| -> Result<()> {
        for node in round.nodes.iter().filter(|node| node.is_reachable()) {
            node.run(&format!("kill -{signal} {}", moosefs_pid("mfschunkserver")))?;
        }
        Ok(())
    };

    round.nodes[0].run(WRITE)?;
    round.inject_lossy_fault(|round| {
        signal_chunkservers(round, "STOP")?;
        let inode = round.nodes[0].run(&format!(
            "stat -c %i /mnt/mfs/locked; ({WRITE}) >/dev/null 2>&1 &"
        ))?;
        let is_logged = format!(
            "[ $(grep -c '|WRITE({},' /var/lib/mfs/changelog_ml.0.mfs) -ge 2 ]",
            inode.trim()
        );
        round.wait_for_command("the write's beginning", 1, &is_logged)?;
        round.power_off(0)?;
        signal_chunkservers(round, "CONT")
    })?;

    round.wait_for_successor(0)?;
    round.nodes[1].run(&format!("({WRITE} && : >/run/written) >/dev/null 2>&1 &"))?;
    round.wait_for_command(
        "a write to the chunk that was locked",
        1,
        "[ -e /run/written ]",
    )
}

/// The role is moved by hand while the Master waits for one of the two chunkservers of new chunks.
pub(crate) fn switch_unanswered(round: &mut SoakRound) -> Result<()> {
    round.nodes[0]
        .run("iptables -t raw -I PREROUTING -s 10.254.1.2 -p tcp --dport 9420 -j DROP")?;
    round.let_time_pass(Duration::from_secs(1))?;
    round.nodes[1].run("cias switch")?;
    round.wait_for_mail(1, "no change is missing")?;
    round.wait_until_healthy(3)
}

/// No metalogger gets the creation of a file. An unpatched Master confirms it all the same, and the
/// client goes on writing to that file. A patched one does not, so its successor skips no inode
/// numbers.
pub(crate) fn file_unlogged(round: &mut SoakRound) -> Result<()> {
    if !round.workload.is_lossy {
        round.wait_until("the replicated metadata", |round| {
            let view = round.nodes[0].view();
            view.is_some_and(|view| view.status.replicated_under.is_some())
        })?;
    }

    round.inject_lossy_fault(|round| {
        round.workload.are_metaloggers_blocked = true;
        round.nodes[0].run(BLOCK_METALOGGERS)?;
        round.nodes[1].run(
            "mkfifo /run/go; (exec 3>/mnt/mfs/one 4>/mnt/mfs/two 5>/mnt/mfs/three; : >/run/opened; cat /run/go; \
             for file in 3 4 5; do echo rubbish | dd conv=fsync >&$file; done; : >/run/written) >/dev/null 2>&1 &",
        )?;
        let is_opened = |round: &SoakRound| round.nodes[1].run("[ -e /run/opened ]").is_ok();
        if round.workload.is_lossy {
            round.wait_until("the open files", is_opened)?;
        } else {
            round.let_time_pass(Duration::from_secs(1))?;
            ensure!(!is_opened(round), "a file is confirmed that no metalogger has");
        }
        round.power_off(0)
    })?;
    let new_master = round.wait_for_successor(0)?;
    ensure!(
        round.workload.is_lossy || !round.nodes[new_master].has_skipped_inodes()?,
        "inode numbers were skipped without need"
    );
    round.wait_for_writers()?;

    round.nodes[1].run(": >/run/go")?;
    round.wait_for_command("the late writes", 1, "[ -e /run/written ]")
}

/// The only surviving chunkserver with the most recently written chunks connects late.
pub(crate) fn chunkserver_late(round: &mut SoakRound) -> Result<()> {
    const REJECT_RULE: &str = "OUTPUT -p tcp --dport 9420 -j REJECT --reject-with tcp-reset";
    // A chunk that is being written there keeps one copy, which may be on the Master's node.
    round.inject_lossy_fault(|round| round.nodes[1].stop_daemon("mfschunkserver"))?;
    round.wait_for_writers()?;
    round.inject_lossy_fault(|round| {
        round.workload.are_metaloggers_blocked = true;
        round.nodes[0].run(BLOCK_METALOGGERS)?;
        if round.workload.is_lossy {
            round.wait_for_writers()?;
        }
        round.power_off(0)
    })?;

    round.nodes[2].run(&format!("iptables -I {REJECT_RULE}"))?;
    round.nodes[1].start_daemon("mfschunkserver")?;
    round.let_time_pass(Duration::from_secs(25))?;
    round.nodes[2].run(&format!("iptables -D {REJECT_RULE}"))?;
    round.wait_for_successor(0)?;
    round.wait_for_command(
        "the chunkserver",
        2,
        "ss -Htn state established '( dport = :9420 )' | grep .",
    )?;

    // The former Master brings those single copies back.
    round.boot(0)?;
    round.wait_until_healthy(3)
}

/// A Master that is cut off makes more changes than its successor, and is back when that one has
/// died.
pub(crate) fn old_history_longer(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.nodes[0].set_connected(false))?;
    // This stands in for a machine that is quick enough to log all these changes within its lease.
    let former_master = round.nodes[0].server;
    former_master.run(&format!(
        "{ENTER_LOOPBACK_MOUNT} && seq 30000 | xargs -P 4 -n 2500 mkdir"
    ))?;
    former_master.sync_disks()?;
    round.power_off(0)?;
    round.nodes[0].set_connected(true)?;

    let second = round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    round.let_time_pass(Duration::from_secs(2))?;

    round.inject_lossy_fault(|round| round.power_off(second))?;
    round.boot(0)?;
    round.wait_for_successor(second)?;
    round.boot(second)?;
    round.wait_until_healthy(3)
}

/// The failover manager is killed after each write and each command of a takeover, one after the
/// other.
pub(crate) fn takeover_cut(round: &mut SoakRound) -> Result<()> {
    // The next failover manager starts with these variables, and takes over when the metadata
    // server is killed. Returns whether that manager has died meanwhile.
    let takeover = |round: &mut SoakRound, variables: &str| {
        let term = round.term()?;
        std::fs::write(
            round.nodes[0].root()?.path("/run/steward-variable"),
            variables,
        )?;
        let old_pid = round.nodes[0].run(&format!(
            "echo {FAILOVER_MANAGER_PID}; kill -KILL {FAILOVER_MANAGER_PID}"
        ))?;
        // init suspends an entry that it has started ten times in two minutes, until `telinit q`.
        let is_replaced = |round: &SoakRound, old_pid: &str| {
            round.nodes[0]
                .run(&format!(
                    "telinit q; [ {FAILOVER_MANAGER_PID} != {} ]",
                    old_pid.trim()
                ))
                .is_ok()
        };
        round.wait_until("a new failover manager", |round| {
            is_replaced(round, &old_pid)
        })?;

        let new_pid = round.nodes[0].run(&format!("echo {FAILOVER_MANAGER_PID}"))?;
        round.run_lossy_command(0, &format!("kill -KILL {}", moosefs_pid("mfsmaster")))?;
        round.wait_until("a new term", |round| {
            round.nodes[0].run("telinit q").is_ok()
                && round.term().is_ok_and(|current| current > term)
        })?;
        round.wait_until_healthy(2)?;
        round.wait_for_writers()?;
        anyhow::Ok(is_replaced(round, &new_pid))
    };

    // The first takeover touches different files from all later ones, so only the second one's
    // failpoints are listed.
    takeover(round, "")?;
    takeover(round, "CIAS_FAILPOINT_LIST=/run/points")?;
    let list = round.nodes[0]
        .run("cat /run/points")
        .context("the program has no failpoints: build it with the cargo feature `failpoints`")?;
    let listed_term = format!("reign-{}", round.term()?);
    let points: BTreeSet<&str> = list
        .lines()
        .filter(|point| point.contains("mfs") && point.ends_with(" after"))
        .collect();

    let mut cuts = 0;
    for point in &points {
        let point = point.replace(&listed_term, &format!("reign-{}", round.term()? + 1));
        let was_killed = takeover(round, &format!("CIAS_FAILPOINT={point}")).context(point)?;
        cuts += usize::from(was_killed);
    }
    eprintln!(
        "lab: soak: the failover manager was killed at {cuts} of {} points",
        points.len()
    );
    ensure!(
        cuts * 4 > points.len() * 3,
        "too few points were reached again"
    );
    Ok(())
}

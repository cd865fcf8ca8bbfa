//! The faults, each with what must follow from it. At the beginning node 0 is the Master.

use std::process::{self, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_election::master::state::ElectorPhase;

use super::round::SoakRound;
use super::{guests, handover, histories, metadata};
use crate::node_shell::{ELECTOR_PID, FAILOVER_MANAGER_PID, moosefs_pid};

/// One kind of round.
pub(crate) struct SoakFault {
    /// The name on the command line.
    pub(crate) name: &'static str,
    /// How many nodes the cluster has.
    pub(crate) nodes: u8,
    /// Causes the fault, and waits for what must follow.
    pub(crate) run: fn(&mut SoakRound) -> Result<()>,
}

/// All faults.
pub(crate) const ALL_FAULTS: &[SoakFault] = &[
    SoakFault {
        name: "killed",
        nodes: 3,
        run: killed,
    },
    SoakFault {
        name: "isolated",
        nodes: 3,
        run: isolated,
    },
    SoakFault {
        name: "hung",
        nodes: 3,
        run: hung,
    },
    SoakFault {
        name: "by-hand",
        nodes: 3,
        run: by_hand,
    },
    SoakFault {
        name: "guard-stalls-2s",
        nodes: 3,
        run: |round| assert_term_unchanged(round, |round| stall_elector(round, 2)),
    },
    SoakFault {
        name: "guard-stalls-5s",
        nodes: 3,
        run: |round| stall_elector(round, 5),
    },
    SoakFault {
        name: "guard-stalls-15s",
        nodes: 3,
        run: |round| {
            stall_elector(round, 15)?;
            round.wait_for_successor(0)?;
            Ok(())
        },
    },
    SoakFault {
        name: "programs-hang",
        nodes: 3,
        run: programs_hang,
    },
    SoakFault {
        name: "guard-killed",
        nodes: 3,
        run: |round| assert_term_unchanged(round, elector_killed),
    },
    SoakFault {
        name: "keepalived-killed",
        nodes: 3,
        run: keepalived_killed,
    },
    SoakFault {
        name: "server-killed",
        nodes: 3,
        run: server_killed,
    },
    SoakFault {
        name: "killed-twice",
        nodes: 3,
        run: killed_twice,
    },
    SoakFault {
        name: "freshest-elsewhere",
        nodes: 3,
        run: freshest_elsewhere,
    },
    SoakFault {
        name: "other-node-dead",
        nodes: 3,
        run: |round| assert_term_unchanged(round, other_node_dead),
    },
    SoakFault {
        name: "switch-off",
        nodes: 3,
        run: guests::switch_off,
    },
    SoakFault {
        name: "site-off",
        nodes: 3,
        run: site_off,
    },
    SoakFault {
        name: "witness",
        nodes: 2,
        run: |round| with_witness(round, master_of_two_killed),
    },
    SoakFault {
        name: "sole-copy",
        nodes: 2,
        run: |round| with_witness(round, metadata::sole_copy),
    },
    SoakFault {
        name: "last-node",
        nodes: 2,
        run: last_node,
    },
    SoakFault {
        name: "shutdown",
        nodes: 2,
        run: shutdown,
    },
    SoakFault {
        name: "site-shutdown",
        nodes: 3,
        run: guests::election::site_shutdown,
    },
    SoakFault {
        name: "master-deaf",
        nodes: 3,
        run: guests::election::master_deaf,
    },
    SoakFault {
        name: "vote-kept",
        nodes: 3,
        run: guests::election::vote_kept,
    },
    SoakFault {
        name: "founder-boots-alone",
        nodes: 2,
        run: guests::election::founder_boots_alone,
    },
    SoakFault {
        name: "votes-read-only",
        nodes: 3,
        run: guests::election::votes_read_only,
    },
    SoakFault {
        name: "no-successor",
        nodes: 3,
        run: guests::election::no_successor,
    },
    SoakFault {
        name: "write-unfinished",
        nodes: 3,
        run: metadata::write_unfinished,
    },
    SoakFault {
        name: "file-unlogged",
        nodes: 3,
        run: metadata::file_unlogged,
    },
    SoakFault {
        name: "chunkserver-late",
        nodes: 3,
        run: metadata::chunkserver_late,
    },
    SoakFault {
        name: "old-history-longer",
        nodes: 3,
        run: metadata::old_history_longer,
    },
    SoakFault {
        name: "server-hangs",
        nodes: 3,
        run: handover::server_hangs,
    },
    SoakFault {
        name: "etc-pve-lost",
        nodes: 3,
        run: handover::etc_pve_lost,
    },
    SoakFault {
        name: "disk-full",
        nodes: 3,
        run: handover::disk_full,
    },
    SoakFault {
        name: "disk-read-only",
        nodes: 3,
        run: handover::disk_read_only,
    },
    SoakFault {
        name: "master-away",
        nodes: 3,
        run: handover::master_away,
    },
    SoakFault {
        name: "rival-history",
        nodes: 2,
        run: histories::rival_history,
    },
    SoakFault {
        name: "final-metadata",
        nodes: 3,
        run: histories::final_metadata,
    },
    SoakFault {
        name: "log-skipped",
        nodes: 3,
        run: histories::log_skipped,
    },
    SoakFault {
        name: "million-files",
        nodes: 3,
        run: histories::million_files,
    },
    SoakFault {
        name: "guests-killed",
        nodes: 3,
        run: guests::killed,
    },
    SoakFault {
        name: "guests-isolated",
        nodes: 3,
        run: guests::isolated,
    },
    SoakFault {
        name: "guests-guard-hangs",
        nodes: 3,
        run: guests::elector_hangs,
    },
    SoakFault {
        name: "guests-by-hand",
        nodes: 3,
        run: guests::by_hand,
    },
    SoakFault {
        name: "guests-left",
        nodes: 2,
        run: guests::left,
    },
    SoakFault {
        name: "guests-cable-pulled",
        nodes: 3,
        run: guests::leases::cable_pulled,
    },
    SoakFault {
        name: "guests-restored-late",
        nodes: 3,
        run: guests::leases::restored_late,
    },
    SoakFault {
        name: "guests-setting-changed",
        nodes: 3,
        run: guests::leases::setting_changed,
    },
    SoakFault {
        name: "guests-thawed-by-hand",
        nodes: 2,
        run: guests::leases::thawed_by_hand,
    },
    SoakFault {
        name: "guests-no-quorum",
        nodes: 3,
        run: guests::leases::no_quorum,
    },
    SoakFault {
        name: "guests-no-gateway",
        nodes: 3,
        run: guests::leases::no_gateway,
    },
    SoakFault {
        name: "guests-site-maintenance",
        nodes: 3,
        run: guests::leases::site_maintenance,
    },
    SoakFault {
        name: "guests-move-stuck",
        nodes: 3,
        run: guests::leases::move_stuck,
    },
    SoakFault {
        name: "guests-not-startable",
        nodes: 3,
        run: guests::leases::not_startable,
    },
    SoakFault {
        name: "switch-unanswered",
        nodes: 3,
        run: metadata::switch_unanswered,
    },
    SoakFault {
        name: TAKEOVER_CUT,
        nodes: 2,
        run: metadata::takeover_cut,
    },
];

/// The fault that runs only if it is named, because it takes long, and needs a program with
/// failpoints.
pub(crate) const TAKEOVER_CUT: &str = "takeover-cut";

fn elector_phase(round: &SoakRound, index: usize) -> Option<ElectorPhase> {
    round.nodes[index].view().map(|view| view.status.phase)
}

fn assert_term_unchanged(
    round: &mut SoakRound,
    fault: fn(&mut SoakRound) -> Result<()>,
) -> Result<()> {
    fault(round)?;
    round.wait_until_healthy(3)?;
    ensure!(round.term()? == 1, "the role has moved without need");
    Ok(())
}

/// A former Master is an ordinary node, and has kept its metadata.
fn check_former_master(round: &SoakRound, index: usize, voters: usize) -> Result<()> {
    round.wait_until_healthy(voters)?;
    round.nodes[index].run("! ss -Hltn | grep :9421 && cd /var/lib/mfs && ls before-reign-*/metadata.mfs* && ! ls metadata.mfs*")?;
    Ok(())
}

fn killed(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.power_off(0))?;
    let new_master = round.wait_for_successor(0)?;
    for text in [
        "pve-rack-a-0-1 was last heard",
        "metadata restored from",
        "clients write again",
    ] {
        round.wait_for_mail(new_master, text)?;
    }
    round.nodes[3 - new_master]
        .run("cias status | grep 'is the Master in term .*; 2 of 3 voters are heard'")?;
    round.wait_for_writers()?;

    round.boot(0)?;
    check_former_master(round, 0, 3)
}

fn isolated(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.nodes[0].set_connected(false))?;
    round.nodes[0].run("(mkdir /mnt/mfs/cut-off && : >/run/confirmed) >/dev/null 2>&1 &")?;
    round.nodes[0].run(&format!(
        "{} && mkdir too-late",
        metadata::ENTER_LOOPBACK_MOUNT
    ))?;
    round.wait_for_successor(0)?;
    ensure!(
        round.workload.is_lossy || !round.nodes[0].root()?.exists("/run/confirmed"),
        "the Master has confirmed a change while it was cut off"
    );
    round.nodes[0]
        .run("! timeout 1 bash -c ': </dev/tcp/10.254.0.1/9421'")
        .context("the former Master still answers")?;
    round.wait_for_writers()?;

    round.nodes[0].set_connected(true)?;
    check_former_master(round, 0, 3)?;
    round.wait_for_mail(0, "its successor did not get")?;
    round.nodes[0].run("grep too-late /var/log/cias/lost-before-reign-*.txt")?;
    Ok(())
}

/// The whole machine hangs. Its keepalived, which has the highest priority, is the first program to
/// resume.
fn hung(round: &mut SoakRound) -> Result<()> {
    const KEEPALIVED: &str = "$(cat /run/keepalived.pid /run/vrrp.pid)";
    round.inject_lossy_fault(|round| {
        round.nodes[0].set_connected(false)?;
        round.nodes[0].run("kill -STOP -1")?;
        Ok(())
    })?;
    let new_master = round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    let term = round.term()?;

    round.nodes[0].set_connected(true)?;
    round.nodes[0].run(&format!("kill -CONT {KEEPALIVED}"))?;
    let woken = Instant::now();
    round.wait_until("some adverts", |round| {
        round.master() != Some(new_master) || woken.elapsed() > Duration::from_secs(4)
    })?;
    ensure!(
        round.master() == Some(new_master),
        "the former Master's keepalived has taken the address from its successor"
    );

    round.nodes[0].run("kill -CONT -1")?;
    check_former_master(round, 0, 3)?;
    ensure!(round.term()? == term, "the role has moved again");
    Ok(())
}

/// Moves the role by hand: with both spellings of the original plan's script, and with
/// `cias switch NODE`. Nothing may be lost.
fn by_hand(round: &mut SoakRound) -> Result<()> {
    ensure!(
        round.nodes[0].output("cias switch nobody")?.code == 3,
        "an unknown node is not refused"
    );
    for (caller, name, arguments, target) in [
        (1, "dlll_cias-switch_to_master.sh", "", 1),
        (2, "dlll_cias-swtich_to_master.sh", "", 2),
        (1, "cias", "switch pve-rack-a-0-1", 0),
    ] {
        round.nodes[caller].run(&format!(
            "ln -s /usr/sbin/cias-firstboot /run/cias/{name} && /run/cias/{name} {arguments}"
        ))?;
        ensure!(
            round.master() == Some(target),
            "found {:?} as the Master, wanted {target}",
            round.master()
        );
        round.wait_for_mail(target, "no change is missing")?;
        round.wait_for_writers()?;
        round.wait_until_healthy(3)?;
    }

    let term = round.term()?;
    round.nodes[2].run("cias status | grep 'by hand' && cias release && mfschunkserver stop")?;
    for node in &round.nodes {
        node.run("grep nopreempt /etc/keepalived/keepalived.conf")?;
    }

    let refused = round.nodes[1].output("cias switch")?;
    ensure!(
        refused.code == 5 && refused.stderr.contains("10.254.1.2 is away"),
        "found {refused:?}"
    );
    round.nodes[2].run("mfschunkserver start")?;
    ensure!(round.term()? == term, "the release has moved the role");
    Ok(())
}

fn stall_elector(round: &mut SoakRound, seconds: u8) -> Result<()> {
    round.nodes[0].run(&format!(
        "kill -STOP {ELECTOR_PID} && sleep {seconds} && kill -CONT {ELECTOR_PID}"
    ))?;
    round.wait_until_healthy(3)
}

/// The election daemon and the failover manager hang, so only the kernel's firewall rules can close
/// the metadata server's ports when the lease ends.
fn programs_hang(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| {
        round.nodes[0].run(&format!("kill -STOP {ELECTOR_PID} {FAILOVER_MANAGER_PID}"))?;
        round.wait_until("the end of the lease", |round| round.master().is_none())
    })?;
    round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    round.nodes[0].run(&format!(
        "ss -Hltn | grep :9421 && kill -CONT {ELECTOR_PID} {FAILOVER_MANAGER_PID}"
    ))?;
    check_former_master(round, 0, 3)
}

/// The election daemon and the failover manager are killed, and somebody removes the kernel's
/// rules.
fn elector_killed(round: &mut SoakRound) -> Result<()> {
    for line in [
        &format!("kill -KILL {ELECTOR_PID} {FAILOVER_MANAGER_PID}"),
        "iptables -F INPUT",
        "iptables -F",
    ] {
        round.nodes[0].run(line)?;
        round.wait_until("the rules", |round| {
            round.nodes[0]
                .run("[ $(iptables -S | grep -c -- '-j cias-') = 2 ]")
                .is_ok()
        })?;
        round.wait_for_writers()?;
    }
    Ok(())
}

fn keepalived_killed(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run("kill -KILL $(cat /run/keepalived.pid /run/vrrp.pid)")?;
    round.wait_until("the address to go", |round| round.master() != Some(0))?;
    round.wait_until_healthy(3)?;
    round.wait_until("keepalived", |round| {
        round.nodes[0].run("kill -0 $(cat /run/vrrp.pid)").is_ok()
    })
}

fn server_killed(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| {
        round.nodes[0].run(&format!("kill -KILL {}", moosefs_pid("mfsmaster")))?;
        Ok(())
    })?;
    round.wait_until("a new term", |round| {
        round.term().is_ok_and(|term| term > 1)
    })?;
    round.wait_until_healthy(3)
}

/// The successor dies while it takes over, and the first Master comes back with its old history.
fn killed_twice(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.power_off(0))?;
    let successor = |round: &SoakRound| {
        (1..3).find(|index| {
            matches!(
                elector_phase(round, *index),
                Some(ElectorPhase::TakingOver | ElectorPhase::Master)
            )
        })
    };
    round.wait_until("a takeover", |round| successor(round).is_some())?;

    let second = successor(round).context("finding the successor")?;
    sleep(Duration::from_millis(fastrand::u64(0..2500)));
    round.inject_lossy_fault(|round| round.power_off(second))?;
    round.boot(0)?;
    round.wait_for_successor(second)?;
    round.boot(second)?;
    round.wait_until_healthy(3)
}

/// The only possible successor has a stale metalogger, and must fetch the third node's metadata.
fn freshest_elsewhere(round: &mut SoakRound) -> Result<()> {
    round.nodes[2].run("service keepalived stop")?;
    round.nodes[1].run(&format!(
        "kill -STOP {} && sleep 5",
        moosefs_pid("mfsmetalogger")
    ))?;
    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_for_mail(1, "metadata restored from pve-rack-a-1-2")?;
    round.wait_for_writers()?;

    round.boot(0)?;
    round.wait_until_healthy(3)
}

fn other_node_dead(round: &mut SoakRound) -> Result<()> {
    round.power_off(2)?;
    round.wait_until("a warning", |round| {
        round.nodes[0]
            .run("cias status | grep 'no node takes over'")
            .is_ok()
    })?;
    round.wait_for_writers()?;
    round.boot(2)
}

fn site_off(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| (0..3).try_for_each(|index| round.power_off(index)))?;
    (0..3).rev().try_for_each(|index| round.boot(index))?;
    round.wait_until_healthy(3)?;
    ensure!(
        round.master() == Some(0),
        "the last Master was not waited for"
    );
    round.start_writers_on(1)
}

fn master_of_two_killed(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    round.boot(0)?;
    check_former_master(round, 0, 3)
}

fn with_witness(round: &mut SoakRound, fault: fn(&mut SoakRound) -> Result<()>) -> Result<()> {
    let founder = &round.nodes[0];
    founder.run(
        "cias status | grep 'witness .* is unreachable, and has no vote' && cias witness --print-key >/mnt/key",
    )?;

    let [first, rest @ ..] = round.net.command_prefix();
    let mut witness = process::Command::new(first)
        .args(rest)
        .arg(founder.directory.join("usr/sbin/cias"))
        .args(["witness", "--key"])
        .arg(founder.directory.join("mnt/key"))
        .stderr(Stdio::null())
        .spawn()?;

    let result = round.wait_until_healthy(3).and_then(|()| fault(round));
    witness.kill()?;
    witness.wait()?;
    result
}

/// Of two nodes without a witness the second one takes over only on the administrator's command.
fn last_node(round: &mut SoakRound) -> Result<()> {
    let promote_alone = |round: &SoakRound, typed: &str| {
        Ok::<_, anyhow::Error>(
            round.nodes[1]
                .output(&format!("echo {typed} | cias promote --alone"))?
                .code,
        )
    };
    ensure!(
        promote_alone(round, "DLLL-CIAS")? == 5,
        "it goes on alone beside a Master"
    );
    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_until("a node that has given up", |round| {
        round.nodes[1]
            .run("cias status | grep 'no majority is heard' && ! cias check-master")
            .is_ok()
    })?;
    ensure!(
        promote_alone(round, "yes")? == 5 && round.master().is_none(),
        "it goes on without the cluster's name"
    );
    ensure!(
        promote_alone(round, "DLLL-CIAS")? == 0,
        "it does not go on alone"
    );
    round.wait_for_writers()?;

    round.boot(0)?;
    check_former_master(round, 0, 2)
}

/// The founder of two nodes, which has two votes, shuts down: it hands the role over and gives its
/// votes back. Nothing may be lost.
fn shutdown(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run("cias end-services")?;
    round.power_off(0)?;
    round.wait_until_healthy(1)?;
    round.wait_for_writers()?;

    round.boot(0)?;
    check_former_master(round, 0, 2)
}

//! The faults, each with what must follow from it. At the beginning node 0 is the Master.

use std::process::{self, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_election::master::state::ElectorPhase;

use super::round::Round;
use super::{guests, handover, histories, metadata};
use crate::node_shell::{GUARD, STEWARD, process};

/// One kind of round.
pub struct Fault {
    /// The name on the command line.
    pub name: &'static str,
    /// How many nodes the cluster has.
    pub nodes: u8,
    /// Causes the fault, and waits for what must follow.
    pub run: fn(&mut Round) -> Result<()>,
}

/// All faults.
pub const ALL: &[Fault] = &[
    Fault {
        name: "killed",
        nodes: 3,
        run: killed,
    },
    Fault {
        name: "isolated",
        nodes: 3,
        run: isolated,
    },
    Fault {
        name: "hung",
        nodes: 3,
        run: hung,
    },
    Fault {
        name: "by-hand",
        nodes: 3,
        run: by_hand,
    },
    Fault {
        name: "guard-stalls-2s",
        nodes: 3,
        run: |round| keeps_its_reign(round, |round| stall(round, 2)),
    },
    Fault {
        name: "guard-stalls-5s",
        nodes: 3,
        run: |round| stall(round, 5),
    },
    Fault {
        name: "guard-stalls-15s",
        nodes: 3,
        run: |round| {
            stall(round, 15)?;
            round.successor(0)?;
            Ok(())
        },
    },
    Fault {
        name: "programs-hang",
        nodes: 3,
        run: programs_hang,
    },
    Fault {
        name: "guard-killed",
        nodes: 3,
        run: |round| keeps_its_reign(round, guard_killed),
    },
    Fault {
        name: "keepalived-killed",
        nodes: 3,
        run: keepalived_killed,
    },
    Fault {
        name: "server-killed",
        nodes: 3,
        run: server_killed,
    },
    Fault {
        name: "killed-twice",
        nodes: 3,
        run: killed_twice,
    },
    Fault {
        name: "freshest-elsewhere",
        nodes: 3,
        run: freshest_elsewhere,
    },
    Fault {
        name: "other-node-dead",
        nodes: 3,
        run: |round| keeps_its_reign(round, other_node_dead),
    },
    Fault {
        name: "switch-off",
        nodes: 3,
        run: guests::switch_off,
    },
    Fault {
        name: "site-off",
        nodes: 3,
        run: site_off,
    },
    Fault {
        name: "witness",
        nodes: 2,
        run: witness,
    },
    Fault {
        name: "last-node",
        nodes: 2,
        run: last_node,
    },
    Fault {
        name: "shutdown",
        nodes: 2,
        run: shutdown,
    },
    Fault {
        name: "site-shutdown",
        nodes: 3,
        run: guests::election::site_shutdown,
    },
    Fault {
        name: "master-deaf",
        nodes: 3,
        run: guests::election::master_deaf,
    },
    Fault {
        name: "vote-kept",
        nodes: 3,
        run: guests::election::vote_kept,
    },
    Fault {
        name: "founder-boots-alone",
        nodes: 2,
        run: guests::election::founder_boots_alone,
    },
    Fault {
        name: "votes-read-only",
        nodes: 3,
        run: guests::election::votes_read_only,
    },
    Fault {
        name: "no-successor",
        nodes: 3,
        run: guests::election::no_successor,
    },
    Fault {
        name: "write-unfinished",
        nodes: 3,
        run: metadata::write_unfinished,
    },
    Fault {
        name: "file-unlogged",
        nodes: 3,
        run: metadata::file_unlogged,
    },
    Fault {
        name: "chunkserver-late",
        nodes: 3,
        run: metadata::chunkserver_late,
    },
    Fault {
        name: "old-history-longer",
        nodes: 3,
        run: metadata::old_history_longer,
    },
    Fault {
        name: "server-hangs",
        nodes: 3,
        run: handover::server_hangs,
    },
    Fault {
        name: "etc-pve-lost",
        nodes: 3,
        run: handover::etc_pve_lost,
    },
    Fault {
        name: "disk-full",
        nodes: 3,
        run: handover::disk_full,
    },
    Fault {
        name: "disk-read-only",
        nodes: 3,
        run: handover::disk_read_only,
    },
    Fault {
        name: "master-away",
        nodes: 3,
        run: handover::master_away,
    },
    Fault {
        name: "rival-history",
        nodes: 2,
        run: histories::rival_history,
    },
    Fault {
        name: "final-metadata",
        nodes: 3,
        run: histories::final_metadata,
    },
    Fault {
        name: "log-skipped",
        nodes: 3,
        run: histories::log_skipped,
    },
    Fault {
        name: "million-files",
        nodes: 3,
        run: histories::million_files,
    },
    Fault {
        name: "guests-killed",
        nodes: 3,
        run: guests::killed,
    },
    Fault {
        name: "guests-isolated",
        nodes: 3,
        run: guests::isolated,
    },
    Fault {
        name: "guests-guard-hangs",
        nodes: 3,
        run: guests::guard_hangs,
    },
    Fault {
        name: "guests-by-hand",
        nodes: 3,
        run: guests::by_hand,
    },
    Fault {
        name: "guests-left",
        nodes: 2,
        run: guests::left,
    },
    Fault {
        name: "guests-cable-pulled",
        nodes: 3,
        run: guests::leases::cable_pulled,
    },
    Fault {
        name: "guests-restored-late",
        nodes: 3,
        run: guests::leases::restored_late,
    },
    Fault {
        name: "guests-setting-changed",
        nodes: 3,
        run: guests::leases::setting_changed,
    },
    Fault {
        name: "guests-thawed-by-hand",
        nodes: 2,
        run: guests::leases::thawed_by_hand,
    },
    Fault {
        name: "guests-no-quorum",
        nodes: 3,
        run: guests::leases::no_quorum,
    },
    Fault {
        name: "guests-no-gateway",
        nodes: 3,
        run: guests::leases::no_gateway,
    },
    Fault {
        name: "guests-site-maintenance",
        nodes: 3,
        run: guests::leases::site_maintenance,
    },
    Fault {
        name: "guests-move-stuck",
        nodes: 3,
        run: guests::leases::move_stuck,
    },
    Fault {
        name: "guests-not-startable",
        nodes: 3,
        run: guests::leases::not_startable,
    },
    Fault {
        name: "switch-unanswered",
        nodes: 3,
        run: metadata::switch_unanswered,
    },
    Fault {
        name: CUT,
        nodes: 2,
        run: metadata::takeover_cut,
    },
];

/// The fault that runs only if it is named, because it takes long, and needs a program with
/// failpoints.
pub const CUT: &str = "takeover-cut";

fn phase(round: &Round, index: usize) -> Option<ElectorPhase> {
    round.nodes[index].view().map(|view| view.status.phase)
}

fn keeps_its_reign(round: &mut Round, fault: fn(&mut Round) -> Result<()>) -> Result<()> {
    fault(round)?;
    round.whole(3)?;
    ensure!(round.reign()? == 1, "the role has moved without need");
    Ok(())
}

/// A former Master is an ordinary node, and has kept its metadata.
fn is_back(round: &Round, index: usize, voters: usize) -> Result<()> {
    round.whole(voters)?;
    round.nodes[index].run("! ss -Hltn | grep :9421 && cd /var/lib/mfs && ls before-reign-*/metadata.mfs* && ! ls metadata.mfs*").map(drop)
}

fn killed(round: &mut Round) -> Result<()> {
    round.strike(|round| round.power_off(0))?;
    let new = round.successor(0)?;
    for text in [
        "pve-rack-a-0-1 was last heard",
        "metadata restored from",
        "clients write again",
    ] {
        round.mails(new, text)?;
    }
    round.nodes[3 - new]
        .run("cias status | grep 'is the Master in term .*; 2 of 3 voters are heard'")?;
    round.writers_go_on()?;

    round.boot(0)?;
    is_back(round, 0, 3)
}

fn isolated(round: &mut Round) -> Result<()> {
    round.strike(|round| round.nodes[0].connect(false))?;
    round.nodes[0].run("mkdir /mnt/mfs/too-late")?;
    round.successor(0)?;
    round.nodes[0]
        .run("! timeout 1 bash -c ': </dev/tcp/10.254.0.1/9421'")
        .context("the former Master still answers")?;
    round.writers_go_on()?;

    round.nodes[0].connect(true)?;
    is_back(round, 0, 3)?;
    round.mails(0, "its successor did not get")?;
    round.nodes[0]
        .run("grep too-late /var/log/cias/lost-before-reign-*.txt")
        .map(drop)
}

/// The whole machine hangs. Its keepalived, which has the highest priority, is the first program to
/// go on.
fn hung(round: &mut Round) -> Result<()> {
    const KEEPALIVED: &str = "$(cat /run/keepalived.pid /run/vrrp.pid)";
    round.strike(|round| {
        round.nodes[0].connect(false)?;
        round.nodes[0].run("kill -STOP -1")?;
        Ok(())
    })?;
    let new = round.successor(0)?;
    round.writers_go_on()?;
    let term = round.reign()?;

    round.nodes[0].connect(true)?;
    round.nodes[0].run(&format!("kill -CONT {KEEPALIVED}"))?;
    let woken = Instant::now();
    round.until("some adverts", |round| {
        round.master() != Some(new) || woken.elapsed() > Duration::from_secs(4)
    })?;
    ensure!(
        round.master() == Some(new),
        "the former Master's keepalived has taken the address from its successor"
    );
    round.nodes[0].run("kill -CONT -1")?;
    is_back(round, 0, 3)?;
    ensure!(round.reign()? == term, "the role has moved again");
    Ok(())
}

/// Both spellings of the original plan's script, and the command for another node. Nothing may be
/// lost.
fn by_hand(round: &mut Round) -> Result<()> {
    ensure!(
        round.nodes[0].output("cias switch nobody")?.code == 3,
        "an unknown node is not refused"
    );
    for (on, name, arguments, to) in [
        (1, "dlll_cias-switch_to_master.sh", "", 1),
        (2, "dlll_cias-swtich_to_master.sh", "", 2),
        (1, "cias", "switch pve-rack-a-0-1", 0),
    ] {
        round.nodes[on].run(&format!(
            "ln -s /usr/sbin/cias-firstboot /run/cias/{name} && /run/cias/{name} {arguments}"
        ))?;
        ensure!(
            round.master() == Some(to),
            "found {:?} as the Master, wanted {to}",
            round.master()
        );
        round.mails(to, "no change is missing")?;
        round.writers_go_on()?;
        round.whole(3)?;
    }

    let term = round.reign()?;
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
    ensure!(round.reign()? == term, "the release has moved the role");
    Ok(())
}

fn stall(round: &mut Round, seconds: u8) -> Result<()> {
    round.nodes[0].run(&format!(
        "kill -STOP {GUARD} && sleep {seconds} && kill -CONT {GUARD}"
    ))?;
    round.whole(3)
}

/// Only the kernel is left to close the ports.
fn programs_hang(round: &mut Round) -> Result<()> {
    round.strike(|round| {
        round.nodes[0].run(&format!("kill -STOP {GUARD} {STEWARD}"))?;
        round.until("the end of the lease", |round| round.master().is_none())
    })?;
    round.successor(0)?;
    round.writers_go_on()?;
    round.nodes[0].run(&format!(
        "ss -Hltn | grep :9421 && kill -CONT {GUARD} {STEWARD}"
    ))?;
    is_back(round, 0, 3)
}

/// The election daemon and the failover manager are killed, and somebody removes the kernel's
/// rules.
fn guard_killed(round: &mut Round) -> Result<()> {
    for line in [
        &format!("kill -KILL {GUARD} {STEWARD}"),
        "iptables -F INPUT",
        "iptables -F",
    ] {
        round.nodes[0].run(line)?;
        round.until("the rules", |round| {
            round.nodes[0]
                .run("[ $(iptables -S | grep -c -- '-j cias-') = 2 ]")
                .is_ok()
        })?;
        round.writers_go_on()?;
    }
    Ok(())
}

fn keepalived_killed(round: &mut Round) -> Result<()> {
    round.nodes[0].run("kill -KILL $(cat /run/keepalived.pid /run/vrrp.pid)")?;
    round.until("the address to go", |round| round.master() != Some(0))?;
    round.whole(3)?;
    round.until("keepalived", |round| {
        round.nodes[0].run("kill -0 $(cat /run/vrrp.pid)").is_ok()
    })
}

fn server_killed(round: &mut Round) -> Result<()> {
    round.strike(|round| {
        round.nodes[0]
            .run(&format!("kill -KILL {}", process("mfsmaster")))
            .map(drop)
    })?;
    round.until("a new term", |round| {
        round.reign().is_ok_and(|term| term > 1)
    })?;
    round.whole(3)
}

/// The successor dies while it takes over, and the first Master comes back with its old history.
fn killed_twice(round: &mut Round) -> Result<()> {
    round.strike(|round| round.power_off(0))?;
    let successor = |round: &Round| {
        (1..3).find(|index| {
            matches!(
                phase(round, *index),
                Some(ElectorPhase::TakingOver | ElectorPhase::Master)
            )
        })
    };
    round.until("a takeover", |round| successor(round).is_some())?;
    let second = successor(round).context("finding the successor")?;
    sleep(Duration::from_millis(fastrand::u64(0..2500)));
    round.strike(|round| round.power_off(second))?;
    round.boot(0)?;
    round.successor(second)?;
    round.boot(second)?;
    round.whole(3)
}

fn freshest_elsewhere(round: &mut Round) -> Result<()> {
    round.nodes[2].run("service keepalived stop")?;
    round.nodes[1].run(&format!(
        "kill -STOP {} && sleep 5",
        process("mfsmetalogger")
    ))?;
    round.strike(|round| round.power_off(0))?;
    round.mails(1, "metadata restored from pve-rack-a-1-2")?;
    round.writers_go_on()?;

    round.boot(0)?;
    round.whole(3)
}

fn other_node_dead(round: &mut Round) -> Result<()> {
    round.power_off(2)?;
    round.until("a warning", |round| {
        round.nodes[0]
            .run("cias status | grep 'no node takes over'")
            .is_ok()
    })?;
    round.writers_go_on()?;
    round.boot(2)
}

fn site_off(round: &mut Round) -> Result<()> {
    round.strike(|round| (0..3).try_for_each(|index| round.power_off(index)))?;
    (0..3).rev().try_for_each(|index| round.boot(index))?;
    round.whole(3)?;
    ensure!(
        round.master() == Some(0),
        "the last Master was not waited for"
    );
    round.write_on(1)
}

fn witness(round: &mut Round) -> Result<()> {
    let founder = &round.nodes[0];
    founder.run(
        "cias status | grep 'witness .* is unreachable, and has no vote' && cias witness --print-key >/mnt/key",
    )?;

    let [first, rest @ ..] = round.net.inside();
    let mut witness = process::Command::new(first)
        .args(rest)
        .arg(founder.directory.join("usr/sbin/cias"))
        .args(["witness", "--key"])
        .arg(founder.directory.join("mnt/key"))
        .stderr(Stdio::null())
        .spawn()?;

    let mut fail_over = || {
        round.whole(3)?;
        round.strike(|round| round.power_off(0))?;
        round.successor(0)?;
        round.writers_go_on()?;
        round.boot(0)?;
        is_back(round, 0, 3)
    };
    let result = fail_over();
    witness.kill()?;
    witness.wait()?;
    result
}

/// Of two nodes without a witness the second one takes over only on the administrator's command.
fn last_node(round: &mut Round) -> Result<()> {
    let promote_alone = |round: &Round, typed: &str| {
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
    round.strike(|round| round.power_off(0))?;
    round.until("a node that has given up", |round| {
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
    round.writers_go_on()?;

    round.boot(0)?;
    is_back(round, 0, 2)
}

/// The founder of two, which counts twice, hands over and gives its votes back. Nothing may be
/// lost.
fn shutdown(round: &mut Round) -> Result<()> {
    round.nodes[0].run("cias end-services")?;
    round.power_off(0)?;
    round.whole(1)?;
    round.writers_go_on()?;

    round.boot(0)?;
    is_back(round, 0, 2)
}

//! The faults, each with what must follow from it. At the beginning node 0 is the Master.

use std::process::{self, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_election::master::state::ElectorPhase;
use cias_platform::Platform;

use super::round::SoakRound;
use super::{guests, handover, histories, metadata};
use crate::node_shell::{ELECTOR_PID, FAILOVER_MANAGER_PID, moosefs_pid};

/// One kind of round.
pub(crate) struct SoakFault {
    /// The name on the command line.
    pub(crate) name: &'static str,
    /// How many nodes the cluster has.
    pub(super) nodes: usize,
    /// Causes the fault, and waits for what must follow.
    pub(super) run: fn(&mut SoakRound) -> Result<()>,
    /// With `--timed`, no writer may pause for longer.
    pub(super) pause_limit: Option<Duration>,
    /// The nodes of the busy guests, as far as the cluster has them.
    pub(super) guest_nodes: &'static [usize],
    /// The rack gets one more server, which is installed and off.
    pub(super) has_spare_server: bool,
    is_reusable: bool,
}

pub(super) const fn fault(
    name: &'static str,
    nodes: usize,
    run: fn(&mut SoakRound) -> Result<()>,
) -> SoakFault {
    SoakFault {
        name,
        nodes,
        run,
        pause_limit: None,
        guest_nodes: &[1, 2],
        has_spare_server: false,
        is_reusable: false,
    }
}

impl SoakFault {
    /// The fault leaves all nodes on, and no guest, setting or rule behind.
    pub(super) const fn reusable(mut self) -> Self {
        self.is_reusable = true;
        self
    }

    pub(super) const fn with_guests_on(mut self, nodes: &'static [usize]) -> Self {
        self.guest_nodes = nodes;
        self
    }

    pub(super) const fn with_spare_server(mut self) -> Self {
        self.has_spare_server = true;
        self
    }

    pub(super) const fn timed(mut self, seconds: u64) -> Self {
        self.pause_limit = Some(Duration::from_secs(seconds));
        self
    }

    /// Whether `next` can follow this fault without a new cluster.
    pub(crate) fn leaves_cluster_for(&self, next: &Self) -> bool {
        self.is_reusable && self.nodes == next.nodes
    }
}

/// All faults. Neighbours that can share a cluster are one job of CI.
pub(crate) const ALL_FAULTS: &[SoakFault] = &[
    fault("killed", 3, killed).timed(8).reusable(),
    fault("by-hand", 3, by_hand).timed(8).reusable(),
    fault("server-killed", 3, server_killed).timed(8).reusable(),
    fault("file-unlogged", 3, metadata::file_unlogged),
    fault("cable-pulled", 3, cable_pulled).timed(8).reusable(),
    fault("shutdown-of-three", 3, shutdown).timed(8).reusable(),
    fault("isolated", 3, isolated).timed(8),
    fault("guard-stalls-2s", 3, |round| {
        assert_term_unchanged(round, |round| stall_elector(round, 2))
    })
    .reusable(),
    fault("guard-stalls-5s", 3, |round| stall_elector(round, 5)).reusable(),
    fault("guard-killed", 3, |round| {
        assert_term_unchanged(round, elector_killed)
    }),
    fault("write-unfinished", 3, metadata::write_unfinished),
    fault("guard-stalls-15s", 3, |round| {
        without_watchdog(round, elector_stalls_long)
    })
    .reusable(),
    // keepalived keeps the VIP until its check has failed three times, 2 s apart.
    fault("programs-hang", 3, |round| {
        without_watchdog(round, programs_hang)
    })
    .timed(14)
    .reusable(),
    fault("hung", 3, |round| without_watchdog(round, hung)).reusable(),
    fault("switch-unanswered", 3, metadata::switch_unanswered),
    fault("keepalived-killed", 3, keepalived_killed).reusable(),
    fault("killed-twice", 3, killed_twice).reusable(),
    fault("freshest-elsewhere", 3, freshest_elsewhere),
    fault("other-node-dead", 3, |round| {
        assert_term_unchanged(round, other_node_dead)
    })
    .reusable(),
    fault("site-off", 3, site_off).reusable(),
    fault("log-skipped", 3, histories::log_skipped),
    fault("chunkserver-late", 3, metadata::chunkserver_late).reusable(),
    fault("disk-full", 3, handover::disk_full),
    fault("disk-read-only", 3, handover::disk_read_only).reusable(),
    fault("server-hangs", 3, handover::server_hangs),
    fault("old-history-longer", 3, metadata::old_history_longer).reusable(),
    fault("etc-pve-lost", 3, handover::etc_pve_lost),
    fault("master-away", 3, handover::master_away),
    fault("final-metadata", 3, histories::final_metadata),
    fault("million-files", 3, histories::million_files),
    fault("shutdown", 2, shutdown).reusable(),
    fault("witness", 2, |round| {
        with_witness(round, master_of_two_killed)
    }),
    fault("last-node", 2, last_node).reusable(),
    fault("sole-copy", 2, |round| {
        with_witness(round, metadata::sole_copy)
    }),
    fault("rival-history", 2, histories::rival_history),
    fault(TAKEOVER_CUT, 2, metadata::takeover_cut),
    fault("site-shutdown", 3, guests::election::site_shutdown).reusable(),
    fault("no-successor", 3, guests::election::no_successor),
    fault("vote-kept", 3, guests::election::vote_kept).reusable(),
    fault("votes-read-only", 3, guests::election::votes_read_only),
    fault("master-deaf", 3, guests::election::master_deaf).reusable(),
    fault("guests-guard-hangs", 3, guests::elector_hangs),
    fault("switch-off", 3, guests::switch_off).reusable(),
    fault("guests-move-stuck", 3, guests::leases::move_stuck),
    fault("guests-no-quorum", 3, guests::leases::no_quorum).reusable(),
    fault("guests-setting-changed", 3, guests::leases::setting_changed),
    fault(
        "guests-site-maintenance",
        3,
        guests::leases::site_maintenance,
    )
    .reusable(),
    fault("guests-cable-pulled", 3, guests::leases::cable_pulled),
    fault("guests-killed", 3, guests::killed),
    fault("guests-isolated", 3, guests::isolated),
    fault("guests-by-hand", 3, guests::by_hand),
    fault("guests-restored-late", 3, guests::leases::restored_late),
    fault(
        "founder-boots-alone",
        2,
        guests::election::founder_boots_alone,
    )
    .reusable(),
    fault("guests-thawed-by-hand", 2, guests::leases::thawed_by_hand),
    fault("guests-left", 2, guests::left),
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
    ensure!(
        round.term()? == round.first_term,
        "the role has moved without need"
    );
    Ok(())
}

/// A former Master is an ordinary node, and has kept its metadata.
fn check_former_master(round: &SoakRound, index: usize, voters: usize) -> Result<()> {
    round.wait_until_healthy(voters)?;
    round.nodes[index].run(
        "! ss -Hltn | grep :9421 && cd /var/lib/mfs && ls before-reign-*/metadata.mfs* \
         && ! ls metadata.mfs* | grep -vx metadata.mfs.empty",
    )?;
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

fn cable_pulled(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.nodes[0].server.pull_cable())?;
    round.wait_for_successor(0)?;
    round.wait_for_writers()?;

    round.nodes[0].server.plug_cable()?;
    check_former_master(round, 0, 3)
}

/// Runs a fault in which the Master hangs and resumes. Its watchdog would reset it first, but the
/// metadata must be safe without one.
fn without_watchdog(round: &mut SoakRound, fault: fn(&mut SoakRound) -> Result<()>) -> Result<()> {
    // No election daemon arms a watchdog there.
    if round.rack.platform == Platform::Pve9 {
        return fault(round);
    }
    round.nodes[0].run("mount --bind /bin/true /usr/sbin/reboot")?;
    fault(round)?;
    round.nodes[0].run("umount /usr/sbin/reboot")?;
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
            "ln -sf /usr/sbin/cias-firstboot /run/cias/{name} && /run/cias/{name} {arguments}"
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
    round.nodes[2].run("cias status | grep 'by hand' && cias release")?;
    round.nodes[2].stop_daemon("mfschunkserver")?;
    for node in &round.nodes {
        node.run("grep nopreempt /etc/keepalived/keepalived.conf")?;
    }

    let refused = round.nodes[1].output("cias switch")?;
    ensure!(
        refused.code == 5 && refused.stderr.contains("10.254.1.2 is away"),
        "found {refused:?}"
    );
    round.nodes[2].start_daemon("mfschunkserver")?;
    ensure!(round.term()? == term, "the release has moved the role");
    Ok(())
}

fn stall_elector(round: &mut SoakRound, seconds: u8) -> Result<()> {
    round.nodes[0].run(&format!(
        "kill -STOP {ELECTOR_PID} && sleep {seconds} && kill -CONT {ELECTOR_PID}"
    ))?;
    round.wait_until_healthy(3)
}

fn elector_stalls_long(round: &mut SoakRound) -> Result<()> {
    stall_elector(round, 15)?;
    round.wait_for_successor(0)?;
    Ok(())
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
        round.wait_for_command(
            "the rules",
            0,
            "[ $(iptables -S | grep -cE -- '-j cias-(in|out)$') = 2 ]",
        )?;
        round.wait_for_writers()?;
    }
    Ok(())
}

fn keepalived_killed(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run("kill -KILL $(cat /run/keepalived.pid /run/vrrp.pid)")?;
    round.wait_until("the address to go", |round| round.master() != Some(0))?;
    round.wait_until_healthy(3)?;
    round.wait_for_command("keepalived", 0, "kill -0 $(cat /run/vrrp.pid)")
}

fn server_killed(round: &mut SoakRound) -> Result<()> {
    round.run_lossy_command(0, &format!("kill -KILL {}", moosefs_pid("mfsmaster")))?;
    round.wait_until("a new term", |round| {
        round.term().is_ok_and(|term| term > round.first_term)
    })?;
    round.wait_until_healthy(3)?;

    // A Master that has resigned vouches for nothing, so inode numbers are skipped. Without
    // snapshots that works too, but guests wait for seconds more.
    let master = round.master().context("the new Master is gone")?;
    let log = round.nodes[master].log_of_last_takeover()?;
    let has_used_snapshots = log.contains("mfsmakesnapshot") && !log.contains("one by one");
    ensure!(
        round.workload.is_lossy || has_used_snapshots,
        "no inode numbers were skipped with snapshots:\n{log}"
    );
    Ok(())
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
    round.wait_for_command("a warning", 0, "cias status | grep 'no node takes over'")?;
    round.wait_for_writers()?;
    round.boot(2)
}

fn site_off(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| {
        round.rack.cut_site_power()?;
        (0..3).try_for_each(|index| round.power_off(index))
    })?;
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
        "cias status | grep 'witness .* is unreachable, and has no vote' && cias witness --print-key >/run/key",
    )?;
    let key = round.rack.directory().join("witness.key");
    std::fs::copy(founder.root()?.path("/run/key"), &key)?;
    let lab = round.rack.lab;

    let [first, rest @ ..] = round.rack.net.command_prefix();
    let mut witness = process::Command::new(first)
        .args(rest)
        .arg(&lab.programs.firstboot)
        .args(["witness", "--key"])
        .arg(key)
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
    round.wait_for_command(
        "a node that has given up",
        1,
        "cias status | grep 'no majority is heard' && ! cias check-master",
    )?;
    ensure!(
        promote_alone(round, "yes")? == 5 && round.master().is_none(),
        "it goes on without the cluster's name"
    );
    ensure!(
        promote_alone(round, "DLLL-CIAS")? == 0,
        "it does not go on alone"
    );
    ensure!(
        round.nodes[1].has_skipped_inodes()?,
        "no inode numbers were skipped, although confirmed changes may be missing"
    );
    round.wait_for_writers()?;

    round.boot(0)?;
    check_former_master(round, 0, 2)
}

/// The Master shuts down: it hands the role over and gives its votes back, of which the founder of
/// two nodes has two. Nothing may be lost.
fn shutdown(round: &mut SoakRound) -> Result<()> {
    let count = round.nodes.len();
    round.shut_down(0)?;
    round.wait_until_healthy(count - 1)?;
    round.wait_for_writers()?;
    for node in &round.nodes[1..] {
        node.run("grep nopreempt /etc/keepalived/keepalived.conf")?;
    }

    round.boot(0)?;
    check_former_master(round, 0, count)?;
    round.nodes[0].run("grep 'has taken the role, because this node shuts' /var/log/cias/*.log")?;
    Ok(())
}

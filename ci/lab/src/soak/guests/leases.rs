//! Faults in which guests must not be frozen, moved or thawed too soon.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_election::master::self_fencing::FencingClass;
use cias_guests::takeover::site_maintenance;

use super::checks::{
    assert_intact_on, assert_ran_on, blocks_written, is_frozen, wait_for_guest_writes,
    wait_until_classified,
};
use super::{
    LEAVE_GUESTS, RESTORE_AT_ONCE, add_site_keys, add_site_keys_everywhere, back_up, remove_guest,
    start_guest, wait_for_reset,
};
use crate::node_shell::{create_guest_command, define_guest_command, quorum_is};
use crate::rack::{GuestDisks, Traffic};
use crate::soak::round::SoakRound;

/// Longer than the Master waits before it takes guests.
const OUTAGE: Duration = Duration::from_mins(1);

/// Lets an outage last, and fails if a guest is frozen meanwhile.
fn assert_runs_throughout(
    round: &SoakRound,
    index: usize,
    id: u32,
    outage: Duration,
) -> Result<()> {
    let begin = Instant::now();
    round.wait_until("the outage to pass", |round| {
        is_frozen(round, index, id) || begin.elapsed() >= outage
    })?;
    ensure!(!is_frozen(round, index, id), "the guest {id} is frozen");
    Ok(())
}

fn wait_for_new_lease(round: &SoakRound, index: usize) -> Result<()> {
    round.wait_until("a new lease", |round| {
        round.nodes[index]
            .view()
            .is_some_and(|view| view.fencing.heartbeat.has_lease)
    })?;
    ensure!(
        !round.nodes[index].wants_reset(),
        "a machine restarts without need"
    );
    Ok(())
}

/// A node is cut off for a while, and keeps all its guests: a local one, which is not rolled back
/// to its archive, one that cannot start elsewhere, and one that only a backup has started.
pub(crate) fn cable_pulled(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 100, GuestDisks::Local)?;
    back_up(round, 2, 100)?;
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    round.nodes[2].run(&create_guest_command(102, "a_mfs", "-S"))?;
    round.nodes[2].run(
        "cd /etc/pve/local/qemu-server && echo 'lock: snapshot' >>101.conf && echo 'lock: backup' >>102.conf",
    )?;
    wait_until_classified(round, 2, 100, FencingClass::Local)?;
    wait_until_classified(round, 2, 102, FencingClass::BackupOnly)?;

    round.nodes[2].set_connected(false)?;
    assert_runs_throughout(round, 2, 100, OUTAGE)?;
    round.wait_for_mail(0, "restored from a backup only after 30 minutes")?;
    round.wait_for_mail(0, "guest 101 of pve-rack-a-1-2 DID NOT START")?;
    wait_for_guest_writes(round, 2, 100)?;

    round.nodes[2].set_connected(true)?;
    wait_for_new_lease(round, 2)?;
    for id in [100, 101] {
        wait_for_guest_writes(round, 2, id)?;
        assert_intact_on(round, id, &[2])?;
    }
    round.nodes[0].run("ls /etc/pve/nodes/pve-rack-a-1-2/qemu-server/{100,101,102}.conf")?;
    Ok(())
}

/// The node stays cut off until the node watcher's time is over. It freezes its guest before the
/// copy starts.
pub(crate) fn restored_late(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(round, &[("watch", "minutes = 2")])?;
    // A guest without an archive keeps the watcher from removing the node.
    round.nodes[2].run(&define_guest_command(103, "local", ""))?;
    start_guest(round, 2, 102, GuestDisks::Local)?;
    back_up(round, 2, 102)?;
    wait_until_classified(round, 2, 102, FencingClass::Local)?;

    round.nodes[2].set_connected(false)?;
    assert_runs_throughout(round, 2, 102, Duration::from_secs(20))?;
    // The agent's own watcher needs two passes for a restore, which are five minutes apart.
    round.let_time_pass(OUTAGE)?;
    round.let_time_pass(OUTAGE)?;
    ensure!(
        is_frozen(round, 2, 102),
        "the guest still runs when its restore is due"
    );
    assert_ran_on(round, 102, &[2]).context("the watcher was not waited for")?;

    // The watcher's time begins with the first pass that sees the outage.
    let watch = "cias watch nodes && cias watch nodes --later 3";
    round.wait_until("the watcher's restore", |round| {
        round.nodes[0].run(watch).is_ok()
            && blocks_written(round, 1, 102).is_ok_and(|blocks| blocks > 0)
    })?;
    round.nodes[0].run("grep 'its local guests are restored' /var/log/cias/operations.log")?;
    wait_for_guest_writes(round, 1, 102)?;
    assert_ran_on(round, 102, &[2, 1])?;

    round.nodes[2].set_connected(true)?;
    wait_for_new_lease(round, 2)
}

/// `guests.takeover = "leave"` is set on a node that is cut off, and whose guest already runs
/// elsewhere.
pub(crate) fn setting_changed(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    round.nodes[2].set_connected(false)?;
    wait_for_guest_writes(round, 1, 101)?;

    add_site_keys(round, 2, &[LEAVE_GUESTS])?;
    ensure!(
        is_frozen(round, 2, 101),
        "the new setting has thawed a guest that runs elsewhere"
    );
    round.nodes[2].set_connected(true)?;
    wait_for_reset(round, 2)?;

    round.boot(2)?;
    round.wait_until_healthy(3)?;
    wait_for_guest_writes(round, 1, 101)?;
    assert_intact_on(round, 101, &[2, 1])
}

/// The founder of two is off, and the administrator thaws the other node's guest.
pub(crate) fn thawed_by_hand(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(round, &[RESTORE_AT_ONCE])?;
    start_guest(round, 1, 102, GuestDisks::Local)?;
    wait_until_classified(round, 1, 102, FencingClass::Movable)?;
    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_until("a frozen guest", |round| is_frozen(round, 1, 102))?;

    let refused = round.nodes[1].output("echo yes | cias thaw")?;
    ensure!(
        refused.code == 5 && refused.stderr.contains("RUNS TWICE"),
        "found {refused:?}"
    );
    ensure!(
        is_frozen(round, 1, 102),
        "the guest was thawed without the node's name"
    );
    round.nodes[1].run("hostname | cias thaw")?;
    wait_for_guest_writes(round, 1, 102)?;

    round.boot(0)?;
    round.wait_until_healthy(2)?;
    wait_for_new_lease(round, 1)?;
    assert_intact_on(round, 102, &[1])
}

/// The switch comes back from an outage and no longer passes corosync's multicast.
pub(crate) fn no_quorum(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    round.inject_lossy_fault(|round| round.set_all_connected(false))?;
    round.rack.drop_traffic(Traffic::Corosync)?;
    round.rack.wait_on_each(&quorum_is(false))?;
    round.wait_until("a frozen guest", |round| is_frozen(round, 2, 101))?;

    round.set_all_connected(true)?;
    wait_for_guest_writes(round, 2, 101)?;
    round.nodes[2].run("grep 'may run, says every member' /var/log/cias/master.log")?;

    round.rack.pass_traffic(Traffic::Corosync)?;
    round.rack.wait_on_each(&quorum_is(true))?;
    round.wait_until_healthy(3)?;
    wait_for_new_lease(round, 2)?;
    assert_intact_on(round, 101, &[2])?;
    remove_guest(round, 2, 101)
}

/// While the whole site is in maintenance nothing is frozen or taken, not even by a Master that
/// does not know of it.
pub(crate) fn site_maintenance(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    site_maintenance::begin(&round.nodes[2].root()?)?;
    round.wait_until("the maintenance", |round| {
        round.nodes[0].view().is_some_and(|view| {
            view.heartbeats()
                .any(|(_, heartbeat)| heartbeat.is_suspended)
        })
    })?;

    round.nodes[2].set_connected(false)?;
    assert_runs_throughout(round, 2, 101, OUTAGE)?;
    round.nodes[2].set_connected(true)?;
    wait_for_new_lease(round, 2)?;

    site_maintenance::end(&round.nodes[2].root()?)?;
    wait_for_guest_writes(round, 2, 101)?;
    assert_intact_on(round, 101, &[2])?;
    remove_guest(round, 2, 101)
}

/// A node dies during a live migration, whose target process keeps waiting. That must delay neither
/// another guest nor the mail.
pub(crate) fn move_stuck(round: &mut SoakRound) -> Result<()> {
    const PID_FILE: &str = "/var/run/qemu-server/103.pid";
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    round.nodes[2].run(&create_guest_command(103, "a_mfs", ""))?;
    round.nodes[2].run("echo 'lock: migrate' >>/etc/pve/local/qemu-server/103.conf")?;
    round.nodes[0].run(&format!(
        "mkdir -p /var/run/qemu-server && setsid -f bash -c 'exec -a kvm qm -pidfile {PID_FILE} -S' >/dev/null 2>&1 </dev/null"
    ))?;
    round.wait_until("both ends of the migration", |round| {
        round.nodes[0].view().is_some_and(|view| {
            view.heartbeats()
                .filter(|(_, heartbeat)| heartbeat.runs(103))
                .count()
                == 2
        })
    })?;

    round.power_off(2)?;
    round.wait_for_mail(0, "guest 101 of pve-rack-a-1-2 runs on")?;
    round.wait_for_mail(0, "guest 103 of pve-rack-a-1-2 WAITS to start")?;

    round.nodes[0].run(&format!("kill $(cat {PID_FILE})"))?;
    round.wait_for_mail(0, "guest 103 of pve-rack-a-1-2 runs on")?;
    round.boot(2)?;
    round.wait_until_healthy(3)
}

//! Faults of a Master that lives on but cannot do its job.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::round::SoakRound;
use crate::node_shell::moosefs_pid;
use crate::rack::Traffic;

/// Moves the metadata of a node that is not the Master to a small file system of its own.
const MOVE_METADATA_TO_SMALL_DISK: &str = "mkdir /run/small \
    && mount -t tmpfs -o size=64m tmpfs /run/small && cp -a /var/lib/mfs/. /run/small \
    && mount --bind /run/small /var/lib/mfs";

/// Fails if the Master changes within so many seconds.
fn assert_role_stays(round: &SoakRound, seconds: u64) -> Result<()> {
    let before = (round.master(), round.term()?);
    round.let_time_pass(Duration::from_secs(seconds))?;
    ensure!(
        (round.master(), round.term()?) == before,
        "the role has moved without need"
    );
    Ok(())
}

/// The metadata server hangs on a healthy node.
pub(crate) fn server_hangs(round: &mut SoakRound) -> Result<()> {
    round.run_lossy_command(0, &format!("kill -STOP {}", moosefs_pid("mfsmaster")))?;
    assert_role_stays(round, 50)?;
    let new_master = round.wait_for_successor(0)?;
    round.wait_for_mail(new_master, "pve-rack-a-0-1: its metadata server has hung")?;
    round.wait_until_healthy(3)
}

/// All nodes lose `/etc/pve`, which moves nothing. Then all but the Master get it back.
pub(crate) fn etc_pve_lost(round: &mut SoakRound) -> Result<()> {
    let restore_etc_pve = |round: &SoakRound, index: usize| -> Result<()> {
        round.nodes[index].run("service pve-cluster start")?;
        Ok(())
    };
    for node in &round.nodes {
        node.run("service pve-cluster stop")?;
    }
    // Unlike pmxcfs, its stand-in would wait for a node on which only corosync runs.
    round.rack.drop_traffic(Traffic::CorosyncOf(0))?;
    assert_role_stays(round, 45)?;

    restore_etc_pve(round, 1)?;
    restore_etc_pve(round, 2)?;
    let new_master = round.wait_for_successor(0)?;
    round.wait_for_mail(new_master, "pve-rack-a-0-1: its /etc/pve is not mounted")?;
    round.rack.pass_traffic(Traffic::CorosyncOf(0))?;
    restore_etc_pve(round, 0)?;
    round.wait_until_healthy(3)
}

/// The Master's system disk fills up. Later its successor dies while that disk is still full.
pub(crate) fn disk_full(round: &mut SoakRound) -> Result<()> {
    let node = &round.nodes[1];
    node.stop_daemon("mfschunkserver")?;
    node.stop_daemon("mfsmetalogger")?;
    node.run(MOVE_METADATA_TO_SMALL_DISK)?;
    node.start_daemon("mfsmetalogger")?;
    node.start_daemon("mfschunkserver")?;
    round.wait_for_writers()?;
    round.nodes[1].run("cias switch --force")?;
    round.wait_until_healthy(3)?;

    round.run_lossy_command(1, "! cat /dev/zero >/var/lib/mfs/ballast")?;
    let second = round.wait_for_successor(1)?;
    round.wait_for_mail(second, "pve-rack-a-1-1: its system disk is full")?;
    round.nodes[second].run("cias release")?;
    round.wait_for_writers()?;

    let third = 2 - second;
    round.wait_until("a node that could succeed it", |round| {
        round.nodes[third]
            .view()
            .is_some_and(|view| view.vip_refusal.is_none())
    })?;

    let term = round.term()?;
    round.inject_lossy_fault(|round| round.power_off(second))?;
    ensure!(
        round.wait_for_successor(second)? == third,
        "the node with the full disk is the Master"
    );
    ensure!(
        round.term()? == term + 1,
        "a takeover has failed before this one"
    );
    round.wait_for_writers()?;

    round.nodes[1].run("rm /var/lib/mfs/ballast")?;
    round.boot(second)?;
    round.wait_until_healthy(3)
}

/// The Master can no longer store a vote.
pub(crate) fn disk_read_only(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run(
        "mount --bind /var/lib/cias /var/lib/cias && mount -o remount,bind,ro /var/lib/cias",
    )?;
    let new_master = round.wait_for_successor(0)?;
    round.wait_for_mail(new_master, "pve-rack-a-0-1: its system disk is read-only")?;
    round.nodes[0].run("umount /var/lib/cias")?;
    round.wait_until_healthy(3)
}

/// There is no Master for longer than the mounts of earlier releases would wait. A write that is
/// issued meanwhile must not fail.
pub(crate) fn master_away(round: &mut SoakRound) -> Result<()> {
    const AWAY: Duration = Duration::from_mins(4);
    round.nodes[1].run("echo before >/mnt/mfs/disk && mkfifo /run/opened /run/go")?;
    round.nodes[1].run(
        "(exec 3<>/mnt/mfs/disk; : >/run/opened; cat /run/go; echo after. | dd conv=fsync >&3; echo $? >/run/result) \
         >/dev/null 2>&1 & cat /run/opened",
    )?;

    round.inject_lossy_fault(|round| {
        round.power_off(0)?;
        round.power_off(2)
    })?;
    round.nodes[1].run(": >/run/go")?;
    round.let_time_pass(AWAY)?;

    round.boot(0)?;
    round.boot(2)?;
    round.wait_for_command("the end of the write", 1, "[ -s /run/result ]")?;
    let found = round.nodes[1].run("cat /run/result /mnt/mfs/disk")?;
    ensure!(
        found == "0\nafter.\n",
        "found the exit code and the content {found:?}"
    );
    round.wait_until_healthy(3)
}

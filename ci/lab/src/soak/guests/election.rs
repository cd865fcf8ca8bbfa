//! Faults of the election itself: one-way cuts, lost votes, boots without network, and a shutdown
//! of the site.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_firstboot::master::elector::view::ElectorView;
use cias_host::runner::Command;

use super::{assert_ran_on, read_guest_journal, start_guest, wait_for_guest_writes};
use crate::soak::round::SoakRound;

fn view(round: &SoakRound, index: usize) -> Result<ElectorView> {
    round.nodes[index]
        .view()
        .with_context(|| format!("the election daemon of node {index} does not answer"))
}

/// Waits until `cias status` on a node has this text.
fn wait_for_status(round: &SoakRound, index: usize, text: &str) -> Result<()> {
    let line = format!("cias status | grep '{text}'");
    round.wait_until(&format!("the status {text:?}"), |round| {
        round.nodes[index].run(&line).is_ok()
    })
}

/// Lets so many seconds pass, and fails as soon as a node's view shows `what`.
fn assert_never_seen(
    round: &SoakRound,
    index: usize,
    seconds: u64,
    what: &str,
    shows: fn(&ElectorView) -> bool,
) -> Result<()> {
    let end = view(round, index)?.written_at + Duration::from_secs(seconds);
    let mut was_seen = false;
    round.wait_until("the time to pass", |round| {
        let Some(view) = round.nodes[index].view() else {
            return false;
        };
        was_seen = shows(&view);
        was_seen || view.written_at >= end
    })?;
    ensure!(!was_seen, "found {what} on node {index}");
    Ok(())
}

fn has_frozen_guests(view: &ElectorView) -> bool {
    !view.fencing.frozen.is_empty()
}

/// The Master can send, but receives nothing.
pub(crate) fn master_deaf(round: &mut SoakRound) -> Result<()> {
    let tc = |round: &SoakRound, line: &str| -> Result<()> {
        round.net.run(&Command::new("tc").args(line.split(' ')))?;
        Ok(())
    };
    start_guest(round, 2, 101, "a_mfs")?;

    round.inject_lossy_fault(|round| {
        tc(round, "qdisc add dev port0 root pfifo limit 0")?;
        round.wait_until("the end of the lease", |round| round.master() != Some(0))
    })?;
    round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    let blocks = read_guest_journal(round, 101).len();
    round.wait_until("the guest of a healthy node", |round| {
        read_guest_journal(round, 101).len() > blocks
    })?;

    tc(round, "qdisc del dev port0 root")?;
    round.wait_until_healthy(3)?;
    assert_ran_on(round, 101, &[2], true)
}

/// A node is cut off for 8 s and reboots later. The site must still survive the Master's death.
pub(crate) fn vote_kept(round: &mut SoakRound) -> Result<()> {
    round.nodes[2].set_connected(false)?;
    assert_never_seen(round, 2, 8, "a raised term", |view| {
        view.status.ballot.term > 1
    })?;
    round.nodes[2].set_connected(true)?;
    round.wait_until_healthy(3)?;

    round.nodes[2].run("touch /run/cias/services-ended")?;
    round.wait_until("the vote to be given back", |round| {
        round.nodes[2]
            .view()
            .is_some_and(|view| !view.is_voter(view.me))
    })?;
    round.power_off(2)?;
    wait_for_status(round, 0, "pve-rack-a-1-2 has no vote")?;
    round.boot(2)?;
    round.wait_until_healthy(3)?;
    ensure!(round.term()? == 1, "the role has moved without need");

    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_for_successor(0)?;
    Ok(())
}

/// The founder of two is repaired after the other node was promoted, and boots without network.
pub(crate) fn founder_boots_alone(round: &mut SoakRound) -> Result<()> {
    round.nodes[0].run("touch /etc/no-guard")?;
    round.inject_lossy_fault(|round| round.power_off(0))?;
    wait_for_status(round, 1, "no majority is heard")?;
    round.nodes[1].run("echo DLLL-CIAS | cias promote --alone")?;
    round.wait_for_writers()?;

    round.boot(0)?;
    round.nodes[0].set_connected(false)?;
    round.nodes[0].run("rm /etc/no-guard")?;
    round.wait_until("the founder's election daemon", |round| {
        round.nodes[0].view().is_some()
    })?;
    let leads = |view: &ElectorView| view.leading_since.is_some();
    assert_never_seen(round, 0, 15, "a second Master", leads)?;

    round.nodes[0].run(&format!("kill -KILL {}", crate::node_shell::ELECTOR_PID))?;
    assert_never_seen(
        round,
        0,
        15,
        "a second Master after a restart of its daemon",
        leads,
    )?;
    wait_for_status(round, 0, "has heard no other node since its boot")?;

    round.nodes[0].set_connected(true)?;
    round.wait_until_healthy(2)?;
    ensure!(
        round.master() == Some(1),
        "the founder has taken the role back"
    );
    Ok(())
}

/// All nodes end their services at once. The site starts again without its last Master.
pub(crate) fn site_shutdown(round: &mut SoakRound) -> Result<()> {
    // Reboot the nodes with writers, which would keep their mounts busy.
    for index in 1..3 {
        round.power_off(index)?;
        round.boot(index)?;
        round.wait_until_healthy(3)?;
    }

    for node in &round.nodes {
        node.run("(cias end-services; touch /run/has-ended) </dev/null >/dev/null 2>&1 &")?;
    }
    round.wait_until("the end of all services", |round| {
        round
            .nodes
            .iter()
            .all(|node| node.root().is_ok_and(|root| root.exists("/run/has-ended")))
    })?;
    (0..3).try_for_each(|index| round.power_off(index))?;

    (1..3).try_for_each(|index| round.boot(index))?;
    // The two nodes wait two minutes for the last Master.
    round.let_time_pass(Duration::from_secs(80))?;
    round.wait_until_healthy(3)?;
    round.boot(0)?;
    round.wait_until_healthy(3)?;
    round.start_writers_on(1)
}

/// A node cannot save its vote for a new Master. Its guest must run on.
pub(crate) fn votes_read_only(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, "a_mfs")?;
    round.nodes[2].run(
        "mount --bind /var/lib/cias /var/lib/cias && mount -o remount,bind,ro /var/lib/cias",
    )?;

    round.nodes[1].run("cias switch && cias release")?;
    assert_never_seen(round, 2, 15, "frozen guests", has_frozen_guests)?;
    wait_for_status(
        round,
        0,
        "pve-rack-a-1-2 has no vote: it cannot write /var/lib/cias/votes",
    )?;

    round.nodes[2].run("mount -o remount,bind,rw /var/lib/cias")?;
    round.wait_until_healthy(3)?;
    wait_for_guest_writes(round, 2, 101)?;
    assert_ran_on(round, 101, &[2], true)
}

/// The Master reboots, and the other nodes have the priority 0. Nobody can take their guests, so
/// none freezes.
pub(crate) fn no_successor(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, "a_mfs")?;
    for node in &round.nodes[1..] {
        node.run("service keepalived stop && rm /etc/keepalived/keepalived.conf")?;
    }
    wait_for_status(round, 0, "the others have the priority 0")?;

    round.inject_lossy_fault(|round| round.power_off(0))?;
    assert_never_seen(round, 2, 20, "frozen guests", has_frozen_guests)?;
    round.boot(0)?;
    round.wait_until_healthy(3)
}

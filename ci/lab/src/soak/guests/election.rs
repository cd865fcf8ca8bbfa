//! Faults of the election itself: one-way cuts, lost votes, boots without network, and a shutdown
//! of the site.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::voting::view::ElectorView;

use super::checks::{assert_intact_on, wait_for_blocks, wait_for_guest_writes};
use super::{remove_guest, start_guest};
use crate::node_shell::{ELECTOR_PID, online_count_is};
use crate::rack::{GuestDisks, Traffic};
use crate::soak::round::SoakRound;

fn view(round: &SoakRound, index: usize) -> Result<ElectorView> {
    round.nodes[index]
        .view()
        .with_context(|| format!("the election daemon of node {index} does not answer"))
}

/// Waits until `cias status` on a node has this text.
fn wait_for_status(round: &SoakRound, index: usize, text: &str) -> Result<()> {
    let line = format!("cias status | grep '{text}'");
    round.wait_for_command(&format!("the status {text:?}"), index, &line)
}

/// Lets so many seconds pass, and fails as soon as a node's view shows `what`.
fn assert_never_seen(
    round: &SoakRound,
    index: usize,
    seconds: u64,
    what: &str,
    shows: impl Fn(&ElectorView) -> bool,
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
    start_guest(round, 2, 101, GuestDisks::Shared)?;

    round.inject_lossy_fault(|round| {
        round.rack.drop_traffic(Traffic::To(0))?;
        round.wait_until("the end of the lease", |round| round.master() != Some(0))
    })?;
    round.wait_for_successor(0)?;
    round.wait_for_writers()?;
    wait_for_blocks(round, 2, 101)?;

    round.rack.pass_traffic(Traffic::To(0))?;
    round.wait_until_healthy(3)?;
    assert_intact_on(round, 101, &[2])?;
    remove_guest(round, 2, 101)
}

/// A node is cut off for 8 s and reboots later. The site must still survive the Master's death.
pub(crate) fn vote_kept(round: &mut SoakRound) -> Result<()> {
    round.nodes[2].set_connected(false)?;
    assert_never_seen(round, 2, 8, "a raised term", |view| {
        view.status.ballot.term > round.first_term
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
    ensure!(
        round.term()? == round.first_term,
        "the role has moved without need"
    );

    round.inject_lossy_fault(|round| round.power_off(0))?;
    round.wait_for_successor(0)?;
    round.boot(0)?;
    round.wait_until_healthy(3)
}

/// The founder of two is repaired after the other node was promoted, and boots without network.
pub(crate) fn founder_boots_alone(round: &mut SoakRound) -> Result<()> {
    round.inject_lossy_fault(|round| round.power_off(0))?;
    wait_for_status(round, 1, "no majority is heard")?;
    round.rack.wait_on(1, &online_count_is(1))?;
    round.nodes[1].run("echo DLLL-CIAS | cias promote --alone")?;
    round.wait_for_writers()?;

    round.nodes[0].set_connected(false)?;
    round.boot(0)?;
    round.wait_until("the founder's election daemon", |round| {
        round.nodes[0].view().is_some()
    })?;
    let leads = |view: &ElectorView| view.leading_since.is_some();
    assert_never_seen(round, 0, 15, "a second Master", leads)?;

    round.nodes[0].run(&format!("kill -KILL {ELECTOR_PID}"))?;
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

/// All nodes are shut down at once. The site starts again without its last Master.
pub(crate) fn site_shutdown(round: &mut SoakRound) -> Result<()> {
    round.stop_writers();
    // The Master comes last, or it might still hand its role over.
    for node in round.nodes.iter().rev() {
        node.run("poweroff")?;
    }
    for index in 0..3 {
        round.rack.wait_until_off(index)?;
        round.power_off(index)?;
    }

    (1..3).try_for_each(|index| round.boot(index))?;
    // The two nodes wait two minutes for the last Master.
    round.let_time_pass(Duration::from_secs(80))?;
    round.wait_until_healthy(3)?;
    round.boot(0)?;
    round.wait_until_healthy(3)?;
    round.start_writers_on(1)
}

/// A node cannot save its vote for a new Master. Its guest must run on, and stay there: in a site
/// without a gateway, VM 100 does not follow the Master.
pub(crate) fn votes_read_only(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 100, GuestDisks::Shared)?;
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
    round.wait_for_mail(1, "no change is missing")?;
    // A new Master checks the guests every 8 s.
    round.let_time_pass(Duration::from_secs(20))?;
    wait_for_guest_writes(round, 2, 100)?;
    assert_intact_on(round, 100, &[2])
}

/// The Master reboots, and the other nodes have the priority 0. Nobody can take their guests, so
/// none freezes.
pub(crate) fn no_successor(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    for node in &round.nodes[1..] {
        node.run("service keepalived stop && rm /etc/keepalived/keepalived.conf")?;
    }
    wait_for_status(round, 0, "no node takes over: not")?;

    round.inject_lossy_fault(|round| round.power_off(0))?;
    assert_never_seen(round, 2, 20, "frozen guests", has_frozen_guests)?;
    round.boot(0)?;
    round.wait_until_healthy(3)
}

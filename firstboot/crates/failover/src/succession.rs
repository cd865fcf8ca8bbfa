//! A Master that shuts down first switches its role to another node. Otherwise guests would wait
//! while the metadata server exits, and again until keepalived has noticed that.
//!
//! The successor raises and resets its own priority, because the Master may lose power meanwhile.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::PeerStatus;
use cias_guests::local::processes;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::keepalived::step::ConfigureKeepalived;
use cias_site::installed;

use crate::switch::wait_for_takeover;
use crate::{fitness, rpc};

/// How long a shutdown waits for a takeover. A battery may be running out.
const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// The first step of each node's shutdown. It also waits for any other takeover that is under way,
/// because the unmount that follows drops pending writes if there is no Master.
pub(crate) fn hand_over(system: &System) -> Result<()> {
    // A new Master would fetch a running gateway VM while this node's storage stops.
    let runs_guests = !processes::running(&system.root).is_empty();
    if let Some(view) = ElectorView::read_fresh(&system.root)
        && !runs_guests
        && let Some((_, successor)) = fitness::successor_at_shutdown(&view)
    {
        let name = &successor.name;
        let keep_waiting = |waited| waited < SUCCESSION_TIMEOUT;
        match ask_to_take_over(&system.root, successor, &keep_waiting) {
            Ok(()) => log::info!("{name} has taken the role, because this node shuts down"),
            Err(error) => log::info!("{name} has not taken the Master's role: {error:#}"),
        }
    }

    let is_taking_over = |view: ElectorView| {
        view.reachable()
            .any(|(id, status)| id != view.me && status.phase == ElectorPhase::TakingOver)
    };
    Wait::new(system.runner, SUCCESSION_TIMEOUT)
        .until(|| Ok(!ElectorView::read_fresh(&system.root).is_some_and(is_taking_over)))?;
    Ok(())
}

/// Has `successor` run [`take_role`].
pub(crate) fn ask_to_take_over(
    root: &Sysroot,
    successor: &PeerStatus,
    keep_waiting: &dyn Fn(Duration) -> bool,
) -> Result<()> {
    let site = installed::load(root)?;
    let address = successor.address.context("a witness has no keepalived")?;
    rpc::Client::connect(address, &site.secrets.key, keep_waiting)?.take_role()
}

/// On the successor: preempts the Master, and returns once this node serves.
pub(crate) fn take_role(system: &System, node: &VotingNode) -> Result<()> {
    let before = ElectorView::read_last(&system.root).context("no election daemon has run")?;
    ensure!(
        before.status.shutdown.is_none(),
        "the successor shuts down too"
    );

    let taken = ConfigureKeepalived::new(node)
        .set_succeeding(system, true)
        .and_then(|()| wait_for_takeover(system, &before, node.id, &node.identity.name));
    reset_priority(system, node)?;
    taken
}

/// On the target of `cias switch`: takes the raised priority back unless it wins the role. The
/// command does the same, but may be killed.
pub(crate) fn watch_switch(system: &System, node: &VotingNode, before: &ElectorView) -> Result<()> {
    if let Err(error) = wait_for_takeover(system, before, node.id, "this node") {
        log::debug!("switch: {error:#}");
        ConfigureKeepalived::new(node).set_manual(system, false)?;
    }
    Ok(())
}

/// Ends the preemption of [`take_role`], also after that was interrupted.
pub(crate) fn reset_priority(system: &System, node: &VotingNode) -> Result<()> {
    ConfigureKeepalived::new(node).set_succeeding(system, false)
}

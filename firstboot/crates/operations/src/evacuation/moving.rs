//! A command's side of a move: it puts the move into the journal, asks the nodes for its steps, and
//! reports the outcome.

use anyhow::{Context, Result, bail};
use cias_cluster::peers;
use cias_guests::moves::executor::{self, MoveLock};
use cias_guests::moves::{self, MoveRecord};
use cias_guests::restore::archive;
use cias_guests::{GuestMove, MoveMethod};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::wait::Wait;
use cias_platform::guests::ha;

use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};
use crate::common::request;

/// ha-manager reports many migrations in one round, and sshd drops logins beyond ten at once. So the
/// commands of this node take turns in the last step, in which the new node starts nothing.
const HA_ARRIVAL_LOCK: &str = "/run/cias/arrival.lock";

/// Makes a move, and returns its last record, which says whether it has failed.
pub(crate) fn execute(local_node: &LocalNode, planned: &GuestMove) -> Result<MoveRecord> {
    if !planned.is_in_place() {
        log::info!("guest {} goes to {}", planned.id, planned.to);
    }
    let lock = lock_with_quorum(local_node, planned.id)?;
    local_node.move_executor()?.begin(&lock, planned)?;
    drop(lock);

    let root = local_node.root;
    let is_arrival =
        planned.method.is_migration() && ha::ha_manager_guests(root)?.contains(&planned.id);
    let _turn = is_arrival
        .then(|| files::lock_blocking(&root.path(HA_ARRIVAL_LOCK)))
        .transpose()?;
    follow(local_node, planned.id)
}

/// Does the next step of a guest's move, if that is due on this node.
pub(crate) fn advance(local_node: &LocalNode, id: u32) -> Result<()> {
    let lock = lock_with_quorum(local_node, id)?;
    local_node.move_executor()?.advance(&lock)
}

fn lock_with_quorum(local_node: &LocalNode, id: u32) -> Result<MoveLock> {
    let lock = MoveLock::wait_for(local_node.root, id)?;
    local_node.wait_for_quorum()?;
    Ok(lock)
}

/// Has the nodes do the steps of a command's move, and takes its last record out of the journal.
fn follow(local_node: &LocalNode, id: u32) -> Result<MoveRecord> {
    let root = local_node.root;
    let mut stalled = None;
    loop {
        // The proof also waits until this node has seen what the last step has written.
        local_node.wait_for_quorum()?;
        let Some(record) = moves::find(root, id)?.filter(|record| record.is_commanded) else {
            let why = format!(
                "the Master has taken over the move of guest {id}: `cias status` may show why"
            );
            return Err(ErrorClass::TryLater.error(why));
        };
        if record.outcome.is_some() {
            record.remove(root)?;
            return Ok(record);
        }

        let next = executor::next_step(root, &record)?;
        if next.is_none() && stalled.as_ref() == Some(&record) {
            record.remove(root)?;
            return Ok(record.failed("was moved or destroyed meanwhile"));
        }
        // Without a step, the request only waits for one that the failover manager may be ending.
        stalled = next.is_none().then(|| record.clone());
        let peer = peers::find(root, next.map_or(&record.planned.to, |(node, _)| node))?;
        let advanced = local_node.request(&peer, request::AdvanceMove(id));
        advanced.with_context(|| {
            format!("the move of guest {id} has not ended, and the same command goes on")
        })?;
    }
}

/// Sees those moves to their end that a killed command has left open, and that `is_relevant`.
pub(crate) fn finish_interrupted(
    local_node: &LocalNode,
    is_relevant: impl Fn(&GuestMove) -> bool,
) -> Result<()> {
    let root = local_node.root;
    for record in moves::open(root)? {
        let can_go_on = executor::next_step(root, &record)?
            .is_some_and(|(node, _)| local_node.is_reachable(node));
        if record.is_commanded && can_go_on && is_relevant(&record.planned) {
            let ended = follow(local_node, record.planned.id)?;
            log::info!(
                "an earlier move has ended: {}",
                ended.outcome.unwrap_or_default()
            );
        }
    }
    Ok(())
}

/// Waits a while until the Master has finished and reported its own moves of this node's guests.
/// The plan names any that are left.
pub(super) fn wait_for_automatic_moves(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    Wait::new(local_node.system.runner, SETTLE_TIMEOUT).until(|| {
        for record in moves::all(root)? {
            if !record.is_commanded
                && record.owner(root)?.as_ref() == Some(&local_node.identity.name)
            {
                return Ok(false);
            }
        }
        Ok(true)
    })?;
    Ok(())
}

/// The line of a report for a move that has ended, or its failure as an error.
pub(crate) fn report_line(local_node: &LocalNode, ended: &MoveRecord) -> Result<String> {
    let GuestMove {
        id,
        to,
        method,
        stays_off,
        ..
    } = &ended.planned;
    if let Some(failure) = &ended.failure {
        bail!("guest {id} {failure}");
    }

    let place = match method {
        MoveMethod::Restore(path) => format!(
            "is on {to}, RESTORED from {}",
            archive::path_with_age(local_node.root, path)
        ),
        MoveMethod::Revert(_) => format!("runs on {to}, with the disks that were set aside"),
        MoveMethod::Shared if ended.planned.is_in_place() => format!("runs on {to}"),
        _ => format!("is on {to}"),
    };
    let state = if *stays_off { ", and is off" } else { "" };
    let mut parts = vec![format!("guest {id} {place}{state}")];
    parts.extend(ended.notes.iter().flatten().cloned());
    Ok(parts.join("; "))
}

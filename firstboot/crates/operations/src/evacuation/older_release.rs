//! Moves of guests in a cluster that is being upgraded. Releases up to 0.2.0 keep no journal of a
//! command's moves, and have a request for each step instead.

use anyhow::{Context, Result, bail};
use cias_cluster::peers::ClusterPeer;
use cias_cluster::remote::OlderRelease;
use cias_guests::moves::executor::MoveStep;
use cias_guests::moves::{self, MoveRecord, put_back, revert_steps};
use cias_guests::{GuestMove, MoveMethod, set_aside};
use cias_host::outcome::ErrorClass;
use cias_platform::guests::config;

use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request::{self, GuestAdoption, GuestArrival, PlannedMigration, RevertStep};

/// Has a node of an earlier release do a step, and keeps the journal for it.
pub(super) fn request_step(
    local_node: &LocalNode,
    peer: &ClusterPeer,
    record: &MoveRecord,
    step: MoveStep,
) -> Result<()> {
    let root = local_node.root;
    let result = send_step(local_node, peer, record, step);
    if moves::find(root, record.planned.id)?.as_ref() != Some(record) {
        return Ok(());
    }

    let updated = match (result, step) {
        (Ok(updated), _) => updated,
        // A node that does not answer may still be at work.
        (Err(error), _) if ErrorClass::of(&error) == ErrorClass::TryLater => return Err(error),
        (Err(error), MoveStep::Restore(_)) => put_back::after_restoring(root, record, &error)?,
        // The way back is a migration, which also copes with a guest that runs.
        (Err(error), MoveStep::Start) => put_back::after_starting(root, record, false, &error)?,
        // An earlier release also starts the guest in this step.
        (Err(error), MoveStep::Reinstate(_))
            if record.owner(root)?.as_ref() == Some(&peer.name) =>
        {
            put_back::after_starting(root, record, false, &error)?
        }
        (Err(error), MoveStep::Reinstate(copy)) => {
            put_back::to_replaced_copy(record, format!("has not gone back to {copy}: {error:#}"))
        }
        (Err(error), _) => record.failed(&format!("has not moved: {error:#}")),
    };
    updated.write(root)
}

fn send_step(
    local_node: &LocalNode,
    peer: &ClusterPeer,
    record: &MoveRecord,
    step: MoveStep,
) -> Result<MoveRecord> {
    let &GuestMove {
        id,
        kind,
        stays_off,
        ref from,
        ref to,
        ..
    } = &record.planned;
    let mut arrival = GuestArrival {
        id,
        kind,
        archive: None,
        should_start: false,
    };
    let mut updated = MoveRecord {
        is_handed_over: true,
        ..record.clone()
    };

    match step {
        MoveStep::HandOver => {
            let migration = PlannedMigration {
                id,
                kind,
                to: to.clone(),
                is_live_only: false,
            };
            local_node.request(peer, request::SendGuestWithoutOverwriting(migration))?;
        }
        MoveStep::SetAside if record.owner(local_node.root)?.is_some() => {
            record.require_recent()?;
            let done = local_node.request(peer, request::Revert(RevertStep::SetAside(id)))?;
            updated.notes = Some(done.steps);
        }
        MoveStep::SetAside | MoveStep::CheckHandOver => {}
        MoveStep::Reinstate(copy) => {
            local_node.request(
                peer,
                request::Revert(RevertStep::Reinstate(copy.to_owned())),
            )?;
        }
        MoveStep::Restore(archive) => {
            arrival.archive = Some(archive.to_owned());
            let adoption = GuestAdoption {
                dead_node: from.clone(),
                arrival: arrival.clone(),
            };
            updated.notes = match local_node.request(peer, request::AdoptGuest(adoption)) {
                // Release 0.1.0 restores only VMs.
                Err(error) if error.is::<OlderRelease>() && !kind.is_container() => {
                    local_node.request(peer, request::ReceiveGuest(arrival))?;
                    Some(Vec::new())
                }
                line => Some(line?.split("; ").skip(1).map(str::to_owned).collect()),
            };
        }
        MoveStep::Start => {
            arrival.should_start = !stays_off;
            local_node.request(peer, request::ReceiveGuest(arrival))?;
            return Ok(updated.arrived(local_node.root));
        }
        MoveStep::FreeId | MoveStep::Undo => {
            bail!("{} has an older version of cias-firstboot", peer.name)
        }
    }
    Ok(updated)
}

/// Starts a guest that an earlier release has migrated here, or that its Master wants restored
/// without naming the dead node.
pub(crate) fn receive_guest(
    local_node: &LocalNode,
    mut arrival: GuestArrival,
) -> Result<MoveRecord> {
    let root = local_node.root;
    let GuestArrival { id, kind, .. } = arrival;
    if arrival.archive.is_none() || config::find_guest(root, id)?.is_some() {
        arrival.archive = None;
        return adopt_guest(local_node, "", arrival);
    }

    let nodes = config::former_owners(root, kind, id)?;
    let [dead_node] = &nodes[..] else {
        bail!(
            "found {} earlier configurations of guest {id}, wanted one",
            nodes.len()
        );
    };
    adopt_guest(local_node, dead_node, arrival)
}

/// Does the new node's steps for a guest that an earlier release has taken `from` another node.
pub(crate) fn adopt_guest(
    local_node: &LocalNode,
    from: &str,
    arrival: GuestArrival,
) -> Result<MoveRecord> {
    let executor = local_node.move_executor()?;
    let mut record = MoveRecord::commanded(GuestMove {
        kind: arrival.kind,
        stays_off: !arrival.should_start,
        ..GuestMove::new(arrival.id, from, executor.own_name, MoveMethod::Migrate)
    });
    if let Some(archive) = arrival.archive {
        record = executor.restore(&record, &archive)?;
    }
    executor.finish(&record)
}

pub(crate) fn set_present_copy_aside(local_node: &LocalNode, id: u32) -> Result<OperationReport> {
    let me = &local_node.identity.name;
    let (_, kind) = config::find_guest(local_node.root, id)?
        .filter(|(owner, _)| owner == me)
        .ok_or_else(|| {
            ErrorClass::TryLater.error(format!("guest {id} has left this node just now"))
        })?;
    let name = set_aside::name_for_copy(local_node.root, me, id)?;
    let copy = revert_steps::set_present_copy_aside(local_node.system, me, kind, id, &name)?;
    Ok(OperationReport::from_steps(
        [copy.describe(local_node.root)],
    ))
}

pub(crate) fn reinstate(local_node: &LocalNode, name: &str) -> Result<MoveRecord> {
    let copy = set_aside::find(local_node.root, name)?;
    revert_steps::reinstate(local_node.system, name)?;

    let record = MoveRecord::commanded(GuestMove {
        kind: copy.kind,
        ..GuestMove::new(
            copy.id,
            &copy.node,
            &copy.node,
            MoveMethod::Revert(copy.name),
        )
    });
    let started = local_node.move_executor()?.finish(&record);
    started.with_context(|| format!("guest {} is back, but did not start", copy.id))
}

#[cfg(test)]
mod tests;

//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes
//! the ledger.

use anyhow::Result;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, liveness};
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::{GuestKind, config};

use super::forget::{self, ledger_entry, wait_until_offline};
use super::local_node::{Confirmation, LocalNode, SETTLE_TIMEOUT, confirm, refused};
use super::report::OperationReport;
use super::request::{self, LeaveOptions, RemovalNotice};
use super::{adopt, user_storage};
use crate::cluster::enrol::{returning, store};
use crate::cluster::peers::{self, NodeSshKeys};
use crate::master::dead;
use crate::master::elector::view::{FailoverReport, FencingCertainty};
use crate::master::guests::archive;
use crate::master::guests::move_steps::DISK_COPY_TIMEOUT;
use crate::master::guests::moves::{self, GuestMove, MoveMethod};
use crate::state::pause;

/// Removes the node with this name or address. A node that is reachable is asked to leave instead.
pub fn run(
    local_node: &LocalNode,
    name_or_address: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    pause::ensure_not_paused(local_node.root)?;
    liveness::refuse_false_quorum(local_node.root)?;
    let LedgerEntry {
        identity, state, ..
    } = ledger_entry(local_node, name_or_address)?;
    let name = &identity.name;

    let is_alive = state == LedgerState::Member && local_node.wait_for_master()?.is_reachable(name);
    let executor = if is_alive {
        peers::find(local_node.root, name)?
    } else {
        local_node.master()?
    };
    let plan = if is_alive {
        local_node.request(&executor, request::Leave(LeaveOptions { is_dry_run: true }))?
    } else if state == LedgerState::Retired {
        OperationReport::from_steps([format!(
            "{name} is no member any more: what it has left behind is cleaned"
        )])
    } else {
        user_storage::require_node_unused(local_node, name)?;
        plan_removal(local_node, name)?
    };
    if !confirm(confirmation, &plan, name)? {
        return Ok(plan);
    }

    log::info!(
        "{} does it; {} there shows how far it is",
        executor.name,
        super::local_node::OPERATIONS_LOG
    );
    let done = if is_alive {
        local_node.request(
            &executor,
            request::Leave(LeaveOptions { is_dry_run: false }),
        )?
    } else {
        local_node.request(&executor, request::RemoveDeadNode(name.clone()))?
    };
    peers::refresh(local_node.root, &local_node.identity.name)?;
    Ok(done)
}

fn plan_removal(local_node: &LocalNode, name: &str) -> Result<OperationReport> {
    let mut plan = OperationReport::from_steps([format!(
        "{name} is unreachable. MAKE SURE THAT IT IS OFF: a guest that runs twice destroys its disks"
    )]);

    for kind in GuestKind::ALL {
        for id in config::guests_of_node(local_node.root, name, kind)? {
            let guest = GuestConfig::read(local_node.root, &kind.config_file(name, id))?;
            if guest.disk_sharing == DiskSharing::Shared {
                plan.steps.push(format!(
                    "guest {id} goes to another node, with its own disks"
                ));
                continue;
            }
            match adopt::newest_archive_of(local_node, &guest) {
                Ok(found) => {
                    let source = archive::path_with_age(local_node.root, &found.path);
                    plan.steps.push(format!(
                        "guest {id} is RESTORED on another node from {source}"
                    ));
                    plan.steps
                        .extend(found.notes.iter().map(|note| format!("guest {id}: {note}")));
                }
                Err(error) => {
                    plan.follow_ups.push(format!(
                        "guest {id} has its disks on {name}, and is not restored: {error:#}"
                    ));
                }
            }
        }
    }

    plan.steps.push(format!(
        "{name} is taken out of the cluster, and no other server gets its address"
    ));
    Ok(plan)
}

/// On the Master: removes a node that is off.
pub(super) fn remove_dead_node(local_node: &LocalNode, name: &str) -> Result<OperationReport> {
    let root = local_node.root;
    let _removal_lock = forget::lock_removals(local_node)?;
    let entry = ledger_entry(local_node, name)?;
    let is_retired = entry.state == LedgerState::Retired;
    require_still_dead(local_node, name, is_retired)?;

    let mut guests_before = config::vms_of_node(root, name)?;
    guests_before.extend(config::containers_of_node(root, name)?);
    if !is_retired && needs_failover(root, name, guests_before.len())? {
        fail_guests_over(local_node, name)?;
    }
    let mut done = OperationReport::default();
    for id in guests_before {
        if let Some((owner, _)) = config::find_guest(root, id)
            && owner != name
        {
            done.steps.push(format!("guest {id} is on {owner}"));
        }
    }

    require_still_dead(local_node, name, is_retired)?;
    done.append(adopt::reassign_all_guests(local_node, name)?);

    require_still_dead(local_node, name, is_retired)?;
    let root_key = NodeSshKeys::read_published(root, name)
        .map(|keys| keys.root)
        .or(store::admitted_key(root, entry.machine)?);
    if !is_retired && let Some(root_key) = root_key {
        returning::allow(root, entry.machine, &root_key)?;
        done.follow_ups.push(format!(
            "{name} may join again: if it was stolen or given away, `cias rotate`"
        ));
    }

    let notice = RemovalNotice {
        name: name.to_owned(),
        extra_recipient: None,
        report: done,
    };
    forget::forget_node(local_node, &entry, notice, false)
}

/// Refuses if the node is back, or this one is no longer the Master. Guests may take hours to move,
/// so this is checked before each step that cannot be undone.
fn require_still_dead(local_node: &LocalNode, name: &str, is_retired: bool) -> Result<()> {
    let view = local_node.wait_for_master()?;
    let is_back = view.is_reachable(name) && !is_retired;
    if !view.is_master || is_back {
        return Err(refused(format!(
            "{name} is heard again, or the Master has changed"
        )));
    }
    liveness::refuse_false_quorum(local_node.root)
}

/// Whether the failover manager must deal with the node before it is removed.
///
/// If a Master dies right after it has added a node, the others' corosync never loads the new
/// configuration. Their failover managers then do not know that node, and would never report it.
fn needs_failover(root: &Sysroot, name: &str, guest_count: usize) -> Result<bool> {
    if !conf::configured_nodes(root).iter().any(|node| node == name) {
        return Ok(false);
    }
    let members = Members::read(root)?.unwrap_or_default();
    let is_unknown = members.cluster.is_some() && !members.nodes.contains_key(name);
    Ok(!is_unknown || guest_count > 0)
}

/// Declares the node dead, and waits until the failover manager has moved its guests.
fn fail_guests_over(local_node: &LocalNode, name: &str) -> Result<()> {
    let root = local_node.root;
    log::info!(
        "waits until {name} has been unreachable for long enough, and its guests have moved"
    );
    wait_until_offline(local_node, name)?;

    dead::declare_dead(&local_node.site, local_node.identity.address, name)?;
    local_node.wait_for("the failover manager", SETTLE_TIMEOUT, || {
        (FailoverReport::read_last(root).lost_nodes.get(name) == Some(&FencingCertainty::Declared))
            .then_some(())
    })?;

    // A container on shared storage has left already, and if its new node has an earlier version,
    // that node never closes the move.
    let is_under_way = |open: &GuestMove| {
        open.from == name && (open.kind == GuestKind::Vm || open.method != MoveMethod::Shared)
    };
    local_node.wait_for("the guests", DISK_COPY_TIMEOUT, || {
        (!moves::open(root).iter().any(is_under_way)).then_some(())
    })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{conf, join, put};

    use super::needs_failover;

    #[test]
    fn an_empty_node_that_corosync_has_never_loaded_needs_no_failover() {
        let tree = Tree::from_text("");
        let root = tree.root();
        join(tree.path(), "a", 1, &[("a", 1), ("dead", 0)]);
        put(
            &root.path("/etc/pve/cluster.conf"),
            conf(&["a", "dead", "new"]),
        );

        assert!(!needs_failover(&root, "new", 0).unwrap());
        assert!(needs_failover(&root, "new", 1).unwrap());
        assert!(needs_failover(&root, "dead", 0).unwrap());
    }
}

//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes
//! the ledger.

use anyhow::{Context, Result};
use cias_cluster::enrol::{returning, store};
use cias_cluster::ledger_store;
use cias_cluster::networks::links;
use cias_cluster::peers::{self, ClusterPeer, NodeSshKeys};
use cias_cluster::voting::view::{FailoverReport, FencingCertainty};
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_failover::dead;
use cias_guests::Plan;
use cias_host::system::Sysroot;
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::Members;
use cias_platform::guests::config;
use cias_state::{pause, unfinished};
use cias_storage::ceph::removal::NodeRemoval;

use super::forget::{self, ledger_entry, wait_until_offline};
use super::stranded;
use crate::common::local_node::{Confirmation, LocalNode, OPERATIONS_LOG, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, LeaveOptions, RemovalNotice, ShownRemoval};
use crate::storage::user_storage;

/// Removes the node with this name or address. A node that is reachable is asked to leave instead.
pub fn run(
    local_node: &LocalNode,
    name_or_address: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    pause::ensure_not_paused(local_node.root)?;
    liveness::refuse_false_quorum(local_node.root)?;
    let entry = ledger_entry(local_node, name_or_address)?;
    let state = entry.state;
    let name = &entry.identity.name;

    let is_alive = state == LedgerState::Member && local_node.wait_for_master()?.is_reachable(name);
    if is_alive {
        return ask_to_leave(local_node, name, confirmation);
    }

    if state != LedgerState::Retired {
        links::refuse_if_online(local_node.root, |node| node == name)?;
    }
    let ceph = plan_for_ceph(local_node, &entry)?;
    let (guests, mut plan) = stranded::plan(local_node, name)?;
    if state == LedgerState::Retired {
        plan.steps.push(format!(
            "{name} is no member any more: what it has left behind is cleaned"
        ));
    } else {
        plan.steps.insert(0, format!(
            "{name} is unreachable. MAKE SURE THAT IT IS OFF: a guest that runs twice destroys its disks"
        ));
        plan.steps.push(format!(
            "{name} is taken out of the cluster, and no other server gets its address"
        ));
        if state == LedgerState::Member {
            plan.follow_ups
                .extend(super::leave::end_of_failover(local_node)?);
        }
    }
    plan.steps
        .extend(ceph.iter().flat_map(NodeRemoval::describe));
    if !confirm(confirmation, &plan, name)? {
        return Ok(plan);
    }
    forget::require_not_rejoining(&ledger_store::read(local_node.root)?, &entry)?;
    let mut done = ask_master(local_node, name, guests)?;

    // A purge cannot be undone, so it waits until the Master has made sure that the node is dead.
    let command = format!("cias remove {name}");
    if let Some(removal) = ceph {
        // Once the OSDs and the monitor are gone, Ceph itself reports nothing of the rest.
        unfinished::begin(local_node.root, &command, &local_node.identity.name)?;
        let line = removal.run(local_node.system).with_context(|| {
            format!("{name} is out of the cluster but still in Ceph, and `{command}` goes on")
        })?;
        done.steps.push(line);
    }
    unfinished::end(local_node.root, &command)?;
    Ok(done)
}

/// A retired node may still be in the site's Ceph, unless its name now stands for another server.
fn plan_for_ceph(local_node: &LocalNode, entry: &LedgerEntry) -> Result<Option<NodeRemoval>> {
    let name = &entry.identity.name;
    if entry.state == LedgerState::Retired
        && (!local_node.storage().has_ceph() || forget::is_configured(local_node.root, name)?)
    {
        return Ok(None);
    }
    user_storage::plan_removal(local_node, name, true)
}

/// Has the Master remove the dead node `name`, with this plan for its `guests`.
pub(crate) fn ask_master(
    local_node: &LocalNode,
    name: &str,
    guests: Plan,
) -> Result<OperationReport> {
    let master = local_node.master()?;
    announce_executor(&master);
    let removal = ShownRemoval {
        name: name.to_owned(),
        guests,
    };
    let done = local_node.request(&master, request::RemoveAsShown(removal))?;
    peers::refresh(local_node.root, &local_node.identity.name)?;
    Ok(done)
}

fn ask_to_leave(
    local_node: &LocalNode,
    name: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let peer = peers::find(local_node.root, name)?;
    let guests = local_node.request(&peer, request::PlanLeave)?;
    let leave = |is_dry_run| {
        let guests = guests.clone();
        local_node.request(&peer, request::Leave(LeaveOptions { is_dry_run, guests }))
    };

    let plan = leave(true)?;
    if !confirm(confirmation, &plan, name)? {
        return Ok(plan);
    }
    announce_executor(&peer);
    let done = leave(false)?;
    peers::refresh(local_node.root, &local_node.identity.name)?;
    Ok(done)
}

fn announce_executor(peer: &ClusterPeer) {
    log::info!(
        "{} does it; {OPERATIONS_LOG} there shows how far it is",
        peer.name
    );
}

/// On the Master: removes a node that is off, with a new plan for its guests.
pub(crate) fn remove_dead_node(local_node: &LocalNode, name: &str) -> Result<OperationReport> {
    let (guests, _) = stranded::plan(local_node, name)?;
    remove_as_shown(local_node, name, &guests)
}

/// On the Master: removes a node that is off, once its guests have moved as a plan has `shown`.
pub(crate) fn remove_as_shown(
    local_node: &LocalNode,
    name: &str,
    shown: &Plan,
) -> Result<OperationReport> {
    let root = local_node.root;
    let _removal_lock = forget::lock_removals(local_node)?;
    let entry = ledger_entry(local_node, name)?;
    let is_retired = entry.state == LedgerState::Retired;
    require_still_dead(local_node, &entry)?;

    let guest_count =
        config::vms_of_node(root, name)?.len() + config::containers_of_node(root, name)?.len();
    if !is_retired && needs_failover(root, name, guest_count)? {
        declare_dead(local_node, name, shown)?;
    }
    let mut done = stranded::execute(local_node, name, shown, || {
        require_still_dead(local_node, &entry)
    })?;

    require_still_dead(local_node, &entry)?;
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
fn require_still_dead(local_node: &LocalNode, entry: &LedgerEntry) -> Result<()> {
    let name = &entry.identity.name;
    let view = local_node.wait_for_master()?;
    let is_back = view.is_reachable(name) && entry.state != LedgerState::Retired;
    if !view.is_master || is_back {
        return Err(refused(format!(
            "{name} is heard again, or the Master has changed"
        )));
    }
    if entry.state != LedgerState::Retired {
        links::refuse_if_online(local_node.root, |node| node == name)?;
    }
    liveness::refuse_false_quorum(local_node.root)?;
    forget::require_not_rejoining(&ledger_store::read(local_node.root)?, entry)
}

/// Whether the failover manager must deal with the node before it is removed.
///
/// If a Master dies right after it has added a node, the others' corosync never loads the new
/// configuration. Their failover managers then do not know that node, and would never report it.
fn needs_failover(root: &Sysroot, name: &str, guest_count: usize) -> Result<bool> {
    if !forget::is_configured(root, name)? {
        return Ok(false);
    }
    let members = Members::read(root)?.unwrap_or_default();
    let is_unknown = members.cluster.is_some() && !members.nodes.contains_key(name);
    Ok(!is_unknown || guest_count > 0)
}

/// Declares the node dead, and waits until the failover manager has taken the guests that are to run.
fn declare_dead(local_node: &LocalNode, name: &str, shown: &Plan) -> Result<()> {
    let root = local_node.root;
    log::info!(
        "waits until {name} has been unreachable for long enough, and its guests have moved"
    );
    wait_until_offline(local_node, name)?;

    dead::declare_dead(&local_node.site, local_node.identity.address, name, shown)?;
    local_node.wait_until("the failover manager", || {
        FailoverReport::read_last(root).lost_nodes.get(name) == Some(&FencingCertainty::Declared)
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

    #[test]
    fn an_unreadable_configuration_does_not_skip_the_failover() {
        let tree = Tree::from_text("/etc/pve/cluster.conf/\n");
        needs_failover(&tree.root(), "dead", 1).unwrap_err();
    }
}

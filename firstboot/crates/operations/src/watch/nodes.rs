//! The Master restores the local guests of a node that has been unreachable for long, and then
//! removes the node, unless the administrator must decide.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::{ElectorView, FailoverReport, FencingCertainty};
use cias_failover::dead;
use cias_guests::moves;
use cias_guests::takeover::absence::last_heard_as;
use cias_host::system::Sysroot;
use cias_notify::event;
use cias_platform::capabilities;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use serde::{Deserialize, Serialize};

use super::WatchPass;
use crate::common::coordinator;
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::departures::{forget, remove};
use crate::storage::{last_copies, user_storage};

const NOT_MASTER_MESSAGE: &str = "only an elected Master watches the nodes";

/// One period in which a node is unreachable.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Outage {
    /// When the watcher first saw the outage.
    since: Duration,
    /// When the elector last heard the node. If this changes, a new outage has begun.
    #[serde(rename = "heard")]
    last_heard: Option<Duration>,
    /// Another node was unreachable at the same time.
    #[serde(rename = "had_company")]
    overlapped_another: bool,
    #[serde(rename = "is_told")]
    is_notified: bool,
    /// Restores of the node's guests were requested. One that fails is not repeated at each check.
    #[serde(default)]
    has_restored: bool,
}

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    let mut done = OperationReport::default();
    if pass.may_act {
        let was_draining = last_copies::end_leftover_drain(local_node)?;
        if was_draining {
            log::info!("this node's disks take chunks again, as it is not in maintenance");
        }
    }

    let view_as_master = || ElectorView::read_fresh(local_node.root).filter(|view| view.is_master);
    if view_as_master().is_none() {
        return pass.reset(NOT_MASTER_MESSAGE);
    }
    if pass.may_act {
        done.append(forget::finish_interrupted_removals(local_node)?);
        if let Err(error) = forget::forget_returned_storage(local_node) {
            log::debug!("watch nodes: cannot look for the storage of removed nodes: {error:#}");
        }
    }

    let all = local_node.refresh_peers().or_else(|error| {
        log::debug!("watch nodes: uses the last known list of nodes: {error:#}");
        peers::all(local_node.root)
    })?;
    let unreachable: Vec<_> = all
        .iter()
        .filter(|peer| !local_node.is_reachable(&peer.name))
        .collect();

    // `/etc/pve` blocks for a while when a node dies. A view from before that lacks the node's last
    // frame, so the next pass would see a new outage. This node may also have lost the role.
    let Some(view) = view_as_master() else {
        done.append(pass.reset(NOT_MASTER_MESSAGE)?);
        return Ok(done);
    };
    let outages_before: BTreeMap<String, Outage> = pass.load_state();
    let mut outages_now = BTreeMap::new();
    let timeout = Duration::from_mins(local_node.site.watch.minutes.into());

    for peer in &unreachable {
        let name = &peer.name;
        if peer.in_maintenance || timeout.is_zero() {
            let why = if timeout.is_zero() {
                "watch.minutes is 0"
            } else {
                "it is in maintenance"
            };
            done.steps
                .push(pass.log_decision(format!("{name} is unreachable, and stays: {why}")));
            continue;
        }

        let last_heard = last_heard_as(&view, name).map(|other| other.last_heard);
        let known = outages_before
            .get(name)
            .copied()
            .filter(|known| known.last_heard == last_heard);
        let mut outage = known.unwrap_or(Outage {
            since: pass.first_seen(),
            last_heard,
            ..Outage::default()
        });
        outage.overlapped_another |= unreachable.len() > 1;

        let remaining = (outage.since + timeout).saturating_sub(pass.now);
        if remaining.is_zero() {
            let report = handle_expired_outage(pass, &view, name, all.len(), &mut outage);
            done.append(report);
        } else {
            let minutes = remaining.as_secs().div_ceil(60);
            done.steps.push(pass.log_decision(format!(
                "{name} is unreachable, and has {minutes} more minutes"
            )));
        }
        outages_now.insert(name, outage);
    }

    pass.save_state(&outages_now)?;
    Ok(if done == OperationReport::default() {
        pass.idle("all nodes are heard")
    } else {
        done
    })
}

/// Restores or removes a node whose timeout has expired. If that is not allowed or fails, one mail
/// says why.
fn handle_expired_outage(
    pass: &WatchPass,
    view: &ElectorView,
    name: &str,
    node_count: usize,
    outage: &mut Outage,
) -> OperationReport {
    let local_node = pass.local_node;
    let attempt = match objection_to_removal(local_node, view, name, node_count, *outage) {
        Ok(None) => restore_or_remove(pass, name, outage),
        Ok(Some(objection)) => Err(anyhow::anyhow!(objection)),
        Err(error) => Err(error),
    };
    let why = match attempt {
        Ok(done) => return done,
        Err(why) => why,
    };

    let remedy = format!("if it is off for good: `cias remove {name}`");
    let steps = vec![pass.log_decision(format!(
        "{name} is unreachable, and is not removed: {why:#}"
    ))];
    if pass.may_act && !outage.is_notified {
        outage.is_notified = true;
        local_node.notify(
            event::EventKind::NodesSilent,
            &format!("{name} is unreachable"),
            &remedy,
            &steps,
        );
    }
    OperationReport {
        steps,
        follow_ups: vec![remedy],
    }
}

/// Takes the next step for a node whose removal is allowed. The node is removed only
/// once all its local guests have been restored.
fn restore_or_remove(pass: &WatchPass, name: &str, outage: &mut Outage) -> Result<OperationReport> {
    let local_node = pass.local_node;
    let is_moving = moves::open(local_node.root)?
        .iter()
        .any(|open| open.planned.from == name && !open.planned.method.is_migration());
    let local_guests = guests_with_local_disks(local_node.root, name)?;

    let may_restore = !outage.has_restored && local_node.site.local_restore_delay().is_some();
    let step = next_step(is_moving, &local_guests, may_restore);
    if step == RemovalStep::Remove {
        user_storage::require_node_unused(local_node, name)?;
    }

    match step {
        RemovalStep::Wait => Ok(OperationReport::from_steps([pass.log_decision(format!(
            "{name} is unreachable, and its guests are moving to other nodes"
        ))])),
        RemovalStep::Restore => {
            let decision = pass.log_decision(format!(
                "{name} is unreachable: its local guests are restored, and then it is removed"
            ));
            if pass.may_act {
                dead::request_restore(&local_node.site, local_node.identity.address, name)?;
                // If a guest cannot be restored, that is news even after an earlier mail.
                outage.has_restored = true;
                outage.is_notified = false;
            }
            Ok(OperationReport::from_steps([decision]))
        }
        RemovalStep::Keep => {
            let ids: Vec<String> = local_guests.iter().map(u32::to_string).collect();
            anyhow::bail!(
                "it has the newest disks of guests that were not restored: {}",
                ids.join(", ")
            )
        }
        RemovalStep::Remove if pass.may_act => {
            let _lock = match coordinator::lock(local_node, &format!("the removal of {name}")) {
                Ok(lock) => lock,
                Err(busy) => return Ok(pass.idle(&format!("{name} stays for now: {busy:#}"))),
            };
            log::info!(
                "watch nodes: removes {name}: it has been unreachable for longer than watch.minutes, and has no guest with a local disk"
            );
            remove::remove_dead_node(local_node, name)
        }
        RemovalStep::Remove => Ok(OperationReport::from_steps([format!("{name} is removed")])),
    }
}

/// What the watcher does next with a node whose timeout has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalStep {
    Wait,
    Restore,
    Keep,
    Remove,
}

fn next_step(is_moving: bool, local_guests: &BTreeSet<u32>, may_restore: bool) -> RemovalStep {
    if is_moving {
        RemovalStep::Wait
    } else if local_guests.is_empty() {
        RemovalStep::Remove
    } else if may_restore {
        RemovalStep::Restore
    } else {
        RemovalStep::Keep
    }
}

/// The VMs with a disk on this node that exist nowhere else, including those whose restore was cut
/// short.
fn guests_with_local_disks(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    let mut guests = config::vms_of_node(root, node)?;
    guests.retain(|id| {
        !GuestConfig::read(root, &config::vm_config_file(node, *id))
            .is_ok_and(|guest| guest.disk_sharing == DiskSharing::Shared)
    });

    let names = root.try_list_dir(&GuestKind::Vm.config_dir(node))?;
    let set_aside = names
        .iter()
        .filter_map(|file| file.strip_suffix(".conf.dead")?.parse::<u32>().ok());
    for id in set_aside {
        if config::vm_owner(root, id)?.is_none() {
            guests.insert(id);
        }
    }
    Ok(guests)
}

/// Why the node must not be removed automatically. Whatever cannot be found out is an error, so
/// that the node stays.
fn objection_to_removal(
    local_node: &LocalNode,
    view: &ElectorView,
    name: &str,
    node_count: usize,
    outage: Outage,
) -> Result<Option<&'static str>> {
    let root = local_node.root;
    let vms = config::vms_of_node(root, name)?;
    let platform = capabilities::of(root);
    let is_unsure = FailoverReport::read_last(root)
        .lost_nodes
        .get(name)
        .is_none_or(|certainty| *certainty == FencingCertainty::Unsure);

    let objections = [
        (node_count <= 2, "the site has only two nodes"),
        (
            outage.overlapped_another,
            "several nodes were unreachable at once, as when a switch or a fuse fails",
        ),
        (
            last_heard_as(view, name).is_some_and(|other| other.status.is_leaving),
            "it was shut down cleanly, and may be meant to come back",
        ),
        (
            platform.fences_guests && is_unsure,
            "its guests may still run, as nothing is known to have stopped them",
        ),
        (
            !config::containers_of_node(root, name)?.is_empty(),
            "it has containers, which may still run",
        ),
        (
            !vms.is_empty() && platform.has_ha_manager,
            "it has guests that ha-manager has not moved, and that may still run",
        ),
        (
            !vms.is_empty() && !local_node.site.guests.restarts_elsewhere(),
            "it has guests, and guests.takeover is \"leave\"",
        ),
        // A record of clean shutdowns would not do: a node without quorum cannot write one.
        (
            last_heard_as(view, name).is_none(),
            "it was off before this Master started, and may have been shut down cleanly",
        ),
    ];
    if let Some((_, why)) = objections.into_iter().find(|(holds, _)| *holds) {
        return Ok(Some(why));
    }

    if !local_node.storage().has_moosefs() {
        return Ok(None);
    }
    let missing = local_node.metadata_server()?.chunk_matrix(true)?.missing();
    Ok((missing > 0).then_some("it may have the only copy of some chunks"))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_node_is_removed_only_after_all_its_local_guests_were_restored() {
        let local = "virtio0: local:101/disk.raw";
        for (what, files, is_moving, has_restored, wanted) in [
            (
                "shared",
                "b/qemu-server/101.conf = virtio0: a_mfs:101/disk.raw",
                false,
                false,
                RemovalStep::Remove,
            ),
            (
                "local",
                "b/qemu-server/101.conf = LOCAL",
                false,
                false,
                RemovalStep::Restore,
            ),
            (
                "being restored",
                "b/qemu-server/101.conf.dead = LOCAL",
                true,
                true,
                RemovalStep::Wait,
            ),
            (
                "no archive",
                "b/qemu-server/101.conf = LOCAL",
                false,
                true,
                RemovalStep::Keep,
            ),
            (
                "cut short",
                "b/qemu-server/101.conf.dead = LOCAL",
                false,
                true,
                RemovalStep::Keep,
            ),
            (
                "restored",
                "b/qemu-server/101.conf.dead = LOCAL\n/etc/pve/nodes/c/qemu-server/101.conf = LOCAL",
                false,
                true,
                RemovalStep::Remove,
            ),
        ] {
            let tree = Tree::from_text(&format!(
                "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared\n/etc/pve/nodes/{}\n",
                files.replace("LOCAL", local)
            ));
            let guests = guests_with_local_disks(&tree.root(), "b").unwrap();
            assert_eq!(
                next_step(is_moving, &guests, !has_restored),
                wanted,
                "{what}"
            );
        }
    }
}

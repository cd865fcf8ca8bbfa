//! What each node does for `cias update`. Every step can be repeated.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::site_file::pending_network;
use cias_health::doctor;
use cias_host::outcome::ErrorClass;
use cias_host::wait::Wait;
use cias_platform::apt::{self, PackageChange};
use cias_platform::cluster::{conf, qdevice};
use cias_platform::reboot;
use cias_state::engine;
use cias_state::update::UpdateRecord;
use cias_status_page::promises::Problem;
use cias_storage::moosefs::old_mount;
use nix::fcntl::Flock;

use super::safety;
use crate::common::local_node::{Confirmation, LocalNode, refused};
use crate::common::report::OperationReport;
use crate::common::request::{BootState, EvacuationOptions, UpdateStep};
use crate::maintenance;

/// How long the mount's last users may take to end, such as a probe or the QEMU of a guest that has left.
const MOUNT_RELEASE_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn boot_state(local_node: &LocalNode) -> Result<BootState> {
    Ok(BootState {
        boot_id: engine::current_boot_id(local_node.root).context("the boot id is unreadable")?,
        reboot_reason: pending_network::reboot_reason(local_node.root)?
            .or(reboot::reason(local_node.root)?),
    })
}

pub(crate) fn list_updates(local_node: &LocalNode) -> Result<Vec<PackageChange>> {
    apt::refresh_lists(local_node.system)?;
    acceptable_changes(local_node)
}

fn acceptable_changes(local_node: &LocalNode) -> Result<Vec<PackageChange>> {
    let changes = apt::pending_changes(local_node.system)?;
    match changes.iter().find_map(|it| it.objection(local_node.root)) {
        Some(objection) => Err(refused(objection)),
        None => Ok(changes),
    }
}

pub(crate) fn execute(local_node: &LocalNode, step: UpdateStep) -> Result<OperationReport> {
    match step {
        UpdateStep::PlanEvacuationWith(options) => {
            return evacuate(local_node, options, Confirmation::DryRun);
        }
        UpdateStep::EvacuateWith(options) => {
            return evacuate(local_node, options, Confirmation::AssumeYes);
        }
        UpdateStep::EndMaintenance => {
            return maintenance::end(local_node, None, Confirmation::AssumeYes);
        }
        UpdateStep::CheckNoFindings => check_health(local_node, true)?,
        UpdateStep::CheckHealthy => check_health(local_node, false)?,
        UpdateStep::Download => apt::download(local_node.system)?,
        UpdateStep::Install => {
            let _lock = lock_in_maintenance(local_node)?;
            // Proxmox's daily job may have fetched other lists since the plan.
            acceptable_changes(local_node)?;
            apt::full_upgrade(local_node.system)?;
        }
        UpdateStep::ReplaceMount => replace_mount(local_node)?,
        UpdateStep::Reboot => {
            let _lock = lock_in_maintenance(local_node)?;
            local_node.system.runner.run(&reboot::delayed_command())?;
        }
        UpdateStep::Converge => local_node.converge()?,
    }
    Ok(OperationReport::default())
}

/// `cias run` replaces an old mount, but only at a moment when nothing uses it.
fn replace_mount(local_node: &LocalNode) -> Result<()> {
    let wait = Wait::new(local_node.system.runner, MOUNT_RELEASE_TIMEOUT);
    wait.every(Duration::from_secs(5)).until(|| {
        old_mount::forget_busy(local_node.root)?;
        local_node.converge()?;
        Ok(!old_mount::is_outdated(local_node.root))
    })?;
    Ok(())
}

fn lock_in_maintenance(local_node: &LocalNode) -> Result<[Flock<File>; 2]> {
    let locks = [
        local_node.lock_operations()?,
        cias_hooks::lock(local_node.root)?,
    ];
    let name = &local_node.identity.name;
    if !peers::is_in_maintenance(local_node.root, name)? {
        return Err(refused(format!("{name} is no longer in maintenance")));
    }
    Ok(locks)
}

fn check_health(local_node: &LocalNode, accepts_pending: bool) -> Result<()> {
    local_node.refresh_peers()?;
    let record = UpdateRecord::read(local_node.root)?.unwrap_or_default();
    require_safe(&find_problems(local_node)?, &record, accepts_pending)
}

/// All that the doctor reports, pending problems included.
pub(super) fn find_problems(local_node: &LocalNode) -> Result<Vec<Problem>> {
    let diagnosis = doctor::diagnose(local_node)?;
    Ok([diagnosis.findings, diagnosis.remarks].concat())
}

pub(super) fn require_safe(
    problems: &[Problem],
    record: &UpdateRecord,
    accepts_pending: bool,
) -> Result<()> {
    let known = &record.known_problems;
    // No node goes down for a new mount, so that makes no earlier problem worse, and needs no reserve.
    // The reserve stays pending for as long as the administrator has a node in maintenance.
    let accepts_pending = accepts_pending || record.replaces_mounts;
    let is_excused = |it: &Problem| record.replaces_mounts && known.contains(&it.id);
    let is_obstacle =
        |it: &&Problem| !is_excused(it) && safety::is_obstacle(it, known, accepts_pending);
    let Some(obstacle) = problems.iter().find(is_obstacle) else {
        return Ok(());
    };
    Err(ErrorClass::TryLater.error(format!(
        "`cias doctor` reports: {}: {}",
        obstacle.node, obstacle.message
    )))
}

fn evacuate(
    local_node: &LocalNode,
    options: EvacuationOptions,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    let me = &local_node.identity.name;
    let mut members = local_node.refresh_peers()?;
    if !options.stays_up {
        require_in_service(&members, Some(me))?;
        require_majorities_without_this_node(local_node)?;
    } else if confirmation == Confirmation::DryRun {
        // The end of this node's turn would end a maintenance that the administrator has begun.
        members.retain(|peer| peer.name == *me);
        require_in_service(&members, None)?;
    }
    maintenance::evacuate_this_node(local_node, options.stays_up, options, confirmation)
}

/// Refuses if a node other than the `exception` is in maintenance. It may be powered off at any time.
pub(super) fn require_in_service(members: &[ClusterPeer], exception: Option<&str>) -> Result<()> {
    for ClusterPeer {
        name,
        in_maintenance,
        ..
    } in members
    {
        if *in_maintenance && exception != Some(name.as_str()) {
            return Err(refused(format!(
                "{name} is in maintenance: end that with `cias maintenance off {name}`"
            )));
        }
    }
    Ok(())
}

/// Without corosync's quorum ha-manager would reset the other nodes, and without a Master their
/// guests would wait for the storage.
fn require_majorities_without_this_node(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let members = local_node.proven_quorum().unwrap_or_default();
    let stays = |name: &str| name != me && members.is_online(name);
    let conf = conf::read_shared(root)?;

    let mut keeps_quorum = conf.is_sure_of_quorum(stays);
    if !keeps_quorum && conf.could_have_quorum(stays) {
        // It depends on the QDevice, which must be voting for those that stay.
        let supported = qdevice::supported_nodes(local_node.system.runner)?;
        keeps_quorum =
            conf.could_have_quorum(|name| stays(name) && supported.iter().any(|it| it == name));
    }
    if !keeps_quorum {
        return Err(refused(format!(
            "the cluster would have no quorum without {me}: that takes three nodes, or two and a QDevice. \
             Update a smaller cluster by hand, with `apt full-upgrade`"
        )));
    }

    let view = local_node.wait_for_master()?;
    let reachable = view.reachable().map(|(id, _)| id);
    let others = reachable.filter(|id| *id != view.me).collect();
    if !view
        .voter_set
        .is_some_and(|set| set.voters.is_majority(&others))
    {
        return Err(refused(format!(
            "no Master could be elected without {me}: that takes three nodes, or two and a witness; \
             `cias status` shows the votes"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_status_page::promises::PromiseState::{Failed, Pending};

    use super::*;

    #[test]
    fn only_a_new_fault_holds_up_the_new_mounts() {
        for (state, id, wanted) in [
            (Pending, "votes", true),
            (Failed, "chunks", true),
            (Failed, "write@a", false),
        ] {
            let is_safe = |replaces_mounts| {
                let record = UpdateRecord {
                    known_problems: ["chunks".to_owned()].into(),
                    replaces_mounts,
                    ..UpdateRecord::default()
                };
                require_safe(&[Problem::new(state, id, "")], &record, false).is_ok()
            };
            assert_eq!((is_safe(true), is_safe(false)), (wanted, false), "{id}");
        }
    }
}

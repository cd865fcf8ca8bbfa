//! Finds out which nodes need an update, and what that means for their guests.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::peers::ClusterPeer;
use cias_guests::obstacles::qemu::{self, QemuVersion};
use cias_platform::apt::PackageChange;
use cias_state::update::UpdateRecord;

use super::participant::require_in_service;
use super::rollout::UpdatedCluster;
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request::{self, EvacuationOptions, StopConsent, UpdateStep};

/// How outdated a node is.
pub(super) struct SurveyedNode {
    peer: ClusterPeer,
    qemu: Option<QemuVersion>,
    pending_packages: usize,
    /// What the node has to do, as the plan says it.
    work: Vec<String>,
}

impl SurveyedNode {
    pub(super) fn new(
        local_node: &LocalNode,
        peer: ClusterPeer,
        work: Vec<String>,
    ) -> Result<Self> {
        Ok(Self {
            qemu: qemu::installed_on(local_node.system, &local_node.identity.name, &peer)?,
            peer,
            pending_packages: 0,
            work,
        })
    }

    /// Asks the node for its packages, and whether it must reboot.
    pub(super) fn read(local_node: &LocalNode, peer: ClusterPeer) -> Result<Self> {
        log::info!("{} looks for updates", peer.name);
        let changes = local_node.request(&peer, request::ListUpdates)?;
        let mut work = describe_changes(&changes);
        match local_node.boot_state(&peer.name)?.reboot_reason {
            Some(reason) => work.push(format!("reboots, because {reason}")),
            None if !work.is_empty() => work.push("reboots if that is needed".to_owned()),
            None => {}
        }
        Ok(Self {
            pending_packages: changes.len(),
            ..Self::new(local_node, peer, work)?
        })
    }
}

/// The record with which the update begins or goes on after an `earlier` run, and the plan as it is
/// shown.
pub(super) fn make(
    local_node: &LocalNode,
    earlier: Option<&UpdateRecord>,
    stops_guests: bool,
    survey: impl Fn(ClusterPeer) -> Result<SurveyedNode>,
) -> Result<(UpdateRecord, OperationReport)> {
    let me = &local_node.identity.name;
    let unfinished = earlier.and_then(|it| it.current.as_deref());
    let members = local_node.refresh_peers()?;
    require_in_service(&members, unfinished)?;
    let mut nodes = Vec::new();
    for peer in members {
        nodes.push(survey(peer)?);
    }
    // With the oldest QEMU first, each node's VMs can run on all others. Among equals this node
    // comes last, so that the administrator can watch for as long as possible.
    nodes.sort_by_key(|node| {
        let name = node.peer.name.as_str();
        let freshness = (node.qemu, Reverse(node.pending_packages));
        (
            unfinished != Some(name),
            !node.work.is_empty(),
            freshness,
            name == me,
        )
    });

    let mut record = UpdateRecord {
        coordinator: me.clone(),
        stoppable_guests: earlier.map_or_default(|it| it.stoppable_guests.clone()),
        ..UpdateRecord::default()
    };
    let mut plan = OperationReport::default();
    for SurveyedNode { peer, mut work, .. } in nodes {
        let name = &peer.name;
        let options = EvacuationOptions {
            consent: if stops_guests {
                StopConsent::AnyGuest
            } else {
                StopConsent::OfUpdate
            },
            ignores_qemu: !record.remaining.is_empty(),
            stays_up: false,
        };
        if stops_guests && (peer.in_maintenance || !work.is_empty()) {
            record
                .stoppable_guests
                .extend(guests_to_stop(local_node, &peer, options));
        }

        if peer.in_maintenance {
            record.current = Some(name.clone());
            work.push("leaves the maintenance of the unfinished update".to_owned());
        } else if work.is_empty() {
            work.push("is up to date".to_owned());
        } else {
            record.remaining.push(name.clone());
            // Where guests can go is not known while a node is out of service.
            if record.current.is_none() {
                let step = UpdateStep::PlanEvacuationWith(options);
                let moves = local_node.execute(name, step)?.steps;
                plan.steps.push(format!("{name} goes into maintenance"));
                plan.steps.extend(moves);
            }
        }
        plan.steps
            .extend(work.iter().map(|line| format!("{name} {line}")));
    }
    plan.steps.extend(describe_stoppable(&record));
    if record.remaining.contains(me) && record.remaining.last() != Some(me) {
        plan.steps.push(format!(
            "if {me} reboots, this command ends before the other nodes are updated, and {me} goes on by itself"
        ));
    }
    Ok((record, plan))
}

pub(super) fn describe_stoppable(record: &UpdateRecord) -> impl Iterator<Item = String> {
    let line = |id| format!("guest {id} is OFF during its node's turn, unless it can move by then");
    record.stoppable_guests.iter().map(line)
}

/// A node that cannot tell gets no consent, and so refuses if one of its guests cannot move.
pub(super) fn guests_to_stop(
    local_node: &LocalNode,
    peer: &ClusterPeer,
    options: EvacuationOptions,
) -> BTreeSet<u32> {
    let reply = local_node.request(peer, request::ListGuestsToStop(options));
    reply.unwrap_or_else(|error| {
        log::warn!("no further guest of {} is shut down: {error:#}", peer.name);
        BTreeSet::new()
    })
}

fn describe_changes(changes: &[PackageChange]) -> Vec<String> {
    let mut installed = Vec::new();
    let mut removed = Vec::new();
    for PackageChange { name, new_version } in changes {
        match new_version {
            Some(version) => installed.push(format!("{name} {version}")),
            None => removed.push(name.clone()),
        }
    }
    [("installs", installed), ("REMOVES", removed)]
        .iter()
        .filter(|(_, packages)| !packages.is_empty())
        .map(|(verb, packages)| format!("{verb} {}", packages.join(", ")))
        .collect()
}

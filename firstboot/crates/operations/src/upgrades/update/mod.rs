//! `cias update`: updates Proxmox VE with apt, node by node (docs/how-to/update.md).
//!
//! The node on which the command is typed coordinates. After its own reboot, its agent resumes.

pub(crate) mod mounts;
pub(crate) mod participant;
mod plan;
pub(crate) mod reboots;
mod rollout;
mod safety;

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::parallel::parallel_map;
use cias_platform::{Platform, capabilities};
use cias_state::update::UpdateRecord;

use self::plan::SurveyedNode;
use self::rollout::{FOR_UPDATE, Rollout, RolloutEnd, UpdatedCluster};
use crate::common::coordinator;
use crate::common::local_node::{
    Confirmation, LocalNode, OPERATIONS_LOG, SETTLE_TIMEOUT, confirm, refused,
};
use crate::common::report::OperationReport;
use crate::common::request::{self, BootState, EvacuationOptions, UpdateStep};
use crate::evacuation::stopped_guests;

/// How long a server may take to reboot, or the cluster to become healthy.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(30);

/// How long the other nodes wait for their new mounts while one node's guests cannot move.
const MOUNT_TURN_TIMEOUT: Duration = Duration::from_mins(2);

/// Each attempt may have all nodes examine themselves.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

const MAX_PARALLEL_DOWNLOADS: usize = 16;

/// Begins an update, or resumes one that has stopped.
pub fn run(
    local_node: &LocalNode,
    stops_guests: bool,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let root = local_node.root;
    if !capabilities::of(root).gets_updates {
        return Err(refused(format!(
            "{} gets no updates any more; `cias upgrade` installs a newer cias or MooseFS",
            Platform::of(root).name()
        )));
    }
    let _lock = coordinator::lock_for_update(local_node)?;

    let earlier = UpdateRecord::read(root)?;
    // That record's consent to stop guests, and its lack of a health check, were not meant for an update.
    if let Some(other) = earlier.as_ref().filter(|it| it.replaces_mounts) {
        return Err(refused(format!(
            "the upgrade of MooseFS is unfinished: resume it with `{}`, or give it up with `cias update --cancel`",
            other.command()
        )));
    }
    // An update does the reboots of `cias site apply` too, so it may finish those.
    let (mut record, mut plan) = plan::make(local_node, earlier.as_ref(), stops_guests, |peer| {
        SurveyedNode::read(local_node, peer)
    })?;
    if earlier.is_none() && record.remaining.is_empty() {
        return Ok(plan);
    }

    let problems = participant::find_problems(local_node)?;
    record.known_problems = problems.iter().map(|it| it.id.clone()).collect();
    if earlier.is_none()
        && let Err(finding) = participant::require_safe(&problems, &record, true)
    {
        let obstacle = format!("only a healthy cluster is updated, and {finding:#}");
        if confirmation != Confirmation::DryRun {
            return Err(refused(obstacle));
        }
        plan.follow_ups.push(obstacle);
    }
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }
    // A node that an earlier attempt has left in maintenance must not wait for the others.
    if record.current.is_none() {
        download_ahead(local_node, &record.remaining);
    }
    roll_out(local_node, record, FOR_UPDATE)
}

/// Has all `nodes` download at once. At its turn each fetches what it still lacks, or stops the update.
fn download_ahead(local_node: &LocalNode, nodes: &[String]) {
    log::info!("all nodes download their packages");
    parallel_map(nodes, MAX_PARALLEL_DOWNLOADS, |node| {
        if let Err(error) = local_node.execute(node, UpdateStep::Download) {
            log::warn!("{node} repeats its download at its turn: {error:#}");
        }
    });
}

/// Goes on with the update that has rebooted this node. The agent calls this.
pub fn resume_after_reboot(local_node: &LocalNode) -> Result<OperationReport> {
    let _lock = coordinator::lock_for_update(local_node)?;
    match UpdateRecord::read(local_node.root)? {
        Some(record) if record.resumes_on(local_node.root, &local_node.identity.name) => {
            roll_out(local_node, record, FOR_UPDATE)
        }
        _ => Err(refused("no update waits for this node's reboot")),
    }
}

/// Forgets an update that has stopped. The node at which it did may be dead.
pub fn cancel(local_node: &LocalNode) -> Result<OperationReport> {
    let _lock = coordinator::lock_for_update(local_node)?;
    UpdateRecord::remove(local_node.root)?;

    let mut report = OperationReport::from_steps(["any unfinished update is cancelled"]);
    for peer in local_node.refresh_peers()? {
        if peer.in_maintenance {
            let line = format!(
                "{} is in maintenance until `cias maintenance off`",
                peer.name
            );
            report.follow_ups.push(line);
        }
    }
    Ok(report)
}

fn roll_out(
    local_node: &LocalNode,
    record: UpdateRecord,
    evacuation: EvacuationOptions,
) -> Result<OperationReport> {
    let mut rollout = Rollout {
        cluster: local_node,
        record,
        evacuation,
        report: OperationReport::default(),
    };
    match rollout.run() {
        Ok(RolloutEnd::Finished) => {
            UpdateRecord::remove(local_node.root)?;
            let line = "the update is finished, and the cluster works";
            log::info!("{line}");
            rollout.report.steps.push(line.to_owned());
        }
        Ok(RolloutEnd::CoordinatorReboots) => rollout.report.follow_ups.push(format!(
            "{} reboots now, and then finishes the update by itself: {OPERATIONS_LOG} shows how far it is",
            local_node.identity.name
        )),
        Err(error) => return Err(record_failure(local_node, rollout.record, error)),
    }
    Ok(rollout.report)
}

/// Records `error` for the doctor, and adds to it how to go on.
fn record_failure(
    local_node: &LocalNode,
    mut record: UpdateRecord,
    mut error: anyhow::Error,
) -> anyhow::Error {
    if let Some(node) = &record.current
        && stopped_guests::of_node(local_node.root, node).is_ok_and(|ids| !ids.is_empty())
    {
        error = error.context(format!(
            "guests that cannot move are OFF until it goes on, or until `cias maintenance off {node}`"
        ));
    }
    record.failure = Some(format!("{error:#}"));
    if let Err(unsaved) = local_node.save(&record) {
        log::warn!("the failure could not be recorded: {unsaved:#}");
    }
    error.context(format!(
        "the update has stopped{}, and `{}` resumes it",
        record.place(),
        record.command()
    ))
}

impl UpdatedCluster for LocalNode<'_> {
    fn save(&self, record: &UpdateRecord) -> Result<()> {
        // The packages restart pmxcfs and corosync.
        self.retry(SETTLE_TIMEOUT, RETRY_INTERVAL, || record.save(self.root))
    }

    fn execute(&self, node: &str, step: UpdateStep) -> Result<OperationReport> {
        self.request(&peers::find(self.root, node)?, request::Update(step))
    }

    fn wait_until_passed(&self, node: &str, check: UpdateStep) -> Result<()> {
        let timeout = match check {
            UpdateStep::PlanEvacuationWith(options) if options.stays_up => MOUNT_TURN_TIMEOUT,
            _ => RECOVERY_TIMEOUT,
        };
        self.retry(timeout, RETRY_INTERVAL, || self.execute(node, check))?;
        Ok(())
    }

    fn boot_state(&self, node: &str) -> Result<BootState> {
        self.request(&peers::find(self.root, node)?, request::GetBootState)
    }

    fn wait_for_boot(&self, node: &str, boot_before: &str) -> Result<BootState> {
        self.retry(RECOVERY_TIMEOUT, RETRY_INTERVAL, || {
            let state = self.boot_state(node)?;
            anyhow::ensure!(state.boot_id != boot_before, "{node} has not gone down yet");
            Ok(state)
        })
    }
}

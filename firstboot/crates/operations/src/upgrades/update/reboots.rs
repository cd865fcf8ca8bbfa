//! The last part of `cias site apply`. Each node whose network changes gets a turn as in an update,
//! in which it only reboots.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cias_platform::{Platform, capabilities};
use cias_state::update::UpdateRecord;

use super::plan::{self, SurveyedNode};
use super::rollout::FOR_UPDATE;
use super::{RETRY_INTERVAL, participant};
use crate::common::coordinator;
use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};
use crate::common::report::OperationReport;

/// The coordinator's own waits end each turn, so this need only outlast a large cluster's turns.
const ALL_TURNS_TIMEOUT: Duration = Duration::from_hours(48);

pub(crate) struct RollingReboot {
    record: UpdateRecord,
    /// The plan as it is shown.
    pub(crate) plan: OperationReport,
}

impl RollingReboot {
    /// Plans the turns of the `nodes`, and the end of an interrupted turn. An error says why
    /// `cias update` would refuse.
    pub(crate) fn plan(local_node: &LocalNode, nodes: &[String]) -> Result<Self> {
        let root = local_node.root;
        let earlier = UpdateRecord::read(root)?;
        ensure!(
            capabilities::of(root).gets_updates,
            "CIAS reboots no node of {}",
            Platform::of(root).name()
        );
        if let Some(other) = earlier.as_ref().filter(|it| !it.only_reboots) {
            bail!("`{}` is unfinished", other.command());
        }

        let (mut record, plan) = plan::make(local_node, earlier.as_ref(), false, |peer| {
            let work = nodes.contains(&peer.name).then(|| "reboots".to_owned());
            SurveyedNode::new(local_node, peer, Vec::from_iter(work))
        })?;
        record.only_reboots = true;

        let mut problems = participant::find_problems(local_node)?;
        // This very command repairs that.
        problems.retain(|it| !it.id.starts_with("unfinished:site"));
        record.known_problems = problems.iter().map(|it| it.id.clone()).collect();
        if earlier.is_none() {
            participant::require_safe(&problems, &record, true)?;
        }
        Ok(Self { record, plan })
    }

    /// All nodes must have the new site file. Returns what was done, and what this node does next.
    pub(crate) fn execute(self, local_node: &LocalNode) -> Result<Vec<String>> {
        let report = super::roll_out(local_node, self.record, FOR_UPDATE)?;
        Ok([report.steps, report.follow_ups].concat())
    }
}

/// `cias site wait`: waits until no operation runs on this node, or goes on after its reboot. Fails
/// if turns are left.
pub fn wait_for_end(local_node: &LocalNode) -> Result<()> {
    let read_record = || {
        local_node.refresh_peers()?;
        UpdateRecord::read(local_node.root)
    };
    let require_idle = || -> Result<()> {
        let record = read_record()?.unwrap_or_default();
        if record.awaits_coordinator() || coordinator::running_operation(local_node)?.is_some() {
            let node = record.current.as_ref().unwrap_or(&local_node.identity.name);
            bail!("the work on {node} has not ended");
        }
        Ok(())
    };

    local_node.retry(SETTLE_TIMEOUT, RETRY_INTERVAL, read_record)?;
    let left = local_node.retry(ALL_TURNS_TIMEOUT, RETRY_INTERVAL, || {
        // The operation may end for this node's reboot between the two halves of a check.
        require_idle()?;
        require_idle()?;
        read_record()
    })?;
    let Some(record) = left.filter(|it| it.only_reboots) else {
        return Ok(());
    };
    let problem = record.problem();
    bail!(
        "{}; the same command goes on",
        problem.as_deref().unwrap_or("the reboots were interrupted")
    )
}

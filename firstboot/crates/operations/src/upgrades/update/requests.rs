//! Carries the steps of an update to the nodes, and waits for them.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_state::update::UpdateRecord;

use super::rollout::UpdatedCluster;
use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};
use crate::common::report::OperationReport;
use crate::common::request::{self, BootState, UpdateStep};

/// How long a server may take to reboot, or the cluster to become healthy.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(30);

/// How long the other nodes wait for their new mounts while one node's guests cannot move.
const MOUNT_TURN_TIMEOUT: Duration = Duration::from_mins(2);

/// Each attempt may have all nodes examine themselves.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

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

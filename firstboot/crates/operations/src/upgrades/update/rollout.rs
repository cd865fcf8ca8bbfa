//! The order of an update's steps. All effects go through [`UpdatedCluster`].

#[cfg(test)]
mod tests;

use anyhow::{Result, bail, ensure};
use cias_state::update::UpdateRecord;

use crate::common::report::OperationReport;
use crate::common::request::{BootState, EvacuationOptions, StopConsent, UpdateStep};

pub(super) const FOR_UPDATE: EvacuationOptions = EvacuationOptions {
    consent: StopConsent::OfUpdate,
    ignores_qemu: false,
    stays_up: false,
};

pub(super) trait UpdatedCluster {
    fn save(&self, record: &UpdateRecord) -> Result<()>;

    fn execute(&self, node: &str, step: UpdateStep) -> Result<OperationReport>;

    /// Repeats a `check` until it passes, or the time is up.
    fn wait_until_passed(&self, node: &str, check: UpdateStep) -> Result<()>;

    fn boot_state(&self, node: &str) -> Result<BootState>;

    /// Waits until `node` answers with another boot id.
    fn wait_for_boot(&self, node: &str, boot_before: &str) -> Result<BootState>;
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RolloutEnd {
    Finished,
    CoordinatorReboots,
}

pub(super) struct Rollout<'a> {
    pub(super) cluster: &'a dyn UpdatedCluster,
    pub(super) record: UpdateRecord,
    pub(super) evacuation: EvacuationOptions,
    pub(super) report: OperationReport,
}

impl Rollout<'_> {
    /// Updates the record's current node, and then the remaining ones.
    pub(super) fn run(&mut self) -> Result<RolloutEnd> {
        while let Some(node) = self.current_or_next_node()? {
            if self.record.replaces_mounts {
                self.evacuate(&node)?;
                log::info!("{node} replaces its mount");
                self.execute(&node, UpdateStep::ReplaceMount)?;
            } else if self.record.boot_before.is_none() {
                self.evacuate(&node)?;
                if !self.record.only_reboots {
                    log::info!("{node} installs its packages");
                    self.execute(&node, UpdateStep::Install)?;
                }
                self.reboot_if_needed(&node)?;
                if self.record.boot_before.is_some() && node == self.record.coordinator {
                    return Ok(RolloutEnd::CoordinatorReboots);
                }
            }
            self.return_to_service(&node)?;
        }
        Ok(RolloutEnd::Finished)
    }

    /// The cluster must be healthy before each node, and after the last.
    fn current_or_next_node(&mut self) -> Result<Option<String>> {
        while self.record.current.is_none() {
            self.wait_until_passed(&self.record.coordinator, UpdateStep::CheckHealthy)?;
            let Some(next) = self.record.remaining.first().cloned() else {
                break;
            };
            if !self.record.replaces_mounts && !self.record.only_reboots {
                log::info!("{next} downloads any packages that it lacks");
                self.execute(&next, UpdateStep::Download)?;
            }

            match self.wait_until_passed(&next, UpdateStep::PlanEvacuationWith(self.evacuation)) {
                Ok(()) => self.record.current = Some(next),
                Err(error) if self.record.replaces_mounts => {
                    let line = format!("{next} keeps its mount: {error:#}");
                    self.report.follow_ups.push(line);
                }
                Err(error) => return Err(error),
            }
            self.record.remaining.remove(0);
        }
        Ok(self.record.current.clone())
    }

    fn evacuate(&self, node: &str) -> Result<()> {
        log::info!("{node} goes into maintenance");
        self.execute(node, UpdateStep::EvacuateWith(self.evacuation))?;
        Ok(())
    }

    fn reboot_if_needed(&mut self, node: &str) -> Result<()> {
        let state = self.cluster.boot_state(node)?;
        let Some(reason) = state.reboot_reason else {
            return Ok(());
        };

        // During the installation another node may have failed, or a guest been started on this one.
        self.wait_until_passed(node, UpdateStep::CheckNoFindings)?;
        self.execute(node, UpdateStep::EvacuateWith(self.evacuation))?;

        log::info!("{node} reboots, because {reason}");
        self.record.boot_before = Some(state.boot_id);
        self.execute(node, UpdateStep::Reboot)?;
        Ok(())
    }

    fn return_to_service(&mut self, node: &str) -> Result<()> {
        let mut line = if self.record.replaces_mounts {
            format!("{node} has its guests back")
        } else {
            format!("{node} is updated")
        };
        if let Some(boot_before) = self.record.boot_before.take() {
            let state = self.cluster.wait_for_boot(node, &boot_before)?;
            if let Some(reason) = state.reboot_reason {
                let remedy = if self.record.only_reboots {
                    "/var/log/cias/firstboot.log there may show why"
                } else {
                    "repair its boot loader, or choose a kernel with `proxmox-boot-tool kernel pin`"
                };
                bail!("{node} has rebooted, but {reason}: {remedy}");
            }
            line += ", and has rebooted";
        }
        self.wait_until_passed(node, UpdateStep::Converge)?;
        self.wait_until_passed(node, UpdateStep::CheckNoFindings)?;

        log::info!("{node} leaves maintenance");
        let stranded = self.execute(node, UpdateStep::EndMaintenance)?.follow_ups;
        self.record.current = None;
        // The new packages may be the reason, so no other node gets them.
        ensure!(stranded.is_empty(), "{}", stranded.join("; "));

        log::info!("{line}");
        self.report.steps.push(line);
        Ok(())
    }

    fn execute(&self, node: &str, step: UpdateStep) -> Result<OperationReport> {
        self.cluster.save(&self.record)?;
        self.cluster.execute(node, step)
    }

    fn wait_until_passed(&self, node: &str, check: UpdateStep) -> Result<()> {
        self.cluster.save(&self.record)?;
        self.cluster.wait_until_passed(node, check)
    }
}

//! Sets Ceph up on a site with `ceph.enable` (docs/dev/ceph.md).
//!
//! Each node's agent makes that node's own daemons, so a change of Master interrupts nothing. This
//! is no step of `cias run`, because the first node must be ready before the third can join.

mod cephfs;
pub(super) mod osds;
mod pass;
mod plan;
pub(crate) mod record;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::Result;
use cias_cluster::{nodes, peers, site_file};
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::ceph::forming;
use cias_platform::cluster::liveness;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs::cias::PENDING_REMOVALS;
use cias_platform::{init, programs};
use cias_site::Site;
use cias_state::journal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use self::pass::{Pass, PassResult};
use self::record::ClusterStage;
use crate::disks::osd_disks::OsdDiskState;
use crate::disks::record::DiskRecord;

/// Holds a [`SetupProgress`] while this node has work left.
static PROGRESS_FILE: JsonFile<SetupProgress, Strict> =
    JsonFile::local("/run/cias/ceph-setup.json", 0o644);

pub(crate) const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(1);

/// A join or an election of the monitors makes single commands fail.
const TOLERATED_FAILURES: u32 = 3;

/// What is missing of Ceph, as this node sees it.
#[derive(Serialize, Deserialize)]
pub struct SetupProgress {
    pub message: String,
    pub keeps_failing: bool,
}

impl SetupProgress {
    /// `None` once the pool exists, and this node has its daemons.
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        if let Some(progress) = PROGRESS_FILE.read(root)? {
            return Ok(Some(progress));
        }

        // The agent has not begun, as on a reinstalled server that is still in maintenance.
        let disks = DiskRecord::read(root)?.osd_disks;
        let has_work = disks.iter().any(|it| it.state != OsdDiskState::Settled)
            || ClusterStage::read(root)? != ClusterStage::Done;
        let message = if root.exists(&peers::maintenance_marker(
            &journal::read_identity(root)?.name,
        )) {
            "Ceph's setup waits for `cias maintenance off`"
        } else {
            "Ceph is not set up yet"
        };
        Ok(has_work.then(|| Self {
            message: message.to_owned(),
            keeps_failing: false,
        }))
    }
}

/// The agent's part of the setup.
#[derive(Default)]
pub(crate) struct CephSetup {
    /// How many passes in a row have failed.
    failures: u32,
    /// The monotonic time before which no pass begins.
    next_pass: Duration,
}

impl CephSetup {
    /// Does all that is due on this node. Ceph is asked only if there is work.
    pub fn advance(&mut self, root: &Sysroot) -> Result<()> {
        while clock::monotonic() >= self.next_pass && may_act(root)? {
            if let Some(pid) = forming::find_changing_process(root) {
                return self.publish_wait_for(root, pid);
            }
            let result = self.run_pass(root);
            self.failures = if result.is_err() {
                self.failures + 1
            } else {
                0
            };
            let (pause, missing) = match result {
                Ok(PassResult::Advanced) => continue,
                Ok(PassResult::Done) => (IDLE_INTERVAL, None),
                Ok(PassResult::Waiting(reason)) => (BUSY_INTERVAL, Some(reason)),
                Err(error) => (
                    BUSY_INTERVAL * 2_u32.saturating_pow(self.failures),
                    Some(format!("{error:#}")),
                ),
            };
            self.next_pass = clock::monotonic() + pause.min(MAX_RETRY_DELAY);
            match missing {
                Some(message) => self.publish(root, &message)?,
                None => PROGRESS_FILE.remove(root)?,
            }
        }
        Ok(())
    }

    fn run_pass(&self, root: &Sysroot) -> Result<PassResult> {
        let announce = |message: &str| {
            // Another try must not hide why the last one has failed.
            if self.failures == 0
                && let Err(error) = self.publish(root, message)
            {
                log::warn!("{error:#}");
            }
        };

        let runner = programs::quiet_runner();
        let system = System::new(root.clone(), &runner);
        Pass::new(&system, &cias_site::installed::load(root)?, &announce)?.run()
    }

    /// A node that has no work left waits for nothing.
    fn publish_wait_for(&self, root: &Sysroot, pid: Pid) -> Result<()> {
        if SetupProgress::read(root)?.is_none() {
            return Ok(());
        }
        let message = format!(
            "Ceph's setup waits for process {pid}, which may be changing Ceph or the packages"
        );
        self.publish(root, &message)
    }

    fn publish(&self, root: &Sysroot, message: &str) -> Result<()> {
        let progress = SetupProgress {
            message: message.to_owned(),
            keeps_failing: self.failures > TOLERATED_FAILURES,
        };
        if PROGRESS_FILE.write_if_changed(root, &progress)? {
            log::info!("ceph: {message}");
        }
        Ok(())
    }
}

/// Whether Ceph and this node's packages are ready for an OSD.
pub(super) fn accepts_osds(system: &System, site: &Site) -> Result<bool> {
    let view = Pass::new(system, site, &|_| {})?.read_view()?;
    Ok(view.precondition(site.ceph.release).is_none() && view.accepts_osds())
}

/// The rest of this node's setup is not awaited, because its last step may wait for Ceph.
fn may_act(root: &Sysroot) -> Result<bool> {
    let name = &journal::read_identity(root)?.name;
    Ok(DiskRecord::read(root)?.is_first_setup_over
        && !init::is_shutting_down(root)
        && liveness::is_writable(root)
        // The other nodes read only the reports of members.
        && nodes::read(root)?.iter().any(|row| row.name == *name && row.is_member())
        && !site_file::is_behind(root, name)?
        && !root.try_exists(&peers::maintenance_marker(name))?
        && !root.try_exists(&format!("{PENDING_REMOVALS}/{name}"))?)
}

//! `cias disk add` and `cias disk remove`.

use anyhow::{Context, Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_machine::facts::disks::format_gigabytes;
use cias_platform::{interruption, zfs};
use cias_state::unfinished::DISK_ADDITION_MARKER;
use cias_storage::ceph::disks::{OsdAddition, OsdDiskRemoval};
use cias_storage::disks::DataDisks;
use cias_storage::disks::record::{DiskRecord, MountState};
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::creation::{has_chunks, has_data_chunks};
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::data_disks::mounted_data_disks;
use cias_storage::moosefs::{detect, disk_faults, rival};
use nix::sys::statvfs::statvfs;

use super::drain::{self, DRAIN_POLL_INTERVAL, STABLE_POLLS};
use crate::common::local_node::{Confirmation, LocalNode, SETTLE_TIMEOUT, confirm, refused};
use crate::common::report::OperationReport;

/// Makes a data disk of `target`, a device or a mount point.
pub fn add(
    local_node: &LocalNode,
    target: &str,
    may_wipe: bool,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations().map_err(|error| {
        let advice = "to call off a running `cias disk remove`, end it with Ctrl-C first";
        ErrorClass::of(&error).error(format!("{error:#}; {advice}"))
    })?;
    if zfs::is_root_degraded(local_node.root)? {
        log::warn!("the system's mirror lacks a disk: do not go on if {target} is its replacement");
    }
    if local_node.storage().has_ceph() {
        return add_osd(local_node, target, may_wipe, confirmation);
    }

    let disks = DataDisks::new(&local_node.site);
    let addition = disks.plan_addition(local_node.system, target, may_wipe)?;
    let plan = OperationReport::from_steps([addition.describe()]);
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    interruption::marked(local_node.root, DISK_ADDITION_MARKER, || {
        disks.add(local_node.system, &addition)?;
        local_node.converge()
    })?;
    let point = &addition.mount_point;
    ensure!(
        is_usable(local_node, point)?,
        "{point} is not in use: `cias status` shows why"
    );
    Ok(plan)
}

/// Drains the data disk `target`, and stops using it.
pub fn remove(
    local_node: &LocalNode,
    target: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    let site = &local_node.site;
    if local_node.storage().has_ceph() {
        return remove_osd(local_node, target, confirmation);
    }

    let removal = DataDisks::new(site).plan_removal(local_node.system, target)?;
    let drain = DiskDrain::new(local_node, &removal.mount_point)?;

    let mut plan = match &drain {
        Some(drain) => drain.plan()?,
        None => OperationReport::default(),
    };
    plan.steps.push(removal.describe());
    if site.disks.enable && !site.disks.first_setup_only {
        plan.follow_ups.push("if you wipe the disk, the next boot formats it again: disks.first_setup_only = true prevents that".to_owned());
    }
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    if let Some(drain) = &drain {
        drain.run()?;
    }
    removal.finish(local_node.system)?;
    Ok(plan)
}

fn add_osd(
    local_node: &LocalNode,
    target: &str,
    may_wipe: bool,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let addition = OsdAddition::plan(local_node.system, &local_node.site, target, may_wipe)?;
    let mut plan = OperationReport::from_steps([addition.describe()]);
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    interruption::marked(local_node.root, DISK_ADDITION_MARKER, || {
        if !addition.run(local_node.system, &local_node.site)? {
            let step = "the OSD follows once Ceph is ready: `cias status` shows what is missing";
            plan.steps.push(step.to_owned());
        }
        // This ends the warning that the disk is not used.
        local_node.converge()
    })?;
    Ok(plan)
}

fn remove_osd(
    local_node: &LocalNode,
    target: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let removal = OsdDiskRemoval::plan(local_node.system, &local_node.site, target)?;
    let plan = OperationReport::from_steps(removal.describe());
    if confirm(confirmation, &plan, "yes")? {
        removal.run(local_node.system)?;
    }
    Ok(plan)
}

fn is_usable(local_node: &LocalNode, point: &str) -> Result<bool> {
    let disks = mounted_data_disks(local_node.system)?;
    Ok(disks
        .iter()
        .any(|disk| disk.mount_point == point && disk.is_usable()))
}

/// Takes one disk away from this node's chunkserver.
struct DiskDrain<'a> {
    local_node: &'a LocalNode<'a>,
    server: MetadataClient,
    point: &'a str,
    /// Otherwise the disk is missing, has failed or was given up, and nothing can be copied from it.
    is_in_service: bool,
}

impl<'a> DiskDrain<'a> {
    /// `None` on a node without `MooseFS`.
    fn new(local_node: &'a LocalNode<'a>, point: &'a str) -> Result<Option<Self>> {
        let root = local_node.root;
        if detect::installed_dialect(root)?.is_none() {
            return Ok(None);
        }
        // Chunks of a rival history may be newer than any other copy.
        if let Some(why) = rival::quarantine_warning(root) {
            return Err(refused(why));
        }
        let faults = disk_faults::query(root, local_node.identity.address)?;
        if let Some(fault) = faults.iter().find(|fault| fault.hangs) {
            return Err(refused(fault.describe()));
        }

        let has_failed = faults.iter().any(|fault| fault.mount_point == point);
        Ok(Some(Self {
            local_node,
            server: local_node.metadata_server()?,
            point,
            is_in_service: !has_failed && is_usable(local_node, point)?,
        }))
    }

    fn plan(&self) -> Result<OperationReport> {
        let point = self.point;
        if !self.is_in_service {
            return match self.missing_chunks()? {
                0 => Ok(OperationReport::from_steps([format!(
                    "{point} is out of service, and each chunk has a copy elsewhere"
                )])),
                count => Err(refused(format!(
                    "{count} chunks have no copy, and may be on {point}, which is out of service: \
                     `cias doctor` names their files"
                ))),
            };
        }

        let root = self.local_node.root;
        let (own, others) = drain::own_and_other_chunkservers(self.local_node, &self.server)?;
        let own = own.ok_or_else(|| {
            ErrorClass::TryLater
                .error("this node's chunkserver is not connected: `cias run` starts it")
        })?;
        let is_only_disk = rival::configured_disks(root) == [point];
        if others.is_empty() && (is_only_disk || has_data_chunks(root, point)?) {
            return Err(refused(format!(
                "no other node can take the chunks of {point}: add a node with a data disk first"
            )));
        }

        let space = statvfs(&root.path(point)).with_context(|| format!("measuring {point}"))?;
        let stored = own
            .stored
            .min((space.blocks() - space.blocks_free()) * space.fragment_size());
        let free: u64 = others.iter().map(|usage| usage.free).sum();
        let goal = usize::from(self.local_node.site.moosefs.goal);
        // A drain that has begun has already used up some of the free space.
        let has_begun = DiskRecord::read(root)?.state(point) == Some(MountState::Draining);
        if !has_begun && others.len() >= goal && stored > free {
            return Err(refused(format!(
                "found {} free on the other nodes, wanted {} for the chunks of {point}: add a disk there first",
                format_gigabytes(free),
                format_gigabytes(stored)
            )));
        }

        let mut plan = OperationReport::from_steps([format!(
            "the chunks of {point} are copied to other nodes: up to {}",
            format_gigabytes(stored)
        )]);
        if (1..goal).contains(&others.len()) {
            plan.follow_ups.push(format!("those chunks keep {} of {goal} copies until another disk of this node, or a new node, has taken them", others.len()));
        }
        Ok(plan)
    }

    fn run(&self) -> Result<()> {
        let mut lost_before = 0;
        if self.is_in_service {
            self.set_state(MountState::Draining)?;
            let advice = "`cias disk remove` goes on, `cias disk add` calls it off";
            drain::wait_until_copied(self.local_node, &self.server, advice, || {
                self.chunks_still_to_copy()
                    .inspect_err(|error| log::debug!("counting the chunks to copy: {error:#}"))
                    .ok()
            })?;
            lost_before = self.wait_for_missing_count()?;
        }

        if let Err(error) = self.release(lost_before) {
            self.set_state(MountState::Draining)?;
            return Err(error.context(format!("{} stays a data disk", self.point)));
        }
        // MooseFS makes no new copies while it expects a chunkserver back.
        if rival::configured_disks(self.local_node.root).is_empty() {
            self.server
                .remove_chunkserver(self.local_node.identity.address)?;
        }
        Ok(())
    }

    fn set_state(&self, state: MountState) -> Result<()> {
        DiskRecord::set_state(self.local_node.root, self.point, state)?;
        self.local_node.converge()
    }

    fn missing_chunks(&self) -> Result<u64> {
        Ok(self.server.chunk_matrix(true)?.missing())
    }

    /// As [`Self::missing_chunks`], but waits out a takeover, and chunkservers that come or go.
    fn wait_for_missing_count(&self) -> Result<u64> {
        self.local_node
            .wait_for("the count of the chunks", SETTLE_TIMEOUT, || {
                let is_counting = self.server.is_counting_chunks().ok()?;
                self.missing_chunks().ok().filter(|_| !is_counting)
            })
    }

    /// How many chunks lack copies, if those on draining disks do not count.
    fn chunks_still_to_copy(&self) -> Result<u64> {
        let address = self.local_node.identity.address;
        let is_draining = disk_faults::served_disks(address)?
            .iter()
            .any(|disk| disk.mount_point == self.point && disk.is_draining());
        ensure!(is_draining, "the chunkserver does not drain the disk");
        let is_reported = match self.server.draining_chunks(address)? {
            None => false,
            Some(0) => !has_chunks(self.local_node.root, self.point)?,
            Some(_) => true,
        };
        ensure!(
            is_reported && !self.server.is_counting_chunks()?,
            "the metadata server does not know the disk's chunks yet"
        );

        let (_, others) = drain::own_and_other_chunkservers(self.local_node, &self.server)?;
        let lacking = self
            .server
            .chunk_matrix(false)?
            .under_replicated(others.len().max(1));
        // Chunks that were lost before do not come back by waiting.
        Ok(lacking.saturating_sub(self.missing_chunks()?))
    }

    /// Has the chunkserver give the disk up, and verifies that no chunk's last copy has gone with it.
    fn release(&self, lost_before: u64) -> Result<()> {
        let local_node = self.local_node;
        self.set_state(MountState::Removed)?;
        if rival::configured_disks(local_node.root).is_empty() {
            MfsDaemon::Chunkserver.stop(local_node.system)?;
        } else {
            local_node.wait_until("the chunkserver to give the disk up", || {
                disk_faults::served_disks(local_node.identity.address)
                    .is_ok_and(|disks| disks.iter().all(|disk| disk.mount_point != self.point))
            })?;
        }

        for _ in 0..STABLE_POLLS {
            local_node.system.runner.sleep(DRAIN_POLL_INTERVAL)?;
            let lost = self.wait_for_missing_count()?.saturating_sub(lost_before);
            ensure!(lost == 0, "{lost} chunks have no copy without it");
        }
        Ok(())
    }
}

//! What `cias disk add` does to a disk. The `cias run` that follows mounts it for the chunkserver.

use anyhow::{Result, bail};
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_machine::data_disks::decide::WipePolicy;
use cias_machine::data_disks::{DATA_DIR, DiskVerdict, PlannedDisk, data_name};
use cias_machine::install::preinstall::disk_lock::DiskLock;

use super::ownership::{self, DiskOwnership};
use super::record::{DiskRecord, MountState};
use super::{DataDisks, claims, describe_contents};

/// The plan of `cias disk add`.
#[derive(Debug, PartialEq, Eq)]
pub struct DiskAddition {
    /// The device or mount point, as the administrator has named it.
    target: String,
    may_wipe: bool,
    planned: PlannedDisk,
    pub mount_point: String,
    action: AdditionAction,
}

#[derive(Debug, PartialEq, Eq)]
enum AdditionAction {
    Format,
    /// The disk has the file system of ours with this UUID.
    TakeBack(String),
    HandOver,
    AlreadyInUse,
}

impl DiskAddition {
    pub fn describe(&self) -> String {
        let disk = self.planned.disk.describe();
        let point = &self.mount_point;
        match self.action {
            AdditionAction::Format => format!(
                "{disk}, which holds {}, is ERASED, formatted as {} and mounted at {point}",
                describe_contents(&self.planned.disk),
                self.planned.filesystem.name()
            ),
            AdditionAction::TakeBack(_) => {
                format!("{disk}, which is ours, is used as it is at {point}")
            }
            AdditionAction::HandOver => format!(
                "{point} keeps its files and gets chunks; its top directory goes to the user mfs"
            ),
            AdditionAction::AlreadyInUse => format!("{point} is a data disk already"),
        }
    }
}

pub(crate) fn refusal(target: &str, why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!("refused: {target} is left alone: {why}"))
}

/// Refuses unless `cias disk add` may erase the disk `target`.
pub(crate) fn require_erasable(planned: &PlannedDisk, target: &str, may_wipe: bool) -> Result<()> {
    match &planned.verdict {
        DiskVerdict::System => Err(refusal(target, "it holds the system")),
        DiskVerdict::Refuse(reason) => Err(refusal(target, reason)),
        DiskVerdict::Format if may_wipe || planned.disk.is_blank_or_wiped() => Ok(()),
        DiskVerdict::Format | DiskVerdict::Reuse { .. } => {
            let contents = describe_contents(&planned.disk);
            let why = format!("it is not blank ({contents}); --wipe would overwrite it");
            Err(refusal(target, &why))
        }
    }
}

impl DataDisks {
    /// Plans to make a data disk of `target`: a whole disk, or a mount point below `/data`.
    pub fn plan_addition(
        &self,
        system: &System,
        target: &str,
        may_wipe: bool,
    ) -> Result<DiskAddition> {
        self.ensure_no_pool()?;
        self.decide_addition(system, target, may_wipe, &Self::lock_disks(system)?)
    }

    fn decide_addition(
        &self,
        system: &System,
        target: &str,
        may_wipe: bool,
        lock: &DiskLock,
    ) -> Result<DiskAddition> {
        let root = &system.root;
        let plan = self.plan(system, Some(WipePolicy::All), lock)?;
        let is_mount_point = data_name(target).is_some();
        let is_target = |planned: &&PlannedDisk| {
            if is_mount_point {
                planned.disk.mounts.iter().any(|point| point == target)
            } else {
                claims::is_same_device(root, target, &planned.disk.path)
            }
        };
        let Some(mut planned) = plan.iter().find(is_target).cloned() else {
            return Err(ErrorClass::BadInput.error(format!(
                "{target} is neither a whole disk of this node, nor a disk's mount point directly \
                 below {DATA_DIR}: `cias disk list` shows the disks"
            )));
        };
        // No other disk is formatted, so this one gets the first free name.
        if planned.verdict == DiskVerdict::Format {
            let first = plan
                .iter()
                .find(|other| other.verdict == DiskVerdict::Format);
            planned.name = first.and_then(|first| first.name.clone());
        }

        let disk = &planned.disk;
        let mount_point = planned.mount_point().unwrap_or_else(|| target.to_owned());
        let ownership = DiskOwnership::read(root)?;
        let is_in_use = ownership.data_mounts(disk).contains(&&mount_point)
            && ownership.record.state(&mount_point) != Some(MountState::Draining);
        let action = match &planned.verdict {
            _ if is_in_use => AdditionAction::AlreadyInUse,
            DiskVerdict::Reuse { uuid, .. } => AdditionAction::TakeBack(uuid.clone()),
            _ if is_mount_point => AdditionAction::HandOver,
            _ => {
                require_erasable(&planned, target, may_wipe)?;
                AdditionAction::Format
            }
        };

        // A disk that was removed may have gone to a guest, with our file system still on it.
        if disk.mounts.is_empty()
            && let Some(reason) =
                claims::claimed_disks(root, std::slice::from_ref(disk))?.get(&disk.path)
        {
            return Err(refusal(target, reason));
        }
        Ok(DiskAddition {
            target: target.to_owned(),
            may_wipe,
            planned,
            mount_point,
            action,
        })
    }

    /// Carries out the plan that was `shown`, unless the disk or its use has changed since.
    pub fn add(&self, system: &System, shown: &DiskAddition) -> Result<()> {
        let lock = Self::lock_disks(system)?;
        if self.decide_addition(system, &shown.target, shown.may_wipe, &lock)? != *shown {
            return Err(refusal(
                &shown.target,
                "it has changed since the plan was shown",
            ));
        }

        match &shown.action {
            AdditionAction::Format => {
                self.format_disks(system, &[&shown.planned])?;
                if let Some(failure) = self.failures().get(&shown.planned.disk.path) {
                    bail!("{failure}");
                }
                Ok(())
            }
            AdditionAction::TakeBack(uuid) => DiskRecord::update(&system.root, |record| {
                record.removed_uuids.remove(uuid);
                record.mounts.remove(&shown.mount_point);
            }),
            AdditionAction::HandOver => ownership::hand_over(&system.root, &shown.mount_point),
            AdditionAction::AlreadyInUse => Ok(()),
        }
    }
}

//! The data disks of a site with Ceph. The rules are those for a file system, but a disk is only
//! recorded here. The setup of Ceph makes its OSD once there are monitors.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_machine::data_disks::decide::WipePolicy;
use cias_machine::data_disks::{DiskVerdict, FormatRecord, PlannedDisk};
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::Signature;
use cias_state::step::StepFinding;
use serde::{Deserialize, Serialize};

use super::DataDisks;
use super::record::DiskRecord;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OsdDiskState {
    /// The disk came with an OSD, which is started if it is the cluster's.
    Found,
    /// The disk may be overwritten.
    Released,
    /// Overwriting has begun.
    Begun,
    /// Only `cias disk add` makes CIAS touch the disk again, even if it becomes blank.
    Settled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OsdDisk {
    pub(crate) disk: FormatRecord,
    pub(crate) state: OsdDiskState,
    /// What was on the disk when it got this state.
    pub(crate) contents: Vec<Signature>,
}

impl OsdDisk {
    pub(crate) fn new(disk: &Disk, state: OsdDiskState) -> Self {
        Self {
            disk: FormatRecord::of(disk),
            state,
            contents: disk.signatures().cloned().collect(),
        }
    }

    pub(crate) fn awaits_osd(&self) -> bool {
        matches!(self.state, OsdDiskState::Released | OsdDiskState::Begun)
    }
}

impl DiskRecord {
    pub(crate) fn osd_disk(&self, disk: &Disk) -> Option<&OsdDisk> {
        self.osd_disks.iter().find(|it| it.disk.matches(disk))
    }

    pub(crate) fn set_osd_disk(root: &Sysroot, disk: &Disk, state: OsdDiskState) -> Result<()> {
        Self::update(root, |record| {
            record.osd_disks.retain(|it| !it.disk.matches(disk));
            record.osd_disks.push(OsdDisk::new(disk, state));
        })
    }
}

/// LVM activates each volume group that it sees, so the volumes of OSDs are no sign of use. Ceph
/// is asked about such a disk instead.
pub(super) fn ignore_osd_volumes(root: &Sysroot, disk: &mut Disk) {
    if disk.carries_osd() && disk.partitions.is_empty() && disk.sibling_disks.is_empty() {
        disk.holders
            .retain(|holder| is_foreign_volume(root, holder));
    }
}

/// `ceph-volume` calls its volumes `osd-block-UUID` and so on, in which the device mapper doubles
/// each hyphen.
fn is_foreign_volume(root: &Sysroot, holder: &str) -> bool {
    let name = root.try_read_text(&format!("/sys/block/{holder}/dm/name"));
    name.map_or(true, |name| name.is_some_and(|it| !it.contains("-osd--")))
}

/// The state of a disk that is not yet recorded. No value of `disks.wipe` releases an OSD.
fn first_state(planned: &PlannedDisk) -> Option<OsdDiskState> {
    if planned.disk.carries_osd() {
        return Some(OsdDiskState::Found);
    }
    (planned.verdict == DiskVerdict::Format).then_some(OsdDiskState::Released)
}

impl DataDisks {
    /// All disks. Those that nothing but their contents keeps from an OSD have the verdict `Format`.
    pub(crate) fn osd_candidates(&self, system: &System) -> Result<Vec<PlannedDisk>> {
        let mut plan = self.plan(system, Some(WipePolicy::All), &Self::lock_disks(system)?)?;
        for planned in &mut plan {
            if planned.is_for_pool && planned.verdict == DiskVerdict::Format {
                planned.refuse("it is for the ZFS pool".to_owned());
            }
        }
        Ok(plan)
    }

    fn unrecorded_disks(&self, system: &System) -> Result<Vec<PlannedDisk>> {
        let mut plan = self.inspect(system, &Self::lock_disks(system)?)?;
        let record = DiskRecord::read(&system.root)?;
        plan.retain(|planned| !planned.is_for_pool && record.osd_disk(&planned.disk).is_none());
        Ok(plan)
    }

    pub(super) fn check_osd_disks(&self, system: &System) -> Result<StepFinding> {
        let mut todo = Vec::new();
        let mut warnings = Vec::new();
        for planned in self.unrecorded_disks(system)? {
            let disk = planned.disk.describe();
            match (first_state(&planned), &planned.verdict) {
                (Some(OsdDiskState::Found), _) => {
                    todo.push(format!(
                        "keep the OSD on {disk}, and start it if it is this cluster's"
                    ));
                }
                (Some(_), _) => todo.push(format!("give {disk} to Ceph, which erases it")),
                (None, DiskVerdict::Refuse(reason)) => {
                    warnings.push(format!("{disk} is not used: {reason}"));
                }
                (None, _) => {}
            }
        }
        if !DiskRecord::read(&system.root)?.is_first_setup_over {
            todo.push("record that Ceph's first disks are chosen".to_owned());
        }
        Ok(StepFinding { todo, warnings })
    }

    pub(super) fn record_osd_disks(&self, system: &System) -> Result<()> {
        for planned in self.unrecorded_disks(system)? {
            if let Some(state) = first_state(&planned) {
                DiskRecord::set_osd_disk(&system.root, &planned.disk, state)?;
            }
        }
        Ok(())
    }
}

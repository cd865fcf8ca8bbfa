//! Decides what happens to each disk that is not the system disk, and what it is called. Nothing
//! here touches a disk. docs/dev/disks.md has the rules.

pub mod decide;
pub mod pool;
pub mod site_uuid;

use std::collections::BTreeMap;
use std::path::PathBuf;

use cias_site::DataFilesystem;
use cias_site::ceph::MIN_OSD_GIB;
pub use decide::{DATA_LABEL_PREFIX, DataDiskPolicy, DiskVerdict, decide_disk};

use crate::facts::disks::Disk;
use crate::install::preinstall::inspect::DiskInspection;

/// Where data disks are mounted.
pub const DATA_DIR: &str = "/data";

/// The name of `mount_point`, if it lies directly below [`DATA_DIR`].
pub fn data_name(mount_point: &str) -> Option<&str> {
    let name = mount_point.strip_prefix(DATA_DIR)?.strip_prefix('/')?;
    (!name.is_empty() && !name.contains('/')).then_some(name)
}

/// Whether `mount_point` has a name like those that [`plan_data_disks`] gives.
pub fn has_generated_name(mount_point: &str) -> bool {
    data_name(mount_point)
        .and_then(|name| name.strip_prefix("disk"))
        .is_some_and(|number| number.parse::<u32>().is_ok())
}

/// What is to be done with one disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedDisk {
    pub disk: Disk,
    pub verdict: DiskVerdict,
    /// The name below [`DATA_DIR`]; `None` for a disk that is not used.
    pub name: Option<String>,
    /// The file system that the disk has from us, or gets.
    pub filesystem: DataFilesystem,
    /// Whether only the ZFS pool may take the disk. Otherwise the pool may not.
    pub is_for_pool: bool,
}

impl PlannedDisk {
    pub fn mount_point(&self) -> Option<String> {
        self.name.as_ref().map(|name| format!("{DATA_DIR}/{name}"))
    }

    /// Refuses the disk if it carries a CIAS installation. That is never a data disk, whatever the
    /// policy is: only the installer may overwrite it, and only when told to.
    pub fn protect_installation(&mut self, inspection: &DiskInspection) {
        if let Some(found) = inspection.describe() {
            self.refuse(format!(
                "it carries {found}, which no policy overwrites: clear it by hand if nobody needs it"
            ));
        }
    }

    /// Adds the rules of a site with Ceph, which mounts no disk.
    pub fn restrict_to_osd(&mut self) {
        self.name = None;
        match self.verdict {
            _ if self.is_for_pool => {}
            DiskVerdict::Reuse { .. } => {
                self.refuse(
                    "it is a data disk of MooseFS: clear it by hand if nobody needs it".into(),
                );
            }
            DiskVerdict::Format | DiskVerdict::Refuse(_)
                if self.disk.is_system_volume() || self.disk.size < MIN_OSD_GIB << 30 =>
            {
                self.refuse(format!(
                    "an OSD needs a whole disk of at least {MIN_OSD_GIB} GiB"
                ));
            }
            _ => {}
        }
    }

    pub fn refuse(&mut self, reason: String) {
        self.verdict = DiskVerdict::Refuse(reason);
        self.name = None;
    }

    pub fn is_mounted(&self) -> bool {
        self.mount_point()
            .is_some_and(|point| self.disk.mounts.contains(&point))
    }
}

/// Decides what to do with all disks. `fstab_names` has the name of each known file system, by
/// UUID.
///
/// A file system keeps the name that fstab or else its label gives it. New ones get the first free
/// `diskN`, in the order of the disks' names. A name in fstab stays taken while its disk is
/// missing.
pub fn plan_data_disks(
    disks: &[Disk],
    policy: &DataDiskPolicy,
    fstab_names: &BTreeMap<String, String>,
    interrupted: &[FormatRecord],
) -> Vec<PlannedDisk> {
    let mut planned = Vec::new();
    for disk in disks {
        let was_interrupted = interrupted.iter().any(|record| record.matches(disk));
        let verdict = decide_disk(disk, disks, policy, was_interrupted);
        planned.push(PlannedDisk {
            disk: disk.clone(),
            filesystem: policy.filesystem_of(disk, &verdict),
            is_for_pool: policy.is_for_pool(disk, was_interrupted),
            verdict,
            name: None,
        });
    }

    // Existing file systems are named first, so that no new one takes their name.
    let mut taken: Vec<String> = fstab_names.values().cloned().collect();
    for entry in &mut planned {
        if let DiskVerdict::Reuse { uuid, label } = &entry.verdict {
            let name = fstab_names
                .get(uuid)
                .cloned()
                .unwrap_or_else(|| name_from_label(label, &taken));
            taken.push(name.clone());
            entry.name = Some(name);
        }
    }

    // A new file system must not hide one that somebody has mounted by hand.
    let mount_points = disks.iter().flat_map(|disk| &disk.mounts);
    taken.extend(mount_points.filter_map(|point| data_name(point).map(str::to_owned)));
    for entry in &mut planned {
        if entry.verdict == DiskVerdict::Format {
            let name = next_free_name(&taken);
            taken.push(name.clone());
            entry.name = Some(name);
        }
    }
    planned
}

/// The name in the label, or the next free one if that is taken or not alphanumeric.
fn name_from_label(label: &str, taken: &[String]) -> String {
    let wanted = label.strip_prefix(DATA_LABEL_PREFIX).unwrap_or_default();
    let is_valid = !wanted.is_empty() && wanted.chars().all(|c| c.is_ascii_alphanumeric());
    let is_free = is_valid && !taken.iter().any(|name| name == wanted);
    if is_free {
        wanted.to_owned()
    } else {
        next_free_name(taken)
    }
}

fn next_free_name(taken: &[String]) -> String {
    let mut number = 1_u32;
    while taken.contains(&format!("disk{number}")) {
        number += 1;
    }
    format!("disk{number}")
}

/// Records a disk whose formatting has begun, to recognise it after a power cut.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FormatRecord {
    path: PathBuf,
    serial: Option<String>,
    size: u64,
}

impl FormatRecord {
    pub fn of(disk: &Disk) -> Self {
        Self {
            path: disk.path.clone(),
            serial: disk.serial.clone(),
            size: disk.size,
        }
    }

    /// Whether this record is about `disk`. Today's kernels may name the disks in another order at
    /// each boot, so the path counts only where no serial number tells the disk from all others.
    pub fn matches(&self, disk: &Disk) -> bool {
        if self.serial.is_some() && self.serial == disk.serial {
            return self.size == disk.size;
        }

        // Version 0.1 stored the SCSI serial number.
        let has_same_serial = self.serial == disk.serial
            || (self.serial.is_some() && self.serial == disk.scsi_serial);
        self.path == disk.path && self.size == disk.size && has_same_serial
    }
}

//! Data disks: every blank one gets an ext3 or ext4 file system below `/data`; all others are left
//! alone and reported.
//!
//! A file system fills the whole disk, without a partition table: there is nothing to align, and a
//! larger replacement disk needs no new table. The file system is found by its UUID and named by
//! its label. See docs/disks.md.

mod apply;
pub(crate) mod barriers;
pub(crate) mod errors;
mod fstab;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_machine::data_disks::{
    DATA_DIR, DataDiskPolicy, DiskVerdict, FormatRecord, PlannedDisk, plan_data_disks,
};
use cias_machine::facts::disks::{Disk, DiskSource};
use cias_machine::install::preinstall::disk_lock::DiskLock;
use cias_machine::install::preinstall::{disk_lock, inspect};
use cias_platform::Platform;
use cias_site::Site;
use errors::ErrorTask;
use fstab::Fstab;

use crate::state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};

/// Lists the disks being formatted. After a power cut they are neither blank nor ours.
const UNFINISHED_FORMATS_FILE: &str = "/var/lib/cias/formatting.json";

/// A path in the directory that is locked while one of our programs works on the disks.
const DISK_LOCK_PATH: &str = "/var/lib/cias/look";

/// Mount points of this node's data disks, including those that are missing or cannot be mounted
/// now.
pub(crate) fn data_mount_points(root: &Sysroot) -> Result<Vec<String>> {
    let names = Fstab::parse(&root.read_text("/etc/fstab")?).data_disk_names();
    Ok(names
        .into_values()
        .map(|name| format!("{DATA_DIR}/{name}"))
        .collect())
}

/// The step of the stage *provision* that brings the data disks up.
pub struct DataDisks {
    settings: cias_site::DisksConfig,
    key: String,
    /// Names of devices that count as disks although they have no hardware behind them.
    extra_devices: Vec<String>,
    /// The errors of this run, by disk path. A failed disk only causes a warning, and the next boot
    /// tries it again.
    failures: Mutex<BTreeMap<PathBuf, String>>,
}

impl DataDisks {
    pub fn new(site: &Site) -> Self {
        Self {
            settings: site.disks.clone(),
            key: site.secrets.data_disk_key().to_owned(),
            extra_devices: Vec::new(),
            failures: Mutex::default(),
        }
    }

    /// Counts devices with these names as disks, although they have no hardware behind them.
    #[must_use]
    pub fn with_extra_devices(self, extra_devices: Vec<String>) -> Self {
        Self {
            extra_devices,
            ..self
        }
    }

    fn lock_disks(system: &System) -> Result<DiskLock> {
        DiskLock::acquire(
            &system.root.path(DISK_LOCK_PATH),
            disk_lock::DISK_LOCK_TIMEOUT,
        )
    }

    /// Inspects the disks and decides what to do with each.
    fn inspect(&self, system: &System, _lock: &DiskLock) -> Result<Vec<PlannedDisk>> {
        // Disks that belong to Ceph or ZFS are not even opened, and cause no warning.
        if !self.settings.enable {
            return Ok(Vec::new());
        }

        let source = DiskSource {
            extra_devices: self.extra_devices.clone(),
            ..DiskSource::of_this_server(system.runner).with_root(&system.root)
        };
        let fstab = Fstab::parse(&system.root.read_text("/etc/fstab")?);
        let names = fstab.data_disk_names();
        let mut listed = fstab.listed_devices();

        // fstab may name a disk by a link, such as those in /dev/disk/by-id. Protect its target
        // too.
        let targets: Vec<_> = listed
            .iter()
            .filter(|device| device.starts_with("/dev/"))
            .filter_map(|device| std::fs::canonicalize(system.root.path(device)).ok())
            .collect();
        listed.extend(
            targets
                .iter()
                .map(|path| path.to_string_lossy().into_owned()),
        );

        let policy = DataDiskPolicy::new(
            Platform::of(&system.root),
            &self.settings,
            &self.key,
            names.keys().cloned().collect(),
            listed,
        );
        let mut plan = plan_data_disks(
            &source.disks()?,
            &policy,
            &names,
            &read_unfinished_formats(system)?,
        );
        for planned in plan
            .iter_mut()
            .filter(|planned| planned.verdict == DiskVerdict::Format)
        {
            planned.protect_installation(&inspect::inspect_disk(system, &planned.disk)?);
        }
        Ok(plan)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<PathBuf, String>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the failures in `outcome` for the next check. Only an interruption is an error.
    fn record_outcome(&self, outcome: apply::BatchOutcome) -> Result<()> {
        if let Some(error) = outcome.interrupted {
            return Err(error);
        }
        self.failures().extend(outcome.failures);
        Ok(())
    }

    /// Formats the disks, and keeps the record of unfinished ones accurate before and after.
    fn format_disks(&self, system: &System, plan: &[&PlannedDisk]) -> Result<()> {
        let begun_earlier = read_unfinished_formats(system)?;
        write_unfinished_formats(system, plan)?;
        let outcome = apply::format_disks(system, plan, &self.settings, &self.key);

        // A refused disk was not touched in this run, but may have been in an earlier one.
        let is_unfinished = |disk: &Disk| {
            let was_touched = !outcome.refused.contains(&disk.path)
                || begun_earlier.iter().any(|earlier| earlier.matches(disk));
            outcome.failures.contains_key(&disk.path) && was_touched
        };
        let unfinished: Vec<&PlannedDisk> = plan
            .iter()
            .copied()
            .filter(|planned| is_unfinished(&planned.disk))
            .collect();
        write_unfinished_formats(system, &unfinished)?;
        self.record_outcome(outcome)
    }
}

fn read_unfinished_formats(system: &System) -> Result<Vec<FormatRecord>> {
    if !system.root.exists(UNFINISHED_FORMATS_FILE) {
        return Ok(Vec::new());
    }
    serde_json::from_str(&system.root.read_text(UNFINISHED_FORMATS_FILE)?)
        .with_context(|| format!("reading {UNFINISHED_FORMATS_FILE}"))
}

/// Records which disks are being formatted.
fn write_unfinished_formats(system: &System, plan: &[&PlannedDisk]) -> Result<()> {
    let path = system.root.path(UNFINISHED_FORMATS_FILE);
    if plan.is_empty() {
        return files::remove(&path);
    }
    let list: Vec<FormatRecord> = plan
        .iter()
        .map(|planned| FormatRecord::of(&planned.disk))
        .collect();
    files::write(&path, serde_json::to_string(&list)?, 0o600)
}

impl Step for DataDisks {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        "bring up the data disks"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let fstab = Fstab::parse(&system.root.read_text("/etc/fstab")?);
        let names_in_fstab = fstab.data_disk_names();
        let failures = self.failures().clone();
        let lock = Self::lock_disks(system)?;

        let mut finding = StepFinding::default();
        for planned in self.inspect(system, &lock)? {
            let description = planned.disk.describe();
            let mount_point = planned.mount_point().unwrap_or_default();
            if let Some(failure) = failures.get(&planned.disk.path) {
                finding.warnings.push(failure.clone());
                continue;
            }
            match &planned.verdict {
                DiskVerdict::Format => {
                    finding.todo.push(format!(
                        "format {description} as {} and mount it at {mount_point}",
                        planned.filesystem.name()
                    ));
                }
                DiskVerdict::Reuse { uuid, .. }
                    if !planned.is_mounted() || !names_in_fstab.contains_key(uuid) =>
                {
                    finding.todo.push(format!(
                        "mount {description}, which is ours, at {mount_point}"
                    ));
                }
                DiskVerdict::Refuse(reason) => finding
                    .warnings
                    .push(format!("{description} is not used: {reason}")),
                DiskVerdict::Reuse { .. } => {
                    let task = ErrorTask::of(&system.root, &fstab, &planned);
                    finding
                        .todo
                        .extend(task.map(|task| task.describe(&mount_point)));
                }
                DiskVerdict::System => {}
            }
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let lock = Self::lock_disks(system)?;
        let plan = self.inspect(system, &lock)?;
        let to_format: Vec<&PlannedDisk> = plan
            .iter()
            .filter(|planned| planned.verdict == DiskVerdict::Format)
            .collect();
        if !to_format.is_empty() {
            self.format_disks(system, &to_format)?;
        }

        // Inspect again, so that the new file systems are mounted too.
        let mut plan = self.inspect(system, &lock)?;
        plan.retain(|planned| !self.failures().contains_key(&planned.disk.path));
        self.record_outcome(apply::mount_disks(system, &plan)?)?;
        // Only the mount replays the journal, in which the kernel may have noted an error.
        self.record_outcome(apply::handle_errors(system, &plan)?)?;

        // The check that follows reports the failures.
        Ok(Vec::new())
    }
}

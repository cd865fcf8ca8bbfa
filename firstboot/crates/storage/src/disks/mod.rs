//! Data disks: those that the site or `cias disk add` allows get an ext3 or ext4 file system below
//! `/data`; all others are left alone and reported.
//!
//! A file system fills the whole disk, without a partition table: there is nothing to align, and a
//! larger replacement disk needs no new table. The file system is found by its UUID and named by
//! its label. See docs/dev/disks.md.

pub(crate) mod addition;
mod apply;
pub mod barriers;
mod claims;
pub mod driver;
pub mod errors;
pub(crate) mod fstab;
pub(crate) mod list;
pub(crate) mod osd_disks;
pub(crate) mod ownership;
pub(crate) mod pool;
pub mod record;
pub(crate) mod removal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::site_file;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_machine::data_disks::decide::{WipePolicy, labelled_ext};
use cias_machine::data_disks::pool::{choose_members, find_label};
use cias_machine::data_disks::{
    DATA_DIR, DataDiskPolicy, DiskVerdict, FormatRecord, PlannedDisk, data_name, plan_data_disks,
};
use cias_machine::facts::disks::{Disk, DiskSignatures, DiskSource, SYSTEM_VOLUME_PATH};
use cias_machine::facts::site_of_this_server;
use cias_machine::install::preinstall::disk_lock::{self, DiskLock};
use cias_machine::install::preinstall::inspect;
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::{Platform, pmxcfs, zfs};
use cias_site::Site;
use cias_state::journal;
use cias_state::shared_storage::SharedStorage;
use cias_state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};

use self::errors::ErrorTask;
use self::fstab::Fstab;
use self::ownership::DiskOwnership;
use self::record::DiskRecord;
use crate::{migrations, zfs_root};

pub(crate) use claims::is_same_device;

pub(crate) const STEP_NAME: &str = "bring up the data disks";

/// Lists the disks being formatted. After a power cut they are neither blank nor ours.
const UNFINISHED_FORMATS_FILE: &str = "/var/lib/cias/formatting.json";

/// A path in the directory that is locked while one of our programs works on the disks.
const DISK_LOCK_PATH: &str = "/var/lib/cias/look";

/// Mount points of this node's data disks, including those that are missing or cannot be mounted
/// now.
pub fn data_mount_points(root: &Sysroot) -> Result<Vec<String>> {
    Ok(DiskOwnership::read(root)?.expected_mount_points())
}

/// The step of the stage *provision* that brings the data disks up.
pub struct DataDisks {
    site: Site,
    /// Names of devices that count as disks although they have no hardware behind them.
    extra_devices: Vec<String>,
    /// The errors of this run, by disk path. A failed disk only causes a warning, and the next boot
    /// tries it again.
    failures: Mutex<BTreeMap<PathBuf, String>>,
}

impl DataDisks {
    pub fn new(site: &Site) -> Self {
        Self {
            site: site.clone(),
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

    /// The disks that this step would format now.
    pub fn planned_formats(&self, system: &System) -> Result<Vec<FormatRecord>> {
        let mut plan = self.inspect(system, &Self::lock_disks(system)?)?;
        plan.retain(|planned| planned.verdict == DiskVerdict::Format);
        Ok(plan.iter().map(|it| FormatRecord::of(&it.disk)).collect())
    }

    /// Limits the first setup to the `formats` that the administrator has confirmed.
    pub fn confirm_formats(root: &Sysroot, formats: Vec<FormatRecord>) -> Result<()> {
        DiskRecord::update(root, |record| record.confirmed_formats = Some(formats))
    }

    fn lock_disks(system: &System) -> Result<DiskLock> {
        DiskLock::acquire(
            &system.root.path(DISK_LOCK_PATH),
            disk_lock::DISK_LOCK_TIMEOUT,
        )
    }

    fn read_disks(&self, system: &System) -> Result<Vec<Disk>> {
        let source = DiskSource {
            extra_devices: self.extra_devices.clone(),
            ..DiskSource::of_this_server(system.runner).with_root(&system.root)
        };
        source.disks_and_system_volume()
    }

    /// Inspects the disks and decides what a boot does with each.
    fn inspect(&self, system: &System, lock: &DiskLock) -> Result<Vec<PlannedDisk>> {
        // Disks that belong to the administrator are not even opened, and cause no warning.
        if !self.site.disks.enable {
            return Ok(Vec::new());
        }

        let root = &system.root;
        let waits = self.later_disks_wait(root)? && !is_first_setup(root)?;
        let mut plan = self.plan(system, waits.then_some(WipePolicy::OnRequest), lock)?;

        // A site file that this node has missed may spare a disk which its own would format.
        let would_format = plan.iter().any(|disk| disk.verdict == DiskVerdict::Format);
        if would_format
            && !waits
            && !is_first_setup(root)?
            && let Some(identity) = journal::read(root)?.and_then(|state| state.identity)
            && site_file::may_be_behind(system, &identity.name)?
        {
            plan = self.plan(system, Some(WipePolicy::OnRequest), lock)?;
        }

        if let Some(confirmed) = confirmed_formats(root)? {
            for planned in &mut plan {
                let is_confirmed = confirmed.iter().any(|it| it.matches(&planned.disk));
                if planned.verdict == DiskVerdict::Format && !is_confirmed {
                    let path = planned.disk.path.display();
                    planned.refuse(format!(
                        "the plan of `cias setup` did not name it; `cias disk add {path}` formats it"
                    ));
                }
            }
        }

        if zfs::is_root_degraded(root)? {
            for planned in &mut plan {
                let is_readable = matches!(planned.disk.contents, DiskSignatures::Read(_));
                let is_blank = is_readable && planned.disk.is_blank_or_wiped();
                if planned.verdict == DiskVerdict::Format || is_blank {
                    let path = planned.disk.path.display();
                    planned.refuse(format!(
                        "it may be meant to replace the failed system disk; if not, run `cias disk add {path}`"
                    ));
                }
            }
        }

        let record = DiskRecord::read(&system.root)?;
        let removed = record.removed_uuids;
        for planned in &mut plan {
            if record.has_had_pool && planned.is_for_pool && planned.verdict == DiskVerdict::Format
            {
                planned.refuse("CIAS makes a node's ZFS pool only once".to_owned());
            }
            if labelled_ext(&planned.disk).is_some_and(|(uuid, _)| removed.contains(uuid)) {
                let path = planned.disk.path.display();
                planned.refuse(format!(
                    "it was removed; `cias disk add {path}` takes it back"
                ));
            }
        }
        if let Some(layout) = site_of_this_server(system, &self.site)?.disks.zfs_pool {
            choose_members(&mut plan, layout);
        }
        Ok(plan)
    }

    /// Decides about each disk. `wipe` replaces the site's `disks.wipe`.
    fn plan(
        &self,
        system: &System,
        wipe: Option<WipePolicy>,
        _lock: &DiskLock,
    ) -> Result<Vec<PlannedDisk>> {
        let fstab = Fstab::read(&system.root)?;
        let mut names = fstab.data_disk_names();
        let mut listed = fstab.listed_devices();

        // fstab may name a disk by a link, such as those in /dev/disk/by-id. Protect its target
        // too.
        for device in fstab.listed_devices() {
            if device.starts_with("/dev/")
                && let Ok(target) = system.root.path(&device).canonicalize()
            {
                listed.push(target.display().to_string());
            }
        }

        let mut policy = DataDiskPolicy::new(
            Platform::of(&system.root),
            &site_of_this_server(system, &self.site)?.disks,
            self.site.secrets.data_disk_key(),
            names.keys().cloned().collect(),
            listed,
        );
        policy.wipe = wipe.unwrap_or(policy.wipe);
        // A disk that the administrator names needs no entry.
        policy.lacks_entry &= wipe != Some(WipePolicy::All);
        let mut disks = self.read_disks(system)?;
        let has_ceph = SharedStorage::of(&system.root, &self.site).has_ceph();
        if has_ceph {
            for disk in &mut disks {
                osd_disks::ignore_osd_volumes(&system.root, disk);
            }
        }
        policy.takes_wiped_disks =
            disks.iter().any(Disk::is_blank_or_wiped) && is_first_setup(&system.root)?;
        // The administrator cannot delete a former storage, so that must not stop `cias disk add`.
        if wipe.is_none() {
            let confirmed = confirmed_formats(&system.root)?.unwrap_or_default();
            policy.claimed = claims::claimed_before_adoption(&system.root, &disks, &confirmed);
        }
        policy.claimed.extend(read_claims(&system.root, &disks)?);

        // These names belong to no UUID, and are taken all the same.
        let record = DiskRecord::read(&system.root)?;
        let recorded = record.mounts.keys().filter_map(|point| data_name(point));
        for name in fstab.taken_names().chain(recorded) {
            names.insert(format!("{DATA_DIR}/{name}"), name.to_owned());
        }

        let mut plan = plan_data_disks(&disks, &policy, &names, &read_unfinished_formats(system)?);
        for planned in &mut plan {
            if has_ceph {
                // A disk may wait a long time for its OSD, and stays Ceph's if the site changes.
                let is_given_to_ceph = record.osd_disk(&planned.disk).is_some();
                planned.is_for_pool &= !is_given_to_ceph || find_label(&planned.disk).is_some();
                planned.restrict_to_osd();
            }
            if planned.verdict == DiskVerdict::Format {
                planned.protect_installation(&inspect::inspect_disk(system, &planned.disk)?);
            }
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
        let mut of_other_disks = begun_earlier.clone();
        of_other_disks.retain(|record| !plan.iter().any(|planned| record.matches(&planned.disk)));
        let is_later = !is_first_setup(&system.root)?;

        write_unfinished_formats(system, plan, &of_other_disks)?;
        let key = self.site.secrets.data_disk_key();
        let outcome = apply::format_disks(system, plan, &self.site.disks, key);
        for planned in plan {
            if is_later && !outcome.failures.contains_key(&planned.disk.path) {
                self.mail_formatting(system, planned);
            }
        }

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
        write_unfinished_formats(system, &unfinished, &of_other_disks)?;
        self.record_outcome(outcome)
    }

    fn mail_formatting(&self, system: &System, planned: &PlannedDisk) {
        let disk = &planned.disk;
        let point = planned.mount_point().unwrap_or_default();
        let event = Event::report(
            EventKind::Findings,
            &self.site,
            &cias_notify::local_node(&system.root),
            &format!("{} was formatted as {point}", disk.path.display()),
            &format!(
                "if the disk was meant for something else, run `cias disk remove {point}` on that node"
            ),
            &[format!(
                "{} held {}",
                disk.describe(),
                describe_contents(disk)
            )],
        );
        cias_notify::send_event(system, &self.site, event);
    }

    /// On a mirrored system, any later disk may be the replacement of a system disk.
    fn later_disks_wait(&self, root: &Sysroot) -> Result<bool> {
        Ok(self.site.disks.first_setup_only
            || self.site.install.filesystem.is_mirror()
            || zfs_root::is_mirrored(root)?)
    }

    /// Whether the end of the first setup is still to be recorded. The journal would not do, because
    /// a node that was removed begins a new one.
    fn must_record_first_setup(&self, root: &Sysroot) -> Result<bool> {
        Ok(self.later_disks_wait(root)? && !DiskRecord::read(root)?.is_first_setup_over)
    }
}

pub(crate) fn describe_contents(disk: &Disk) -> String {
    let found: Vec<String> = disk.signatures().map(ToString::to_string).collect();
    if found.is_empty() {
        return "no data".to_owned();
    }
    found.join(", ")
}

/// Whether this server has never got past this step.
fn is_first_setup(root: &Sysroot) -> Result<bool> {
    let is_over = DiskRecord::read(root)?.is_first_setup_over;
    Ok(!is_over && !migrations::has_passed_disk_step(root)?)
}

/// The only disks that may be formatted, while the first setup after `cias setup` lasts.
fn confirmed_formats(root: &Sysroot) -> Result<Option<Vec<FormatRecord>>> {
    match DiskRecord::read(root)?.confirmed_formats {
        Some(formats) if is_first_setup(root)? => Ok(Some(formats)),
        _ => Ok(None),
    }
}

/// The disks that guests and storages name. If that is unknown, it may be any of them.
fn read_claims(root: &Sysroot, disks: &[Disk]) -> Result<BTreeMap<PathBuf, String>> {
    // Most nodes have no idle disk, and need not depend on /etc/pve here.
    if disks.iter().all(Disk::in_use) {
        return Ok(BTreeMap::new());
    }
    let reason = match claims::claimed_disks(root, disks) {
        Ok(claimed) => return Ok(claimed),
        Err(error) => format!("it is unknown which disks the guests and storages name ({error:#})"),
    };

    if !is_first_setup(root)? {
        return Ok(disks
            .iter()
            .map(|disk| (disk.path.clone(), reason.clone()))
            .collect());
    }
    if pmxcfs::is_mounted(root) {
        // Going on would end the first setup without its disks.
        return Err(ErrorClass::TryLater.error(reason));
    }
    // A new server has no guests yet.
    Ok(BTreeMap::new())
}

fn read_unfinished_formats(system: &System) -> Result<Vec<FormatRecord>> {
    if !system.root.try_exists(UNFINISHED_FORMATS_FILE)? {
        return Ok(Vec::new());
    }
    serde_json::from_str(&system.root.read_text(UNFINISHED_FORMATS_FILE)?)
        .with_context(|| format!("reading {UNFINISHED_FORMATS_FILE}"))
}

/// Records which disks are being formatted.
fn write_unfinished_formats(
    system: &System,
    plan: &[&PlannedDisk],
    kept: &[FormatRecord],
) -> Result<()> {
    let path = system.root.path(UNFINISHED_FORMATS_FILE);
    if plan.is_empty() && kept.is_empty() {
        return files::remove(&path);
    }
    let mut list: Vec<_> = plan.iter().map(|it| FormatRecord::of(&it.disk)).collect();
    list.extend_from_slice(kept);
    files::write(&path, serde_json::to_string(&list)?, 0o600)
}

impl Step for DataDisks {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        STEP_NAME
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        if SharedStorage::of(&system.root, &self.site).has_ceph() {
            let mut finding = self.check_osd_disks(system)?;
            if self.site.disks.zfs_pool.is_some() {
                let of_pool = self.check_pool(system)?;
                finding.todo.extend(of_pool.todo);
                finding.warnings.extend(of_pool.warnings);
            }
            return Ok(finding);
        }
        if self.site.disks.zfs_pool.is_some() {
            return self.check_pool(system);
        }

        let fstab = Fstab::read(&system.root)?;
        let names_in_fstab = fstab.data_disk_names();
        let failures = self.failures().clone();
        let lock = Self::lock_disks(system)?;

        let ownership = DiskOwnership::read(&system.root)?;
        let mut todo = Vec::new();
        let mut warnings = Vec::new();
        let plan = self.inspect(system, &lock)?;
        let has_storage = |planned: &PlannedDisk| {
            planned.name.is_some()
                || planned.disk.is_system_volume()
                || ownership.is_handed_over(&planned.disk)
        };
        if self.site.disks.system_volume_gib.is_some() && !plan.iter().any(has_storage) {
            warnings.push(format!(
                "disks.system_volume_gib is set, but {SYSTEM_VOLUME_PATH} is missing or inactive: \
                 only an installation creates it; to add it now, run `lvcreate -L SIZE -n ciasdata pve`, \
                 and then `cias disk add {SYSTEM_VOLUME_PATH}`"
            ));
        }
        for planned in plan {
            let description = planned.disk.describe();
            let mount_point = planned.mount_point().unwrap_or_default();
            if let Some(failure) = failures.get(&planned.disk.path) {
                warnings.push(failure.clone());
                continue;
            }
            match &planned.verdict {
                DiskVerdict::Format => {
                    todo.push(format!(
                        "format {description} as {} and mount it at {mount_point}",
                        planned.filesystem.name()
                    ));
                }
                DiskVerdict::Reuse { uuid, .. }
                    if !planned.is_mounted() || !names_in_fstab.contains_key(uuid) =>
                {
                    todo.push(format!(
                        "mount {description}, which is ours, at {mount_point}"
                    ));
                }
                DiskVerdict::Refuse(reason) if !ownership.is_handed_over(&planned.disk) => {
                    warnings.push(format!("{description} is not used: {reason}"));
                }
                DiskVerdict::Reuse { .. } => {
                    let task = ErrorTask::of(&system.root, &fstab, &planned);
                    todo.extend(task.map(|task| task.describe(&mount_point)));
                }
                DiskVerdict::System | DiskVerdict::Refuse(_) => {}
            }
        }
        if self.must_record_first_setup(&system.root)? {
            todo.push("record that later disks wait for `cias disk add`".to_owned());
        }
        Ok(StepFinding { todo, warnings })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let has_ceph = SharedStorage::of(&system.root, &self.site).has_ceph();
        let has_pool = self.site.disks.zfs_pool.is_some();
        if has_ceph {
            self.record_osd_disks(system)?;
        }
        if has_pool {
            self.bring_up_pool(system)?;
        }
        if has_ceph || has_pool {
            DiskRecord::update(&system.root, |record| record.is_first_setup_over = true)?;
            return Ok(Vec::new());
        }

        let lock = Self::lock_disks(system)?;
        let plan = self.inspect(system, &lock)?;
        let to_format: Vec<&PlannedDisk> = plan
            .iter()
            .filter(|planned| planned.verdict == DiskVerdict::Format)
            .collect();
        if !to_format.is_empty() {
            self.format_disks(system, &to_format)?;
        }

        if self.must_record_first_setup(&system.root)? {
            DiskRecord::update(&system.root, |record| record.is_first_setup_over = true)?;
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

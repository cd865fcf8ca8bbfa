//! Formats and mounts disks according to a plan. Makes no decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_host::{files, parallel, random};
use cias_machine::data_disks::{DATA_DIR, DATA_LABEL_PREFIX, DiskVerdict, PlannedDisk, site_uuid};
use cias_machine::install::preinstall::clear;
use cias_platform::capabilities;
use cias_site::DataFilesystem;

use super::driver::mount_type;
use super::errors::ErrorTask;
use super::fstab::Fstab;
use crate::migrations;

/// How long one mkfs may take: a large, slow disk needs minutes even with few inodes.
const MKFS_TIMEOUT: Duration = Duration::from_hours(1);

/// How many disks are formatted at once: a whole enclosure. Each mkfs holds its bitmaps in memory.
const MAX_PARALLEL_FORMATS: usize = 24;

/// The minimum number of inodes, whatever the ratio gives. A chunkserver creates 256 directories
/// before it stores anything.
const MIN_INODES: u64 = 8192;

/// An error message for each disk that failed, by its path.
type DiskFailures = BTreeMap<PathBuf, String>;

/// The result of formatting or mounting several disks.
#[derive(Default)]
pub(crate) struct BatchOutcome {
    pub(crate) failures: DiskFailures,
    /// The failed disks that were left untouched, because they no longer match the plan.
    pub(crate) refused: BTreeSet<PathBuf>,
    /// Set if this program was asked to stop. No disk is at fault, and the next run does the rest.
    pub(crate) interrupted: Option<anyhow::Error>,
}

impl BatchOutcome {
    fn record_failure(&mut self, planned: &PlannedDisk, attempt: &str, error: anyhow::Error) {
        let message = format!(
            "{} could not be {attempt}: {error:#}",
            planned.disk.describe()
        );
        self.failures.insert(planned.disk.path.clone(), message);
        match ErrorClass::of(&error) {
            ErrorClass::Refused => {
                self.refused.insert(planned.disk.path.clone());
            }
            ErrorClass::Interrupted => self.interrupted = Some(error),
            _ => {}
        }
    }
}

/// Formats all disks of `plan` in parallel. A dead disk must not hold up the others.
pub(crate) fn format_disks(
    system: &System,
    plan: &[&PlannedDisk],
    settings: &cias_site::DisksConfig,
    key: &str,
) -> BatchOutcome {
    let results = parallel::parallel_map(plan, MAX_PARALLEL_FORMATS, |planned| {
        format_one(system, planned, settings, key)
    });
    let mut outcome = BatchOutcome::default();
    for (planned, result) in plan.iter().zip(results) {
        if let Err(error) = result {
            outcome.record_failure(planned, "formatted", error);
        }
    }
    outcome
}

fn format_one(
    system: &System,
    planned: &PlannedDisk,
    settings: &cias_site::DisksConfig,
    key: &str,
) -> Result<()> {
    let name = planned.name.as_deref().unwrap_or_default();
    let random_part = random::bytes().context("drawing a UUID")?;

    // mkfs would leave some old data, such as a backup partition table at the end of the disk, and
    // a later scan would find it.
    clear::clear_disk(system, &planned.disk)?;
    // mkfs opens the disk by its name, which may refer to another disk by now.
    clear::ensure_cleared(system, &planned.disk)?;

    let mkfs = match planned.filesystem {
        DataFilesystem::Ext3 => Command::new("mkfs.ext3"),
        DataFilesystem::Ext4 => Command::new("mkfs.ext4"),
    };
    let command = mkfs
        .args(["-F", "-q", "-m", "0"])
        .args(["-L", &format!("{DATA_LABEL_PREFIX}{name}")])
        .args(["-U", &site_uuid::new_site_uuid(key, random_part)?])
        .args([
            "-i",
            &bytes_per_inode(planned.disk.size, settings).to_string(),
        ])
        .args(["-J", &format!("size={}", settings.journal_mib)])
        .args(["-E", "nodiscard", &*planned.disk.path.to_string_lossy()]);
    system.runner.run(&command.timeout(MKFS_TIMEOUT))?;
    log::info!(
        "{} is formatted as {DATA_DIR}/{name}",
        planned.disk.describe()
    );
    Ok(())
}

/// Bytes for each inode on a disk of `size` bytes: what the site wants, but fewer on a small disk.
fn bytes_per_inode(size: u64, settings: &cias_site::DisksConfig) -> u64 {
    u64::from(settings.inode_ratio).min(size / MIN_INODES)
}

/// Adds the disks of `plan` that have one of our file systems to fstab, and mounts them.
pub(crate) fn mount_disks(system: &System, plan: &[PlannedDisk]) -> Result<BatchOutcome> {
    let root = &system.root;
    let mut fstab = Fstab::read(root)?;
    let original = fstab.text().to_owned();
    let options = capabilities::of(root).data_disk_fstab_options;

    let mut unmounted = Vec::new();
    for planned in plan {
        if let (DiskVerdict::Reuse { uuid, .. }, Some(name), Some(mount_point)) =
            (&planned.verdict, &planned.name, planned.mount_point())
        {
            // This also sets the mode, which fails on a disk that has had errors.
            if !planned.is_mounted() {
                files::create_dir(&root.path(&mount_point), 0o755)?;
                unmounted.push((planned, mount_point));
            }
            fstab.add(uuid, name, mount_type(root, planned.filesystem), options);
        }
    }
    if fstab.text() != original {
        fstab.write(root)?;
    }

    let mut outcome = BatchOutcome::default();
    for (planned, mount_point) in unmounted {
        if let Err(error) = mount(system, planned, &mount_point, "noatime") {
            outcome.record_failure(planned, &format!("mounted at {mount_point}"), error);
        }
    }
    migrations::record_ext4_drivers(root, &fstab)?;
    Ok(outcome)
}

/// A kernel without the ext4 driver still gets its ext3 disks, and the doctor reports that.
pub(super) fn mount(
    system: &System,
    planned: &PlannedDisk,
    mount_point: &str,
    options: &str,
) -> Result<()> {
    let mount_as = |filesystem: DataFilesystem| {
        let command = Command::new("mount")
            .args(["-t", filesystem.name(), "-o", options])
            .args([
                planned.disk.path.to_string_lossy(),
                system.root.path(mount_point).to_string_lossy(),
            ]);
        system.runner.run(&command).map(drop)
    };

    let preferred = mount_type(&system.root, planned.filesystem);
    match mount_as(preferred) {
        Err(error)
            if preferred != planned.filesystem
                && ErrorClass::of(&error) != ErrorClass::Interrupted =>
        {
            log::info!("{mount_point} is mounted as ext3 instead: {error:#}");
            mount_as(planned.filesystem)
        }
        result => result,
    }
}

/// Runs the [`ErrorTask`] of each disk of `plan` that has one.
pub(crate) fn handle_errors(system: &System, plan: &[PlannedDisk]) -> Result<BatchOutcome> {
    let fstab = Fstab::read(&system.root)?;
    let mut outcome = BatchOutcome::default();
    for planned in plan {
        let Some(task) = ErrorTask::of(&system.root, &fstab, planned) else {
            continue;
        };
        if let Err(error) = task.run(system, planned) {
            outcome.record_failure(planned, task.attempt(), error);
        } else if ErrorTask::of(&system.root, &fstab, planned).is_some() {
            // One disk must not fail the step, and keep the chunkserver down.
            let error = anyhow!("that had no effect; `dmesg` may show why");
            outcome.record_failure(planned, task.attempt(), error);
        }
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_machine::facts::disks::testing::disk;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_new_disk_adds_its_line_to_fstab_and_no_byte_of_the_others_changes() {
        let tree = Tree::from_text("/etc/\n/var/lib/cias/\n");
        let path = tree.root().path("/etc/fstab");
        let theirs = b"# M\xfcller\r\nLABEL=K\xc3\xb6ln /srv ext4 defaults 0 0\n";
        std::fs::write(&path, theirs).unwrap();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let verdict = DiskVerdict::Reuse {
            uuid: "u".into(),
            label: "cias-disk1".into(),
        };
        let item = PlannedDisk {
            is_for_pool: false,
            disk: disk("sdb", 8),
            verdict,
            name: Some("disk1".into()),
            filesystem: DataFilesystem::Ext3,
        };
        assert!(mount_disks(&system, &[]).unwrap().failures.is_empty());
        assert_eq!(std::fs::read(&path).unwrap(), theirs);
        for _ in 0..2 {
            mount_disks(&system, std::slice::from_ref(&item)).unwrap();
            let ours = b"UUID=u /data/disk1 ext4 noatime,nofail 0 0\n";
            assert_eq!(std::fs::read(&path).unwrap(), [&theirs[..], ours].concat());
        }
    }

    #[test]
    fn a_small_disk_has_inodes_for_a_chunkserver_and_a_large_one_what_the_site_wants() {
        let site = cias_site::testing::example_site();
        let inodes = |size: u64| size / bytes_per_inode(size, &site.disks);
        assert_eq!(
            [1 << 30, 1 << 35, 1 << 40].map(inodes),
            [8192, 8192, 1 << 18]
        );
    }
}

//! Write barriers for ext3 on the system disk and the data disks. Without them `fsync` leaves the data
//! in the disk's cache, where a power cut loses it.
//!
//! An administrator whose controller has a battery may turn them off in fstab, and that stays.
//!
//! The step also gives the data disks' lines in fstab to the [`driver`] of ext4, which has barriers
//! by default.

use std::cell::Cell;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{logging, mounts};
use cias_platform::capabilities;
use cias_site::DataFilesystem;
use cias_state::step::{Step, StepFinding};

use super::data_mount_points;
use super::fstab::{FSTAB_FILE, Fstab};
use crate::migrations;

const BARRIERS_ON: &str = "barrier=1";

/// The file systems that Proxmox's installer makes.
const SYSTEM_MOUNT_POINTS: [&str; 3] = ["/", "/boot", "/var/lib/vz"];

/// Whether these mount options turn barriers on or off; `None` if they leave it to the kernel.
fn barrier_setting(options: &str) -> Option<bool> {
    options.rsplit(',').find_map(|option| match option {
        "barrier" | BARRIERS_ON => Some(true),
        "nobarrier" | "barrier=0" => Some(false),
        _ => None,
    })
}

/// The mount points that lack barriers, although nobody has asked for that.
#[derive(Default)]
struct MissingBarriers {
    in_fstab: Vec<String>,
    /// The data disks that get the type ext4 in fstab, instead of an option.
    wrong_driver: Vec<String>,
    mounted: Vec<String>,
}

impl MissingBarriers {
    fn read(root: &Sysroot) -> Result<Self> {
        let is_default = capabilities::of(root).has_ext3_barriers_by_default;
        let fstab = Fstab::read(root)?;
        let mounts = mounts::all(root);
        let mut points = Vec::from(SYSTEM_MOUNT_POINTS.map(String::from));
        points.extend(data_mount_points(root)?);

        let mut missing = Self {
            wrong_driver: migrations::disks_with_ext3_driver(root, &fstab)?,
            ..Self::default()
        };
        for point in points {
            if let Some(entry) = fstab.entry(&point) {
                match barrier_setting(entry.options) {
                    Some(false) => continue,
                    None if missing.wrong_driver.contains(&point) => {}
                    None if entry.fs_type == "ext3" && !is_default => {
                        missing.in_fstab.push(point.clone());
                    }
                    _ => {}
                }
            }

            // A remount would make a file system writable that the kernel has closed after errors.
            if let Some(mount) = mounts.iter().rfind(|mount| mount.point == point)
                && mount.fs_type == "ext3"
                && !mount.is_read_only
                && barrier_setting(&mount.options.join(",")) == Some(false)
            {
                missing.mounted.push(point);
            }
        }
        Ok(missing)
    }
}

/// A sentence for each file system that is mounted without barriers.
pub fn warnings(root: &Sysroot) -> Result<Vec<String>> {
    let describe = |point| {
        format!(
            "{point} is mounted without write barriers, so a power cut can lose what was flushed to it"
        )
    };
    Ok(MissingBarriers::read(root)?
        .mounted
        .iter()
        .map(describe)
        .collect())
}

/// Remounts with barriers before a node writes its identity. The step edits fstab, and repeats what
/// fails here.
pub fn turn_on_early(system: &System) {
    let warnings = MissingBarriers::read(&system.root)
        .and_then(|missing| remount(system, &missing.mounted))
        .unwrap_or_else(|error| vec![format!("no write barriers yet: {error:#}")]);
    for warning in warnings {
        logging::record_warning(&warning);
    }
}

/// Returns a warning for each remount that fails, because one disk must not keep a node down.
fn remount(system: &System, points: &[String]) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for point in points {
        let remount = Command::new("mount")
            .args(["-o", &format!("remount,{BARRIERS_ON}")])
            .arg(system.root.path(point).display().to_string());
        match system.runner.run(&remount) {
            Ok(_) => {}
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => warnings.push(format!("{point} could not be remounted: {error:#}")),
        }
    }
    Ok(warnings)
}

fn turn_on(system: &System) -> Result<Vec<String>> {
    let root = &system.root;
    let missing = MissingBarriers::read(root)?;

    // The remounts come first, so that the new fstab is flushed too.
    let warnings = remount(system, &missing.mounted)?;
    if !missing.in_fstab.is_empty() || !missing.wrong_driver.is_empty() {
        let mut fstab = Fstab::read(root)?;
        for point in &missing.in_fstab {
            fstab.add_option(point, BARRIERS_ON);
        }
        for point in &missing.wrong_driver {
            fstab.set_type(point, DataFilesystem::Ext4);
        }
        fstab.write(root)?;
        migrations::record_ext4_drivers(root, &fstab)?;
    }
    Ok(warnings)
}

/// The step of the stage *provision* that turns barriers on, in fstab and on what is mounted.
#[derive(Default)]
pub struct WriteBarriersStep {
    /// After this run's attempt, a mount without barriers is only a warning.
    has_remounted: Cell<bool>,
}

impl Step for WriteBarriersStep {
    fn name(&self) -> &'static str {
        "turn on write barriers"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let missing = MissingBarriers::read(&system.root)?;
        let mut finding = StepFinding::default();
        if self.has_remounted.get() {
            finding.warnings = warnings(&system.root)?;
        } else {
            for point in missing.mounted {
                finding
                    .todo
                    .push(format!("remount {point} with {BARRIERS_ON}"));
            }
        }
        for point in missing.in_fstab {
            finding
                .todo
                .push(format!("add {BARRIERS_ON} to {point} in {FSTAB_FILE}"));
        }
        for point in missing.wrong_driver {
            finding
                .todo
                .push(format!("give {point} the type ext4 in {FSTAB_FILE}"));
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        self.has_remounted.set(true);
        turn_on(system)
    }
}

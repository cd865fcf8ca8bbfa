//! Data disks: every blank one gets an ext3 file system below `/data`; all others are left alone
//! and reported.
//!
//! A file system fills the whole disk, without a partition table: there is nothing to align, and a
//! larger replacement disk needs no new table. The file system is found by its UUID and named by
//! its label. See docs/disks.md.

mod apply;
pub use cias_machine::data_disks::decide; // shim
mod fstab;
pub use cias_machine::data_disks::owner; // shim
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};

use crate::facts::disks::{Disk, Source};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::install::preinstall::look;
use crate::install::preinstall::turn::{self, Turn};
use crate::site::{self, Site};
use crate::state::step::{Finding, Step};

pub use cias_machine::data_disks::Begun; // shim
pub use cias_machine::data_disks::FOLDER; // shim
pub use cias_machine::data_disks::Item; // shim
pub use cias_machine::data_disks::LABEL; // shim
pub use cias_machine::data_disks::Policy; // shim
pub use cias_machine::data_disks::Verdict; // shim
pub use cias_machine::data_disks::plan; // shim

use fstab::Fstab;

/// Lists the disks being formatted. After a power cut they are neither blank nor ours.
const BEGUN: &str = "/var/lib/cias/formatting.json";

/// A path in the directory that is locked while one of our programs works on the disks.
const LOOK: &str = "/var/lib/cias/look";

/// Mount points of this node's data disks, including those that are missing or cannot be mounted
/// now.
pub fn points(root: &Sysroot) -> Result<Vec<String>> {
    let names = Fstab::parse(&root.text("/etc/fstab")?).names();
    Ok(names
        .into_values()
        .map(|name| format!("{FOLDER}/{name}"))
        .collect())
}

/// The step of the stage *provision* that brings the data disks up.
pub struct DataDisks {
    wanted: site::Disks,
    key: String,
    /// Names of devices that count as disks although they have no hardware behind them.
    also: Vec<String>,
    /// The errors of this run, by disk path. A failed disk only causes a warning, and the next boot
    /// tries it again.
    failed: Mutex<BTreeMap<PathBuf, String>>,
}

impl DataDisks {
    pub fn new(site: &Site) -> Self {
        Self {
            wanted: site.disks.clone(),
            key: site.secrets.key_of_disks().to_owned(),
            also: Vec::new(),
            failed: Mutex::default(),
        }
    }

    /// Counts devices with these names as disks, although they have no hardware behind them.
    #[must_use]
    pub fn with(self, also: Vec<String>) -> Self {
        Self { also, ..self }
    }

    fn turn(system: &System) -> Result<Turn> {
        Turn::take(&system.root.path(LOOK), turn::LIMIT)
    }

    /// Inspects the disks and decides what to do with each.
    fn look(&self, system: &System, _lock: &Turn) -> Result<Vec<Item>> {
        let source = Source {
            also: self.also.clone(),
            ..Source::machine(system.runner).below(&system.root)
        };
        let fstab = Fstab::parse(&system.root.text("/etc/fstab")?);
        let names = fstab.names();
        let mut listed = fstab.listed();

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

        let policy = Policy::of(
            &self.wanted,
            &self.key,
            names.keys().cloned().collect(),
            listed,
        );
        let mut items = plan(&source.disks()?, &policy, &names, &begun(system)?);
        for item in items
            .iter_mut()
            .filter(|item| item.verdict == Verdict::Format)
        {
            item.spare(&look::find(system, &item.disk)?);
        }
        Ok(items)
    }

    fn failed(&self) -> MutexGuard<'_, BTreeMap<PathBuf, String>> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the failures in `outcome` for the next check. Only an interruption is an error.
    fn note(&self, outcome: apply::Outcome) -> Result<()> {
        if let Some(error) = outcome.interrupted {
            return Err(error);
        }
        self.failed().extend(outcome.failures);
        Ok(())
    }

    /// Formats the disks, and keeps the record of unfinished ones accurate before and after.
    fn format_disks(&self, system: &System, items: &[&Item]) -> Result<()> {
        let begun_earlier = begun(system)?;
        remember(system, items)?;
        let outcome = apply::format(system, items, &self.wanted, &self.key);

        // A refused disk was not touched in this run, but may have been in an earlier one.
        let is_unfinished = |disk: &Disk| {
            let was_touched = !outcome.refused.contains(&disk.path)
                || begun_earlier.iter().any(|earlier| earlier.is(disk));
            outcome.failures.contains_key(&disk.path) && was_touched
        };
        let unfinished: Vec<&Item> = items
            .iter()
            .copied()
            .filter(|item| is_unfinished(&item.disk))
            .collect();
        remember(system, &unfinished)?;
        self.note(outcome)
    }
}

fn begun(system: &System) -> Result<Vec<Begun>> {
    if !system.root.has(BEGUN) {
        return Ok(Vec::new());
    }
    serde_json::from_str(&system.root.text(BEGUN)?).with_context(|| format!("reading {BEGUN}"))
}

/// Records which disks are being formatted.
fn remember(system: &System, items: &[&Item]) -> Result<()> {
    let path = system.root.path(BEGUN);
    if items.is_empty() {
        return files::remove(&path);
    }
    let list: Vec<Begun> = items.iter().map(|item| Begun::of(&item.disk)).collect();
    files::write(&path, serde_json::to_string(&list)?, 0o600)
}

impl Step for DataDisks {
    fn name(&self) -> &'static str {
        "bring up the data disks"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let fstab = Fstab::parse(&system.root.text("/etc/fstab")?).names();
        let failed = self.failed().clone();
        let lock = Self::turn(system)?;

        let mut finding = Finding::default();
        for item in self.look(system, &lock)? {
            let shown = item.disk.describe();
            let mount_point = item.point().unwrap_or_default();
            if let Some(failure) = failed.get(&item.disk.path) {
                finding.warnings.push(failure.clone());
                continue;
            }
            match &item.verdict {
                Verdict::Format => {
                    finding.todo.push(format!(
                        "format {shown} as ext3 and mount it at {mount_point}"
                    ));
                }
                Verdict::Reuse { uuid, .. } if !item.is_mounted() || !fstab.contains_key(uuid) => {
                    finding
                        .todo
                        .push(format!("mount {shown}, which is ours, at {mount_point}"));
                }
                Verdict::Refuse(reason) => finding
                    .warnings
                    .push(format!("{shown} is not used: {reason}")),
                Verdict::Reuse { .. } | Verdict::System => {}
            }
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let lock = Self::turn(system)?;
        let items = self.look(system, &lock)?;
        let to_format: Vec<&Item> = items
            .iter()
            .filter(|item| item.verdict == Verdict::Format)
            .collect();
        if !to_format.is_empty() {
            self.format_disks(system, &to_format)?;
        }

        // Inspect again, so that the new file systems are mounted too.
        let mut items = self.look(system, &lock)?;
        items.retain(|item| !self.failed().contains_key(&item.disk.path));
        self.note(apply::mount(system, &items)?)?;

        // The check that follows reports the failures.
        Ok(Vec::new())
    }
}

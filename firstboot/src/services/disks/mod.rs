//! Data disks: every blank one gets an ext3 file system below `/data`; all others are left alone and
//! reported.
//!
//! A file system fills the whole disk, without a partition table: there is nothing to align, and a larger
//! replacement disk needs no table. It is found by its UUID, and named by its label. docs/disks.md says more.

mod apply;
pub use cias_machine::data_disks::decide; // shim
mod fstab;
pub use cias_machine::data_disks::owner; // shim
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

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

/// Disks whose formatting was begun but not finished: after a power cut they are neither blank nor ours.
const BEGUN: &str = "/var/lib/cias/formatting.json";

/// A path in the folder that is locked while one of our programs works on the disks.
const LOOK: &str = "/var/lib/cias/look";

/// Mount points of this node's data disks, including those that are missing or cannot be mounted now.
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
    also: Vec<String>,
    /// Errors of this run, by the path of the disk. Such a disk only gets a warning; the next boot tries it
    /// again.
    failed: Mutex<BTreeMap<PathBuf, String>>,
}

impl DataDisks {
    /// The data disks as `site` wants them.
    pub fn new(site: &Site) -> Self {
        let failed = Mutex::new(BTreeMap::new());
        Self {
            wanted: site.disks.clone(),
            key: site.secrets.key_of_disks().to_owned(),
            also: Vec::new(),
            failed,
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

    /// The caller must hold the lock on the disks.
    fn look(&self, system: &System, _turn: &Turn) -> Result<Vec<Item>> {
        let source = Source {
            also: self.also.clone(),
            ..Source::machine(system.runner).below(&system.root)
        };
        let fstab = Fstab::parse(&system.root.text("/etc/fstab")?);
        let names = fstab.names();
        let mut listed = fstab.listed();
        // Links, such as those in /dev/disk/by-id, are resolved.
        let real = listed.iter().filter(|field| field.starts_with("/dev/"));
        let real: Vec<_> = real
            .filter_map(|field| std::fs::canonicalize(system.root.path(field)).ok())
            .collect();
        listed.extend(real.iter().map(|path| path.to_string_lossy().into_owned()));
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

    fn failed(&self) -> BTreeMap<PathBuf, String> {
        self.failed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn note(&self, outcome: apply::Outcome) -> Result<()> {
        match outcome.interrupted {
            Some(error) => return Err(error),
            None => self
                .failed
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend(outcome.failures),
        }
        Ok(())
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
        let failed = self.failed();
        let mut finding = Finding::default();
        for item in self.look(system, &Self::turn(system)?)? {
            let shown = item.disk.describe();
            let point = item.point().unwrap_or_default();
            if let Some(failure) = failed.get(&item.disk.path) {
                finding.warnings.push(failure.clone());
                continue;
            }
            match &item.verdict {
                Verdict::Format => {
                    finding
                        .todo
                        .push(format!("format {shown} as ext3 and mount it at {point}"));
                }
                Verdict::Reuse { uuid, .. } if !item.is_mounted() || !fstab.contains_key(uuid) => {
                    finding
                        .todo
                        .push(format!("mount {shown}, which is ours, at {point}"));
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
        let turn = Self::turn(system)?;
        let items = self.look(system, &turn)?;
        let format: Vec<&Item> = items
            .iter()
            .filter(|item| item.verdict == Verdict::Format)
            .collect();
        if !format.is_empty() {
            let before = begun(system)?;
            remember(system, &format)?;
            let outcome = apply::format(system, &format, &self.wanted, &self.key);
            // A disk that was refused was not touched in this run, but perhaps in an earlier one.
            let is_begun = |disk: &Disk| {
                outcome.failures.contains_key(&disk.path)
                    && (!outcome.refused.contains(&disk.path)
                        || before.iter().any(|it| it.is(disk)))
            };
            let left: Vec<&Item> = format
                .into_iter()
                .filter(|item| is_begun(&item.disk))
                .collect();
            remember(system, &left)?;
            self.note(outcome)?;
        }
        let failed = self.failed();
        let mut items = self.look(system, &turn)?;
        items.retain(|item| !failed.contains_key(&item.disk.path));
        self.note(apply::mount(system, &items)?)?;
        // The check that follows reports the failures.
        Ok(Vec::new())
    }
}

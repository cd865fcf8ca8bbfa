//! Decides what happens to each disk that is not the system disk, and what it is called. Nothing
//! here touches a disk. docs/disks.md has the rules.

pub mod decide;
pub mod owner;

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::facts::disks::Disk;
use crate::install::preinstall::look::Look;

pub use decide::{LABEL, Policy, Verdict, decide};

/// Where data disks are mounted.
pub const FOLDER: &str = "/data";

/// What is to be done with one disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The disk.
    pub disk: Disk,
    /// What was decided.
    pub verdict: Verdict,
    /// Name below [`FOLDER`]; nothing for a refused disk.
    pub name: Option<String>,
}

impl Item {
    /// Its mount point, if it has a name.
    pub fn point(&self) -> Option<String> {
        self.name.as_ref().map(|name| format!("{FOLDER}/{name}"))
    }

    /// An installation of this product is never a data disk, whatever the policy is: only the installer may
    /// overwrite it, and only when it is told to. `found` is what lies in the disk's file systems.
    pub fn spare(&mut self, found: &Look) {
        if let Some(found) = found.describe() {
            self.verdict = Verdict::Refuse(format!(
                "it carries {found}, which no policy overwrites: clear it by hand if nobody needs it"
            ));
            self.name = None;
        }
    }

    pub fn is_mounted(&self) -> bool {
        self.point()
            .is_some_and(|point| self.disk.mounts.contains(&point))
    }
}

/// Decides what to do with all disks; pure.
///
/// A file system keeps the name that fstab or else its label gives it. New ones get the first free `diskN`,
/// in the order of the disks' names. A name in fstab stays taken while its disk is missing.
pub fn plan(
    disks: &[Disk],
    policy: &Policy,
    taken: &BTreeMap<String, String>,
    begun: &[Begun],
) -> Vec<Item> {
    let verdicts: Vec<Verdict> = disks
        .iter()
        .map(|disk| decide(disk, disks, policy, begun.iter().any(|it| it.is(disk))))
        .collect();
    let mut names: Vec<String> = taken.values().cloned().collect();
    // Disks that have a name come first, so that no new disk takes it.
    let mut given: Vec<Option<String>> = vec![None; disks.len()];
    for (at, verdict) in verdicts.iter().enumerate() {
        if let Verdict::Reuse { uuid, label } = verdict {
            let name = taken
                .get(uuid)
                .cloned()
                .unwrap_or_else(|| free_name(label, &names));
            names.push(name.clone());
            given[at] = Some(name);
        }
    }
    for (at, _) in verdicts
        .iter()
        .enumerate()
        .filter(|(_, verdict)| **verdict == Verdict::Format)
    {
        let name = next_name(&names);
        names.push(name.clone());
        given[at] = Some(name);
    }
    let whole = disks.iter().zip(verdicts).zip(given);
    whole
        .map(|((disk, verdict), name)| Item {
            disk: disk.clone(),
            verdict,
            name,
        })
        .collect()
}

/// The name in the label; the next free one if it is taken or not alphanumeric.
fn free_name(label: &str, taken: &[String]) -> String {
    let own = label.strip_prefix(LABEL).unwrap_or_default();
    let plain = !own.is_empty() && own.chars().all(|c| c.is_ascii_alphanumeric());
    let free = plain && !taken.iter().any(|name| name == own);
    if free {
        own.to_owned()
    } else {
        next_name(taken)
    }
}

fn next_name(taken: &[String]) -> String {
    let mut number = 1_u32;
    while taken.contains(&format!("disk{number}")) {
        number += 1;
    }
    format!("disk{number}")
}

/// A disk whose formatting was begun.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Begun {
    path: PathBuf,
    serial: Option<String>,
    size: u64,
}

impl Begun {
    /// How the disk is recognized after a power cut. One that was moved meanwhile counts as another disk.
    pub fn of(disk: &Disk) -> Self {
        Self {
            path: disk.path.clone(),
            serial: disk.serial.clone(),
            size: disk.size,
        }
    }

    /// Was it this disk? Version 0.1 stored the SCSI serial number.
    pub fn is(&self, disk: &Disk) -> bool {
        let serial =
            self.serial == disk.serial || self.serial.is_some() && self.serial == disk.scsi_serial;
        self.path == disk.path && self.size == disk.size && serial
    }
}

//! `cias facts --json`: a server's hardware, with all that the installer decides by. From that
//! output, `cias-builder match` predicts on another computer what the installer would do here.

pub mod forecast;

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use serde::{Deserialize, Serialize};

use super::preinstall;
use super::preinstall::inspect;
use super::preinstall::inspect::DiskInspection;
use crate::facts::disks::{Disk, DiskSource};
use crate::facts::report::FactsReport;

/// All that is known about a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// The part that `cias facts` also shows to people.
    #[serde(flatten)]
    pub report: FactsReport,
    /// What only the installer asks for.
    pub installer: InstallerFacts,
}

/// What the installer finds out about disks beyond their facts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct InstallerFacts {
    /// Whether root gathered this. Nobody else can read disks.
    pub by_root: bool,
    /// Whether the server booted by UEFI. The install media of Proxmox VE 3.2 boot only by BIOS.
    pub by_uefi: bool,
    /// What was found in the file systems of each disk, by its name. Disks without findings are
    /// left out.
    #[serde(rename = "looks")]
    pub inspections: BTreeMap<String, DiskInspection>,
    /// Disks in the server that have no block device.
    #[serde(rename = "late")]
    pub late_disks: Vec<String>,
    /// The physical volumes, each as `GROUP,DEVICE`; `None` if LVM could not be asked.
    #[serde(rename = "groups")]
    pub physical_volumes: Option<Vec<String>>,
    /// UUIDs of the device mapper devices that are built on the disks, by their names.
    #[serde(rename = "mapped")]
    pub(crate) mapper_uuids: BTreeMap<String, String>,
}

impl Survey {
    /// Surveys this server. Disks that are in use are inspected as well, because nothing will use
    /// them once the installer runs.
    pub fn gather(system: &System, source: &DiskSource) -> Result<Self> {
        let report = FactsReport::gather(&system.root, system.runner, source.disks()?)?;
        let installer = InstallerFacts {
            by_root: system.root.require_root("cias facts").is_ok(),
            by_uefi: preinstall::disk_rules::is_booted_by_uefi(&system.root),
            inspections: inspect_disks(system, &report.disks)?,
            late_disks: [source.hidden_disks(), source.late_disks()?].concat(),
            physical_volumes: physical_volumes(system)?,
            mapper_uuids: device_mapper_uuids(system, &report.disks),
        };
        Ok(Self { report, installer })
    }
}

fn inspect_disks(system: &System, disks: &[Disk]) -> Result<BTreeMap<String, DiskInspection>> {
    let mut inspections = BTreeMap::new();
    for disk in disks.iter().filter(|disk| !disk.boot_medium) {
        let inspection = inspect::inspect_disk(system, disk)?;
        if inspection != DiskInspection::default() {
            inspections.insert(disk.name.clone(), inspection);
        }
    }
    Ok(inspections)
}

/// A server without LVM is not an error, since it may run any Linux.
fn physical_volumes(system: &System) -> Result<Option<Vec<String>>> {
    match system.runner.run(&preinstall::list_volume_groups()) {
        Ok(output) => Ok(Some(
            output
                .stdout
                .lines()
                .map(|line| line.trim().to_owned())
                .collect(),
        )),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) => {
            log::debug!("cannot list the volume groups: {error:#}");
            Ok(None)
        }
    }
}

fn device_mapper_uuids(system: &System, disks: &[Disk]) -> BTreeMap<String, String> {
    let mut uuids = BTreeMap::new();
    for name in disks.iter().flat_map(|disk| &disk.holders) {
        if let Some(uuid) = preinstall::device_mapper_uuid(&system.root, name) {
            uuids.insert(name.clone(), uuid);
        }
    }
    uuids
}

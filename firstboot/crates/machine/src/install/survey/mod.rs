//! `cias facts --json`: what this machine is, with all that the installer decides by. `cias-builder match` tells
//! from it elsewhere what the installer would do here.

pub mod foresee;

use std::collections::BTreeMap;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::preinstall;
use super::preinstall::look::{self, Look};
use crate::facts::disks::{Disk, Source};
use crate::facts::report::Report;
use cias_host::outcome::Class;
use cias_host::system::System;

/// All that is known of a machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// What people want to know, too.
    #[serde(flatten)]
    pub report: Report,
    /// What only the installer asks for.
    pub installer: Deeper,
}

/// What the installer finds out about disks beyond their facts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Deeper {
    /// Was all of this gathered by root? Nobody else can read disks.
    pub by_root: bool,
    /// Was the machine started by UEFI? The medium starts by BIOS only.
    pub by_uefi: bool,
    /// What was found in the file systems of a disk, by its name; those on which nothing was found are left
    /// out.
    pub looks: BTreeMap<String, Look>,
    /// Disks in the server that have no block device.
    pub late: Vec<String>,
    /// What the volume groups lie on, each as `GROUP,DEVICE`; nothing if LVM could not be asked.
    pub groups: Option<Vec<String>>,
    /// UUIDs of the device mapper devices that are built on the disks, by their names.
    pub mapped: BTreeMap<String, String>,
}

impl Survey {
    /// Gathers it; `source` has the machine's disks. Those in use are looked into as well, because nothing
    /// uses them once the installer runs.
    pub fn gather(system: &System, source: &Source) -> Result<Self> {
        let report = Report::gather(&system.root, system.runner, source.disks()?)?;
        let installer = Deeper {
            by_root: system.root.needs_root("cias facts").is_ok(),
            by_uefi: system.root.has("/sys/firmware/efi"),
            looks: looks(system, &report.disks)?,
            late: source.late()?,
            groups: groups(system)?,
            mapped: mapped(system, &report.disks),
        };
        Ok(Self { report, installer })
    }
}

fn looks(system: &System, disks: &[Disk]) -> Result<BTreeMap<String, Look>> {
    let mut looks = BTreeMap::new();
    for disk in disks.iter().filter(|disk| !disk.boot_medium) {
        let look = look::find(system, disk)?;
        if look != Look::default() {
            looks.insert(disk.name.clone(), look);
        }
    }
    Ok(looks)
}

/// A machine without LVM is no error: it may run any Linux.
fn groups(system: &System) -> Result<Option<Vec<String>>> {
    match system.runner.run(&preinstall::volume_groups()) {
        Ok(output) => Ok(Some(
            output
                .stdout
                .lines()
                .map(|line| line.trim().to_owned())
                .collect(),
        )),
        Err(error) if Class::of(&error) == Class::Interrupted => Err(error),
        Err(_) => Ok(None),
    }
}

fn mapped(system: &System, disks: &[Disk]) -> BTreeMap<String, String> {
    let holders = disks.iter().flat_map(|disk| &disk.holders);
    holders
        .filter_map(|name| Some((name.clone(), preinstall::mapped(&system.root, name)?)))
        .collect()
}

//! Predicts what the installer would decide about a server's disks, from the output of
//! `cias facts --json`. It calls the very functions by which the installer decides.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::DiskFilter;

use super::Survey;
use crate::facts::disks::Disk;
use crate::install::preinstall::choose::{self, DiskInventory};
use crate::install::preinstall::content::DiskContent;
use crate::install::preinstall::disk_rules::DiskRules;
use crate::install::preinstall::inspect::DiskInspection;
use crate::install::preinstall::preconditions;

/// An id that no build has. The build that will be booted may not exist yet.
const NO_BUILD_ID: &str = "";

/// What the installer would decide.
#[derive(Debug)]
pub struct InstallForecast {
    /// One line for each disk: chosen, or why not.
    pub table: Vec<String>,
    /// The system disk, or why there is none.
    pub system_disk: Result<ChosenDisks>,
}

/// The disk that would be cleared, or both disks of a mirror.
#[derive(Debug)]
pub struct ChosenDisks {
    pub disks: Vec<Disk>,
    /// What would be lost on each of these disks.
    pub contents: Vec<DiskContent>,
    /// The volume groups on them, which would be stopped first.
    pub volume_groups: Vec<String>,
}

/// Decides as the installer would after a boot from the install media. `reinstall` means that a
/// person allows a finished installation to be overwritten.
pub fn forecast_install(
    survey: &Survey,
    filter: &DiskFilter,
    rules: DiskRules,
    reinstall: bool,
) -> InstallForecast {
    let disks = disks_at_boot(survey);
    let mut inspections: Vec<(Disk, DiskInspection)> = Vec::new();
    for disk in disks.iter().filter(|disk| !disk.boot_medium) {
        let inspection = survey.installer.inspections.get(&disk.name).cloned();
        inspections.push((disk.clone(), inspection.unwrap_or_default()));
    }

    let inventory = DiskInventory {
        disks: &disks,
        inspections: &inspections,
        late_disks: &survey.installer.late_disks,
        may_reinstall: reinstall,
        rules,
    };
    let choice = choose::choose_system_disk(&inventory, filter);

    let system_disk = if let Some(problem) = choice.problem {
        Err(ErrorClass::Refused.error(problem))
    } else {
        let mapper_uuid = |name: &str| survey.installer.mapper_uuids.get(name).cloned();
        let run_vgs = || Ok(predict_vgs_output(survey, &disks));
        preconditions::check_all(&choice.disks, &inventory, NO_BUILD_ID, mapper_uuid, run_vgs).map(
            |volume_groups| ChosenDisks {
                disks: choice.disks,
                contents: choice.contents,
                volume_groups,
            },
        )
    };
    InstallForecast {
        table: choice.table,
        system_disk,
    }
}

/// The server's disks as the installer will find them. Nothing is mounted or used as swap then, and
/// only md arrays and LVM volumes come up by themselves; an encrypted disk, for one, needs a
/// person. If the surveyed system had no udev, that does not count against its disks: the installer
/// has one.
pub fn disks_at_boot(survey: &Survey) -> Vec<Disk> {
    let mapper_uuid = |name: &str| survey.installer.mapper_uuids.get(name).cloned();
    let mut disks = survey.report.disks.clone();
    let has_udev = disks.iter().any(|disk| disk.udev_error.is_none());

    for disk in &mut disks {
        disk.system = false;
        disk.swap = false;
        disk.mounts.clear();
        disk.holders
            .retain(|name| preconditions::can_be_stopped(name, mapper_uuid));
        if disk.holders.is_empty() {
            disk.sibling_disks.clear();
        }
        if !has_udev {
            disk.udev_error = None;
        }
    }
    disks
}

/// What `vgs` would print in the installer. The surveyed system may have listed groups on devices
/// that the installer lacks, or its LVM configuration may have hidden some.
fn predict_vgs_output(survey: &Survey, disks: &[Disk]) -> String {
    let paths = disks.iter().flat_map(Disk::device_paths);
    let paths: BTreeSet<_> = paths.filter_map(|path| path.to_str()).collect();

    let mut lines = BTreeSet::new();
    for line in survey.installer.physical_volumes.iter().flatten() {
        if let Some((_, device)) = line.split_once(',')
            && (paths.contains(device) || device.starts_with("/dev/md"))
        {
            lines.insert(line.clone());
        }
    }
    for disk in disks {
        for group in preconditions::volume_groups_on(disk) {
            lines.insert(format!("{group},{}", disk.path.display()));
        }
    }
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::ServerFacts;
    use crate::facts::disks::testing::{disk, member, partition, signature};
    use crate::facts::disks::{DiskSignatures, Partition};
    use crate::facts::report::FactsReport;
    use crate::facts::signatures::{PartitionTable, Signature, SignatureKind};
    use crate::install::survey::InstallerFacts;

    fn rules() -> DiskRules {
        let site = cias_site::testing::example_site();
        DiskRules::new(cias_platform::Platform::Pve3, false, &site)
    }

    fn survey(disks: Vec<Disk>, groups: &[&str], mapped: &[(&str, &str)]) -> Survey {
        let owned = |(name, uuid): &(&str, &str)| ((*name).to_owned(), (*uuid).to_owned());
        Survey {
            report: FactsReport {
                facts: ServerFacts::default(),
                disks,
                below_minimum: Vec::new(),
            },
            installer: InstallerFacts {
                physical_volumes: Some(groups.iter().map(|line| (*line).to_owned()).collect()),
                mapper_uuids: mapped.iter().map(owned).collect(),
                ..InstallerFacts::default()
            },
        }
    }

    /// The disk of a running Proxmox VE, with the signature `found` in its second partition.
    fn in_use(found: Signature, holders: &[&str]) -> Disk {
        let table = Signature {
            table: Some(PartitionTable {
                partitions: 2,
                is_bootable: true,
            }),
            ..signature(SignatureKind::DosTable)
        };
        let boot = Partition {
            start: 1 << 20,
            size: 511 << 20,
            ..partition("sda1", Vec::new())
        };
        let rest = Partition {
            start: 512 << 20,
            size: 9 << 30,
            ..partition("sda2", vec![found])
        };
        Disk {
            system: true,
            swap: true,
            mounts: vec!["/".into(), "/boot".into()],
            holders: holders.iter().map(|name| (*name).to_owned()).collect(),
            contents: DiskSignatures::Read(vec![table]),
            partitions: vec![boot, rest],
            ..disk("sda", 10)
        }
    }

    #[test]
    fn a_running_system_is_forecast_as_the_installer_will_find_it() {
        let lvm = || member(SignatureKind::LvmPv, "pve", "id");
        let volume = [("dm-0", "LVM-abc")];
        let crypt = [("dm-0", "CRYPT-LUKS1-abc"), ("dm-1", "LVM-abc")];
        for (what, disk, groups, mapped, stopped) in [
            (
                "on LVM",
                in_use(lvm(), &["dm-0"]),
                &["pve,/dev/sda2"][..],
                &volume[..],
                &["pve"][..],
            ),
            (
                "LVM's configuration hides it",
                in_use(lvm(), &["dm-0"]),
                &[],
                &volume,
                &["pve"],
            ),
            (
                "on LVM in an encrypted partition, which nobody opens for the installer",
                in_use(signature(SignatureKind::Luks), &["dm-0", "dm-1"]),
                &["pve,/dev/mapper/sda2_crypt"],
                &crypt,
                &[],
            ),
        ] {
            let named = DiskFilter {
                serial: Some("S".into()),
                ..DiskFilter::default()
            };
            let disk = Disk {
                serial: Some("S".into()),
                ..disk
            };
            let forecast =
                forecast_install(&survey(vec![disk], groups, mapped), &named, rules(), false);
            let chosen = forecast
                .system_disk
                .unwrap_or_else(|error| panic!("{what}: {error:#}"));
            assert_eq!(chosen.volume_groups, stopped, "{what}");
        }
    }

    #[test]
    fn a_disk_of_which_udev_says_nothing_is_in_doubt_only_if_udev_says_something_of_others() {
        let silent = |name: &str| Disk {
            udev_error: Some("no answer".into()),
            ..disk(name, 10)
        };
        let largest = DiskFilter {
            pick: Some("largest".into()),
            ..DiskFilter::default()
        };
        for (disks, is_chosen) in [
            (vec![silent("sda"), silent("sdb")], true),
            (vec![silent("sda"), disk("sdb", 10)], false),
        ] {
            let forecast = forecast_install(&survey(disks, &[], &[]), &largest, rules(), false);
            assert_eq!(forecast.system_disk.is_ok(), is_chosen, "{forecast:?}");
        }
    }

    #[test]
    fn an_array_over_two_disks_stops_the_installer_whether_it_is_mounted_or_not() {
        let part = |name: &str| Disk {
            contents: DiskSignatures::Read(vec![member(SignatureKind::MdRaid, "host:0", "id")]),
            mounts: vec!["/srv".into()],
            holders: vec!["md0".into()],
            sibling_disks: vec!["other".into()],
            serial: Some(name.into()),
            ..disk(name, 10)
        };
        let named = DiskFilter {
            serial: Some("sda".into()),
            ..DiskFilter::default()
        };
        let mut disks = vec![part("sda"), part("sdb")];
        for wanted in [
            "/dev/sda is in use by md0, which lies on other",
            "which has another member on /dev/sdb",
        ] {
            let refusal =
                forecast_install(&survey(disks.clone(), &[], &[]), &named, rules(), false)
                    .system_disk
                    .unwrap_err();
            assert_eq!(ErrorClass::of(&refusal), ErrorClass::Refused);
            assert!(refusal.to_string().contains(wanted), "{refusal}");
            for disk in &mut disks {
                disk.holders.clear();
            }
        }
    }
}

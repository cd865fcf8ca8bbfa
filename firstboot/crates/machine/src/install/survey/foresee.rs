//! What the installer would decide about a machine's disks, from what `cias facts --json` told there. Pure: it
//! hands the facts to the functions by which the installer itself decides.

use std::collections::BTreeSet;

use anyhow::Result;

use super::Survey;
use crate::facts::disks::Disk;
use cias_host::outcome::Class;
use crate::install::preinstall::choose::{self, Seen};
use crate::install::preinstall::content::Content;
use crate::install::preinstall::guards;
use crate::install::preinstall::look::Look;
use cias_site::DiskFilter;

/// No build has this name: the one that will boot may not exist yet.
const NO_BUILD: &str = "";

/// What the installer would decide.
#[derive(Debug)]
pub struct Foreseen {
    /// One line for each disk: chosen, or why not.
    pub table: Vec<String>,
    /// The system disk, or why there is none.
    pub system: Result<Chosen>,
}

/// The disk that would be cleared.
#[derive(Debug)]
pub struct Chosen {
    /// The disk.
    pub disk: Disk,
    /// What would be lost.
    pub content: Content,
    /// Volume groups on it, which are stopped first.
    pub groups: Vec<String>,
}

/// Decides as the installer would after a boot from the medium. `reinstall` means that a person allows a
/// finished installation to be overwritten.
pub fn foresee(survey: &Survey, filter: &DiskFilter, reinstall: bool) -> Foreseen {
    let disks = at_boot(survey);
    let looked_at = disks.iter().filter(|disk| !disk.boot_medium);
    let looks: Vec<(Disk, Look)> = looked_at
        .map(|disk| {
            (
                disk.clone(),
                survey
                    .installer
                    .looks
                    .get(&disk.name)
                    .cloned()
                    .unwrap_or_default(),
            )
        })
        .collect();
    let seen = Seen {
        disks: &disks,
        looks: &looks,
        late: &survey.installer.late,
        reinstall,
    };
    let choice = choose::choose(&seen, filter);
    let system = choice
        .disk
        .ok_or_else(|| Class::Refused.error(choice.problem))
        .and_then(|disk| {
            let mapped = |name: &str| survey.installer.mapped.get(name).cloned();
            let groups = || Ok(groups(survey, &disks));
            let groups = guards::guard_all(disk, &seen, NO_BUILD, mapped, groups)?;
            Ok(Chosen {
                disk: disk.clone(),
                content: choice.content,
                groups,
            })
        });
    Foreseen {
        table: choice.table,
        system,
    }
}

/// The machine's disks as the installer finds them: nothing is mounted or used as swap, and only arrays and
/// LVM's volumes are there by themselves. An encrypted disk, for one, is opened by a person. A machine without
/// udev tells nothing against its disks, since the installer has one.
pub fn at_boot(survey: &Survey) -> Vec<Disk> {
    let mapped = |name: &str| survey.installer.mapped.get(name).cloned();
    let has_udev = survey
        .report
        .disks
        .iter()
        .any(|disk| disk.unasked.is_none());
    let free = |disk: &Disk| {
        let mut holders = disk.holders.clone();
        holders.retain(|name| guards::can_be_stopped(name, mapped));
        let together = if holders.is_empty() {
            Vec::new()
        } else {
            disk.together.clone()
        };
        let unasked = disk.unasked.clone().filter(|_| has_udev);
        Disk {
            system: false,
            swap: false,
            mounts: Vec::new(),
            holders,
            together,
            unasked,
            ..disk.clone()
        }
    };
    survey.report.disks.iter().map(free).collect()
}

/// What `vgs` would print in the installer. On the machine it may also have listed groups on devices that the
/// installer does not have, or have left out some by its configuration.
fn groups(survey: &Survey, disks: &[Disk]) -> String {
    let paths = disks.iter().flat_map(|disk| {
        std::iter::once(&disk.path).chain(disk.partitions.iter().map(|part| &part.path))
    });
    let paths: BTreeSet<_> = paths.filter_map(|path| path.to_str()).collect();
    let is_there = |line: &&String| {
        line.split_once(',')
            .is_some_and(|(_, device)| paths.contains(device) || device.starts_with("/dev/md"))
    };
    let told = survey
        .installer
        .groups
        .iter()
        .flatten()
        .filter(is_there)
        .cloned();
    let signed = disks.iter().flat_map(|disk| {
        guards::grouped(disk).map(|group| format!("{group},{}", disk.path.display()))
    });
    let lines: BTreeSet<String> = told.chain(signed).collect();
    lines.into_iter().collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::Facts;
    use crate::facts::disks::testing::{disk, member, partition, signature};
    use crate::facts::disks::{Contents, Partition};
    use crate::facts::report::Report;
    use crate::facts::signatures::{Kind, Signature, Table};
    use crate::install::survey::Deeper;

    fn survey(disks: Vec<Disk>, groups: &[&str], mapped: &[(&str, &str)]) -> Survey {
        let owned = |(name, uuid): &(&str, &str)| ((*name).to_owned(), (*uuid).to_owned());
        Survey {
            report: Report {
                facts: Facts::default(),
                disks,
                below_minimum: Vec::new(),
            },
            installer: Deeper {
                groups: Some(groups.iter().map(|line| (*line).to_owned()).collect()),
                mapped: mapped.iter().map(owned).collect(),
                ..Deeper::default()
            },
        }
    }

    /// A disk from which a machine starts, with that in its second partition and the vendor's system in use.
    fn in_use(found: Signature, holders: &[&str]) -> Disk {
        let table = Signature {
            table: Some(Table {
                partitions: 2,
                boots: true,
            }),
            ..signature(Kind::DosTable)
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
            contents: Contents::Read(vec![table]),
            partitions: vec![boot, rest],
            ..disk("sda", 10)
        }
    }

    #[test]
    fn a_running_system_is_foreseen_as_the_installer_will_find_it() {
        let lvm = || member(Kind::LvmPv, "pve", "id");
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
                in_use(signature(Kind::Luks), &["dm-0", "dm-1"]),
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
            let foreseen = foresee(&survey(vec![disk], groups, mapped), &named, false);
            let chosen = foreseen
                .system
                .unwrap_or_else(|error| panic!("{what}: {error:#}"));
            assert_eq!(chosen.groups, stopped, "{what}");
        }
    }

    #[test]
    fn a_disk_of_which_udev_says_nothing_is_in_doubt_only_if_udev_says_something_of_others() {
        let silent = |name: &str| Disk {
            unasked: Some("no answer".into()),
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
            let foreseen = foresee(&survey(disks, &[], &[]), &largest, false);
            assert_eq!(foreseen.system.is_ok(), is_chosen, "{foreseen:?}");
        }
    }

    #[test]
    fn an_array_over_two_disks_stops_the_installer_whether_it_is_mounted_or_not() {
        let part = |name: &str| Disk {
            contents: Contents::Read(vec![member(Kind::MdRaid, "host:0", "id")]),
            mounts: vec!["/srv".into()],
            holders: vec!["md0".into()],
            together: vec!["other".into()],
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
            let refusal = foresee(&survey(disks.clone(), &[], &[]), &named, false)
                .system
                .unwrap_err();
            assert_eq!(Class::of(&refusal), Class::Refused);
            assert!(refusal.to_string().contains(wanted), "{refusal}");
            for disk in &mut disks {
                disk.holders.clear();
            }
        }
    }
}

//! Predicts what the installer would decide about a server's disks, from the output of
//! `cias facts --json`. It calls the very functions by which the installer decides.

use std::collections::BTreeSet;

use anyhow::Result;

use super::Survey;
use crate::facts::disks::Disk;
use crate::install::preinstall::choose::{self, Seen};
use crate::install::preinstall::content::Content;
use crate::install::preinstall::guards;
use crate::install::preinstall::look::Look;
use cias_host::outcome::Class;
use cias_site::DiskFilter;

/// An id that no build has. The build that will be booted may not exist yet.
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
    pub disk: Disk,
    /// What would be lost.
    pub content: Content,
    /// The volume groups on the disk, which would be stopped first.
    pub groups: Vec<String>,
}

/// Decides as the installer would after a boot from the install media. `reinstall` means that a person
/// allows a finished installation to be overwritten.
pub fn foresee(survey: &Survey, filter: &DiskFilter, reinstall: bool) -> Foreseen {
    let disks = at_boot(survey);
    let mut looks: Vec<(Disk, Look)> = Vec::new();
    for disk in disks.iter().filter(|disk| !disk.boot_medium) {
        let inspection = survey.installer.looks.get(&disk.name).cloned();
        looks.push((disk.clone(), inspection.unwrap_or_default()));
    }

    let seen = Seen {
        disks: &disks,
        looks: &looks,
        late: &survey.installer.late,
        reinstall,
    };
    let choice = choose::choose(&seen, filter);

    let system = match choice.disk {
        None => Err(Class::Refused.error(choice.problem)),
        Some(disk) => {
            let mapper_uuid = |name: &str| survey.installer.mapped.get(name).cloned();
            let run_vgs = || Ok(groups(survey, &disks));
            guards::guard_all(disk, &seen, NO_BUILD, mapper_uuid, run_vgs).map(|groups| Chosen {
                disk: disk.clone(),
                content: choice.content,
                groups,
            })
        }
    };
    Foreseen {
        table: choice.table,
        system,
    }
}

/// The server's disks as the installer will find them. Nothing is mounted or used as swap then, and
/// only md arrays and LVM volumes come up by themselves; an encrypted disk, for one, needs a person.
/// If the surveyed system had no udev, that does not count against its disks: the installer has one.
pub fn at_boot(survey: &Survey) -> Vec<Disk> {
    let mapper_uuid = |name: &str| survey.installer.mapped.get(name).cloned();
    let has_udev = survey
        .report
        .disks
        .iter()
        .any(|disk| disk.unasked.is_none());

    let as_at_boot = |disk: &Disk| {
        let mut holders = disk.holders.clone();
        holders.retain(|name| guards::can_be_stopped(name, mapper_uuid));
        let together = if holders.is_empty() {
            Vec::new()
        } else {
            disk.together.clone()
        };
        let unasked = if has_udev { disk.unasked.clone() } else { None };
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
    survey.report.disks.iter().map(as_at_boot).collect()
}

/// What `vgs` would print in the installer. The surveyed system may have listed groups on devices that
/// the installer lacks, or its LVM configuration may have hidden some.
fn groups(survey: &Survey, disks: &[Disk]) -> String {
    let paths = disks.iter().flat_map(|disk| {
        std::iter::once(&disk.path).chain(disk.partitions.iter().map(|part| &part.path))
    });
    let paths: BTreeSet<_> = paths.filter_map(|path| path.to_str()).collect();
    let exists_in_installer = |line: &&String| {
        line.split_once(',')
            .is_some_and(|(_, device)| paths.contains(device) || device.starts_with("/dev/md"))
    };

    let from_vgs = survey
        .installer
        .groups
        .iter()
        .flatten()
        .filter(exists_in_installer)
        .cloned();
    let from_signatures = disks.iter().flat_map(|disk| {
        guards::grouped(disk).map(|group| format!("{group},{}", disk.path.display()))
    });

    let lines: BTreeSet<String> = from_vgs.chain(from_signatures).collect();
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

    /// The disk of a running Proxmox VE, with the signature `found` in its second partition.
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

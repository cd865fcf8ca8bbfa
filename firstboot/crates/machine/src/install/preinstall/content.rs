//! What a disk holds, as far as that decides whether the installer may take it: nothing, an operating system,
//! or data. Pure, and in doubt it is data.

use super::look::Look;
use crate::facts::disks::{Contents, Disk, Partition, human};
use crate::facts::signatures::{Kind, Signature};

const MIB: u64 = 1 << 20;

/// The kernel shows an extended partition with two sectors at most (here in bytes). The table in it lists
/// partitions of this disk, not of a guest's.
const EXTENDED: u64 = 1024;

/// How many things on one disk are named; the rest is counted.
const SHOWN: usize = 3;

/// What a disk holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// No data: blank, or partitions with nothing or swap space in them.
    Nothing,
    /// An operating system, beside which there may be data.
    System(String),
    /// Data, and no operating system that is known here.
    Data(String),
}

impl Content {
    /// Judges a disk by its signatures and by what was found in its file systems.
    ///
    /// Files of an operating system do not make a system disk, since a backup has them, too: it must also be
    /// bootable.
    pub fn of(disk: &Disk, look: &Look) -> Self {
        let boots = boots(disk);
        let proxmox = || {
            disk.signatures().any(|found| {
                found
                    .group
                    .as_ref()
                    .is_some_and(|group| group.name == "pve")
            })
        };
        let data = data(disk);
        if !look.installed.is_empty() {
            Self::System("Proxmox VE".to_owned())
        } else if let Some(system) = look.system.as_ref().filter(|_| boots) {
            Self::System(system.clone())
        } else if boots && proxmox() {
            Self::System("Proxmox VE".to_owned())
        } else if boots && is_esxi(disk) {
            // Whoever reads the countdown must know that there may be guests on the disk.
            let has_store = disk.signatures().any(|found| found.kind == Kind::Vmfs);
            Self::System(
                if has_store {
                    "ESXi and a VMFS datastore"
                } else {
                    "ESXi"
                }
                .to_owned(),
            )
        } else if is_unfinished(disk) {
            Self::System("an unfinished installation of Proxmox VE".to_owned())
        } else if data.is_empty() {
            Self::Nothing
        } else {
            Self::Data(data.join(", "))
        }
    }

    /// In words; `None` for a disk without data.
    pub fn describe(&self) -> Option<&str> {
        match self {
            Self::Nothing => None,
            Self::System(what) | Self::Data(what) => Some(what),
        }
    }
}

/// Would a machine start from the disk?
pub fn boots(disk: &Disk) -> bool {
    disk.contents
        .signatures()
        .iter()
        .any(|found| found.table.is_some_and(|table| table.boots))
}

/// Each thing that may be somebody's data, with its size.
fn data(disk: &Disk) -> Vec<String> {
    // A partition that is the disk of a guest or of another server shows nothing but that disk's partition
    // table.
    let of_guest = |part: &Partition| {
        let inside = part.size > EXTENDED && lists_partitions(&part.contents);
        inside.then(|| format!("a partitioned disk in {}, {}", part.name, sold(part.size)))
    };
    let parts = disk
        .partitions
        .iter()
        .flat_map(|part| things(&part.contents, part.size).chain(of_guest(part)));
    let mut found: Vec<String> = things(&disk.contents, disk.size).chain(parts).collect();
    if lists_partitions(&disk.contents) && disk.partitions.is_empty() {
        found.push("partitions that the kernel does not show".to_owned());
    }
    if found.len() > SHOWN {
        let more = found.len() - SHOWN;
        found.truncate(SHOWN);
        found.push(format!("{more} more"));
    }
    found
}

fn lists_partitions(contents: &Contents) -> bool {
    contents
        .signatures()
        .iter()
        .filter_map(|found| found.table)
        .any(|table| table.partitions > 0)
}

/// Describes each signature. Partition tables are left out: the partitions that they list count.
fn things(contents: &Contents, size: u64) -> impl Iterator<Item = String> {
    let nothing = |kind| matches!(kind, Kind::Swap | Kind::Gpt | Kind::DosTable);
    let worth = contents
        .signatures()
        .iter()
        .filter(move |found| !nothing(found.kind));
    worth.map(move |found: &Signature| format!("{found}, {}", sold(size)))
}

/// As disks are sold: `500.1 GB`, and from a thousand on `1.49 TB`.
fn sold(bytes: u64) -> String {
    const TB: u64 = 1_000_000_000_000;
    if bytes < TB {
        human(bytes)
    } else {
        format!("{}.{:02} TB", bytes / TB, bytes / (TB / 100) % 100)
    }
}

/// `ESXi` 5 and 6 start from one of two banks, which lie at the same places on every disk. A datastore alone
/// has neither.
fn is_esxi(disk: &Disk) -> bool {
    let is_bank = |sector: u64| {
        let vfat = |part: &Partition| {
            part.contents
                .signatures()
                .iter()
                .any(|found| found.kind == Kind::Vfat)
        };
        disk.partitions
            .iter()
            .any(|part| part.start == sector * 512 && vfat(part))
    };
    is_bank(8224) && is_bank(520_224)
}

/// Was the power cut while the vendor's installer worked on the disk? It makes a boot partition from the
/// first MiB up to 512 MiB, marks it, and gives the rest to LVM (docs/facts.md 3). Until it has formatted
/// them, they show what was there before, which the clearing of the disk had already given up. A partition of
/// 512 MiB that a person made ends one MiB later.
fn is_unfinished(disk: &Disk) -> bool {
    let place = |part: &Partition| (part.start, part.start + part.size);
    let holds_only = |part: &Partition, kinds: &[Kind]| {
        let own = |found: &Signature| found.group.as_ref().is_none_or(|group| group.name == "pve");
        part.contents
            .signatures()
            .iter()
            .all(|found| kinds.contains(&found.kind) && own(found))
    };
    let (start, parts) = match disk.partitions.as_slice() {
        // With a GPT the boot loader has a partition of one MiB before the others.
        [loader, rest @ ..] if place(loader) == (MIB, 2 * MIB) => (2 * MIB, rest),
        parts => (MIB, parts),
    };
    let (boot, rest) = match parts {
        [boot] => (boot, None),
        [boot, rest] => (boot, Some(rest)),
        _ => return false,
    };
    boots(disk)
        && place(boot) == (start, 512 * MIB)
        && holds_only(boot, &[Kind::Unknown, Kind::Ext2, Kind::Ext3, Kind::Ext4])
        && rest.is_none_or(|rest| {
            rest.start == 512 * MIB && holds_only(rest, &[Kind::Unknown, Kind::LvmPv])
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::disks::testing::{disk, member, partition, signature};
    use crate::facts::signatures::Table;

    fn table(partitions: usize, boots: bool) -> Signature {
        Signature {
            table: Some(Table { partitions, boots }),
            ..signature(Kind::DosTable)
        }
    }

    fn gpt(partitions: usize, boots: bool) -> Signature {
        Signature {
            kind: Kind::Gpt,
            ..table(partitions, boots)
        }
    }

    fn part(start: u64, size: u64, found: Vec<Signature>) -> Partition {
        Partition {
            start: start * MIB,
            size: size * MIB,
            ..partition("sda1", found)
        }
    }

    #[test]
    fn esxi_is_known_by_its_two_boot_banks() {
        let at = |sector: u64, kind| Partition {
            start: sector * 512,
            ..partition("x", vec![signature(kind)])
        };
        let banks = || vec![at(8224, Kind::Vfat), at(520_224, Kind::Vfat)];
        let store = || at(15_472_640, Kind::Vmfs);
        for (what, boots, partitions, known) in [
            (
                "with its datastore",
                true,
                [banks(), vec![store()]].concat(),
                Some("ESXi and a VMFS datastore"),
            ),
            ("alone", true, banks(), Some("ESXi")),
            ("a datastore", true, vec![store()], None),
            ("nothing starts from it", false, banks(), None),
            ("one bank", true, banks()[..1].to_vec(), None),
            (
                "other partitions there",
                true,
                vec![at(8224, Kind::Vfat), at(520_224, Kind::Ext3)],
                None,
            ),
        ] {
            let disk = Disk {
                contents: Contents::Read(vec![gpt(3, boots)]),
                partitions,
                ..disk("sda", 10)
            };
            let found = Content::of(&disk, &Look::default());
            let system = if let Content::System(name) = &found {
                Some(name.as_str())
            } else {
                None
            };
            assert_eq!(system, known, "{what}: {found:?}");
        }
    }

    /// The vendor's installer makes the boot partition and marks it as bootable in one step.
    #[test]
    fn only_what_the_vendors_installer_makes_is_an_unfinished_installation() {
        let unknown = || vec![signature(Kind::Unknown)];
        let boot = |found| part(1, 511, found);
        let rest = |found| part(512, 9000, found);
        for (what, contents, partitions, unfinished) in [
            (
                "partitioned a moment ago",
                table(2, true),
                vec![boot(unknown()), rest(unknown())],
                true,
            ),
            (
                "one of two so far",
                table(1, true),
                vec![boot(unknown())],
                true,
            ),
            (
                "a volume without its group",
                table(2, true),
                vec![boot(vec![]), rest(vec![signature(Kind::LvmPv)])],
                true,
            ),
            (
                "a boot partition",
                table(1, true),
                vec![boot(vec![signature(Kind::Ext3)])],
                true,
            ),
            (
                "with a GPT",
                gpt(3, true),
                vec![
                    part(1, 1, vec![]),
                    part(2, 510, unknown()),
                    rest(vec![signature(Kind::LvmPv)]),
                ],
                true,
            ),
            (
                "no mark",
                table(2, false),
                vec![boot(unknown()), rest(unknown())],
                false,
            ),
            (
                "512 MiB long",
                table(2, true),
                vec![part(1, 512, unknown()), part(513, 9000, unknown())],
                false,
            ),
            (
                "a gap",
                table(2, true),
                vec![boot(unknown()), part(513, 9000, unknown())],
                false,
            ),
            (
                "files",
                table(2, true),
                vec![boot(unknown()), rest(vec![signature(Kind::Ext3)])],
                false,
            ),
            (
                "somebody's group",
                table(2, true),
                vec![boot(vec![]), rest(vec![member(Kind::LvmPv, "data", "a")])],
                false,
            ),
            (
                "a third one",
                table(3, true),
                vec![boot(unknown()), rest(vec![]), part(9512, 9, vec![])],
                false,
            ),
        ] {
            let disk = Disk {
                contents: Contents::Read(vec![contents]),
                partitions,
                ..disk("sda", 10)
            };
            let found = Content::of(&disk, &Look::default());
            let wanted = Content::System("an unfinished installation of Proxmox VE".into());
            assert_eq!(found == wanted, unfinished, "{what}: {found:?}");
        }
    }

    #[test]
    fn a_disk_holds_nothing_or_a_system_or_data() {
        let debian = Look {
            system: Some("Debian 7 on ext3".into()),
            ..Look::default()
        };
        let none = Look::default();
        let ext3 = || signature(Kind::Ext3);
        let ntfs = Partition {
            size: 1_490_000_000_000,
            ..partition("sda1", vec![signature(Kind::Ntfs)])
        };
        for (what, contents, partitions, look, wanted) in [
            ("blank", vec![], vec![], &none, None),
            (
                "a table without partitions",
                vec![table(0, false)],
                vec![],
                &none,
                None,
            ),
            (
                "blank partitions",
                vec![table(1, false)],
                vec![partition("sda1", vec![])],
                &none,
                None,
            ),
            (
                "swap",
                vec![table(1, false)],
                vec![partition("sda1", vec![signature(Kind::Swap)])],
                &none,
                None,
            ),
            (
                "NTFS",
                vec![table(1, false)],
                vec![ntfs.clone()],
                &none,
                Some(Err("NTFS, 1.49 TB")),
            ),
            (
                "a marked partition alone",
                vec![table(1, true)],
                vec![ntfs],
                &none,
                Some(Err("NTFS, 1.49 TB")),
            ),
            (
                "a table of partitions that nobody sees",
                vec![table(1, false)],
                vec![],
                &none,
                Some(Err("partitions that the kernel does not show")),
            ),
            (
                "unknown",
                vec![signature(Kind::Unknown)],
                vec![],
                &none,
                Some(Err("unknown data, 10.7 GB")),
            ),
            (
                "a guest's disk",
                vec![table(1, false)],
                vec![partition(
                    "sda1",
                    vec![table(0, false), gpt(2, false), gpt(2, false)],
                )],
                &none,
                Some(Err("a partitioned disk in sda1, 1.0 GB")),
            ),
            (
                "a guest's disk without partitions",
                vec![table(1, false)],
                vec![partition("sda1", vec![table(0, false)])],
                &none,
                None,
            ),
            (
                "an extended partition",
                vec![table(1, false)],
                vec![Partition {
                    size: 1024,
                    ..partition("sda1", vec![table(1, false)])
                }],
                &none,
                None,
            ),
            (
                "Debian",
                vec![table(1, true)],
                vec![partition("sda1", vec![ext3()])],
                &debian,
                Some(Ok("Debian 7 on ext3")),
            ),
            (
                "a backup of Debian",
                vec![table(1, false)],
                vec![partition("sda1", vec![ext3()])],
                &debian,
                Some(Err("ext3, 1.0 GB")),
            ),
            (
                "Proxmox VE whose boot partition says nothing",
                vec![table(2, true)],
                vec![
                    partition("sda1", vec![]),
                    partition("sda2", vec![member(Kind::LvmPv, "pve", "a")]),
                ],
                &none,
                Some(Ok("Proxmox VE")),
            ),
        ] {
            let disk = Disk {
                contents: Contents::Read(contents),
                partitions,
                ..disk("sda", 10)
            };
            let wanted = match wanted {
                None => Content::Nothing,
                Some(Ok(system)) => Content::System(system.into()),
                Some(Err(data)) => Content::Data(data.into()),
            };
            assert_eq!(Content::of(&disk, look), wanted, "{what}");
        }
        let installed = crate::install::preinstall::marker::Installation {
            build: None,
            site: None,
        };
        let look = Look {
            installed: vec![installed],
            ..Look::default()
        };
        assert_eq!(
            Content::of(&disk("sda", 10), &look),
            Content::System("Proxmox VE".into())
        );
    }
}

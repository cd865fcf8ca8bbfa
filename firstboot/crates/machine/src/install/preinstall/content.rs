//! Classifies what a disk holds, which decides whether the installer may take it: nothing, an
//! operating system, or data. In doubt it is data.

use super::inspect::DiskInspection;
use super::preconditions::is_in_proxmox_group;
use super::truncate_with_count;
use crate::facts::disks::{Disk, DiskSignatures, Partition, format_gigabytes};
use crate::facts::signatures::{Signature, SignatureKind};

const MIB: u64 = 1 << 20;

/// The kernel shows an extended partition with two sectors at most (here in bytes). The table in it
/// lists partitions of this disk, not of a guest's.
const EXTENDED_PARTITION_SIZE: u64 = 1024;

/// How many items on one disk are named; the rest are only counted.
const MAX_ITEMS_SHOWN: usize = 3;

/// What a disk holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskContent {
    /// No data: blank, wiped, or partitions with nothing or swap space in them.
    Nothing,
    /// What an interrupted installer of Proxmox VE has left. It counts as a system.
    UnfinishedInstallation,
    /// An operating system, beside which there may be data.
    System(String),
    /// The system of a host that CIAS has not installed, and the guests that it has or may have.
    /// It is protected like data.
    SystemWithGuests(String),
    /// Data, and no operating system that is known here.
    Data(String),
}

impl DiskContent {
    /// Classifies a disk by its signatures and by what was found in its file systems.
    ///
    /// Files of an operating system do not make a system disk, since a backup has them, too: it
    /// must also be bootable.
    pub fn classify(disk: &Disk, inspection: &DiskInspection) -> Self {
        let is_bootable = is_bootable(disk);
        let data = describe_data(disk);
        let has_datastore = disk.signatures().any(|it| it.kind == SignatureKind::Vmfs);
        let system = |name: &str| {
            if has_datastore {
                Self::SystemWithGuests(format!("{name} and a VMFS datastore"))
            } else if inspection.may_have_guests {
                Self::SystemWithGuests(format!("{name} and the storage of its guests"))
            } else {
                Self::System(name.to_owned())
            }
        };

        if inspection.has_system_volume {
            Self::System(
                "Proxmox VE and A PART OF THE SHARED STORAGE (files survive only if other nodes \
                 keep their copies: reinstall one node at a time)"
                    .to_owned(),
            )
        } else if !inspection.installations.is_empty() {
            // Its marker protects a node, whatever the site says.
            system("Proxmox VE").into_plain_system()
        } else if is_bootable && let Some(name) = &inspection.operating_system {
            system(name)
        } else if is_bootable && has_proxmox_group(disk) {
            system("Proxmox VE")
        } else if is_bootable && disk.signatures().any(Signature::is_of_root_pool) {
            // The datasets of a pool cannot be listed without importing it.
            Self::SystemWithGuests("a system on ZFS, whose pool may have guests".to_owned())
        } else if is_bootable && is_esxi(disk) {
            system("ESXi")
        } else if is_unfinished_installation(disk) || is_unfinished_esp_installation(disk) {
            Self::UnfinishedInstallation
        } else if data.is_empty() {
            Self::Nothing
        } else {
            Self::Data(data.join(", "))
        }
    }

    /// The same content, with guests that need no protection beyond that of their system.
    pub(super) fn into_plain_system(self) -> Self {
        match self {
            Self::SystemWithGuests(what) => Self::System(what),
            other => other,
        }
    }

    /// Whether nobody loses anything if the disk is erased.
    pub(super) fn is_expendable(&self) -> bool {
        matches!(self, Self::Nothing | Self::UnfinishedInstallation)
    }

    /// The content in words, or `None` for a disk without data.
    pub fn describe(&self) -> Option<&str> {
        match self {
            Self::Nothing => None,
            Self::UnfinishedInstallation => Some("an unfinished installation of Proxmox VE"),
            Self::System(what) | Self::SystemWithGuests(what) | Self::Data(what) => Some(what),
        }
    }
}

/// Whether the disk's partition table is bootable.
pub(crate) fn is_bootable(disk: &Disk) -> bool {
    disk.contents
        .signatures()
        .iter()
        .any(|found| found.table.is_some_and(|table| table.is_bootable))
}

pub(super) fn has_proxmox_group(disk: &Disk) -> bool {
    disk.signatures().any(is_in_proxmox_group)
}

/// Describes everything that may be somebody's data, with its size.
fn describe_data(disk: &Disk) -> Vec<String> {
    let mut found: Vec<String> = describe_signatures(&disk.contents, disk.size).collect();
    for part in &disk.partitions {
        found.extend(describe_signatures(&part.contents, part.size));
        // A partition that serves as a guest's or another server's disk shows only a partition
        // table.
        if part.size > EXTENDED_PARTITION_SIZE && lists_partitions(&part.contents) {
            found.push(format!(
                "a partitioned disk in {}, {}",
                part.name,
                format_disk_size(part.size)
            ));
        }
    }
    if lists_partitions(&disk.contents) && disk.partitions.is_empty() {
        found.push("partitions that the kernel does not show".to_owned());
    }

    truncate_with_count(&mut found, MAX_ITEMS_SHOWN);
    found
}

fn lists_partitions(contents: &DiskSignatures) -> bool {
    contents
        .signatures()
        .iter()
        .filter_map(|found| found.table)
        .any(|table| table.partitions > 0)
}

/// Describes each signature except swap and partition tables, whose partitions count instead.
fn describe_signatures(contents: &DiskSignatures, size: u64) -> impl Iterator<Item = String> {
    use SignatureKind::{DosTable, Gpt, Swap, WipedGpt};

    let has_data = |found: &&Signature| !matches!(found.kind, Swap | Gpt | DosTable | WipedGpt);
    let with_data = contents.signatures().iter().filter(has_data);
    with_data.map(move |found| format!("{found}, {}", format_disk_size(size)))
}

/// A size in decimal units, as disks are sold: `500.1 GB`, `1.49 TB`.
fn format_disk_size(bytes: u64) -> String {
    const TB: u64 = 1_000_000_000_000;
    if bytes < TB {
        format_gigabytes(bytes)
    } else {
        format!("{}.{:02} TB", bytes / TB, bytes / (TB / 100) % 100)
    }
}

/// `ESXi` 5 and 6 boot from one of two banks, which start at the same sectors on every disk. A
/// plain datastore has neither.
fn is_esxi(disk: &Disk) -> bool {
    let is_bank = |sector: u64| {
        let mut parts = disk.partitions.iter();
        parts.any(|part| part.start == sector * 512 && part.contents.has(SignatureKind::Vfat))
    };
    is_bank(8224) && is_bank(520_224)
}

/// Whether the power was cut while Proxmox's installer worked on the disk.
///
/// That installer makes a bootable partition from 1 MiB up to 512 MiB, and gives the rest to LVM
/// (docs/dev/facts.md 3). Until it formats them they show old data, which clearing the disk had
/// already given up. A partition of 512 MiB that a person made ends one MiB later.
fn is_unfinished_installation(disk: &Disk) -> bool {
    use SignatureKind::{Ext2, Ext3, Ext4, LvmPv, Unknown};

    let extent = |part: &Partition| (part.start, part.start + part.size);

    let (start, parts) = match disk.partitions.as_slice() {
        // With a GPT the boot loader has a partition of one MiB before the others.
        [loader, rest @ ..] if extent(loader) == (MIB, 2 * MIB) => (2 * MIB, rest),
        parts => (MIB, parts),
    };
    let (boot, rest) = match parts {
        [boot] => (boot, None),
        [boot, rest] => (boot, Some(rest)),
        _ => return false,
    };

    is_bootable(disk)
        && extent(boot) == (start, 512 * MIB)
        && holds_only(boot, &[Unknown, Ext2, Ext3, Ext4])
        && rest.is_none_or(|rest| rest.start == 512 * MIB && holds_only(rest, &[Unknown, LvmPv]))
}

/// As [`is_unfinished_installation`], for the installer of Proxmox VE 9.
///
/// It makes an ESP as the partition 2, from 1 MiB on, and gives the rest to LVM as the partition 3.
/// The partition 1, for GRUB, lies before both or is missing (docs/dev/facts-pve-9.md 3.4). Other
/// systems begin with the partition 1 at 1 MiB.
fn is_unfinished_esp_installation(disk: &Disk) -> bool {
    let (esp, rest) = match disk.partitions.as_slice() {
        [loader, esp, rest] if loader.start + loader.size <= MIB => (esp, rest),
        [esp, rest] => (esp, rest),
        _ => return false,
    };

    is_bootable(disk)
        && (esp.number(), rest.number()) == (Some(2), Some(3))
        && esp.start == MIB
        && [512 * MIB, 1024 * MIB].contains(&esp.size)
        && rest.start == esp.start + esp.size
        && holds_only(esp, &[SignatureKind::Unknown, SignatureKind::Vfat])
        && holds_only(rest, &[SignatureKind::Unknown, SignatureKind::LvmPv])
}

/// Whether all on the partition is of these `kinds`, and of no volume group but Proxmox's.
fn holds_only(part: &Partition, kinds: &[SignatureKind]) -> bool {
    let is_proxmoxs = |found: &Signature| found.group.is_none() || is_in_proxmox_group(found);
    part.contents
        .signatures()
        .iter()
        .all(|found| kinds.contains(&found.kind) && is_proxmoxs(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::disks::testing::{disk, member, partition, signature};
    use crate::facts::signatures::PartitionTable;

    fn table(partitions: usize, is_bootable: bool) -> Signature {
        Signature {
            table: Some(PartitionTable {
                partitions,
                is_bootable,
            }),
            ..signature(SignatureKind::DosTable)
        }
    }

    fn gpt(partitions: usize, is_bootable: bool) -> Signature {
        Signature {
            kind: SignatureKind::Gpt,
            ..table(partitions, is_bootable)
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
    fn only_a_bootable_root_pool_is_a_system_on_zfs() {
        for (pool, is_bootable, is_system) in [
            ("rpool", true, true),
            ("rpool", false, false),
            ("tank", true, false),
        ] {
            let label = Signature {
                label: Some(pool.into()),
                ..signature(SignatureKind::Zfs)
            };
            let disk = Disk {
                contents: DiskSignatures::Read(vec![gpt(1, is_bootable)]),
                partitions: vec![partition("sda3", vec![label])],
                ..disk("sda", 10)
            };
            let found = DiskContent::classify(&disk, &DiskInspection::default());
            assert_eq!(
                matches!(found, DiskContent::SystemWithGuests(_)),
                is_system,
                "{found:?}"
            );
        }
    }

    #[test]
    fn esxi_is_known_by_its_two_boot_banks() {
        let at = |sector: u64, kind| Partition {
            start: sector * 512,
            ..partition("x", vec![signature(kind)])
        };
        let banks = || {
            vec![
                at(8224, SignatureKind::Vfat),
                at(520_224, SignatureKind::Vfat),
            ]
        };
        let store = || at(15_472_640, SignatureKind::Vmfs);
        for (what, is_bootable, partitions, known) in [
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
                vec![
                    at(8224, SignatureKind::Vfat),
                    at(520_224, SignatureKind::Ext3),
                ],
                None,
            ),
        ] {
            let disk = Disk {
                contents: DiskSignatures::Read(vec![gpt(3, is_bootable)]),
                partitions,
                ..disk("sda", 10)
            };
            let found = DiskContent::classify(&disk, &DiskInspection::default());
            let has_guests = matches!(found, DiskContent::SystemWithGuests(_));
            assert_eq!(has_guests, what == "with its datastore", "{what}");
            let found = found.into_plain_system();
            let system = if let DiskContent::System(name) = &found {
                Some(name.as_str())
            } else {
                None
            };
            assert_eq!(system, known, "{what}: {found:?}");
        }
    }

    /// Proxmox's installer makes the boot partition and marks it as bootable in one step.
    #[test]
    fn only_the_stock_layout_counts_as_an_unfinished_installation() {
        let unknown = || vec![signature(SignatureKind::Unknown)];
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
                vec![boot(vec![]), rest(vec![signature(SignatureKind::LvmPv)])],
                true,
            ),
            (
                "a boot partition",
                table(1, true),
                vec![boot(vec![signature(SignatureKind::Ext3)])],
                true,
            ),
            (
                "with a GPT",
                gpt(3, true),
                vec![
                    part(1, 1, vec![]),
                    part(2, 510, unknown()),
                    rest(vec![signature(SignatureKind::LvmPv)]),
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
                vec![boot(unknown()), rest(vec![signature(SignatureKind::Ext3)])],
                false,
            ),
            (
                "somebody's group",
                table(2, true),
                vec![
                    boot(vec![]),
                    rest(vec![member(SignatureKind::LvmPv, "data", "a")]),
                ],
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
                contents: DiskSignatures::Read(vec![contents]),
                partitions,
                ..disk("sda", 10)
            };
            let found = DiskContent::classify(&disk, &DiskInspection::default());
            let wanted = DiskContent::UnfinishedInstallation;
            assert_eq!(found == wanted, unfinished, "{what}: {found:?}");
        }
    }

    #[test]
    fn an_unfinished_installation_with_an_esp_is_known_by_the_numbers_of_its_partitions() {
        use SignatureKind::{LvmPv, Unknown, Vfat, Zfs};
        for (numbers, esp_mib, kinds, unfinished) in [
            ([2, 3], 512, [Unknown, Unknown], true),
            ([2, 3], 1024, [Vfat, LvmPv], true),
            ([1, 2], 512, [Vfat, Unknown], false),
            ([2, 3], 600, [Vfat, Unknown], false),
            ([2, 3], 1024, [Vfat, Zfs], false),
        ] {
            let numbered = |at: usize, start, size| Partition {
                name: format!("nvme0n1p{}", numbers[at]),
                ..part(start, size, vec![signature(kinds[at])])
            };
            let disk = Disk {
                contents: DiskSignatures::Read(vec![gpt(2, true)]),
                partitions: vec![numbered(0, 1, esp_mib), numbered(1, 1 + esp_mib, 9000)],
                ..disk("nvme0n1", 10)
            };
            let found = DiskContent::classify(&disk, &DiskInspection::default());
            let is_as_wanted = match found {
                DiskContent::UnfinishedInstallation => unfinished,
                DiskContent::System(_) => false,
                _ => !unfinished,
            };
            assert!(is_as_wanted, "{numbers:?} {kinds:?}: {found:?}");
        }
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    fn a_disk_holds_nothing_or_a_system_or_data() {
        let debian = DiskInspection {
            operating_system: Some("Debian 7 on ext3".into()),
            ..DiskInspection::default()
        };
        let none = DiskInspection::default();
        let ext3 = || signature(SignatureKind::Ext3);
        let ntfs = Partition {
            size: 1_490_000_000_000,
            ..partition("sda1", vec![signature(SignatureKind::Ntfs)])
        };
        for (what, contents, partitions, inspection, wanted) in [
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
                vec![partition("sda1", vec![signature(SignatureKind::Swap)])],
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
                vec![signature(SignatureKind::Unknown)],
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
                    partition("sda2", vec![member(SignatureKind::LvmPv, "pve", "a")]),
                ],
                &none,
                Some(Ok("Proxmox VE")),
            ),
        ] {
            let disk = Disk {
                contents: DiskSignatures::Read(contents),
                partitions,
                ..disk("sda", 10)
            };
            let wanted = match wanted {
                None => DiskContent::Nothing,
                Some(Ok(system)) => DiskContent::System(system.into()),
                Some(Err(data)) => DiskContent::Data(data.into()),
            };
            assert_eq!(DiskContent::classify(&disk, inspection), wanted, "{what}");
        }
        let installed = crate::install::preinstall::marker::Installation {
            build: None,
            site: None,
        };
        let inspection = DiskInspection {
            installations: vec![installed],
            ..DiskInspection::default()
        };
        assert_eq!(
            DiskContent::classify(&disk("sda", 10), &inspection),
            DiskContent::System("Proxmox VE".into())
        );
    }
}

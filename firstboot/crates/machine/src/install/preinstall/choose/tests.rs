//! Which disk is chosen, and what is said about the others.

use cias_platform::Platform;
use cias_site::testing::{example_site, example_with};
use cias_site::values::installer_accepts;

use super::*;
use crate::facts::disks::Partition;
use crate::facts::disks::testing::{disk, member, partition, signature};
use crate::facts::signatures::{PartitionTable, SignatureKind};
use crate::install::preinstall::marker::Installation;

fn picking(pick: &str) -> DiskFilter {
    DiskFilter {
        pick: (!pick.is_empty()).then(|| pick.into()),
        ..DiskFilter::default()
    }
}

fn inventory(disks: &[Disk]) -> DiskInventory<'_> {
    DiskInventory {
        disks,
        inspections: &[],
        late_disks: &[],
        may_reinstall: false,
        rules: DiskRules::new(Platform::Pve3, false, &example_site()),
    }
}

fn chosen_name(disks: &[Disk], filter: &DiskFilter) -> Option<String> {
    choose_system_disk(&inventory(disks), filter)
        .disks
        .first()
        .map(|disk| disk.name.clone())
}

#[test]
fn exactly_one_fit_disk_is_chosen_and_two_need_a_pick() {
    let disks = [disk("sda", 20), disk("sdb", 18), disk("sdc", 30)];
    assert_eq!(
        chosen_name(&disks[..1], &picking("")).as_deref(),
        Some("sda")
    );
    assert_eq!(chosen_name(&disks, &picking("")), None);
    for (pick, name) in [("first", "sda"), ("smallest", "sdb"), ("largest", "sdc")] {
        assert_eq!(
            chosen_name(&disks, &picking(pick)).as_deref(),
            Some(name),
            "{pick}"
        );
    }
    let error = choose_system_disk(&inventory(&disks), &picking(""))
        .ensure_made()
        .unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
    let text = error.to_string();
    assert!(
        text.starts_with("3 disks are fit") && text.contains("  /dev/sdb, 19.3 GB: would do"),
        "{text}"
    );
}

#[test]
fn filters_narrow_and_the_table_says_which_one_did() {
    let mut disks = [disk("sda", 20), disk("sdb", 10)];
    disks[0].serial = Some("A".into());
    disks[0].model = Some("WDC WD10".into());
    let by = |change: &dyn Fn(&mut DiskFilter)| {
        let mut filter = picking("");
        change(&mut filter);
        filter
    };
    for (what, filter, wanted, reason) in [
        (
            "path",
            by(&|f| f.path = Some("/dev/sdb".into())),
            "sdb",
            "install.disk.path wants /dev/sdb",
        ),
        (
            "serial",
            by(&|f| f.serial = Some("A".into())),
            "sda",
            "install.disk.serial wants \"A\"",
        ),
        (
            "model",
            by(&|f| f.model = Some("WDC*".into())),
            "sda",
            "install.disk.model wants \"WDC*\"",
        ),
        (
            "min",
            by(&|f| f.min_gib = Some(15)),
            "sda",
            "install.disk.min_gib wants 15",
        ),
        (
            "max",
            by(&|f| f.max_gib = Some(15)),
            "sdb",
            "install.disk.max_gib wants 15",
        ),
    ] {
        let choice = choose_system_disk(&inventory(&disks), &filter);
        assert_eq!(
            choice.disks.first().map(|disk| disk.name.as_str()),
            Some(wanted),
            "{what}"
        );
        assert!(
            choice.table.iter().any(|line| line.ends_with(reason)),
            "{what}: {:?}",
            choice.table
        );
    }
}

#[test]
fn what_must_never_be_touched_is_not_chosen_even_when_it_is_named() {
    type Change = fn(&mut Disk);
    let cases: [(&str, Change, &str); 12] = [
        (
            "boot medium",
            |d| d.boot_medium = true,
            "it is the boot medium or carries an ISO image",
        ),
        (
            "removable",
            |d| d.removable = true,
            "it is removable or on USB",
        ),
        (
            "mounted",
            |d| d.mounts = vec!["/srv".into()],
            "it is mounted on /srv",
        ),
        (
            "odd mount",
            |d| d.mounts = vec!["/a\nb\u{1b}".into()],
            "it is mounted on /a\\nb\\u{1b}",
        ),
        ("swap", |d| d.swap = true, "its swap is in use"),
        ("read-only", |d| d.read_only = true, "it is read-only"),
        (
            "unreadable",
            |d| d.contents = DiskSignatures::Unreadable("EIO".into()),
            "it cannot be read: EIO",
        ),
        (
            "unreadable partition",
            |d| {
                let contents = DiskSignatures::Unreadable("EIO".into());
                d.partitions = vec![Partition {
                    contents,
                    ..partition("sda1", Vec::new())
                }];
            },
            "/dev/sda1 cannot be read: EIO",
        ),
        (
            "name",
            |d| d.name = "nvme0n1".into(),
            "Proxmox's installer knows no device of that name",
        ),
        (
            "small",
            |d| d.size = 4 * GIB - 512,
            "it is smaller than 4.2 GB",
        ),
        (
            "another way to it",
            |d| d.wwn = Some("W".into()),
            "/dev/sdz has the same serial number or world wide name",
        ),
        (
            "twin",
            |d| d.serial = Some("T".into()),
            "/dev/sdz has the same serial number or world wide name",
        ),
    ];
    for (what, change, reason) in cases {
        let mut disks = [disk("sda", 20), disk("sdz", 20)];
        disks[1].serial = Some("T".into());
        disks[1].wwn = Some("W".into());
        change(&mut disks[0]);
        let named = DiskFilter {
            path: Some("/dev/sda".into()),
            ..picking("first")
        };
        let choice = choose_system_disk(&inventory(&disks), &named);
        assert!(choice.disks.is_empty(), "{what}");
        assert!(
            choice.table[0].ends_with(&format!("refused, {reason}")),
            "{what}: {}",
            choice.table[0]
        );
    }
}

#[test]
fn a_network_disk_must_be_named_by_serial_number_or_wwn() {
    let disks = [Disk {
        networked: true,
        serial: Some("L".into()),
        ..disk("sda", 20)
    }];
    let by_path = DiskFilter {
        path: Some("/dev/sda".into()),
        ..picking("largest")
    };
    let choice = choose_system_disk(&inventory(&disks), &by_path);
    assert!(
        choice.disks.is_empty() && choice.table[0].contains("over iSCSI or Fibre Channel"),
        "{choice:?}"
    );
    let by_serial = DiskFilter {
        serial: Some("L".into()),
        ..picking("")
    };
    assert_eq!(chosen_name(&disks, &by_serial).as_deref(), Some("sda"));
    let disks = disks.map(|disk| Disk {
        wwn: Some("0xab".into()),
        ..disk
    });
    let by_wwn = DiskFilter {
        wwn: Some("0xab".into()),
        ..picking("")
    };
    assert_eq!(chosen_name(&disks, &by_wwn).as_deref(), Some("sda"));
}

#[test]
fn device_names_are_those_that_proxmoxs_installer_accepts() {
    for name in [
        "sda",
        "sdz",
        "hda",
        "vdb",
        "xda",
        "eda",
        "cciss/c0d0",
        "ida/c1d12",
        "rd/c0d0",
        "ataraid/d0",
    ] {
        assert!(installer_accepts(name), "{name}");
    }
    for name in [
        "sdaa", "xvda", "nvme0n1", "mmcblk0", "md0", "cciss/c0", "i2o/hda", "loop0", "sd1",
    ] {
        assert!(!installer_accepts(name), "{name}");
    }
}

#[test]
fn patterns_match_as_a_shell_would() {
    for (pattern, text, fits) in [
        ("WDC*", "WDC WD10", true),
        ("*SSD*", "INTEL SSDSC2", true),
        ("SD?", "SDX", true),
        ("SD?", "SD", false),
        ("", "", true),
        ("*", "", true),
        ("a*b*c", "aXbYc", true),
        ("a*b*c", "aXcYb", false),
    ] {
        assert_eq!(glob_matches(pattern, text), fits, "{pattern} {text}");
    }
}

fn ntfs_disk(name: &str) -> Disk {
    Disk {
        contents: DiskSignatures::Read(vec![signature(SignatureKind::Ntfs)]),
        ..disk(name, 1000)
    }
}

#[test]
fn a_disk_with_data_is_taken_only_by_its_serial_number_or_world_wide_name() {
    let disks = [Disk {
        serial: Some("D".into()),
        wwn: Some("0x5000C5AB".into()),
        ..ntfs_disk("sda")
    }];
    let named = |change: &dyn Fn(&mut DiskFilter)| {
        let mut filter = picking("");
        change(&mut filter);
        filter
    };
    for (what, filter, taken) in [
        ("chance", picking(""), false),
        ("pick", picking("largest"), false),
        ("path", named(&|f| f.path = Some("/dev/sda".into())), false),
        ("size", named(&|f| f.min_gib = Some(500)), false),
        ("model", named(&|f| f.model = Some("*".into())), false),
        ("serial", named(&|f| f.serial = Some("D".into())), true),
        ("wwn", named(&|f| f.wwn = Some("0x5000c5ab".into())), true),
        (
            "wwn of a link",
            named(&|f| f.wwn = Some("wwn-0x5000c5ab".into())),
            true,
        ),
        (
            "another wwn",
            named(&|f| f.wwn = Some("0x5000c5ac".into())),
            false,
        ),
    ] {
        let choice = choose_system_disk(&inventory(&disks), &filter);
        assert_eq!(choice.problem.is_none(), taken, "{what}: {choice:?}");
        if taken {
            assert!(
                choice.table[0].ends_with(": chosen, it holds NTFS, 1.07 TB"),
                "{what}: {:?}",
                choice.table
            );
        }
    }
    let text = choose_system_disk(&inventory(&disks), &picking(""))
        .ensure_made()
        .unwrap_err()
        .to_string();
    assert!(
        text.contains("overwrite its first and last 2 MiB with zeroes. Seen:"),
        "{text}"
    );
    let reason = "refused, it holds data and no operating system (NTFS, 1.07 TB): only install.disk.serial = \"D\" \
                  or install.disk.wwn can name it";
    assert!(text.contains(reason), "{text}");
}

/// A disk with XFS in its partition.
fn partitioned_disk(name: &str, is_bootable: bool) -> Disk {
    let table = Signature {
        table: Some(PartitionTable {
            partitions: 1,
            is_bootable,
        }),
        ..signature(SignatureKind::DosTable)
    };
    let partitions = vec![partition("x1", vec![signature(SignatureKind::Xfs)])];
    Disk {
        contents: DiskSignatures::Read(vec![table]),
        partitions,
        ..disk(name, 10)
    }
}

#[test]
fn an_old_system_is_not_taken_because_the_servers_own_is_not_known() {
    let disks = [partitioned_disk("sda", true), disk("sdb", 20)];
    let debian = DiskInspection {
        operating_system: Some("Debian 7 on ext3".into()),
        ..DiskInspection::default()
    };
    let inspections = [(disks[1].clone(), debian)];
    for pick in ["", "smallest", "largest"] {
        let choice = choose_system_disk(
            &DiskInventory {
                inspections: &inspections,
                ..inventory(&disks)
            },
            &picking(pick),
        );
        let text = choice.ensure_made().expect_err(pick).to_string();
        let start = "/dev/sda (a machine starts from it, and it holds no system that is known here: xfs, 1.0 GB) may be the";
        let end = "or take that disk out or, if nobody needs what is on it, overwrite its first and last 2 MiB with zeroes. Seen";
        assert!(text.starts_with(start) && text.contains(end), "{text}");
    }
}

#[test]
fn no_disk_is_chosen_while_one_of_the_servers_own_is_in_doubt() {
    type Change = fn(&mut Disk);
    let unreadable = |disk: &mut Disk| disk.contents = DiskSignatures::Unreadable("EIO".into());
    let cases: [(&str, Change, bool); 11] = [
        ("nothing", |_| (), false),
        ("unreadable", unreadable, true),
        ("twin", |d| d.wwn = Some("W".into()), true),
        ("read-only", |d| d.read_only = true, true),
        (
            "a system that is not known",
            |d| *d = partitioned_disk("sda", true),
            true,
        ),
        ("data", |d| *d = partitioned_disk("sda", false), false),
        (
            "udev is silent",
            |d| d.udev_error = Some("exit code 2".into()),
            true,
        ),
        (
            "unreadable, on USB",
            |d| {
                d.contents = DiskSignatures::Unreadable("EIO".into());
                d.removable = true;
            },
            false,
        ),
        (
            "unreadable, on a network",
            |d| {
                d.contents = DiskSignatures::Unreadable("EIO".into());
                d.networked = true;
            },
            false,
        ),
        ("mounted", |d| d.mounts = vec!["/srv".into()], false),
        ("too small", |d| d.size = 1 << 30, false),
    ];
    for (what, change, doubt) in cases {
        let own = Disk {
            serial: Some("OWN".into()),
            ..disk("sdb", 20)
        };
        let mut disks = [
            disk("sda", 10),
            own,
            Disk {
                wwn: Some("W".into()),
                ..disk("sdz", 1)
            },
        ];
        change(&mut disks[0]);
        let choice = choose_system_disk(&inventory(&disks), &picking("largest"));
        assert_eq!(choice.disks.is_empty(), doubt, "{what}: {choice:?}");
        if doubt {
            let text = choice.ensure_made().unwrap_err().to_string();
            let start = "/dev/sda (";
            let way =
                "name the system disk by its own serial number (install.disk.serial) or world";
            assert!(
                text.starts_with(start) && text.contains(way),
                "{what}: {text}"
            );
        }
        let by_serial = DiskFilter {
            serial: Some("OWN".into()),
            ..picking("")
        };
        assert_eq!(
            chosen_name(&disks, &by_serial).as_deref(),
            Some("sdb"),
            "{what}"
        );
    }
}

#[test]
fn a_failed_inspection_or_a_late_disk_also_raises_doubt() {
    let disks = [disk("sda", 10), disk("sdb", 20)];
    let inspection = DiskInspection {
        doubt: Some("/dev/sda1 can't be looked into: EIO".into()),
        ..DiskInspection::default()
    };
    let inspections = [(disks[0].clone(), inspection)];
    let late = ["0:0:0:0 (\"LOGICAL VOLUME\")".to_owned()];
    for (with_doubt, wanted) in [
        (
            DiskInventory {
                inspections: &inspections,
                ..inventory(&disks)
            },
            "/dev/sda (it may carry a finished installation: /dev/sda1 can't be",
        ),
        (
            DiskInventory {
                late_disks: &late,
                ..inventory(&disks)
            },
            "the SCSI disk 0:0:0:0 (\"LOGICAL VOLUME\") (it has no block device)",
        ),
    ] {
        let text = choose_system_disk(&with_doubt, &picking("largest"))
            .ensure_made()
            .unwrap_err()
            .to_string();
        assert!(text.starts_with(wanted), "{text}");
    }
    let with_reinstall = DiskInventory {
        inspections: &inspections,
        may_reinstall: true,
        ..inventory(&disks)
    };
    assert!(
        choose_system_disk(&with_reinstall, &picking("largest"))
            .problem
            .is_none(),
        "a person said that it may be overwritten"
    );
    let choice = choose_system_disk(
        &DiskInventory {
            late_disks: &late,
            ..inventory(&disks)
        },
        &picking("largest"),
    );
    assert!(
        choice.table[2].ends_with("refused, it has no block device"),
        "{:?}",
        choice.table
    );
}

#[test]
fn a_disk_that_the_firmware_hides_stops_each_rule_that_names_no_disk() {
    let disks = [Disk {
        serial: Some("S1".into()),
        ..disk("sda", 2000)
    }];
    let hidden = ["behind 0000:00:17.0".to_owned()];
    let choose = |disks, filter: &DiskFilter| {
        let inventory = DiskInventory {
            late_disks: &hidden,
            ..inventory(disks)
        };
        choose_system_disk(&inventory, filter)
    };

    let with_consent = DiskFilter {
        erase_data: true,
        ..picking("smallest")
    };
    for filter in [&with_consent, &picking("first"), &DiskFilter::default()] {
        for present in [&disks[..], &[]] {
            let problem = choose(present, filter).problem.unwrap();
            assert!(problem.starts_with("the NVMe disk behind 0000:00:17.0 (the firmware hides"));
            assert!(problem.ends_with("SATA mode to AHCI"), "{problem}");
        }
    }

    let naming = |serial: &str| DiskFilter {
        serial: Some(serial.into()),
        ..DiskFilter::default()
    };
    assert_eq!(choose(&disks, &naming("S1")).disks, disks);
    let refusal = choose(&disks, &naming("NVME1")).ensure_made().unwrap_err();
    assert!(
        refusal.to_string().contains("SATA mode is RAID"),
        "{refusal}"
    );
}

/// A RAID controller gives its own serial number to SCSI, for every volume.
#[test]
fn a_scsi_serial_number_names_a_disk_only_if_it_is_unique() {
    let volume = |name: &str, serial: &str, scsi: &str| Disk {
        serial: Some(serial.into()),
        scsi_serial: Some(scsi.into()),
        ..disk(name, 20)
    };
    let by = |serial: &str| DiskFilter {
        serial: Some(serial.into()),
        ..picking("")
    };
    let disks = [
        volume("sda", "6005-1", "PBOX"),
        volume("sdb", "6005-2", "PBOX"),
        volume("sdc", "5000", "Z1X"),
    ];
    for (serial, wanted) in [
        ("6005-2", Some("sdb")),
        ("PBOX", None),
        ("Z1X", Some("sdc")),
        ("5000", Some("sdc")),
    ] {
        assert_eq!(
            chosen_name(&disks, &by(serial)).as_deref(),
            wanted,
            "{serial}"
        );
    }
    assert_eq!(
        chosen_name(&disks[1..], &by("PBOX")).as_deref(),
        Some("sdb"),
        "alone"
    );
}

/// If the volume that was meant has failed, the remaining one is the only one with the controller's
/// number.
#[test]
fn the_controllers_serial_number_takes_neither_data_nor_a_disk_beside_one_in_doubt() {
    let volume = |of: Disk| Disk {
        serial: Some("6005-2".into()),
        scsi_serial: Some("PBOX".into()),
        ..of
    };
    let broken = Disk {
        contents: DiskSignatures::Unreadable("EIO".into()),
        ..disk("sdb", 20)
    };
    let data = vec![volume(ntfs_disk("sda"))];
    let blank = vec![volume(disk("sda", 20)), broken];
    let networked = vec![Disk {
        networked: true,
        ..volume(disk("sda", 20))
    }];
    for (what, disks, refusal) in [
        (
            "data",
            data,
            "only install.disk.serial = \"6005-2\" or install.disk.wwn can name it",
        ),
        (
            "doubt",
            blank,
            "name the system disk by its own serial number (install.disk.serial) or",
        ),
        (
            "a network",
            networked,
            "it is reached over iSCSI or Fibre Channel",
        ),
    ] {
        let by = |serial: &str| DiskFilter {
            serial: Some(serial.into()),
            ..picking("")
        };
        let text = choose_system_disk(&inventory(&disks), &by("PBOX"))
            .ensure_made()
            .expect_err(what)
            .to_string();
        assert!(text.contains(refusal), "{what}: {text}");
        assert_eq!(
            chosen_name(&disks, &by("6005-2")).as_deref(),
            Some("sda"),
            "{what}, by its own"
        );
    }
}

/// A disk that is `blank` or `broken`, or holds `files`, `chunks`, `Ceph`, `ZFS`, an
/// `unknown system`, `Ubuntu`, a `Proxmox` without our marker, or `ours`.
fn disk_holding(name: &str, (gib, what): (u64, &str)) -> (Disk, DiskInspection) {
    let mut disk = disk(name, gib);
    let mut inspection = DiskInspection::default();
    let content = match what {
        "blank" => return (disk, inspection),
        "broken" => {
            disk.contents = DiskSignatures::Unreadable("I/O error".into());
            return (disk, inspection);
        }
        "files" | "chunks" => {
            disk.contents = DiskSignatures::Read(vec![Signature {
                label: (what == "chunks").then(|| "cias-disk1".into()),
                ..signature(SignatureKind::Ext3)
            }]);
            return (disk, inspection);
        }
        "Ceph" => {
            disk.contents = DiskSignatures::Read(vec![member(SignatureKind::LvmPv, "ceph-1", "c")]);
            return (disk, inspection);
        }
        "ZFS" => {
            disk.contents = DiskSignatures::Read(vec![signature(SignatureKind::Zfs)]);
            return (disk, inspection);
        }
        "unknown system" => signature(SignatureKind::Unknown),
        "Ubuntu" => {
            inspection.operating_system = Some(what.into());
            signature(SignatureKind::Ext4)
        }
        _ => member(SignatureKind::LvmPv, "pve", "id"),
    };
    if what == "ours" {
        inspection.installations.push(Installation {
            build: None,
            site: None,
        });
    }
    disk.partitions.push(partition("part1", vec![content]));
    disk.contents = DiskSignatures::Read(vec![Signature {
        table: Some(PartitionTable {
            partitions: 1,
            is_bootable: true,
        }),
        ..signature(SignatureKind::Gpt)
    }]);
    (disk, inspection)
}

#[test]
fn a_used_or_small_disk_is_passed_over_only_if_that_erases_no_other_system() {
    let smallest = "pick = 'smallest'";
    let with_minimum = "pick = 'smallest'\nmin_gib = 8";
    let with_priority = "pick = 'smallest'\n[role]\npriority = 50";
    let full_size = "pick = 'smallest'\n[role]\nallow_small_master = false";
    for (rule, sda, sdb, wanted) in [
        (smallest, (60, "blank"), (1863, "blank"), "sda"),
        (smallest, (13, "blank"), (60, "blank"), "sdb"),
        (full_size, (60, "blank"), (1863, "blank"), "sdb"),
        (smallest, (500, "Ubuntu"), (500, "blank"), "sdb"),
        ("pick = 'largest'", (500, "Ubuntu"), (500, "blank"), "sdb"),
        ("pick = 'first'", (500, "Ubuntu"), (500, "blank"), "sda"),
        (smallest, (500, "Ubuntu"), (501, "blank"), "sda"),
        (smallest, (500, "blank"), (500, "blank"), "sda"),
        (smallest, (500, "Ubuntu"), (500, "ours"), "sdb"),
        (smallest, (500, "Ubuntu"), (500, "Proxmox"), "sda"),
        (smallest, (500, "Proxmox"), (500, "blank"), "sda"),
        (smallest, (13, "blank"), (500, "blank"), "sdb"),
        (smallest, (13, "blank"), (500, "ours"), "sdb"),
        (smallest, (13, "ours"), (500, "blank"), "sda"),
        (smallest, (13, "blank"), (500, "Ubuntu"), "sda"),
        (full_size, (13, "blank"), (60, "blank"), "sda"),
        (with_minimum, (13, "blank"), (500, "blank"), "sda"),
        (with_priority, (60, "blank"), (500, "blank"), "sda"),
    ] {
        let site = example_with(&format!("[install.disk]\n{rule}"));
        let inspections = [disk_holding("sda", sda), disk_holding("sdb", sdb)];
        let disks = inspections.clone().map(|(disk, _)| disk);
        let inventory = DiskInventory {
            inspections: &inspections,
            rules: DiskRules::new(Platform::Pve9, true, &site),
            ..inventory(&disks)
        };
        let choice = choose_system_disk(&inventory, &site.install.disk);
        assert_eq!(choice.disks[0].name, wanted, "{rule} {sda:?} {sdb:?}");
        assert_eq!(choice.table[0].contains("passed over"), wanted == "sdb");
    }
}

#[test]
fn consent_erases_any_data_but_a_clusters() {
    for (sda, sdb, without_consent, with_consent) in [
        ((120, "unknown system"), (500, "blank"), None, Some("sda")),
        ((120, "unknown system"), (500, "chunks"), None, Some("sda")),
        ((120, "blank"), (500, "unknown system"), None, Some("sda")),
        ((120, "files"), (500, "blank"), Some("sdb"), Some("sda")),
        ((500, "files"), (500, "blank"), Some("sdb"), Some("sdb")),
        ((500, "files"), (500, "unknown system"), None, Some("sdb")),
        ((120, "chunks"), (500, "blank"), Some("sdb"), Some("sdb")),
        ((120, "files"), (500, "ours"), Some("sdb"), Some("sdb")),
        ((120, "files"), (500, "Proxmox"), Some("sdb"), Some("sdb")),
        ((120, "Ceph"), (500, "blank"), Some("sdb"), Some("sdb")),
        ((120, "ZFS"), (500, "blank"), Some("sdb"), Some("sdb")),
        ((120, "files"), (500, "chunks"), None, None),
        ((120, "broken"), (500, "files"), None, None),
    ] {
        let inspections = [disk_holding("sda", sda), disk_holding("sdb", sdb)];
        let disks = inspections.clone().map(|(disk, _)| disk);
        let inventory = DiskInventory {
            inspections: &inspections,
            ..inventory(&disks)
        };
        for (erase_data, wanted) in [(false, without_consent), (true, with_consent)] {
            let filter = DiskFilter {
                erase_data,
                ..picking("smallest")
            };
            let choice = choose_system_disk(&inventory, &filter);
            let chosen = choice.disks.first().map(|disk| disk.name.as_str());
            assert_eq!(chosen, wanted, "{erase_data} {sda:?} {sdb:?}");
        }
    }
}

#[test]
fn a_mirror_gets_exactly_two_disks_of_matching_size() {
    let smallest = "pick = 'smallest'";
    let by_path = "path = '/dev/sdc'\nsecond_path = '/dev/sda'";
    for (sizes, rule, wanted) in [
        (&[100, 110][..], "", Ok("sda sdb")),
        (&[111, 100], "", Err("may differ in size by a tenth")),
        (&[100], smallest, Err("only /dev/sda is fit")),
        (&[100, 100, 900], "", Err("3 disks are fit")),
        (&[900, 100, 100], smallest, Ok("sdb sdc")),
        (&[100, 900, 900], smallest, Err("may differ in size")),
        (&[100, 900, 900], "pick = 'largest'", Ok("sdb sdc")),
        (&[10, 10, 900], smallest, Ok("sda sdb")),
        (&[100, 100, 100], smallest, Err("does not say which two")),
        (&[100, 100, 100], "pick = 'first'", Ok("sda sdb")),
        (&[100, 100, 100], by_path, Ok("sda sdc")),
        (&[100, 100], by_path, Err("only /dev/sda is fit")),
    ] {
        let site = example_with(&format!(
            "filesystem = 'zfs-mirror'\n[install.disk]\n{rule}"
        ));
        let disks: Vec<Disk> = ["sda", "sdb", "sdc"]
            .iter()
            .zip(sizes)
            .map(|(name, gib)| disk(name, *gib))
            .collect();
        let inventory = DiskInventory {
            rules: DiskRules::new(Platform::Pve9, true, &site),
            ..inventory(&disks)
        };

        let choice = choose_system_disk(&inventory, &site.install.disk);
        let names: Vec<&str> = choice.disks.iter().map(|disk| &*disk.name).collect();
        assert_eq!(
            names.join(" "),
            wanted.unwrap_or_default(),
            "{sizes:?} {rule}"
        );
        if let Err(wanted) = wanted {
            let problem = choice.problem.unwrap();
            assert!(problem.contains(wanted), "{problem}");
        }
    }
}

#[test]
fn a_system_with_guests_is_erased_only_with_consent_and_no_other_disk_in_its_place() {
    let disks = [partitioned_disk("sda", true), disk("sdb", 20)];
    let host = DiskInspection {
        operating_system: Some("Debian 13 on ext4".into()),
        may_have_guests: true,
        ..DiskInspection::default()
    };
    let inspections = [(disks[0].clone(), host)];
    let choose = |count: usize, erase_data, may_reinstall| {
        let inventory = DiskInventory {
            inspections: &inspections,
            may_reinstall,
            ..inventory(&disks[..count])
        };
        let filter = DiskFilter {
            erase_data,
            ..picking("first")
        };
        choose_system_disk(&inventory, &filter)
    };

    for count in [1, 2] {
        let refusal = choose(count, false, false).ensure_made().unwrap_err();
        let reason = "refused, it holds Debian 13 on ext4 and the storage of its guests";
        assert!(refusal.to_string().contains(reason), "{refusal}");
        assert_eq!(choose(count, true, false).disks, disks[..1]);
        assert_eq!(choose(count, false, true).disks, disks[..1]);
    }
}

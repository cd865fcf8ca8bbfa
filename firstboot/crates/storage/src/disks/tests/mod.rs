//! The truth table, which docs/dev/disks.md shows, and what no policy may ever do.

use cias_machine::data_disks::decide::{MAX_EXT3_SIZE, MIN_DATA_DISK_SIZE, WipePolicy};
use cias_machine::data_disks::{decide_disk, site_uuid};
use cias_machine::facts::disks::testing::{disk, member, partition, signature};
use cias_machine::facts::disks::{DiskSignatures, Partition};
use cias_machine::facts::signatures::{Signature, SignatureKind};
use cias_machine::install::preinstall::choose::{DiskInventory, choose_system_disk};
use cias_machine::install::preinstall::content::DiskContent;
use cias_machine::install::preinstall::disk_rules::DiskRules;
use cias_site::DiskFilter;

use self::table::truth_table;
use super::*;

mod administrator;
mod table;

const WIPE_POLICIES: [WipePolicy; 3] = [WipePolicy::Blank, WipePolicy::Foreign, WipePolicy::All];

fn site_key() -> String {
    "5a".repeat(32)
}

fn policy(wipe: WipePolicy) -> DataDiskPolicy {
    DataDiskPolicy {
        is_enabled: true,
        filesystem: cias_site::DataFilesystem::Ext3,
        has_large_ext4: false,
        zfs_pool: None,
        wipe,
        takes_wiped_disks: true,
        models: Vec::new(),
        zfs_match: Vec::new(),
        lacks_entry: false,
        key: site_key(),
        known_uuids: Vec::new(),
        other_fstab_devices: Vec::new(),
        claimed: BTreeMap::new(),
    }
}

fn disk_with(found: Vec<Signature>) -> Disk {
    Disk {
        contents: DiskSignatures::Read(found),
        ..disk("sdb", 8)
    }
}

/// An ext3 file system of the site with this key.
fn ext3_of_site(key: &str, number: u8, label: &str) -> Signature {
    let uuid = site_uuid::new_site_uuid(key, [number; 8]).unwrap();
    Signature {
        uuid: Some(uuid),
        label: Some(label.into()),
        ..signature(SignatureKind::Ext3)
    }
}

fn own_ext3(label: &str) -> Signature {
    ext3_of_site(&site_key(), 1, label)
}

fn verdict_name(verdict: &DiskVerdict) -> &'static str {
    match verdict {
        DiskVerdict::Format => "format",
        DiskVerdict::Reuse { .. } => "use",
        DiskVerdict::Refuse(_) => "refuse",
        DiskVerdict::System => "-",
    }
}

#[test]
fn a_disk_too_large_for_ext3_gets_ext4_where_the_platform_can() {
    use cias_site::DataFilesystem::{Ext3, Ext4};
    let site = cias_site::testing::example_site();
    let disks = [disk("sdb", 16 << 10), disk("sdc", 20 << 10)];
    for (platform, wanted) in [
        (Platform::Pve3, [Some(Ext3), None]),
        (Platform::Pve9, [Some(Ext3), Some(Ext4)]),
    ] {
        let policy =
            DataDiskPolicy::new(platform, &site.disks, &site_key(), Vec::new(), Vec::new());
        let plan = plan_data_disks(&disks, &policy, &BTreeMap::new(), &[]);
        let formats = |planned: &PlannedDisk| {
            (planned.verdict == DiskVerdict::Format).then_some(planned.filesystem)
        };
        assert_eq!(plan.iter().map(formats).collect::<Vec<_>>(), wanted);
    }
}

#[test]
fn the_truth_table() {
    for (case, disk, neighbour, wanted) in truth_table() {
        let all: Vec<Disk> = std::iter::once(disk.clone()).chain(neighbour).collect();
        let found =
            WIPE_POLICIES.map(|wipe| verdict_name(&decide_disk(&disk, &all, &policy(wipe), false)));
        assert_eq!(found, wanted, "{case}");
    }
}

#[test]
fn the_documented_table_is_this_one() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/dev/disks.md");
    let text = std::fs::read_to_string(path).unwrap();
    let shown: Vec<&str> = text
        .lines()
        .skip_while(|line| !line.starts_with("| what is found"))
        .skip(2)
        .take_while(|line| line.starts_with('|'))
        .collect();
    let wanted: Vec<String> = truth_table()
        .iter()
        .map(|(case, _, _, words)| format!("| {case} | {} |", words.join(" | ")))
        .collect();
    assert_eq!(shown, wanted);
}

#[test]
fn models_narrow_what_is_formatted_but_not_what_is_used() {
    let model = |disk: Disk| Disk {
        model: Some("WDC RED 4TB".into()),
        ..disk
    };
    for (pattern, wanted) in [
        ("WDC*", "format"),
        ("*RED*", "format"),
        ("Seagate*", "refuse"),
    ] {
        let policy = DataDiskPolicy {
            models: vec![pattern.into()],
            ..policy(WipePolicy::All)
        };
        let blank = model(disk("sdb", 8));
        let ours = model(disk_with(vec![own_ext3("cias-disk1")]));
        assert_eq!(
            verdict_name(&decide_disk(
                &blank,
                std::slice::from_ref(&blank),
                &policy,
                false
            )),
            wanted,
            "{pattern}"
        );
        assert_eq!(
            verdict_name(&decide_disk(
                &ours,
                std::slice::from_ref(&ours),
                &policy,
                false
            )),
            "use",
            "{pattern}"
        );
    }
}

#[test]
fn a_disk_in_fstab_stays_ours_when_the_key_changes() {
    let disk = disk_with(vec![ext3_of_site(&"5b".repeat(32), 1, "cias-disk1")]);
    let known = disk.contents.signatures()[0].uuid.clone().unwrap();
    let policy = DataDiskPolicy {
        known_uuids: vec![known],
        ..policy(WipePolicy::All)
    };
    assert_eq!(
        verdict_name(&decide_disk(
            &disk,
            std::slice::from_ref(&disk),
            &policy,
            false
        )),
        "use"
    );
}

#[test]
fn what_fstab_mounts_elsewhere_is_not_formatted_although_it_is_not_mounted_now() {
    let found = |uuid: &str, label: &str| Signature {
        uuid: Some(uuid.into()),
        label: Some(label.into()),
        ..signature(SignatureKind::Ext4)
    };
    let whole = disk_with(vec![found("u1", "backup")]);
    let part = Disk {
        partitions: vec![partition("sdb1", vec![found("u2", "swap space")])],
        ..disk("sdb", 8)
    };
    for (listed, disk, wanted) in [
        ("UUID=u1", &whole, "refuse"),
        ("UUID=\"U1\"", &whole, "refuse"),
        ("LABEL=backup", &whole, "refuse"),
        ("/dev/sdb", &whole, "refuse"),
        ("UUID=u2", &part, "refuse"),
        ("LABEL=swap\\040space", &part, "refuse"),
        ("/dev/sdb1", &part, "refuse"),
        ("/dev/sdb", &disk("sdb", 8), "refuse"),
        ("UUID=u2", &whole, "format"),
        ("LABEL=back", &whole, "format"),
        ("/dev/sdb12", &part, "format"),
    ] {
        // A person may have a disk of their own below /data, too.
        for point in ["/srv", "/data/archive"] {
            let fstab = Fstab::parse(&format!("{listed} {point} auto defaults 0 0\n"));
            let policy = DataDiskPolicy {
                other_fstab_devices: fstab.listed_devices(),
                ..policy(WipePolicy::All)
            };
            let verdict = decide_disk(disk, std::slice::from_ref(disk), &policy, false);
            assert_eq!(verdict_name(&verdict), wanted, "{listed}: {verdict:?}");
        }
    }
}

#[test]
fn fstab_protects_a_disk_whatever_encoding_its_label_and_the_lines_beside_it_have() {
    let latin_1 = b"LABEL=M\xfcller /srv ext4 defaults 0 0\n";
    let escaped = b"LABEL=K\\303\\266ln /srv ext4 defaults 0 0\n";
    let neighbour = [
        b"# M\xfcller\n",
        "LABEL=K\u{f6}ln /srv ext4 defaults 0 0\n".as_bytes(),
    ]
    .concat();
    for (label, fstab) in [
        (&b"M\xfcller"[..], &latin_1[..]),
        ("K\u{f6}ln".as_bytes(), &neighbour),
        ("K\u{f6}ln".as_bytes(), escaped),
    ] {
        let mut image = std::io::Cursor::new(vec![0; 1 << 16]);
        image.get_mut()[0x438..0x43a].copy_from_slice(&[0x53, 0xef]);
        image.get_mut()[0x478..0x478 + label.len()].copy_from_slice(label);
        let disk = disk_with(cias_machine::facts::signatures::scan(&mut image, 1 << 16).unwrap());
        let listed = Fstab::parse(&files::decode_lossless(fstab)).listed_devices();
        let policy = DataDiskPolicy {
            other_fstab_devices: listed,
            ..policy(WipePolicy::All)
        };
        let verdict = decide_disk(&disk, std::slice::from_ref(&disk), &policy, false);
        assert!(
            format!("{verdict:?}").contains("/etc/fstab has another use"),
            "{disk:?}: {verdict:?}"
        );
    }
}

/// After a power cut during mkfs.
#[test]
fn only_an_interrupted_format_is_repeated() {
    let own = own_ext3("cias-disk1");
    let fstab = own.uuid.clone().unwrap();
    for (case, found, known, wanted) in [
        (
            "half a file system",
            vec![signature(SignatureKind::Unknown)],
            false,
            "format",
        ),
        ("one that looks whole", vec![own.clone()], false, "format"),
        ("one that is in fstab", vec![own], true, "use"),
        (
            "somebody's file system",
            vec![signature(SignatureKind::Ext3)],
            false,
            "refuse",
        ),
        (
            "an array's member",
            vec![signature(SignatureKind::MdRaid)],
            false,
            "refuse",
        ),
    ] {
        let disk = disk_with(found);
        let mut policy = policy(WipePolicy::Blank);
        policy.known_uuids.extend(known.then(|| fstab.clone()));
        assert_eq!(
            verdict_name(&decide_disk(
                &disk,
                std::slice::from_ref(&disk),
                &policy,
                true
            )),
            wanted,
            "{case}"
        );
    }

    let disk = disk_with(vec![signature(SignatureKind::Unknown)]);
    let begun = [FormatRecord::of(&disk)];
    let larger = Disk {
        size: disk.size + 512,
        ..disk.clone()
    };
    let verdict = |disk: Disk| {
        verdict_name(
            &plan_data_disks(
                &[disk],
                &policy(WipePolicy::Blank),
                &BTreeMap::new(),
                &begun,
            )[0]
            .verdict,
        )
    };
    assert_eq!(
        (verdict(disk), verdict(larger)),
        ("format", "refuse"),
        "another disk in the same place"
    );
}

#[test]
fn an_interrupted_format_is_resumed_under_another_device_name_only_by_the_serial_number() {
    let half_formatted = |name: &str, serial: Option<&str>| Disk {
        serial: serial.map(str::to_owned),
        contents: DiskSignatures::Read(vec![signature(SignatureKind::Unknown)]),
        ..disk(name, 8)
    };
    for (serial_before, name, serial, wanted) in [
        (Some("A"), "nvme1n1", Some("A"), "format"),
        (Some("A"), "nvme0n1", Some("B"), "refuse"),
        (Some("A"), "nvme1n1", None, "refuse"),
        (None, "nvme1n1", None, "refuse"),
    ] {
        let begun = [FormatRecord::of(&half_formatted("nvme0n1", serial_before))];
        let disks = [half_formatted(name, serial)];
        let planned = plan_data_disks(&disks, &policy(WipePolicy::Blank), &BTreeMap::new(), &begun);
        assert_eq!(
            verdict_name(&planned[0].verdict),
            wanted,
            "{name} {serial:?}"
        );
    }
}

#[test]
fn known_disks_keep_their_names_and_new_ones_get_the_first_free() {
    let on = |name: &str, found: Signature| Disk {
        contents: DiskSignatures::Read(vec![found]),
        ..disk(name, 8)
    };
    let system = Disk {
        system: true,
        ..disk("sda", 8)
    };
    let known = ext3_of_site(&site_key(), 1, "cias-disk7");
    let taken = BTreeMap::from([
        (known.uuid.clone().unwrap(), "disk1".to_owned()),
        ("of a disk that is away".to_owned(), "disk4".to_owned()),
    ]);
    let disks = [
        system,
        disk("sdb", 8),
        on("sdc", known),
        on("sdd", ext3_of_site(&site_key(), 2, "cias-disk1")),
        on("sde", ext3_of_site(&site_key(), 3, "cias-disk3")),
        on("sdf", ext3_of_site(&site_key(), 4, "cias-../etc")),
        disk("sdg", 8),
    ];
    let names: Vec<Option<String>> =
        plan_data_disks(&disks, &policy(WipePolicy::Blank), &taken, &[])
            .into_iter()
            .map(|item| item.name)
            .collect();
    let wanted = [
        None,
        Some("disk6"),
        Some("disk1"),
        Some("disk2"),
        Some("disk3"),
        Some("disk5"),
        Some("disk7"),
    ];
    assert_eq!(names, wanted.map(|name| name.map(ToOwned::to_owned)));
}

/// A small random generator (xorshift), so that a failure can be reproduced from its seed.
struct XorShift(u64);

impl XorShift {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }

    fn signatures(&mut self) -> Vec<Signature> {
        let one = |dice: &mut Self| match dice.roll(9) {
            0 => signature(SignatureKind::Xfs),
            1 => signature(SignatureKind::Unknown),
            2 => signature(SignatureKind::Zfs),
            3 => signature(SignatureKind::Gpt),
            4 => member(
                SignatureKind::MdRaid,
                "md0",
                ["a", "b"][usize::from(dice.roll(2) == 0)],
            ),
            5 => member(
                SignatureKind::LvmPv,
                "vg",
                ["a", "b"][usize::from(dice.roll(2) == 0)],
            ),
            6 => ext3_of_site(&"5b".repeat(32), 9, "cias-disk1"),
            _ => ext3_of_site(
                &site_key(),
                u8::try_from(dice.roll(4)).unwrap(),
                "cias-disk1",
            ),
        };
        (0..self.roll(3)).map(|_| one(self)).collect()
    }

    fn disk(&mut self, name: &str) -> Disk {
        let some = |dice: &mut Self, text: &str| {
            if dice.roll(8) == 0 {
                vec![text.to_owned()]
            } else {
                Vec::new()
            }
        };
        let points = ["/srv", "/data/disk1"];
        let point = points[usize::from(self.roll(2) == 0)];
        Disk {
            system: self.roll(8) == 0,
            boot_medium: self.roll(8) == 0,
            swap: self.roll(8) == 0,
            read_only: self.roll(8) == 0,
            removable: self.roll(8) == 0,
            mounts: some(self, point),
            holders: some(self, "dm-0"),
            serial: Some(format!("S{}", self.roll(6))),
            model: (self.roll(3) > 0).then(|| format!("M{}", self.roll(3))),
            partitions: (0..self.roll(2))
                .map(|_| partition("x1", self.signatures()))
                .collect(),
            contents: if self.roll(12) == 0 {
                DiskSignatures::Unreadable("EIO".into())
            } else {
                DiskSignatures::Read(self.signatures())
            },
            ..disk(name, self.roll(3) * 4)
        }
    }
}

/// Whatever the facts and the policy are: no disk is formatted that is in use or whose loss would
/// damage another disk.
#[test]
fn a_disk_in_use_is_never_formatted() {
    let mut formats = 0;
    for seed in 1..=20_000_u64 {
        let mut dice = XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let names = ["sda", "sdb", "sdc", "sdd"];
        let disks: Vec<Disk> = names.iter().map(|name| dice.disk(name)).collect();
        let begun: Vec<FormatRecord> = disks
            .iter()
            .filter(|_| dice.roll(4) == 0)
            .map(FormatRecord::of)
            .collect();
        let wipe = WIPE_POLICIES[usize::try_from(dice.roll(3)).unwrap()];
        let models = (0..dice.roll(3))
            .map(|_| format!("M{}", dice.roll(3)))
            .collect::<Vec<_>>();
        let policy = DataDiskPolicy {
            models: models.clone(),
            ..policy(wipe)
        };
        let items = plan_data_disks(&disks, &policy, &BTreeMap::new(), &begun);

        for item in items
            .iter()
            .filter(|item| item.verdict == DiskVerdict::Format)
        {
            formats += 1;
            let disk = &item.disk;
            let is_safe = !disk.in_use() && !disk.boot_medium && !disk.read_only && !disk.removable;
            assert!(is_safe, "seed {seed}: {disk:?}");
            let wanted = models.is_empty()
                || disk
                    .model
                    .as_ref()
                    .is_some_and(|model| models.contains(model));
            assert!(wanted, "seed {seed}: {models:?}: {disk:?}");
            for other in disks.iter().filter(|other| other.path != disk.path) {
                assert_ne!(disk.serial, other.serial, "seed {seed}");
                let groups = |disk: &Disk| {
                    disk.signatures()
                        .filter_map(|signature| signature.group.clone())
                        .collect::<Vec<_>>()
                };
                let shared = groups(disk)
                    .iter()
                    .any(|group| groups(other).contains(group));
                assert!(
                    !shared || !other.in_use(),
                    "seed {seed}: {disk:?} {other:?}"
                );
            }
        }

        let mut names_given: Vec<&String> =
            items.iter().filter_map(|item| item.name.as_ref()).collect();
        let count = names_given.len();
        names_given.sort();
        names_given.dedup();
        assert_eq!(
            names_given.len(),
            count,
            "seed {seed}: a name was given twice"
        );
    }
    assert!(
        formats > 1000,
        "only {formats} disks were formatted: the generator makes none that may be"
    );
}

/// The installer's choice of a system disk is just as safe: whatever the filter, no disk in use is
/// chosen. Only volume groups and arrays may use it; they are stopped later, or the disk is
/// refused.
#[test]
fn a_disk_in_use_is_never_chosen_for_the_system() {
    let site = cias_site::testing::example_site();
    let rules = DiskRules::new(Platform::Pve3, false, &site);
    let mut chosen = 0;
    for seed in 1..=20_000_u64 {
        let mut dice = XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let names = ["sda", "sdb", "nvme0n1", "sdd"];
        let disks: Vec<Disk> = names.iter().map(|name| dice.disk(name)).collect();
        let mut some = |text: String| (dice.roll(3) == 0).then_some(text);
        let filter = DiskFilter {
            path: some("/dev/sdb".into()),
            serial: some("S3".into()).or_else(|| some("S4".into())),
            model: some("M*".into()),
            pick: some("smallest".into()).or_else(|| some("first".into())),
            ..DiskFilter::default()
        };
        let choice = choose_system_disk(
            &DiskInventory {
                disks: &disks,
                inspections: &[],
                late_disks: &[],
                may_reinstall: false,
                rules,
            },
            &filter,
        );
        let Some(disk) = choice.disks.first() else {
            continue;
        };

        chosen += 1;
        assert!(
            filter.serial.is_some() || !matches!(choice.contents[0], DiskContent::Data(_)),
            "seed {seed}: {disk:?}"
        );
        let used = disk.swap
            || !disk.mounts.is_empty()
            || disk.boot_medium
            || disk.read_only
            || disk.removable;
        assert!(!used && disk.name != "nvme0n1", "seed {seed}: {disk:?}");
        assert!(
            !matches!(disk.contents, DiskSignatures::Unreadable(_)),
            "seed {seed}: {disk:?}"
        );
        let twins = disks
            .iter()
            .filter(|other| other.serial == disk.serial)
            .count();
        assert_eq!(twins, 1, "seed {seed}: {disk:?}");
    }
    assert!(
        chosen > 500,
        "only {chosen} disks were chosen: the generator makes none that may be"
    );
}

//! What stops an installation, and what does not.

use super::*;
use crate::facts::disks::DiskSignatures;
use crate::facts::disks::testing::{disk, member, partition, signature};
use crate::facts::signatures::PartitionTable;
use crate::install::preinstall::marker::Installation;

fn assert_refused(disks: &[Disk], wanted: &str) {
    let error = check_other_disks(&disks[0], &disks[..1], disks).unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
    assert!(error.to_string().contains(wanted), "{error}");
}

#[test]
fn a_group_with_a_member_on_another_disk_is_refused() {
    for kind in [SignatureKind::LvmPv, SignatureKind::MdRaid] {
        let mut disks = [disk("sda", 10), disk("sdb", 10)];
        disks[0].partitions = vec![partition("sda2", vec![member(kind, "data", "id-1")])];
        assert!(
            check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
            "alone on the disk"
        );
        disks[1].partitions = vec![partition("sdb1", vec![member(kind, "data", "id-2")])];
        assert!(
            check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
            "another group of that name"
        );
        disks[1].partitions = vec![partition("sdb1", vec![member(kind, "data", "id-1")])];
        assert_refused(&disks, "of data, which has another member on /dev/sdb");
    }
}

fn btrfs_member(disks: u64, id: &str) -> Signature {
    let mut found = member(SignatureKind::Btrfs, "pool", id);
    found.group.as_mut().unwrap().member_count = Some(disks);
    found
}

#[test]
fn a_multi_device_btrfs_is_refused_unless_all_of_it_is_on_the_disk() {
    let mut disks = [disk("sda", 10), disk("sdb", 10)];
    disks[0].contents = DiskSignatures::Read(vec![btrfs_member(1, "a")]);
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "alone"
    );
    disks[1].partitions = vec![partition("sdb1", vec![btrfs_member(2, "b")])];
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "another one elsewhere"
    );
    disks[1].partitions = vec![partition("sdb1", vec![btrfs_member(2, "a")])];
    disks[0].contents = DiskSignatures::Read(vec![btrfs_member(2, "a")]);
    assert_refused(
        &disks,
        "carries btrfs of \"pool\" of pool, which has another member on /dev/sdb",
    );
    disks[1].partitions.clear();
    assert_refused(
        &disks,
        "/dev/sda carries btrfs of \"pool\", which lies on 2 disks or partitions, and only 1 of them is here",
    );
    disks[0].contents = DiskSignatures::Read(Vec::new());
    disks[0].partitions = vec![
        partition("sda1", vec![btrfs_member(2, "a")]),
        partition("sda2", vec![btrfs_member(2, "a")]),
    ];
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "all of it is on the disk"
    );
}

#[test]
fn a_holder_that_spans_another_disk_is_refused() {
    let mut disks = [disk("sda", 10), disk("sdb", 10)];
    disks[0].holders = vec!["md0".into(), "dm-0".into()];
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "on the disk alone"
    );
    disks[0].sibling_disks = vec!["sdb".into()];
    assert_refused(
        &disks,
        "/dev/sda is in use by md0, dm-0, which lie on sdb, too",
    );
}

#[test]
fn only_arrays_and_volume_groups_can_be_stopped() {
    let mut disk = disk("sda", 10);
    disk.holders = vec!["md0".into(), "dm-0".into(), "md_d0".into()];
    let uuid = |wanted: &'static str| move |name: &str| (name == "dm-0").then(|| wanted.to_owned());
    disk.holders.pop();
    assert!(check_holders(&disk, uuid("LVM-abc")).is_ok());
    for (kind, holder) in [
        ("CRYPT-LUKS1-abc-x", "dm-0"),
        ("mpath-3600", "dm-0"),
        ("part1-mpath-3600", "dm-0"),
        ("", "dm-0"),
    ] {
        let error = check_holders(&disk, uuid(kind)).unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
        assert!(
            error
                .to_string()
                .contains(&format!("/dev/sda is in use by {holder}")),
            "{error}"
        );
    }
    disk.holders = vec!["bcache0".into()];
    assert!(check_holders(&disk, uuid("LVM-abc")).is_err());
}

#[test]
fn a_volume_group_that_is_not_read_may_be_any() {
    let mut disks = [disk("sda", 10), disk("sdb", 10)];
    disks[0].contents = DiskSignatures::Read(vec![member(SignatureKind::LvmPv, "", "")]);
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "alone"
    );
    disks[1].contents = DiskSignatures::Read(vec![member(SignatureKind::LvmPv, "data", "id-1")]);
    assert_refused(
        &disks,
        "of a volume group that cannot be read, which has another member on /dev/sdb",
    );
    disks.swap(0, 1);
    disks[0].name = "sda".into();
    disks[1].name = "sdb".into();
    assert_refused(&disks, "of a volume group that cannot be read");
    disks[1].contents = DiskSignatures::Read(vec![signature(SignatureKind::LvmPv)]);
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "one that is in no group"
    );
}

#[test]
fn pools_whose_id_is_unknown_count_as_one() {
    let mut disks = [disk("sda", 10), disk("sdb", 10)];
    for disk in &mut disks {
        disk.partitions = vec![partition(
            "x1",
            vec![Signature {
                group: None,
                ..member(SignatureKind::Zfs, "", "")
            }],
        )];
    }
    assert_refused(&disks, "ZFS label of a set");
}

#[test]
fn a_group_named_pve_on_another_disk_is_refused() {
    let mut disks = [disk("sda", 10), disk("sdb", 10)];
    disks[0].partitions = vec![partition(
        "sda2",
        vec![member(SignatureKind::LvmPv, "pve", "old")],
    )];
    assert!(
        check_other_disks(&disks[0], &disks[..1], &disks).is_ok(),
        "on the disk itself it is cleared"
    );
    disks[1].partitions = vec![partition(
        "sdb2",
        vec![member(SignatureKind::LvmPv, "pve", "other")],
    )];
    assert_refused(&disks, "/dev/sdb carries LVM physical volume of \"pve\"");
}

#[test]
fn listed_groups_are_stopped_or_refused() {
    let mut disk = disk("sda", 10);
    disk.partitions = vec![partition("sda2", Vec::new())];
    disk.holders = vec!["md0".into()];
    for (vgs, stopped) in [
        ("", Some(&[][..])),
        ("  pve,/dev/sda2\n", Some(&["pve"][..])),
        ("  old,/dev/md0\n  old,/dev/sda2\n", Some(&["old"][..])),
        ("  data,/dev/md1\n", Some(&[][..])),
        (
            "  data,/dev/sda2\n  data,unknown device\n",
            Some(&["data"][..]),
        ),
        ("  data,/dev/sda2\n  data,/dev/sdb1\n", None),
        ("  pve,/dev/sda2\n  pve,/dev/md1\n", None),
        ("  pve,/dev/sda21\n", None),
    ] {
        let found = check_volume_groups(std::slice::from_ref(&disk), vgs);
        assert_eq!(
            found.as_ref().ok().map(Vec::len),
            stopped.map(<[_]>::len),
            "{vgs:?}: {found:?}"
        );
        match (found, stopped) {
            (Ok(found), Some(stopped)) => assert_eq!(found, stopped, "{vgs:?}"),
            (found, _) => assert_eq!(
                ErrorClass::of(&found.unwrap_err()),
                ErrorClass::Refused,
                "{vgs:?}"
            ),
        }
    }
}

#[test]
fn a_group_that_lvm_fails_to_list_is_refused() {
    let pv = || member(SignatureKind::LvmPv, "data", "id");
    let table = Signature {
        table: Some(PartitionTable {
            partitions: 1,
            is_bootable: false,
        }),
        ..signature(SignatureKind::DosTable)
    };
    for (what, whole, part, vgs, stops) in [
        ("listed", vec![], vec![pv()], "  data,/dev/sda1\n", false),
        ("not listed", vec![], vec![pv()], "", true),
        (
            "no line of vgs",
            vec![],
            vec![],
            "  No volume groups found\n",
            true,
        ),
        (
            "in an array",
            vec![],
            vec![pv(), signature(SignatureKind::MdRaid)],
            "",
            false,
        ),
        (
            "in front of partitions",
            vec![pv(), table],
            vec![],
            "",
            false,
        ),
    ] {
        let partitions = vec![partition("sda1", part)];
        let disk = Disk {
            contents: DiskSignatures::Read(whole),
            partitions,
            ..disk("sda", 10)
        };
        let found = check_volume_groups(std::slice::from_ref(&disk), vgs);
        assert_eq!(found.is_err(), stops, "{what}: {found:?}");
    }
}

#[test]
fn a_finished_installation_needs_cias_reinstall() {
    let proxinstall = cias_platform::installer::of(cias_platform::Platform::Pve3);
    let sda = disk("sda", 10);
    let sdb = disk("sdb", 10);
    let inspection = |builds: &[&str], doubt: Option<&str>| {
        let installed = |build: &&str| Installation {
            build: Some((*build).into()),
            site: Some("X".into()),
        };
        let installed = builds.iter().map(installed).collect();
        DiskInspection {
            installations: installed,
            doubt: doubt.map(Into::into),
            ..DiskInspection::default()
        }
    };
    let on = |disk: &Disk, builds: &[&str]| (disk.clone(), inspection(builds, None));
    let doubt = |disk: &Disk| (disk.clone(), inspection(&[], Some("EIO")));
    for (what, found, wanted) in [
        ("nothing anywhere", vec![], None),
        ("nothing found", vec![on(&sda, &[]), on(&sdb, &[])], None),
        (
            "this build here",
            vec![on(&sda, &["bb", "aa"])],
            Some("/dev/sda carries the finished installation of this very build"),
        ),
        (
            "another build here",
            vec![on(&sda, &["bb"])],
            Some("of the build bb of the site \"X\""),
        ),
        (
            "nobody knows",
            vec![doubt(&sda)],
            Some("carries perhaps a finished installation (EIO)"),
        ),
        ("nobody knows of another disk", vec![doubt(&sdb)], None),
        (
            "this build on another disk",
            vec![on(&sdb, &["aa"])],
            Some("/dev/sdb carries the finished installation of this very build"),
        ),
        (
            "another build on another disk",
            vec![on(&sdb, &["bb"])],
            None,
        ),
    ] {
        let refused =
            check_not_installed(&sda, &found, "aa", false, proxinstall).map_err(|error| {
                assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
                error.to_string()
            });
        match wanted {
            None => assert_eq!(refused, Ok(()), "{what}"),
            Some(wanted) => assert!(refused.unwrap_err().contains(wanted), "{what}"),
        }
        assert!(
            check_not_installed(&sda, &found, "aa", true, proxinstall).is_ok(),
            "{what}"
        );
    }
}

#[test]
fn the_disks_of_a_mirror_may_share_an_array_and_a_group_only_with_each_other() {
    let half = |name: &str, sibling: &str| Disk {
        partitions: vec![partition(
            &format!("{name}1"),
            vec![member(SignatureKind::MdRaid, "host:0", "id")],
        )],
        holders: vec!["md0".into()],
        sibling_disks: vec![sibling.into()],
        ..disk(name, 10)
    };
    let disks = [half("sda", "sdb"), half("sdb", "sda"), half("sdc", "sda")];
    let pair = &disks[..2];
    check_other_disks(&pair[1], pair, pair).unwrap();
    check_other_disks(&pair[1], pair, &disks).unwrap_err();

    assert_eq!(
        check_volume_groups(pair, "pve,/dev/sda\npve,/dev/sdb").unwrap(),
        ["pve"]
    );
    check_volume_groups(pair, "data,/dev/sdb\ndata,/dev/sdc").unwrap_err();
}

//! Reads disks from the trees in tests/fixtures/machines.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use cias_host::testing::Tree;

use super::*;
use crate::facts::signatures::SignatureKind;

fn read_disks(root: &Path) -> BTreeMap<String, Disk> {
    let source = DiskSource {
        root: PathBuf::from(root),
        udev: Box::new(|_| Ok(BTreeMap::new())),
        extra_devices: Vec::new(),
    };
    source
        .disks()
        .unwrap()
        .into_iter()
        .map(|disk| (disk.name.clone(), disk))
        .collect()
}

fn write_to_device(root: &Path, node: &str, at: u64, bytes: &[u8]) {
    let mut file = File::options()
        .write(true)
        .open(root.join("dev").join(node))
        .unwrap();
    file.seek(SeekFrom::Start(at)).unwrap();
    file.write_all(bytes).unwrap();
}

#[test]
fn empty_drives_are_not_listed() {
    let tree = Tree::from_fixture("node");
    let names: Vec<String> = read_disks(tree.path()).into_keys().collect();
    assert_eq!(names, ["sda", "sdaa", "sdb", "sdc", "sdd", "sde", "vda"]);
}

#[test]
fn the_system_is_found_through_lvm_and_by_a_partition() {
    let tree = Tree::from_fixture("node");
    let disks = read_disks(tree.path());
    let system = &disks["sda"];
    assert!(system.system && system.swap && system.in_use());
    assert_eq!(system.mounts, ["/", "/boot"]);
    assert_eq!(system.holders, ["dm-0", "dm-1"]);
    assert_eq!(system.sibling_disks, Vec::<String>::new());
    assert_eq!(
        system
            .partitions
            .iter()
            .map(|p| p.name.as_str())
            .collect::<Vec<_>>(),
        ["sda1", "sda2"]
    );
    assert_eq!(disks.values().filter(|disk| disk.system).count(), 1);
}

#[test]
fn a_system_on_zfs_is_on_each_disk_with_the_guid_of_its_pool() {
    let tree = Tree::from_fixture("node");
    let mount = "1 1 0:27 / / rw - zfs rpool/ROOT/pve-1 rw\n";
    fs::write(tree.path().join("proc/self/mountinfo"), mount).unwrap();
    let put =
        |path: &str, text: &str| cias_host::testing::cluster::put(&tree.path().join(path), text);
    put("proc/spl/kstat/zfs/rpool/guid", "77\n");
    for (device, guid) in [("sda/sda2", 77), ("sdb", 77), ("sdc", 78)] {
        let number = tree
            .root()
            .read_trimmed(&format!("/sys/block/{device}/dev"))
            .unwrap();
        put(
            &format!("run/udev/data/b{number}"),
            &format!("E:ID_FS_LABEL=rpool\nE:ID_FS_UUID={guid}\nE:ID_FS_TYPE=zfs_member\n"),
        );
    }

    let mut disks = read_disks(tree.path());
    disks.retain(|_, disk| disk.system);
    assert_eq!(disks.keys().collect::<Vec<_>>(), ["sda", "sdb"]);
    assert_eq!(system_disk_size(&tree.root()).unwrap(), Some(8 << 30));
}

#[test]
fn both_members_of_a_mounted_array_are_in_use() {
    let tree = Tree::from_fixture("node");
    let disks = read_disks(tree.path());
    for name in ["sdc", "sdd"] {
        assert_eq!(disks[name].mounts, ["/srv/two words"], "{name}");
        assert_eq!(disks[name].holders, ["md0"], "{name}");
        assert_eq!(
            disks[name].sibling_disks,
            [if name == "sdc" { "sdd" } else { "sdc" }]
        );
        assert!(!disks[name].system);
    }
}

#[test]
fn a_mount_point_in_another_encoding_counts() {
    let tree = Tree::from_fixture("node");
    let path = tree.path().join("proc/self/mountinfo");
    let text = fs::read_to_string(&path).unwrap();
    let (before, after) = text.split_once("two\\040words").unwrap();
    fs::write(
        &path,
        [before.as_bytes(), b"M\xfcller", after.as_bytes()].concat(),
    )
    .unwrap();
    assert!(read_disks(tree.path())["sdc"].mounts[0].starts_with("/srv/M"));
}

#[test]
fn devices_stacked_on_an_array_are_holders_and_come_after_it() {
    let tree = Tree::from_fixture("node");
    let entry = |path: &str| fs::create_dir_all(tree.path().join("sys/block").join(path)).unwrap();
    for path in [
        "md0/holders/dm-7",
        "md0/holders/dm-2",
        "dm-2/slaves/md0",
        "dm-2/holders/dm-7",
        "dm-7/slaves/md0",
    ] {
        entry(path);
    }
    entry("dm-7/slaves/vda");
    let disks = read_disks(tree.path());
    assert_eq!(disks["sdc"].holders, ["md0", "dm-2", "dm-7"]);
    assert_eq!(disks["sdc"].sibling_disks, ["sdd", "vda"]);
}

#[test]
fn an_iso_image_on_a_partition_makes_its_disk_a_boot_medium() {
    let tree = Tree::from_fixture("installer");
    write_to_device(tree.path(), "cciss/c0d0p1", 32769, b"CD001");
    assert!(read_disks(tree.path())["cciss/c0d0"].boot_medium);
}

#[test]
fn what_makes_a_disk_untouchable_is_read() {
    let tree = Tree::from_fixture("node");
    let disks = read_disks(tree.path());
    assert!(
        disks["sde"].removable,
        "on USB, although its medium is fixed"
    );
    assert!(disks["sdaa"].read_only);
    let blank = &disks["sdb"];
    assert!(!blank.in_use() && !blank.removable && !blank.read_only && !blank.boot_medium);
    assert_eq!(blank.contents, DiskSignatures::Read(Vec::new()));
    assert_eq!((blank.size, blank.rotational), (4 << 30, false));
    assert_eq!(blank.model.as_deref(), Some("INTEL SSDSC2BA1"));
}

/// The disks below `root`, with these udev properties for each.
fn read_disks_with_udev(
    root: &Path,
    udev: &'static [(&str, &[(&str, &str)])],
) -> BTreeMap<String, Disk> {
    let properties = move |name: &str| {
        let found = udev
            .iter()
            .find(|(of, _)| *of == name)
            .map_or(&[][..], |(_, found)| found);
        Ok(found
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect())
    };
    let source = DiskSource {
        root: root.into(),
        udev: Box::new(properties),
        extra_devices: Vec::new(),
    };
    source
        .disks()
        .unwrap()
        .into_iter()
        .map(|disk| (disk.name.clone(), disk))
        .collect()
}

#[test]
fn a_serial_number_is_the_disks_own_and_not_the_controllers() {
    let tree = Tree::from_fixture("node");
    let disks = read_disks_with_udev(
        tree.path(),
        &[
            ("sdb", &[("ID_SERIAL_SHORT", "S-2"), ("ID_SERIAL", "X_S-2")]),
            (
                "sdc",
                &[("ID_SCSI_SERIAL", "PBOX"), ("ID_SERIAL_SHORT", "6005")],
            ),
            ("sdd", &[("ID_SCSI_SERIAL", "S-4")]),
        ],
    );
    for (name, serial, scsi) in [
        ("vda", Some("VIRT-1"), None),
        ("sdb", Some("S-2"), None),
        ("sdc", Some("6005"), Some("PBOX")),
        ("sdd", Some("S-4"), None),
        ("sda", None, None),
    ] {
        let disk = &disks[name];
        assert_eq!(
            (disk.serial.as_deref(), disk.scsi_serial.as_deref()),
            (serial, scsi),
            "{name}"
        );
    }
    assert_eq!(disks["sdb"].id_serial.as_deref(), Some("X_S-2"));
}

#[test]
fn a_world_wide_name_includes_its_extension_and_is_never_zero() {
    let tree = Tree::from_fixture("node");
    let disks = read_disks_with_udev(
        tree.path(),
        &[
            (
                "sdb",
                &[("ID_WWN", "0x6000"), ("ID_WWN_WITH_EXTENSION", "0x60001")],
            ),
            ("sdc", &[("ID_WWN", "0x6000")]),
            ("sdd", &[("ID_WWN", "0x0000000000000000")]),
            (
                "vda",
                &[
                    ("ID_WWN", "0x6000"),
                    ("ID_WWN_WITH_EXTENSION", "0x00000000000000000000"),
                ],
            ),
        ],
    );
    let wwn = ["sdb", "sdc", "sdd", "vda"].map(|name| disks[name].wwn.as_deref());
    assert_eq!(wwn, [Some("0x60001"), Some("0x6000"), None, Some("0x6000")]);
}

#[test]
fn a_disk_that_udev_says_nothing_about_is_listed_with_the_reason() {
    let tree = Tree::from_fixture("node");
    let udev = |_: &str| anyhow::bail!("exit code 2");
    let source = DiskSource {
        root: tree.path().into(),
        udev: Box::new(udev),
        extra_devices: Vec::new(),
    };
    let disks = source.disks().unwrap();
    assert!(
        disks
            .iter()
            .all(|disk| disk.udev_error.as_deref() == Some("exit code 2")),
        "{disks:?}"
    );
}

#[test]
fn a_disk_that_hides_its_size_is_listed_and_an_empty_drive_is_not() {
    let tree = Tree::from_fixture("node");
    fs::write(tree.path().join("sys/block/sdb/size"), "0\n").unwrap();
    let disks = read_disks(tree.path());
    let DiskSignatures::Unreadable(why) = &disks["sdb"].contents else {
        panic!("{:?}", disks["sdb"])
    };
    assert!(why.contains("sectors may have 520 bytes"), "{why}");
    assert!(!disks.contains_key("sdf"));
}

#[test]
fn a_controller_without_a_volume_is_no_disk_and_a_volume_that_hides_its_size_is_one() {
    let zeroes = "0".repeat(32);
    for (id, size, listed) in [
        (zeroes.as_str(), "0", false),
        (&zeroes, "8", true),
        ("600508B1001C3FBD4A3E7A3A8A3B0D5E", "0", true),
        ("", "0", true),
    ] {
        let tree = Tree::from_fixture("installer");
        let base = tree.path().join("sys/block/cciss!c0d0");
        fs::write(base.join("size"), format!("{size}\n")).unwrap();
        fs::write(base.join("device/unique_id"), format!("{id}\n")).unwrap();
        assert_eq!(
            read_disks(tree.path()).contains_key("cciss/c0d0"),
            listed,
            "{id:?}, {size}"
        );
    }
}

#[test]
fn a_scsi_disk_without_a_block_device_is_late_if_it_is_inside_and_the_kernels_driver_has_it() {
    let tree = Tree::from_text(
        "sys/devices/pci0/host0/0:0:0:0/type = 0\nsys/devices/pci0/host0/0:0:0:0/model = LOGICAL VOLUME\n\
         sys/devices/pci0/host0/0:0:0:0/driver/\nsys/devices/pci0/host0/0:1:0:0/type = 0\n\
         sys/devices/pci0/host2/2:0:0:0/type = 0\n\
         sys/devices/pci0/host2/2:0:1:0/type = 0\nsys/devices/pci0/host2/2:0:1:0/driver/\n\
         sys/bus/scsi/devices/2:0:1:0 -> ../../../devices/pci0/host2/2:0:1:0\n\
         sys/bus/scsi/devices/0:1:0:0 -> ../../../devices/pci0/host0/0:1:0:0\n\
         sys/bus/scsi/devices/2:0:0:0 -> ../../../devices/pci0/host2/2:0:0:0\n\
         sys/devices/pci0/host0/0:0:1:0/type = 0\nsys/devices/pci0/host0/0:0:1:0/block/sda/\n\
         sys/devices/pci0/host0/0:0:2:0/type = 0\nsys/devices/pci0/host0/0:0:2:0/block:sdb/\n\
         sys/devices/pci0/host0/0:0:3:0/type = 13\nsys/devices/pci0/usb1/host1/1:0:0:0/type = 0\n\
         sys/devices/pci0/usb1/host1/1:0:0:0/driver/\n\
         sys/bus/scsi/devices/0:0:0:0 -> ../../../devices/pci0/host0/0:0:0:0\n\
         sys/bus/scsi/devices/0:0:1:0 -> ../../../devices/pci0/host0/0:0:1:0\n\
         sys/bus/scsi/devices/0:0:2:0 -> ../../../devices/pci0/host0/0:0:2:0\n\
         sys/bus/scsi/devices/0:0:3:0 -> ../../../devices/pci0/host0/0:0:3:0\n\
         sys/bus/scsi/devices/1:0:0:0 -> ../../../devices/pci0/usb1/host1/1:0:0:0\n\
         sys/bus/scsi/devices/host0 -> ../../../devices/pci0/host0\n",
    );
    let source = DiskSource {
        root: tree.path().into(),
        udev: Box::new(|_| Ok(BTreeMap::new())),
        extra_devices: Vec::new(),
    };
    assert_eq!(
        source.late_disks().unwrap(),
        ["0:0:0:0 (\"LOGICAL VOLUME\")", "2:0:1:0"]
    );
    let none = Tree::from_text("sys/block/\n");
    let source = DiskSource {
        root: none.path().into(),
        udev: Box::new(|_| Ok(BTreeMap::new())),
        extra_devices: Vec::new(),
    };
    assert_eq!(source.late_disks().unwrap(), Vec::<String>::new());
}

#[test]
fn iscsi_and_fibre_channel_disks_are_networked() {
    let tree = Tree::from_fixture("node");
    let block = tree.path().join("sys/block");
    assert!(!read_disks(tree.path())["sdb"].networked);
    let real = fs::canonicalize(block.join("sdb")).unwrap();
    for device_path in [
        "platform/host7/session1/target7:0:0/7:0:0:1",
        "pci0000:00/host8/rport-8:0-3/target8:0:0/8:0:0:0",
    ] {
        let block_dir = tree
            .path()
            .join("sys/devices")
            .join(device_path)
            .join("block");
        fs::create_dir_all(&block_dir).unwrap();
        fs::remove_file(block.join("sdb")).unwrap();
        copy_tree(&real, &block_dir.join("sdb"));
        std::os::unix::fs::symlink(block_dir.join("sdb"), block.join("sdb")).unwrap();
        assert!(read_disks(tree.path())["sdb"].networked, "{device_path}");
    }
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

#[test]
fn a_read_only_partition_makes_its_disk_read_only() {
    let tree = Tree::from_fixture("installer");
    let ro = tree.path().join("sys/block/cciss!c0d0/cciss!c0d0p1/ro");
    assert!(!read_disks(tree.path())["cciss/c0d0"].read_only);
    fs::write(ro, "1\n").unwrap();
    assert!(read_disks(tree.path())["cciss/c0d0"].read_only);
}

#[test]
fn the_boot_medium_is_what_the_root_came_from_or_what_carries_an_iso_image() {
    let tree = Tree::from_fixture("installer");
    write_to_device(tree.path(), "sda", 32769, b"CD001");
    let disks = read_disks(tree.path());
    assert_eq!(
        disks.keys().collect::<Vec<_>>(),
        ["cciss/c0d0", "sda", "vda", "vdb"]
    );
    assert!(disks["sda"].boot_medium);
    assert!(!disks["vda"].boot_medium && !disks["vda"].in_use());

    let mounts = tree.path().join("proc/self/mountinfo");
    let from_usb_drive = fs::read_to_string(&mounts)
        .unwrap()
        .replace("11:0", "254:16");
    fs::write(&mounts, from_usb_drive).unwrap();
    let disks = read_disks(tree.path());
    assert!(disks["vdb"].boot_medium && !disks["vdb"].system && disks["vdb"].in_use());
}

#[test]
fn names_with_a_slash_and_their_partitions_are_read() {
    let tree = Tree::from_fixture("installer");
    write_to_device(tree.path(), "cciss/c0d0p1", 1024 + 0x38, &[0x53, 0xef]);
    let disk = read_disks(tree.path()).remove("cciss/c0d0").unwrap();
    assert_eq!(disk.path, Path::new("/dev/cciss/c0d0"));
    assert_eq!(disk.partitions[0].path, Path::new("/dev/cciss/c0d0p1"));
    assert_eq!(
        disk.signatures()
            .map(|found| found.kind)
            .collect::<Vec<_>>(),
        [SignatureKind::Ext2]
    );
}

#[test]
fn a_disk_that_cannot_be_read_says_so_and_the_others_are_still_listed() {
    let tree = Tree::from_fixture("installer");
    File::options()
        .write(true)
        .open(tree.path().join("dev/vdb"))
        .unwrap()
        .set_len(4096)
        .unwrap();
    let disks = read_disks(tree.path());
    assert!(matches!(
        disks["vdb"].contents,
        DiskSignatures::Unreadable(_)
    ));
    assert_eq!(disks["vda"].contents, DiskSignatures::Read(Vec::new()));
}

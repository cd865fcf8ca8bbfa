//! Sites whose system is on ZFS.

use std::fs;

use super::{builder, init_with, text};

#[test]
fn init_writes_a_mirror_that_check_describes() {
    let dir = tempfile::tempdir().unwrap();
    let output = init_with(
        dir.path(),
        "--filesystem zfs-mirror --system-disk serial=A1,B2",
    );
    assert!(output.status.success(), "{output:?}");

    let plan = text(&builder(dir.path(), &["check", "site.toml"]).stdout);
    assert!(
        plan.contains("zfs-mirror on two disks: serial A1 and B2\n"),
        "{plan}"
    );
}

#[test]
fn init_refuses_with_a_reason() {
    for (options, wanted) in [
        ("btrfs", "half of its mirror does not boot"),
        ("zfs-raidz1", "each system disk must boot alone"),
        ("zfs --proxmox-version 3.2", "3.2 has no ZFS"),
        (
            "zfs --shared-storage system-disk=20",
            "needs --filesystem ext4",
        ),
        ("zfs --system-disk /dev/sda,/dev/sdb", "a whole disk"),
        ("zfs-mirror --system-disk /dev/sda", "two different disks"),
        ("zfs-mirror --system-disk serial=A,A", "two different disks"),
        (
            "zfs-mirror --system-disk serial=A,B,C",
            "two different disks",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = init_with(dir.path(), &format!("--filesystem {options}"));
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
        assert!(!dir.path().join("site.toml").exists());
    }
}

#[test]
fn check_refuses_what_does_not_fit_the_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let check = |filesystem: &str, more: &str, version: &str| {
        let start = include_str!("../../../../firstboot/tests/support/site.toml");
        let site = format!(
            "{start}filesystem = '{filesystem}'\n{more}\n[proxmox]\nversion = '{version}'\n"
        );
        cias_host::files::write(&dir.path().join("site.toml"), site, 0o600).unwrap();
        builder(dir.path(), &["check", "site.toml"])
    };

    let storage = "[[storage]]\nname = 'local-zfs'\ntype = 'zfspool'\npool = 'tank'";
    for (keys, fits, does_not_fit, wanted) in [
        (
            "[disks]\nsystem_volume_gib = 20",
            "ext4",
            "zfs",
            "the volume needs LVM",
        ),
        ("swapsize = 4", "ext4", "zfs", "neither LVM nor swap"),
        (storage, "ext4", "zfs", "is named local-zfs"),
        ("zfs.ashift = 12", "zfs", "ext4", "not installed on ZFS"),
        ("disk.serial = 'A'", "zfs", "zfs-mirror", "as second_serial"),
        ("disk.id_serial = 'A'", "zfs", "zfs-mirror", "fits both"),
        (
            "disk = { serial = 'A', second_serial = 'B' }",
            "zfs-mirror",
            "zfs",
            "only a mirror",
        ),
    ] {
        let output = check(fits, keys, "9");
        assert!(output.status.success(), "{output:?}");
        let output = check(does_not_fit, keys, "9");
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
    }

    let output = check("zfs", "", "3.2");
    assert!(
        text(&output.stderr).contains("3.2 has no ZFS"),
        "{output:?}"
    );
}

#[test]
fn init_writes_a_pool_that_check_describes_and_refuses_beside_other_storage() {
    for (kind, layout) in [("zfs", "one disk"), ("zfs-mirror", "mirrored pairs")] {
        let dir = tempfile::tempdir().unwrap();
        let output = init_with(dir.path(), &format!("--shared-storage {kind}"));
        assert!(output.status.success(), "{output:?}");
        let plan = text(&builder(dir.path(), &["check", "site.toml"]).stdout);
        assert!(
            plan.contains(&format!("guests (ZFS), on {layout}")),
            "{plan}"
        );

        assert!(plan.contains("once, for the ZFS pool"), "{plan}");

        let path = dir.path().join("site.toml");
        let site = fs::read_to_string(&path).unwrap();
        fs::write(&path, site.replace("\nenable = false", "")).unwrap();
        let output = builder(dir.path(), &["check", "site.toml"]);
        assert!(
            text(&output.stderr).contains("set enable = false in [moosefs]"),
            "{output:?}"
        );
    }

    let dir = tempfile::tempdir().unwrap();
    let output = init_with(dir.path(), "--shared-storage zfs --proxmox-version 3.2");
    assert!(
        text(&output.stderr).contains("ZFS needs Proxmox VE 9"),
        "{output:?}"
    );
}

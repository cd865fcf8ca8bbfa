//! Disks and file systems that the administrator uses for something else.

use cias_host::testing::Tree;
use cias_host::testing::cluster::put;

use super::*;

const NODE: &str = "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n/var/lib/cias/\n/etc/fstab = #\n\
    /dev/sdb = x\n/dev/sdb1 = x\n/dev/sdbb = x\n/dev/sdc = x\n/dev/sdd = x\n\
    /dev/disk/by-id/ata-X -> ../../sdb\n/dev/disk/by-path/pci-0:1 -> ../../sdb1\n\
    /sys/block/sdb/device -> ../../devices/0000:0a:00.0/host1\n/sys/devices/0000:0a:00.0/host1/\n";

#[test]
fn each_way_to_name_a_disk_protects_that_disk_and_its_group_and_no_other() {
    let in_group = |name| Disk {
        contents: DiskSignatures::Read(vec![member(SignatureKind::LvmPv, "tank", "1")]),
        ..disk(name, 8)
    };
    let plain = Disk {
        serial: Some("S3Z1".into()),
        partitions: vec![partition("sdb1", Vec::new())],
        ..disk("sdb", 8)
    };
    let disks = [plain, in_group("sdc"), in_group("sdd")];
    let vm = "pve/nodes/a/qemu-server/120.conf";
    let remote_vm = "pve/nodes/b/qemu-server/120.conf";
    let lxc = "pve/nodes/a/lxc/120.conf";
    let openvz = "pve/nodes/a/openvz/120.conf";

    for (file, text, wanted) in [
        (vm, "scsi1: /dev/sdb,backup=0", "sdb"),
        (vm, "scsi1: /dev/sdbb\n#was /dev/sdb", ""),
        (vm, "[snapshot]\nunused0: /dev/disk/by-id/ata-X", "sdb"),
        (
            vm,
            "args: -drive file=/dev/disk/by-path/pci-0:1,if=ide",
            "sdb",
        ),
        (vm, "args: -hdb host_device:/dev/sdb", "sdb"),
        (vm, "sata0: /dev/disk/by-id/ata-S3Z1-part1", "sdb sdc sdd"),
        (vm, "sata0: /dev/tank/inactive", "sdc sdd"),
        (vm, "sata0: /dev/sdc", "sdc sdd"),
        (vm, "hostpci0: 0A:00,pcie=1", "sdb"),
        (vm, "hostpci0: host=0000:0a:00.1", ""),
        (remote_vm, "scsi1: /dev/sdb", ""),
        (remote_vm, "scsi1: /dev/disk/by-id/ata-X", "sdb"),
        (lxc, "mp0: /dev/sdb1,mp=/srv", "sdb"),
        (lxc, "lxc.cgroup2.devices.allow: b 8:1 rwm", "sdb"),
        (openvz, "DEVNODES=\"sdbb:r sdb:rw \"", "sdb"),
        (openvz, "DEVICES=\"b:8:1:rw\"", "sdb"),
        ("pve/storage.cfg", "lvm: x\n\tvgname tank", "sdc sdd"),
        ("pve/storage.cfg", "lvm: tank\n\tvgname pve", ""),
        ("systemd/system/mnt-x.mount", "What=/dev/sdb1", "sdb"),
    ] {
        let tree = Tree::from_text(NODE);
        put(&tree.root().path(&format!("/etc/{file}")), text);
        let policy = DataDiskPolicy {
            claimed: read_claims(&tree.root(), &disks).unwrap(),
            ..policy(WipePolicy::All)
        };
        let spared: Vec<&str> = disks
            .iter()
            .filter(|disk| decide_disk(disk, &disks, &policy, true) != DiskVerdict::Format)
            .map(|disk| disk.name.as_str())
            .collect();
        assert_eq!(spared.join(" "), wanted, "{file}: {text}");
    }
}

#[test]
fn a_storage_from_before_the_adoption_still_names_its_disk() {
    let tree = Tree::from_text(NODE);
    let root = tree.root();
    let in_group = Disk {
        contents: DiskSignatures::Read(vec![member(SignatureKind::LvmPv, "tank", "1")]),
        ..disk("sdc", 8)
    };
    let disks = [disk("sdb", 8), in_group];
    let claimed = || claims::claimed_before_adoption(&root, &disks, &[]);
    assert!(claimed().is_empty());

    let file = root.path("/var/lib/cias/kept.json");
    put(
        &file,
        r#"{"files": {"storage.cfg": "lvm: x\n\tvgname tank\n"}, "keys": ""}"#,
    );
    let spared: Vec<_> = claimed().into_keys().collect();
    assert_eq!(spared, [disks[1].path.as_path()]);
}

#[test]
fn an_unreadable_configuration_may_name_any_disk() {
    let tree = Tree::from_text(&format!("{NODE}/etc/pve/nodes/a/lxc/120.conf/\n"));
    let root = tree.root();
    let disks = [disk("sdb", 8)];
    let error = read_claims(&root, &disks).unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);

    DiskRecord::update(&root, |record| record.is_first_setup_over = true).unwrap();
    assert!(read_claims(&root, &disks).unwrap()[&disks[0].path].contains("120.conf"));
}

#[test]
fn the_journal_of_an_earlier_release_shows_that_the_first_setup_is_over() {
    for (own, next, is_first) in [
        ("working", "pending", true),
        ("warning", "pending", false),
        ("working", "done", false),
    ] {
        let tree = Tree::from_text(NODE);
        let steps = [("before", "done"), (STEP_NAME, own), ("after", next)].map(
            |(name, progress)| serde_json::json!({"name": name, "progress": progress, "warnings": []}),
        );
        let stage = serde_json::json!({"name": "provision", "progress": "working", "steps": steps});
        // A server that was installed by hand has booted before `cias setup`, so that stage is last.
        let setup = serde_json::json!({"name": "setup", "progress": "done", "steps": steps[..1]});
        let content = serde_json::json!({"schema": 1, "stages": [stage, setup]});
        put(
            &tree.root().path(journal::JOURNAL_FILE),
            content.to_string(),
        );
        assert_eq!(is_first_setup(&tree.root()).unwrap(), is_first, "{own}");
    }
}

#[test]
fn a_foreign_file_system_is_a_data_disk_only_if_the_chunkserver_has_used_it() {
    let configured = "/etc/mfs/mfshdd.cfg = /data/disk1 -5MiB\n";
    let theirs = Disk {
        mounts: vec!["/data/disk1".into()],
        ..disk_with(vec![signature(SignatureKind::Ext4)])
    };
    for (config, entry, wanted) in [
        ("", "db/chunk_1 = x", false),
        ("", "FF/", false),
        ("", "FF/chunk_1 = x", true),
        (configured, "FF/", true),
        (configured, "films/", false),
    ] {
        let tree = Tree::from_text(&format!(
            "/etc/fstab = UUID=1 /data/disk1 ext4 noatime,nofail 0 0\n{config}/data/disk1/{entry}\n"
        ));
        let root = tree.root();
        let ownership = DiskOwnership::read(&root).unwrap();
        assert_eq!(ownership.is_handed_over(&theirs), wanted, "{config}{entry}");
    }
}

#[test]
fn a_file_system_that_an_earlier_release_took_is_still_expected_while_it_is_missing() {
    let tree = Tree::from_text(
        "/etc/fstab = UUID=1 /data/big xfs rw 0 0\\nUUID=2 /data/media xfs rw 0 0\n\
         /etc/mfs/mfshdd.cfg = /data/big\n/var/lib/cias/\n",
    );
    let root = tree.root();
    crate::migrations::remember_configured_disks(&root).unwrap();
    put(&root.path("/etc/mfs/mfshdd.cfg"), "");
    assert_eq!(data_mount_points(&root).unwrap(), ["/data/big"]);
}

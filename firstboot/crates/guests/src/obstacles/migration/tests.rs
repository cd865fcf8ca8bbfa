//! One case for each refusal of `qm migrate` and `pvectl migrate`.

use cias_host::testing::Tree;
use cias_host::testing::cluster::put;
use cias_platform::programs::{Fake, Pve9Fake};
use cias_platform::testing::mark_as_pve9;

use super::*;

const STORAGES: &str = "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n\ndir: fast\n\tpath /srv/fast\n\tnodes a,b\n\n\
                        lvm: volumes\n\tvgname vg\n\ndir: off\n\tpath /srv/off\n\tdisable\n\n\
                        dir: elsewhere\n\tpath /srv/elsewhere\n\tnodes c\n";

const SHARED_DISK: &str = "/mnt/mfs/a/images/101/vm-101-disk-1.raw";
const LOCAL_DISK: &str = "/var/lib/vz/images/101/vm-101-disk-2.raw";

/// Inspects guest 101 of the node `a`, which has these files besides a disk on `MooseFS`.
fn inspect(
    kind: GuestKind,
    config: &str,
    files: &[(&str, &[u8])],
    is_running: bool,
) -> MigrationCheck {
    let tree = Tree::from_text("/proc/mounts = mfs#master:9421 /mnt/mfs fuse.mfs rw 0 0\n");
    let root = tree.root();
    let file = kind.config_file("a", 101);
    put(&root.path("/etc/pve/storage.cfg"), STORAGES);
    put(&root.path(SHARED_DISK), "data");
    put(&root.path(&file), config);
    for (path, content) in files {
        put(&root.path(path), content);
    }

    let guest = GuestConfig::read(&root, &file).unwrap();
    MigrationCheck::inspect(&Fake::default().on(root), "a", &guest, is_running).unwrap()
}

fn vm(more: &str, files: &[(&str, &[u8])], is_running: bool) -> MigrationCheck {
    let config = format!("memory: 32\nvirtio0: a_mfs:101/vm-101-disk-1.raw\n{more}\n");
    inspect(GuestKind::Vm, &config, files, is_running)
}

#[test]
fn each_refusal_of_qm_migrate_is_found_beforehand() {
    for (line, wanted) in [
        ("usb0: host=1234:5678", "remove usb0"),
        ("hostpci0: 01:00.0", "remove hostpci0"),
        ("serial0: socket", "remove serial0"),
        ("parallel0: /dev/parport0", "remove parallel0"),
        (
            "ide2: local:iso/debian.iso,media=cdrom",
            "ide2 has the local ISO local:iso/debian.iso",
        ),
        ("ide2: cdrom,media=cdrom", "ide2 is the drive"),
        (
            "ide2: a_mfs:iso/deleted.iso,media=cdrom",
            "which does not exist",
        ),
        (
            "virtio1: /dev/sdb",
            "virtio1 is a disk or a file of this server",
        ),
        (
            "virtio1: /mnt/mfs/a/x.raw",
            "virtio1 is a disk or a file of this server",
        ),
        ("virtio1: local:101/gone.raw", "which does not exist"),
        (
            "virtio1: local:102/vm-102-disk-1.raw",
            "belongs to another guest",
        ),
        ("virtio1: volumes:vm-101-disk-1", "of type lvm"),
        ("unused0: volumes:vm-101-disk-1", "of type lvm"),
        ("virtio1: off:101/disk.raw", "its storage off is disabled"),
        (
            "virtio1: elsewhere:101/disk.raw",
            "its storage elsewhere is not available",
        ),
        (
            "virtio1: removed:101/disk.raw",
            "its storage removed is not defined",
        ),
        (
            "\n[installed]\nide2: local:iso/debian.iso,media=cdrom",
            "ide2 of a snapshot has the local ISO",
        ),
    ] {
        let others_disk = ("/var/lib/vz/images/102/vm-102-disk-1.raw", &b"data"[..]);
        let obstacles = vm(line, &[others_disk], false).obstacles;
        assert!(
            obstacles.len() == 1 && obstacles[0].contains(wanted),
            "{line}: {obstacles:?}"
        );
    }
}

#[test]
fn all_obstacles_of_a_guest_are_listed_at_once() {
    let migration = vm(
        "usb0: host=1:2\nide2: cdrom,media=cdrom",
        &[(LOCAL_DISK, b"data")],
        true,
    );
    assert_eq!(migration.obstacles.len(), 3, "{migration:?}");
}

#[test]
fn what_qm_migrate_accepts_is_no_obstacle() {
    let more = "usb0: spice\nide2: none,media=cdrom\nide3: a_mfs:iso/x.iso,media=cdrom\nunused0: a_mfs:101/gone.raw";
    let files = [
        ("/mnt/mfs/a/template/iso/x.iso", &b"iso"[..]),
        ("/var/lib/vz/images/101/notes.txt", b"text"),
    ];
    let migration = vm(more, &files, true);
    assert_eq!(
        (migration.obstacles, migration.is_live, migration.bytes),
        (Vec::new(), true, 32 << 20)
    );
}

#[test]
fn any_local_image_with_its_number_is_copied_and_forbids_a_live_migration() {
    let obstacles = vm("", &[(LOCAL_DISK, b"12345")], true).obstacles;
    assert!(
        obstacles[0].contains("local:101/vm-101-disk-2.raw, which still forbids"),
        "{obstacles:?}"
    );

    for (line, is_running) in [("", false), ("virtio1: local:101/vm-101-disk-2.raw", true)] {
        let migration = vm(line, &[(LOCAL_DISK, b"12345")], is_running);
        assert_eq!(
            (migration.obstacles, migration.is_live, migration.bytes),
            (Vec::new(), false, 5),
            "{line}"
        );
    }
}

#[test]
fn a_linked_clone_is_known_by_its_header() {
    let image = "/var/lib/vz/images/101/disk.qcow2";
    let header = |offset: u8| [&b"QFI\xfb\0\0\0\x02\0\0\0\0\0\0\0"[..], &[offset]].concat();
    assert_eq!(
        vm(
            "virtio1: local:101/disk.qcow2",
            &[(image, &header(0))],
            false
        )
        .obstacles,
        [""; 0]
    );

    for volume in [
        "local:101/disk.qcow2",
        "local:100/base-100-disk-1.qcow2/101/disk.qcow2",
    ] {
        let obstacles = vm(
            &format!("virtio1: {volume}"),
            &[(image, &header(72))],
            false,
        )
        .obstacles;
        assert!(
            obstacles[0].starts_with(&format!("{volume} is a linked clone")),
            "{obstacles:?}"
        );
    }
}

#[test]
fn the_target_also_needs_the_storage_of_an_image_that_is_not_attached() {
    let migration = vm("", &[("/srv/fast/images/101/unused.raw", b"data")], false);
    assert_eq!(Vec::from_iter(migration.storages), ["a_mfs", "fast"]);
}

#[test]
fn a_container_has_the_size_of_its_files_and_must_be_on_a_storage() {
    let files = [
        ("/var/lib/vz/private/101/etc/hosts", &[0; 300][..]),
        ("/var/lib/vz/private/101/srv/a/b", &[0; 7000]),
    ];
    for (private, bytes, obstacle) in [
        ("/var/lib/vz/private/$VEID", 7300, None),
        ("/mnt/mfs/a/private/$VEID", 0, None),
        ("/srv/fast/private/$VEID", 0, Some("does not exist")),
        ("/opt/containers/$VEID", 0, Some("is on no storage")),
    ] {
        let migration = inspect(
            GuestKind::OpenVz,
            &format!("VE_PRIVATE=\"{private}\"\n"),
            &files,
            true,
        );
        assert_eq!(
            (migration.bytes, migration.is_live),
            (bytes, false),
            "{private}"
        );
        assert_eq!(
            migration.obstacles.len(),
            usize::from(obstacle.is_some()),
            "{migration:?}"
        );
        assert!(
            migration
                .obstacles
                .concat()
                .contains(obstacle.unwrap_or_default()),
            "{migration:?}"
        );
    }
}

/// Inspects a running guest on Proxmox VE 9, whose node has two local images with its id.
fn inspect_on_pve9(kind: GuestKind, config: &str) -> MigrationCheck {
    inspect_with_jobs(kind, config, "")
}

fn inspect_with_jobs(kind: GuestKind, config: &str, jobs: &str) -> MigrationCheck {
    let tree = Tree::from_text("/proc/mounts = none\n");
    let root = tree.root();
    mark_as_pve9(&root);
    let more = "lvmthin: local-lvm\n\tvgname pve\n\nzfspool: tank\n\tpool tank\n";
    let storages = format!("{STORAGES}\n{more}");
    put(&root.path("/etc/pve/storage.cfg"), storages);
    put(&root.path(LOCAL_DISK), "data");
    put(&root.path("/var/lib/vz/images/101/disk.qcow2"), "data");
    put(&root.path("/etc/pve/replication.cfg"), jobs);
    let file = kind.config_file("a", 101);
    put(&root.path(&file), config);

    let guest = GuestConfig::read(&root, &file).unwrap();
    MigrationCheck::inspect(&Pve9Fake::default().on(root), "a", &guest, true).unwrap()
}

#[test]
fn on_pve9_a_local_disk_with_a_snapshot_migrates_live_only_if_it_is_replicated() {
    let job = "local: 101-0\n\ttarget b\n";
    for (options, jobs, is_live) in [
        ("", job, true),
        ("", "", false),
        (",replicate=0", job, false),
    ] {
        let disk = format!("scsi0: tank:vm-101-disk-0{options}");
        let migration =
            inspect_with_jobs(GuestKind::Vm, &format!("{disk}\n[before]\n{disk}\n"), jobs);
        assert_eq!(migration.is_live, is_live, "{disk} {jobs}");
    }
}

#[test]
fn on_pve9_cloud_init_drives_and_local_disks_migrate_live() {
    for line in [
        "scsi1: local-lvm:vm-101-disk-0",
        "ide2: local-lvm:vm-101-cloudinit,media=cdrom",
        "ide2: local:101/vm-101-cloudinit.qcow2,media=cdrom",
        "unused0: local:101/vm-101-disk-2.raw",
    ] {
        let config = format!("scsi0: a_mfs:101/vm-101-disk-1.raw\n{line}\n");
        let migration = inspect_on_pve9(GuestKind::Vm, &config);
        assert_eq!(
            (migration.obstacles, migration.is_live),
            (Vec::new(), true),
            "{line}"
        );
    }
}

#[test]
fn on_pve9_only_some_local_storages_can_send_snapshots() {
    for (kind, line, section, is_refused) in [
        (
            GuestKind::Vm,
            "scsi0: local-lvm:vm-101-disk-0",
            "before",
            true,
        ),
        (
            GuestKind::Lxc,
            "rootfs: local-lvm:vm-101-disk-0",
            "before",
            true,
        ),
        (
            GuestKind::Vm,
            "scsi0: local-lvm:vm-101-disk-0",
            "PENDING",
            false,
        ),
        (GuestKind::Vm, "scsi0: tank:vm-101-disk-0", "before", false),
        (
            GuestKind::Vm,
            "scsi0: local:101/disk.qcow2",
            "before",
            false,
        ),
    ] {
        let obstacles =
            inspect_on_pve9(kind, &format!("{line}\n\n[{section}]\n{line}\n")).obstacles;
        assert_eq!(
            (
                obstacles.len(),
                obstacles.concat().contains("has snapshots")
            ),
            (usize::from(is_refused), is_refused),
            "{line} in {section}: {obstacles:?}"
        );
    }
}

#[test]
fn on_pve9_local_disks_with_snapshots_migrate_only_while_the_vm_is_off() {
    let config = "scsi0: tank:vm-101-disk-0\n\n[before]\nscsi0: tank:vm-101-disk-0\n";
    assert!(!inspect_on_pve9(GuestKind::Vm, config).is_live);
}

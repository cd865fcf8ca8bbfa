//! Restores on Proxmox VE 9, with fake programs that behave as their sources say.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Output;
use cias_host::system::Sysroot;
use cias_host::testing::{Tree, assert_fails};
use cias_platform::backup_jobs::APPLIED_JOBS_FILE;
use cias_platform::guests::volume::Volume;
use cias_platform::guests::{GuestKind, config};
use cias_platform::pmxcfs::STORAGE_CFG;
use cias_platform::programs::Pve9Fake;
use cias_platform::testing::mark_as_pve9;

use super::GuestRestore;
use super::archive::{ArchiveChooser, BackupArchive, RestoreTrigger};
use super::restore_tests::{cluster, finish_move, put};
use crate::moves::MoveRecord;
use crate::moves::executor::{self, MoveStep};
use crate::{GuestMove, MoveMethod};

const VM_ARCHIVE: &str = "/mnt/mfs/a/dump/vzdump-qemu-101-2026_01_08-02_00_01.vma";
const LXC_ARCHIVE: &str = "/mnt/mfs/a/dump/vzdump-lxc-101-2026_01_08-02_00_01.tar.zst";

const VM: &str = "name: web\nscsi0: local-lvm:vm-101-disk-0\n";
const CONTAINER: &str = "hostname: web\nrootfs: local-lvm:vm-101-disk-0\n";

/// What a failed or interrupted restore leaves: on 9.0 to 9.2, on 9.3, and in some later release.
const PLACEHOLDERS: [&str; 6] = [
    "",
    "lock: create\n",
    "memory: 128\n",
    "lock: create\nmeta: rtime=1799000000000,uid=abcdefghijklmnopqrst\n",
    "memory: 128\nmeta: rtime=1,uid=abcdefghijklmnopqrst\n\n[PENDING]\nmeta: uid=tsrqponmlkjihgfedcba\n",
    "#being restored\nlock: restore\nmemory: 256\nrestored-from: a\n",
];

/// A cluster in which the guest 101 has been taken from the node a, for a restore on b.
fn cluster_with_taken_guest(kind: GuestKind, text: &str) -> Tree {
    let tree = cluster();
    let root = tree.root();
    mark_as_pve9(&root);
    put(&root, &config::set_aside_file(kind, "a", 101), text);
    put(&root, VM_ARCHIVE, "");
    put(&root, LXC_ARCHIVE, "");
    tree
}

fn restore(
    root: &Sysroot,
    fake: &Pve9Fake,
    kind: GuestKind,
    is_lost: &dyn Fn(&Volume) -> bool,
) -> Result<BackupArchive> {
    let restore = GuestRestore {
        system: &fake.on(root.clone()),
        node_name: "b",
        previous_config: &config::set_aside_file(kind, "a", 101),
        is_lost,
        gateway: None,
        trigger: RestoreTrigger::Requested,
    };
    restore.run(if kind == GuestKind::Vm {
        VM_ARCHIVE
    } else {
        LXC_ARCHIVE
    })
}

fn count_calls(fake: &Pve9Fake, start: &str) -> usize {
    let lines = fake.lines();
    lines.iter().filter(|line| line.starts_with(start)).count()
}

#[test]
fn a_container_is_not_restored_if_that_would_replace_a_volume_that_still_exists() {
    let has_lost_its_root = |volume: &Volume| volume.key == "rootfs";
    for (volume, refusal) in [
        ("a_mfs:101/data.raw", "both local and shared volumes"),
        (
            "local-lvm:vm-101-disk-1",
            "only some of its volumes are lost",
        ),
    ] {
        let text = format!("{CONTAINER}mp0: {volume},mp=/srv\n");
        let tree = cluster_with_taken_guest(GuestKind::Lxc, &text);
        let fake = Pve9Fake::default().prints("tar", &text);

        let restored = restore(&tree.root(), &fake, GuestKind::Lxc, &has_lost_its_root);

        assert_fails(restored, ErrorClass::Refused, refusal);
        assert_eq!(count_calls(&fake, "pct"), 0);
    }
}

#[test]
fn guests_are_restored_onto_zfs_and_keep_their_current_settings() {
    for (kind, reader, command, disk) in [
        (
            GuestKind::Vm,
            "vma config",
            "qmrestore",
            "scsi0: local-zfs:vm",
        ),
        (
            GuestKind::Lxc,
            "tar",
            "pct restore",
            "rootfs: local-zfs:subvol",
        ),
    ] {
        let tree = cluster_with_taken_guest(kind, &format!("memory: 2048\n{disk}-101-disk-3\n"));
        let root = tree.root();
        let storages = root.read_text(STORAGE_CFG).unwrap();
        put(
            &root,
            STORAGE_CFG,
            &(storages + "\nzfspool: local-zfs\n\tpool rpool/data\n"),
        );
        let restored = format!("memory: 512\n{disk}-101-disk-0\n");
        let fake = Pve9Fake::default()
            .prints(reader, &format!("memory: 512\n{disk}-101-disk-3\n"))
            .does(command, move || {
                put(&root, &kind.config_file("b", 101), &restored);
            });

        restore(&tree.root(), &fake, kind, &Volume::is_local).unwrap();

        assert_eq!(
            tree.root().read_text(&kind.config_file("b", 101)).unwrap(),
            format!("memory: 2048\n{disk}-101-disk-0\n")
        );
        if kind == GuestKind::Lxc {
            let lines = fake.lines().join("\n");
            assert!(lines.contains("storage local-zfs"), "{lines}");
        }
    }
}

#[test]
fn an_efi_disk_that_the_archive_lacks_is_detached() {
    let efi_disk = "efidisk0: local-lvm:vm-101-disk-1\n";
    let note = "efidisk0 (local-lvm:vm-101-disk-1) is NOT IN THE ARCHIVE, and is detached";
    for (bios, attached, notes) in [
        ("", "", vec![note]),
        ("bios: seabios\n", "", vec![note]),
        ("bios: ovmf\n", efi_disk, vec![]),
    ] {
        let text = format!("{VM}{bios}{efi_disk}");
        let tree = cluster_with_taken_guest(GuestKind::Vm, &text);
        let root = tree.root();
        let file = || GuestKind::Vm.config_file("b", 101);
        let fake = Pve9Fake::default()
            .prints("vma config", &text)
            .does("qmrestore", move || put(&root, &file(), &text));

        let archive = restore(&tree.root(), &fake, GuestKind::Vm, &Volume::is_local).unwrap();

        assert_eq!(archive.notes, notes);
        assert_eq!(
            tree.root().read_text(&file()).unwrap(),
            format!("{VM}{bios}{attached}")
        );
    }
}

#[test]
fn mount_points_that_the_archive_lacks_are_named() {
    let archived = format!(
        "{CONTAINER}mp0: local-lvm:vm-101-disk-1,mp=/a,backup=1\nmp1: local-lvm:vm-101-disk-2,mp=/b\n\
         mp3: local-lvm:vm-101-disk-4,mp=/d,backup=yes\n"
    );
    let current = format!("{archived}mp2: local-lvm:vm-101-disk-3,mp=/c,backup=1\n");
    let tree = cluster_with_taken_guest(GuestKind::Lxc, &current);
    let root = tree.root();
    let fake = Pve9Fake::default()
        .prints("tar", &archived)
        .does("pct restore", move || {
            put(&root, &GuestKind::Lxc.config_file("b", 101), &archived);
        });

    let archive = restore(&tree.root(), &fake, GuestKind::Lxc, &Volume::is_local).unwrap();

    assert_eq!(
        archive.notes,
        [
            "mp1 (local-lvm:vm-101-disk-2) is NOT IN THE ARCHIVE, and is empty",
            "mp2 (local-lvm:vm-101-disk-3) is NOT IN THE ARCHIVE, and is detached"
        ]
    );
}

#[test]
fn a_restore_that_fails_is_repeated_frees_the_id_and_keeps_the_firewall_rules() {
    for placeholder in PLACEHOLDERS {
        let tree = cluster_with_taken_guest(GuestKind::Vm, VM);
        let root = tree.root();
        let firewall = config::firewall_file(101);
        put(&root, &firewall, "current rules");
        let written = root.clone();
        let fake = Pve9Fake::default()
            .prints("vma config", VM)
            .answers("qmrestore", move |_| {
                put(&written, &config::firewall_file(101), "archived rules");
                put(&written, &config::vm_config_file("b", 101), placeholder);
                Output {
                    code: 255,
                    stderr: "no space left".to_owned(),
                    ..Output::default()
                }
            });

        let restored = restore(&root, &fake, GuestKind::Vm, &Volume::is_local);

        assert_fails(restored, ErrorClass::Failed, "no space left");
        assert_eq!(count_calls(&fake, "qmrestore"), 3);
        assert_eq!(config::find_guest(&root, 101).unwrap(), None);
        assert_eq!(root.read_text(&firewall).unwrap(), "current rules");
    }
}

#[test]
fn a_guest_is_restored_although_proxmox_refuses_new_guests_with_its_id() {
    for (kind, text, reader, command) in [
        (GuestKind::Vm, VM, "vma config", "qmrestore"),
        (GuestKind::Lxc, CONTAINER, "tar", "pct restore"),
    ] {
        let tree = cluster_with_taken_guest(kind, text);
        let root = tree.root();
        let restore_over_existing_guest = move |line: &str| {
            let file = kind.config_file("b", 101);
            if !root.exists(&file) || !line.contains(" -force 1") {
                return Output {
                    code: 255,
                    stderr: "guest ID 101 was used before".to_owned(),
                    ..Output::default()
                };
            }
            put(&root, &file, text);
            Output::default()
        };
        let fake = Pve9Fake::default()
            .prints(reader, text)
            .answers(command, restore_over_existing_guest);

        restore(&tree.root(), &fake, kind, &Volume::is_local).unwrap();

        let found = tree.root().read_text(&kind.config_file("b", 101));
        assert_eq!(found.unwrap(), text);
    }
}

#[test]
fn a_guest_that_an_administrator_has_given_the_free_id_is_left_alone() {
    for (kind, node, text) in [
        (GuestKind::Vm, "b", "name: mail\n"),
        (GuestKind::Vm, "b", "meta: ctime=1\nsmbios1: uuid=1\n"),
        (GuestKind::Vm, "b", "net0: virtio=AA:00:00:00:00:09\n"),
        (GuestKind::Vm, "b", "scsi0: local-lvm:vm-101-disk-9\n"),
        (
            GuestKind::Vm,
            "b",
            "# qmclone temporary file\nlock: clone\n",
        ),
        (GuestKind::Lxc, "b", "rootfs: local-lvm:vm-101-disk-9\n"),
        (GuestKind::Vm, "c", "lock: create\n"),
    ] {
        let tree = cluster_with_taken_guest(GuestKind::Vm, VM);
        let root = tree.root();
        let planned = GuestMove::new(101, "a", "b", MoveMethod::Restore(VM_ARCHIVE.to_owned()));
        MoveRecord::automatic(planned).write(&root).unwrap();
        let file = kind.config_file(node, 101);
        put(&root, &file, text);
        let fake = Pve9Fake::default().prints("vma config", VM);

        let outcome = finish_move(&root, &fake);

        let aside = config::set_aside_vm_file("a", 101);
        assert!(outcome.contains("STAYS DOWN"), "{text}: {outcome}");
        assert!(outcome.contains(&aside), "{text}: {outcome}");
        assert_eq!(root.read_text(&aside).unwrap(), VM);
        assert_eq!(root.read_text(&file).unwrap(), text);
        assert_eq!(count_calls(&fake, "qm"), 0, "{text}");
    }
}

#[test]
fn a_guest_that_is_created_just_before_the_restore_is_not_overwritten() {
    let tree = cluster_with_taken_guest(
        GuestKind::Vm,
        &format!("{VM}ide2: a_mfs:101/vm-101-cloudinit.qcow2,media=cdrom\n"),
    );
    let root = tree.root();
    let file = || config::vm_config_file("b", 101);
    let fake = Pve9Fake::default()
        .prints("vma config", VM)
        .does("pvesm free", move || put(&root, &file(), "lock: create\n"));

    let restored = restore(&tree.root(), &fake, GuestKind::Vm, &Volume::is_local);

    assert_fails(restored, ErrorClass::Refused, "has guest 101 again");
    assert_eq!(count_calls(&fake, "qmrestore"), 0);
    assert_eq!(tree.root().read_text(&file()).unwrap(), "lock: create\n");
}

#[test]
fn a_restore_that_was_interrupted_begins_again_and_makes_way_for_the_cloud_init_image() {
    let text = format!("{VM}ide2: a_mfs:101/vm-101-cloudinit.qcow2,media=cdrom\n");
    for placeholder in PLACEHOLDERS {
        let tree = cluster_with_taken_guest(GuestKind::Vm, &text);
        let root = tree.root();
        let file = config::vm_config_file("b", 101);
        put(&root, &file, placeholder);
        let guest_move = GuestMove::new(101, "a", "b", MoveMethod::Restore(VM_ARCHIVE.to_owned()));
        assert_eq!(
            executor::next_step(&root, &MoveRecord::automatic(guest_move)).unwrap(),
            Some(("b", MoveStep::Restore(VM_ARCHIVE)))
        );

        let written = root.clone();
        let fake = Pve9Fake::default()
            .prints("vma config", VM)
            .does("qmrestore", move || {
                put(&written, &config::vm_config_file("b", 101), VM);
            });
        restore(&root, &fake, GuestKind::Vm, &Volume::is_local).unwrap();

        assert_eq!(root.read_text(&file).unwrap(), text);
        assert_eq!(
            count_calls(&fake, "pvesm free a_mfs:101/vm-101-cloudinit.qcow2"),
            1
        );
    }
}

/// As [`cluster_with_taken_guest`], in a site whose backups now go to a backup server.
fn cluster_with_backup_server() -> Tree {
    let tree = cluster_with_taken_guest(GuestKind::Vm, VM);
    let root = tree.root();
    let storages = root.read_text(STORAGE_CFG).unwrap() + "\npbs: pbs\n\tdatastore main\n";
    put(&root, STORAGE_CFG, &storages);
    put(
        &root,
        APPLIED_JOBS_FILE,
        r#"{"cias-guests": {"storage": "pbs"}}"#,
    );
    tree
}

#[test]
fn the_newest_finished_backup_on_the_sites_backup_server_is_restored() {
    let tree = cluster_with_backup_server();
    let root = tree.root();
    let listing = "Volid                                  Format  Type      Size VMID\n\
                   pbs:backup/ct/101/2026-01-23T02:00:01Z pbs-ct  backup    4096 101\n\
                   pbs:backup/vm/101/2026-01-01T02:00:01Z pbs-vm  backup    4096 101\n\
                   pbs:backup/vm/101/2026-01-15T02:00:01Z pbs-vm  backup    4096 101\n\
                   pbs:backup/vm/101/2026-01-22T02:00:01Z pbs-vm  backup       1 101\n\
                   pbs:backup/vm/102/2026-01-22T02:00:01Z pbs-vm  backup    4096 102\n";
    let fake = Pve9Fake::default()
        .prints("pvesm list pbs", listing)
        .prints("pvesm extractconfig", VM)
        .does("qmrestore", move || {
            put(&root, &GuestKind::Vm.config_file("b", 101), VM);
        });

    restore(&tree.root(), &fake, GuestKind::Vm, &Volume::is_local).unwrap();

    let wanted = "qmrestore pbs:backup/vm/101/2026-01-15T02:00:01Z 101";
    assert_eq!(count_calls(&fake, wanted), 1, "{:?}", fake.lines());
}

#[test]
fn no_older_archive_is_restored_while_the_backup_server_is_unreachable() {
    let tree = cluster_with_backup_server();
    let fake = Pve9Fake::default().fails("pvesm list", 255, "error fetching datastores");

    let restored = restore(&tree.root(), &fake, GuestKind::Vm, &Volume::is_local);

    assert_fails(restored, ErrorClass::TryLater, "disable the storage");
    assert_eq!(count_calls(&fake, "qmrestore"), 0);
}

#[test]
fn an_archive_that_gives_access_to_the_node_is_not_restored_automatically() {
    let current = format!("{CONTAINER}unprivileged: 1\n");
    let tree = cluster_with_taken_guest(GuestKind::Lxc, &current);
    let file = config::set_aside_file(GuestKind::Lxc, "a", 101);
    let guest = config::GuestConfig::read(&tree.root(), &file).unwrap();
    let choose = |archived: &str| {
        let fake = Pve9Fake::default().prints("tar", archived);
        let chooser = ArchiveChooser {
            system: &fake.on(tree.root()),
            guest: &guest,
            gateway: None,
            trigger: RestoreTrigger::Automatic,
        };
        chooser.newest_matching()
    };

    choose(&current).unwrap();
    assert_fails(
        choose(CONTAINER),
        ErrorClass::Refused,
        "a privileged container",
    );
    let with_bind_mount = format!("{current}mp0: /etc,mp=/host\n");
    assert_fails(choose(&with_bind_mount), ErrorClass::Refused, "\"/etc\"");
}

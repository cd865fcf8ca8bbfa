//! A returning node's old copies, the way back to them, and migrations that would overwrite a file.

use std::sync::{Arc, Mutex};

use cias_cluster::peers::ClusterPeer;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Output;
use cias_host::system::Sysroot;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::programs::{Fake, Pve9Fake};
use cias_platform::testing::mark_as_pve9;
use cias_site::NodeIdentity;
use cias_state::journal::Journal;

use super::{SetAsideCopy, returned};
use crate::moves::MoveRecord;
use crate::obstacles::migration_target;
use crate::restore::restore_tests::{cluster, put};
use crate::{GuestMove, MoveMethod, set_aside};

const GUEST: &str = "virtio0: local:101/vm-101-disk-1.raw\nvirtio1: a_mfs:101/data.raw\nide2: local:iso/a.iso,media=cdrom\n\
                     \n[old]\nvirtio0: local:101/vm-101-disk-1.raw\nvmstate: local:101/state.raw\n";
const DISK: &str = "/var/lib/vz/images/101/vm-101-disk-1.raw";
const STATE: &str = "/var/lib/vz/images/101/state.raw";
const UNTOUCHED: [&str; 2] = [
    "/mnt/mfs/a/images/101/data.raw",
    "/var/lib/vz/template/iso/a.iso",
];

/// Sets up the node a, which returns after its guest 101 was restored on b.
fn set_up_returning_node(root: &Sysroot) {
    put(root, &config::set_aside_vm_file("a", 101), GUEST);
    put(root, &config::vm_config_file("b", 101), GUEST);
    [DISK, STATE]
        .iter()
        .chain(&UNTOUCHED)
        .for_each(|file| put(root, file, "newest"));
}

fn migration() -> GuestMove {
    GuestMove::new(101, "a", "b", MoveMethod::Migrate)
}

fn target() -> ClusterPeer {
    ClusterPeer {
        name: "b".to_owned(),
        address: [10, 254, 1, 1].into(),
        keys: None,
        in_maintenance: false,
    }
}

fn retire_leftover(root: &Sysroot) -> Option<SetAsideCopy> {
    let leftover = returned::leftovers(root, "a", &["old".to_owned()])
        .unwrap()
        .pop()?;
    returned::retire_old_copy(&Fake::default().on(root.clone()), "a", &leftover).unwrap()
}

#[test]
fn a_returning_node_renames_its_local_disks_once_the_move_has_ended() {
    let tree = cluster();
    let root = tree.root();
    set_up_returning_node(&root);
    let guest_move = MoveRecord::automatic(GuestMove::new(
        101,
        "a",
        "b",
        MoveMethod::Restore(String::new()),
    ));
    guest_move.write(&root).unwrap();
    assert_eq!((retire_leftover(&root), root.exists(DISK)), (None, true));

    guest_move.remove(&root).unwrap();
    let copy = retire_leftover(&root).unwrap();
    assert_eq!(
        copy.files
            .iter()
            .map(|file| file.original.as_str())
            .collect::<Vec<_>>(),
        [DISK, STATE]
    );
    for file in &copy.files {
        assert_eq!(
            (
                root.exists(&file.original),
                root.read_text(&file.kept).unwrap().as_str()
            ),
            (false, "newest")
        );
        assert!(
            file.kept.ends_with('Z'),
            "Proxmox VE would take {} for an image",
            file.kept
        );
    }
    assert!(UNTOUCHED.iter().all(|file| root.exists(file)));
    assert!(
        copy.describe(&root)
            .contains(&format!("`cias revert {}`", copy.name))
    );
    assert_eq!(
        (
            retire_leftover(&root),
            set_aside::on_node(&Fake::default().on(tree.root()), "a").unwrap()
        ),
        (None, vec![copy])
    );
}

#[test]
fn a_renaming_that_was_cut_short_goes_on_under_the_same_name() {
    let tree = cluster();
    let root = tree.root();
    set_up_returning_node(&root);
    let copy = retire_leftover(&root).unwrap();
    let record = serde_json::to_string(&SetAsideCopy {
        is_complete: false,
        ..copy.clone()
    })
    .unwrap();
    put(
        &root,
        &format!("/etc/pve/priv/cias/set-aside/{}", copy.name),
        &record,
    );
    put(&root, &config::set_aside_vm_file("a", 101), GUEST);
    std::fs::rename(root.path(&copy.files[1].kept), root.path(STATE)).unwrap();

    assert_eq!(retire_leftover(&root), Some(copy));
    assert!(!root.exists(STATE));
}

/// Release 0.2.0 left `ID.conf.dead` for ever, also after the guest had migrated back.
#[test]
fn disks_that_a_guest_uses_or_that_are_arriving_keep_their_names() {
    for (node, text) in [("a", GUEST), ("b", "lock: migrate\n")] {
        let tree = cluster();
        let root = tree.root();
        set_up_returning_node(&root);
        std::fs::remove_file(root.path(&config::vm_config_file("b", 101))).unwrap();
        put(&root, &config::vm_config_file(node, 101), text);

        assert_eq!((retire_leftover(&root), root.exists(DISK)), (None, true));
        assert_eq!(
            root.exists(&config::set_aside_vm_file("a", 101)),
            node == "b"
        );
    }
}

#[test]
fn a_server_that_was_removed_and_has_joined_again_offers_the_disks_that_it_moved_away() {
    let tree = cluster();
    let root = tree.root();
    put(
        &root,
        "/etc/pve/priv/cias/removed/old/qemu-server-101.conf.dead",
        GUEST,
    );
    put(
        &root,
        "/var/lib/vz/removed-old/images/101/vm-101-disk-1.raw",
        "newest",
    );
    put(&root, UNTOUCHED[0], "");

    retire_leftover(&root)
        .unwrap()
        .reinstate(&Fake::default().on(tree.root()))
        .unwrap();
    assert_eq!(
        (
            root.read_text(DISK).unwrap().as_str(),
            retire_leftover(&root)
        ),
        ("newest", None)
    );
}

#[test]
fn going_back_overwrites_nothing_and_needs_all_disks() {
    let tree = cluster();
    let root = tree.root();
    set_up_returning_node(&root);
    let copy = retire_leftover(&root).unwrap();
    let refusal = || {
        copy.reinstate(&Fake::default().on(tree.root()))
            .unwrap_err()
            .to_string()
    };
    assert!(refusal().contains("belongs to b"));

    std::fs::remove_file(root.path(&config::vm_config_file("b", 101))).unwrap();
    put(&root, STATE, "somebody's");
    assert!(refusal().contains("is in the way") && !root.exists(DISK));
    std::fs::rename(root.path(UNTOUCHED[0]), root.path("/data.raw")).unwrap();
    std::fs::remove_file(root.path(STATE)).unwrap();
    assert!(refusal().contains("virtio1, does not exist"));

    put(&root, UNTOUCHED[0], "");
    copy.reinstate(&Fake::default().on(tree.root())).unwrap();
    assert_eq!(
        [DISK, &config::vm_config_file("a", 101)].map(|file| root.read_text(file).unwrap()),
        ["newest", GUEST]
    );
    assert_eq!(set_aside::all(&root).unwrap(), []);
}

#[test]
fn a_containers_directory_is_set_aside_and_forgotten_only_once_it_is_deleted() {
    let tree = cluster();
    let root = tree.root();
    let file = config::set_aside_file(GuestKind::OpenVz, "a", 110);
    put(&root, &file, "VE_PRIVATE=\"/var/lib/vz/private/$VEID\"\n");
    put(&root, "/var/lib/vz/private/110/etc/hostname", "ct");

    let copy = set_aside::set_guest_aside(
        &Fake::default().on(tree.root()),
        "a",
        "101-20260310T020001Z-a",
        &GuestConfig::read(&root, &file).unwrap(),
        &file,
        Vec::new(),
    )
    .unwrap();
    assert!(
        root.exists(&format!("{}/etc/hostname", copy.files[0].kept))
            && !root.exists("/var/lib/vz/private/110")
    );
    set_aside::forget_deleted(&Fake::default().on(tree.root()), "a").unwrap();
    assert_eq!(set_aside::all(&root).unwrap().len(), 1);

    std::fs::remove_dir_all(root.path(&copy.files[0].kept)).unwrap();
    set_aside::forget_deleted(&Fake::default().on(tree.root()), "a").unwrap();
    assert_eq!(set_aside::all(&root).unwrap(), []);
}

#[test]
fn a_migration_is_refused_while_the_target_restores_the_same_number() {
    let tree = cluster();
    let root = tree.root();
    put(
        &root,
        &config::vm_config_file("a", 101),
        "virtio0: a_mfs:101/data.raw\n",
    );
    let fake = Fake::default();
    let check = || migration_target::check(&fake.on(root.clone()), &migration(), &target());
    check().unwrap();
    assert!(
        fake.lines().is_empty(),
        "nothing is copied, so nobody is asked"
    );

    put(
        &root,
        &format!("{}.4160.tmp", config::vm_config_file("b", 101)),
        "",
    );
    assert_eq!(ErrorClass::of(&check().unwrap_err()), ErrorClass::Refused);
}

#[test]
fn a_migration_needs_the_target_to_confirm_that_it_has_none_of_the_files() {
    let tree = cluster();
    let root = tree.root();
    let identity = NodeIdentity {
        address: [10, 254, 0, 1].into(),
        name: "a".into(),
        fqdn: "a.x".into(),
    };
    Journal::open(&root)
        .unwrap()
        .update(|state| state.identity = Some(identity))
        .unwrap();
    // `qm migrate` also copies an image that the configuration does not name.
    put(
        &root,
        &config::vm_config_file("a", 101),
        "virtio0: a_mfs:101/data.raw\n",
    );
    put(&root, DISK, "");
    let check = |answer: &str| {
        let fake = Fake::default().prints("ssh", answer);
        migration_target::check(&fake.on(root.clone()), &migration(), &target())
    };

    check("Welcome\nchecked\n").unwrap();
    assert!(check("").unwrap_err().to_string().contains("has not said"));
    let refusal = check(&format!("exists {DISK}\nchecked\n")).unwrap_err();
    assert_eq!(ErrorClass::of(&refusal), ErrorClass::Refused);
    assert!(
        refusal
            .to_string()
            .contains(&format!("would overwrite {DISK} on b")),
        "{refusal}"
    );
}

/// Fake programs of LVM, which work on this list of logical volumes.
fn fake_lvm(volumes: &Arc<Mutex<Vec<String>>>) -> Pve9Fake {
    let listed = volumes.clone();
    let renamed = volumes.clone();
    Pve9Fake::default()
        .answers("lvs", move |_| Output {
            stdout: listed.lock().unwrap().join("\n  "),
            ..Output::default()
        })
        .answers("lvrename", move |line| {
            let words: Vec<&str> = line.split(' ').collect();
            let mut volumes = renamed.lock().unwrap();
            let volume = volumes.iter_mut().find(|name| *name == words[1]);
            words[2].clone_into(volume.unwrap());
            Output::default()
        })
}

#[test]
fn on_pve9_logical_volumes_are_set_aside_with_their_snapshots_and_come_back() {
    let tree = cluster();
    let root = tree.root();
    mark_as_pve9(&root);
    let storages = "lvmthin: local-lvm\n\tvgname pve\n\nzfspool: tank\n\tpool tank\n";
    put(&root, "/etc/pve/storage.cfg", storages);
    let guest = "scsi0: local-lvm:vm-101-disk-1\nscsi1: tank:vm-101-disk-0\n";
    put(&root, &config::set_aside_vm_file("a", 101), guest);
    let before = [
        "pve/snap_vm-101-disk-1_old",
        "pve/vm-101-disk-1",
        "pve/vm-101-disk-10",
    ]
    .map(String::from);
    let volumes = Arc::new(Mutex::new(before.to_vec()));
    let fake = fake_lvm(&volumes);
    let system = fake.on(root.clone());

    let leftover = returned::leftovers(&root, "a", &[]).unwrap().remove(0);
    let copy = returned::retire_old_copy(&system, "a", &leftover)
        .unwrap()
        .unwrap();

    let after = volumes.lock().unwrap().clone();
    assert!(
        after[..2]
            .iter()
            .all(|name| name.starts_with("pve/set-aside-")),
        "{after:?}"
    );
    assert_eq!(after[2], before[2]);
    let description = copy.describe(&root);
    assert!(
        description.contains(&after[1]) && description.contains("tank:vm-101-disk-0 (not renamed)"),
        "{description}"
    );
    set_aside::forget_deleted(&system, "a").unwrap();
    assert_eq!(set_aside::on_node(&system, "a").unwrap().len(), 1);

    volumes.lock().unwrap().push(before[1].clone());
    let refusal = copy.reinstate(&system).unwrap_err();
    assert!(refusal.to_string().contains("is in the way"), "{refusal}");
    volumes.lock().unwrap().pop();
    copy.reinstate(&system).unwrap();
    assert_eq!(*volumes.lock().unwrap(), before);
}

#[test]
fn on_pve9_datasets_are_set_aside_and_come_back() {
    let tree = cluster();
    let root = tree.root();
    mark_as_pve9(&root);
    let pool_state = "/proc/spl/kstat/zfs/rpool/state";
    put(&root, pool_state, "ONLINE");
    put(
        &root,
        "/etc/pve/storage.cfg",
        "zfspool: local-zfs\n\tpool rpool/data\n",
    );
    let guest = "scsi0: local-zfs:base-9-disk-0/vm-101-disk-0\n";
    put(&root, &config::set_aside_vm_file("a", 101), guest);

    let before = "rpool/data\nrpool/data/base-9-disk-0\nrpool/data/vm-101-disk-0\n";
    let datasets = Arc::new(Mutex::new(before.to_owned()));
    let shared = datasets.clone();
    let fake = Pve9Fake::default().answers("zfs", move |line| {
        let mut all = shared.lock().unwrap();
        if let [_, "rename", from, to] = line.split(' ').collect::<Vec<_>>()[..] {
            *all = all.replace(from, to);
        }
        Output {
            stdout: all.clone(),
            ..Output::default()
        }
    });
    let system = fake.on(root.clone());

    let leftover = returned::leftovers(&root, "a", &[]).unwrap().remove(0);
    let copy = returned::retire_old_copy(&system, "a", &leftover)
        .unwrap()
        .unwrap();
    let time = copy.name.split('-').nth(1).unwrap();
    assert_eq!(
        *datasets.lock().unwrap(),
        before.replace("/vm-", &format!("/set-aside-{time}-vm-"))
    );
    assert!(!copy.describe(&root).contains("not renamed"));

    // The copy in an exported pool is not a deleted one.
    std::fs::remove_file(root.path(pool_state)).unwrap();
    set_aside::forget_deleted(&system, "a").unwrap();
    put(&root, pool_state, "ONLINE");
    assert_eq!(set_aside::on_node(&system, "a").unwrap().len(), 1);

    copy.reinstate(&system).unwrap();
    assert_eq!(*datasets.lock().unwrap(), before);
}

#[test]
fn a_server_that_was_removed_twice_finds_the_disks_of_its_last_removal() {
    let tree = cluster();
    let root = tree.root();
    let [first, last] =
        ["101", "101.1"].map(|entry| format!("/var/lib/vz/removed-a/images/{entry}/a.raw"));
    let guest = GuestConfig::parse(GuestKind::Vm, 101, "ide0: local:101/a.raw", &[].into());
    for file in [first, last] {
        put(&root, &file, "");
        assert_eq!(
            set_aside::files_moved_at_rejoin(&root, "a", &guest).unwrap()[0].kept,
            file
        );
    }
}

#[test]
fn a_configuration_stays_while_the_disks_of_a_removal_are_unreadable() {
    let tree = cluster();
    let root = tree.root();
    let file = "/etc/pve/priv/cias/removed/old/qemu-server-101.conf.dead";
    put(&root, file, GUEST);
    put(&root, "/var/lib/vz/removed-old", "no directory");

    let leftovers = returned::leftovers(&root, "a", &["old".to_owned()]).unwrap();
    let error = returned::retire_old_copy(&Fake::default().on(tree.root()), "a", &leftovers[0])
        .unwrap_err();
    assert!(error.to_string().contains("removed-old"), "{error}");
    assert!(root.exists(file));
}

#[test]
fn a_migration_does_not_begin_while_a_directory_is_unreadable() {
    let tree = cluster();
    put(&tree.root(), "/dev/null", "");
    put(&tree.root(), &config::vm_config_file("a", 101), "name: web");
    let fake = Fake::default();
    for directory in ["/var/lib/vz/images/101", "/etc/pve/nodes/b"] {
        let system = fake.on(tree.root().hiding(directory));
        let error = migration_target::check(&system, &migration(), &target()).unwrap_err();
        assert!(error.to_string().contains(directory), "{error}");
    }
}

#[test]
fn a_vm_has_no_owner_only_if_all_nodes_could_be_read() {
    let tree = cluster();
    let root = tree.root();
    assert_eq!(config::vm_owner(&root, 999).unwrap(), None);
    put(&root, "/etc/pve/nodes/z/qemu-server", "no directory");
    config::vm_owner(&root, 999).unwrap_err();
}

/// The configuration after a revert to a copy that had the configuration `text`.
fn config_after_revert(text: &str) -> String {
    let tree = cluster();
    let root = tree.root();
    set_up_returning_node(&root);
    put(&root, &config::set_aside_vm_file("a", 101), text);
    let copy = retire_leftover(&root).unwrap();
    std::fs::remove_file(root.path(&config::vm_config_file("b", 101))).unwrap();

    copy.reinstate(&Fake::default().on(tree.root())).unwrap();
    root.read_text(&config::vm_config_file("a", 101)).unwrap()
}

#[test]
fn a_hibernated_copy_resumes_only_if_it_shares_nothing() {
    let hibernated = |memory: &str, rest: &str| {
        format!("lock: suspended\nrunningmachine: pc-i440fx-10.0+pve0\nvmstate: {memory}\n{rest}")
    };
    let local_disk = "virtio0: local:101/vm-101-disk-1.raw\n";

    let all_local = hibernated("local:101/state.raw", local_disk);
    assert_eq!(config_after_revert(&all_local), all_local);

    let with_shared_disk = hibernated("local:101/state.raw", GUEST);
    assert_eq!(config_after_revert(&with_shared_disk), GUEST);

    let with_shared_memory = hibernated("a_mfs:101/deleted.raw", local_disk);
    assert_eq!(config_after_revert(&with_shared_memory), local_disk);
}

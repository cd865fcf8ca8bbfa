//! The archives here are files that hold only their guest's configuration.

use cias_host::runner::{Output, Runner};
use cias_host::testing::Tree;
use cias_host::testing::cluster::put;
use cias_platform::programs::{Fake, Pve9Fake};
use cias_platform::testing::mark_as_pve9;

use super::*;

const ACCOUNTS: &str = "name: accounts\nnet0: virtio=52:54:00:00:00:01\nsmbios1: uuid=1\n";
const SCRATCH: &str = "name: scratch\nnet0: virtio=52:54:00:00:00:02\nsmbios1: uuid=2\n";
const THIRD: &str = "name: third\nnet0: virtio=52:54:00:00:00:03\nsmbios1: uuid=3\n";
const RENAMED: &str = "name: books\nnet0: virtio=52:54:00:00:00:01\nsmbios1: uuid=1\n";
const MADE_AGAIN: &str = "name: accounts\nnet0: virtio=52:54:00:00:00:01\nsmbios1: uuid=4\n";
const DAMAGED: &str = "";

fn archive_name(day: usize) -> String {
    format!("vzdump-qemu-150-2026_01_0{day}-04_00_00.vma")
}

/// A node with the guest 150, and one archive of that id for each day from the first on.
fn node(guest: &str, archives: &[&str]) -> Tree {
    let tree = Tree::from_text(
        "/etc/pve/local -> nodes/a\n/var/lib/cias/\n/b/dump/\n\
         /etc/pve/storage.cfg = dir: b\\n\tpath /b\\n\tcontent backup\n",
    );
    let root = tree.root();
    put(&root.path(&config::vm_config_file("a", 150)), guest);
    for (day, text) in (1..).zip(archives) {
        put(&root.path(&format!("/b/dump/{}", archive_name(day))), text);
    }
    tree
}

fn vma(tree: &Tree) -> Fake {
    let root = tree.root();
    Fake::default().answers("vma config", move |line| {
        let stdout = root.read_text(line.rsplit(' ').next().unwrap()).unwrap();
        Output {
            code: i32::from(stdout == DAMAGED),
            stdout,
            ..Output::default()
        }
    })
}

fn check(watcher: &mut ReusedIdWatcher, tree: &Tree, fake: &Fake) {
    watcher
        .check_node(&fake.on(tree.root()), "a", None)
        .unwrap();
}

#[test]
fn the_last_archive_of_each_earlier_guest_is_protected_although_none_was_ever_seen() {
    for (guest, archives, days) in [
        (SCRATCH, &[ACCOUNTS, ACCOUNTS][..], &[2][..]),
        (SCRATCH, &[ACCOUNTS, ACCOUNTS, SCRATCH], &[2]),
        (THIRD, &[ACCOUNTS, SCRATCH, SCRATCH, THIRD], &[1, 3]),
        (ACCOUNTS, &[ACCOUNTS, ACCOUNTS, SCRATCH], &[3]),
        (MADE_AGAIN, &[ACCOUNTS], &[1]),
        (SCRATCH, &[ACCOUNTS, DAMAGED], &[1]),
        (RENAMED, &[ACCOUNTS, ACCOUNTS, ACCOUNTS], &[]),
        ("lock: create\nname: half\n", &[ACCOUNTS], &[]),
    ] {
        let tree = node(guest, archives);
        mark_as_pve9(&tree.root());
        check(&mut ReusedIdWatcher::default(), &tree, &vma(&tree));

        let is_protected = |day: &usize| {
            let marker = format!("/b/dump/{}.protected", archive_name(*day));
            tree.root().exists(&marker)
        };
        let found: Vec<usize> = (1..=archives.len()).filter(is_protected).collect();
        assert_eq!(found, days, "{guest} {archives:?}");
    }
}

#[test]
fn on_3_2_the_archive_gets_a_name_that_vzdump_does_not_prune_and_can_still_be_restored() {
    let tree = node(SCRATCH, &[ACCOUNTS]);
    let root = tree.root();
    for guest in [SCRATCH, THIRD] {
        put(&root.path(&config::vm_config_file("a", 150)), guest);
        check(&mut ReusedIdWatcher::default(), &tree, &vma(&tree));
        let names = root.list_dir("/b/dump");
        assert_eq!(
            archive_names::finished_archives(&names, GuestKind::Vm, 150),
            ["vzdump-qemu-150-2026_01_01-04_00_00.kept.vma"]
        );
    }
}

#[test]
fn a_storage_is_touched_until_it_has_answered_and_again_for_a_new_guest() {
    let tree = node(ACCOUNTS, &[ACCOUNTS]);
    let mut watcher = ReusedIdWatcher::default();
    let hanging = Fake::default().fails("stat", 1, "");
    for (pause, calls) in [(0, 1), (5, 1), (60, 2)] {
        hanging.sleep(Duration::from_secs(pause)).unwrap();
        check(&mut watcher, &tree, &hanging);
        assert_eq!(hanging.lines().len(), calls);
    }

    for (guest, is_touched) in [(ACCOUNTS, true), (ACCOUNTS, false), (SCRATCH, true)] {
        put(&tree.root().path(&config::vm_config_file("a", 150)), guest);
        let fake = vma(&tree);
        check(&mut ReusedIdWatcher::default(), &tree, &fake);
        assert_eq!(!fake.lines().is_empty(), is_touched, "{guest}");
    }
}

#[test]
fn a_backup_server_is_asked_to_protect_the_backup() {
    let tree = node(SCRATCH, &[]);
    let root = tree.root();
    put(
        &root.path(pmxcfs::STORAGE_CFG),
        "pbs: far\n\tcontent backup\n",
    );
    let volumes = [1, 2].map(|day| format!("far:backup/vm/150/2026-01-0{day}T04:00:00Z"));
    let listing = volumes
        .clone()
        .map(|volume| volume + " pbs-vm backup 4096 150\n");
    let fake = Pve9Fake::default()
        .prints("pvesm list", &listing.concat())
        .prints("pvesm extractconfig", ACCOUNTS);

    let mut watcher = ReusedIdWatcher::default();
    watcher.check_node(&fake.on(root), "a", None).unwrap();

    let mut calls = fake.lines();
    calls.retain(|line| line.starts_with("pvesh"));
    let path = format!("/nodes/localhost/storage/far/content/{}", volumes[1]);
    assert_eq!(calls, [format!("pvesh set {path} --protected 1")]);
}

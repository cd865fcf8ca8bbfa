//! Life, plan and moves. `ci/soak` runs them with real guards and stewards.

use std::time::Duration;

use super::carry;
use super::config::{self, Config, Disks};
use super::life::{LIFE, Life, WAIT, WATCHDOG};
use super::moves::{self, Move, Ownership, Way};
use super::plan::Room;
use crate::election::Nonce;
use crate::host::files;
use crate::host::runner::fake::Fake;
use crate::tree::Tree;

/// The nodes a, which has the guest 101 with this configuration, and b.
fn cluster(guest: &str) -> Tree {
    Tree::from_text(&format!(
        "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared\\n\\nnfs: nas\\n\\tserver x\\n\\ndir: own\\n\\tshared 0\n\
         /var/lib/pve-cluster/config.db = x\n/etc/pve/local -> nodes/b\n/etc/pve/nodes/b/qemu-server/\n/etc/pve/nodes/a/qemu-server/101.conf = {guest}\n"
    ))
}

#[test]
fn life_counts_from_the_pulse_and_an_ended_one_is_not_prolonged() {
    let at = Duration::from_secs;
    for (number, answered, end) in [(1, 9, 15), (1, 10, 10), (2, 9, 10)] {
        let mut life = Life::default();
        life.revive(at(0));
        life.draw(Nonce(1), at(5));
        life.prolong(Nonce(number), at(answered));
        assert!(life.lasts(at(end - 1)) && !life.lasts(at(end)), "{life:?}");
    }
    // One late feeding, one closing of the device, and its own term; clocks differ by 2 %.
    assert!((LIFE + 3 * WATCHDOG).mul_f64(1.02) < WAIT);
}

#[test]
fn only_the_disks_in_use_say_where_a_guest_can_run() {
    for (text, disks, has_devices) in [
        (
            "virtio0: a_mfs:101/a.raw\\nide2: local:iso/a.iso,media=cdrom\\nunused0: local:101/b.raw\\nscsihw: lsi",
            Disks::Shared,
            false,
        ),
        (
            "#ide0: local:x\\nsata1: cache=none,file=nas:101/a.raw\\n[old]\\nide0: local:101/a.raw",
            Disks::Shared,
            false,
        ),
        ("virtio0: /mnt/mfs/a.raw\\nvirtio10: own:101/a.raw", Disks::Mixed, false),
        ("ide0: /mnt/mfs2/a.raw", Disks::Local, false),
        ("scsi0: /dev/sdb", Disks::Local, true),
        ("hostpci0: 01:00.0", Disks::Shared, true),
    ] {
        let guest = Config::read(&cluster(text).root(), &config::file("a", 101)).unwrap();
        assert_eq!((guest.disks, guest.has_devices), (disks, has_devices), "{text}");
    }
}

#[test]
fn the_newest_finished_archive_is_taken_also_if_it_is_compressed() {
    let path = |end: &str| format!("/mnt/mfs/a/dump/vzdump-qemu-{end}");
    let names = [
        "101-2026_01_01-02_00_01.vma",
        "101-2026_01_08-02_00_01.vma.gz",
        "101-2026_01_15-02_00_01.vma.dat",
        "1010-2026_01_15-02_00_01.vma",
    ];
    let tree = cluster(&format!("x\n{}", names.map(|end| path(end) + " = x").join("\n")));
    assert_eq!([101, 102].map(|id| config::archive(&tree.root(), id)), [Some(path(names[1])), None]);
}

#[test]
fn guests_spread_over_the_nodes_and_the_master_is_the_last_choice() {
    let free = [("master", 9000), ("b", 6000), ("c", 7000)].map(|(name, free)| (name.to_owned(), free));
    let mut room = Room { master: "master".to_owned(), free: free.into() };
    let guest = Config {
        memory: 4096,
        disks: Disks::Shared,
        files: Vec::new(),
        has_devices: false,
        starts_at_boot: false,
        lock: String::new(),
    };
    let nodes = [101, 102, 103, 104, 100]
        .map(|id| room.place(id, &guest, || None).map_or_else(String::from, |(node, _)| node));
    assert_eq!(nodes, ["c", "b", "master", "no node has enough free memory", "master"]);
}

#[test]
fn a_move_ends_with_one_owner_however_often_it_is_begun() {
    let restore = || Way::Restore("old.vma".to_owned());
    for (way, fails, wanted, owner, outcome) in [
        (Way::Shared, "-", "qm unlock 101; qm start 101", "b", "with its own disks"),
        (restore(), "-", "qmrestore old.vma 101; qm start 101", "b", "RESTORED from old.vma"),
        (restore(), "qmrestore", &["qmrestore old.vma 101"; 3].join("; "), "a", "DID NOT START"),
        (
            Way::Migrate,
            "qm migrate",
            "qm migrate 101 b; qm unlock 101; qm start 101",
            "a",
            "it runs on a again",
        ),
    ] {
        let tree = cluster("lock: backup");
        let (root, open) =
            (tree.root(), Move { id: 101, from: "a".to_owned(), to: "b".to_owned(), way, outcome: None });
        open.write(&root).unwrap();
        assert_eq!(carry::part(&root, "b", &open), None, "it is not taken yet");
        if open.way != Way::Migrate {
            (0..2).for_each(|_| open.take(&root, Disks::Mixed).unwrap());
        }
        let restored = root.path(&config::file("b", 101));
        let fake = match fails {
            "-" => Fake::default().does("qmrestore", move || files::write_shared(&restored, "").unwrap()),
            line => Fake::default().fails(line, 255, "no"),
        };
        while !moves::open(&root).is_empty() {
            let part = ["a", "b"].iter().find_map(|node| carry::part(&root, node, &open)).unwrap();
            carry::out(&fake.on(root.clone()), &open, part).unwrap();
        }
        assert_eq!(fake.lines().join("; "), wanted);
        assert_eq!(config::owner(&root, 101).unwrap(), owner);
        assert!(moves::all(&root)[0].outcome.as_ref().unwrap().contains(outcome));
        assert_eq!(Ownership::read(&root, "a").unwrap().taken.contains(&101), owner == "b");
    }
}

#[test]
fn a_file_system_that_is_gone_disowns_nobody() {
    assert!(Ownership::read(&Tree::from_text("/etc/pve/\n").root(), "a").is_err());
}

//! `cias leave`, `remove`, `maintenance` and `chunkserver-auth`.

use std::fs::File;

use cias_site::installed;
use cias_storage::moosefs::auth;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::PeerState::{Alive, Died};
use super::{assert_prints, master, pve_snapshot};
use crate::support::node::Node;

const VM_ON_SHARED_STORAGE: &str = "memory: 512\nvirtio0: a_mfs:101/disk.raw\n";

pub(super) const IDLE_PEER: &str =
    r#"/bin/dd bs=4096 count=1 status=none >>$ROOT/requests; echo '{"Ok": null}'"#;

/// The node has listed its guests, asked the others whether they are idle, and done nothing else.
fn assert_has_only_asked(node: &Node) {
    let calls = node.read("calls");
    let is_question = |call: &str| call.ends_with(" list") || call.ends_with(" obey");
    assert!(calls.lines().all(is_question), "{calls}");
    assert_eq!(
        node.read("requests").replace("\"running-operation\"", ""),
        ""
    );
}

#[test]
fn a_node_that_cannot_hand_everything_over_does_not_begin_to_leave() {
    for (others, guest, wanted) in [
        (&[][..], VM_ON_SHARED_STORAGE, "the only node"),
        (
            &[Alive, Died],
            VM_ON_SHARED_STORAGE,
            "would have no majority: first power on or remove c",
        ),
        (
            &[Alive],
            "hostpci0: 01:00.0\n",
            "guest 101 cannot move: it uses a PCI device",
        ),
        (
            &[Alive],
            "lock: backup\n",
            "guest 101 cannot move: it is locked",
        ),
        (
            &[Alive],
            "memory: 9000\n",
            "guest 101 cannot move: no node has enough free memory",
        ),
    ] {
        let node = master(others, "");
        node.stub("ssh", Some(IDLE_PEER));
        node.put("etc/pve/nodes/a/qemu-server/101.conf", guest);
        node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
        let before = pve_snapshot(&node);
        assert_prints(&node, "leave --yes", 5, &[wanted]);
        assert_eq!(pve_snapshot(&node), before, "{wanted}");
        assert_has_only_asked(&node);
    }
}

#[test]
fn every_obstacle_to_migration_is_listed_before_any_guest_moves() {
    let node = master(&[Alive], "");
    node.stub("ssh", Some(IDLE_PEER));
    for (id, more) in [
        (101, ""),
        (102, "usb0: host=1:2\nide2: local:iso/a.iso,media=cdrom\n"),
        (103, ""),
    ] {
        node.put(
            &format!("etc/pve/nodes/a/qemu-server/{id}.conf"),
            format!("{VM_ON_SHARED_STORAGE}{more}"),
        );
    }

    node.put(
        "var/lib/vz/images/103/vm-103-disk-1.raw",
        "left over from a moved disk",
    );
    node.stub(
        "qm",
        Some("for id in 101 102 103; do echo $id name running 512 1.00 7; done"),
    );

    let before = pve_snapshot(&node);
    let obstacles = [
        "guest 102 cannot move: it uses a PCI device or a port of this server: remove usb0",
        "guest 102 cannot move: ide2 has the local ISO local:iso/a.iso",
        "guest 103 cannot move: it does not use the local disk local:103/vm-103-disk-1.raw",
    ];

    for words in ["leave --yes", "maintenance on"] {
        assert_prints(&node, words, 5, &obstacles);
    }
    assert_eq!(pve_snapshot(&node), before);
    assert_has_only_asked(&node);
}

#[test]
fn a_vm_that_qm_list_hides_prevents_maintenance() {
    let node = master(&[Alive], "");
    node.put("etc/pve/nodes/b/qemu-server/101.conf", VM_ON_SHARED_STORAGE);
    // This process plays the VM's process, which holds a lock on its pid file.
    let pid_file = File::create(node.put("var/run/qemu-server/101.pid", "")).unwrap();
    fcntl_lock(&pid_file, FlockOperation::LockExclusive).unwrap();
    assert_prints(
        &node,
        "maintenance on",
        5,
        &["guest 101 runs here but belongs to another node"],
    );
}

#[test]
fn site_maintenance_begins_on_no_node_if_one_runs_an_older_release() {
    let node = master(&[Alive], "");
    node.stub("ssh", Some("exit 2"));
    assert_prints(
        &node,
        "maintenance on --site",
        5,
        &["b has an older version"],
    );
    assert_eq!(node.json(&["status"])["site_maintenance"], false);
    assert_prints(
        &node,
        "maintenance off --site",
        0,
        &["the site is not in maintenance"],
    );
}

#[test]
fn a_node_does_not_leave_with_chunks_that_wait_for_a_decision() {
    let node = master(&[Alive], "");
    node.put(
        "var/lib/cias/rival-chunks.json",
        r#"{"term": 3, "since": 0}"#,
    );
    assert_prints(&node, "leave --yes", 5, &["`cias rival-chunks`"]);
}

#[test]
fn a_node_that_keeps_moosefs_against_its_site_file_does_not_leave_without_its_drain() {
    let node = master(&[Alive], "[moosefs]\nenable = false\n");
    assert_prints(&node, "leave --dry-run", 0, &[]);

    node.put("var/lib/mfs/metadata.mfs.back", "MFSM 2.0");
    node.put(
        "var/lib/cias/rival-chunks.json",
        r#"{"term": 3, "since": 0}"#,
    );
    assert_prints(&node, "leave --dry-run", 5, &["`cias rival-chunks`"]);
}

#[test]
fn guests_do_not_move_to_a_node_that_has_just_joined_or_is_outdated() {
    let node = master(&[Alive], "");
    for file in ["etc/pve/nodes/b/cias-keys.json", "var/lib/cias/peers.json"] {
        std::fs::remove_file(node.path(file)).unwrap();
    }
    for words in ["leave --yes", "maintenance on"] {
        assert_prints(
            &node,
            words,
            5,
            &["b has joined just now, or has an earlier version"],
        );
    }
}

#[test]
fn a_master_without_a_successor_keeps_its_guests() {
    assert_prints(
        &master(&[Died], ""),
        "maintenance on",
        5,
        &["no other one is heard that has a vote"],
    );
}

#[test]
fn without_quorum_nothing_begins() {
    let node = master(&[Died, Died], "");
    node.set_cluster(0, &[("b", 0), ("c", 0)]);
    for words in ["leave --yes", "maintenance on", "maintenance off b"] {
        assert_prints(&node, words, 6, &["no cluster with quorum"]);
    }
}

#[test]
fn remove_lists_what_happens_to_each_guest_and_asks_for_the_nodes_name() {
    let node = master(&[Alive, Died], "");
    node.put("etc/pve/nodes/c/qemu-server/101.conf", VM_ON_SHARED_STORAGE);
    for id in [102, 103] {
        node.put(
            &format!("etc/pve/nodes/c/qemu-server/{id}.conf"),
            format!("virtio0: local:{id}/disk.raw\n"),
        );
    }

    node.put("mnt/mfs/a/dump/vzdump-qemu-102-2014_03_10-01_00_00.vma", "");
    node.stub("vma", Some("echo 'virtio0: local:102/disk.raw'"));
    let before = pve_snapshot(&node);
    let plan = [
        "c is unreachable. MAKE SURE THAT IT IS OFF",
        "guest 101 goes to b with its own disks, and stays off",
        "guest 102 is RESTORED on b from /mnt/mfs/a/dump/vzdump-qemu-102-",
        "left to you: guest 103 is not restored: a disk of it is on c, and no archive of it was found on MooseFS or a NAS",
    ];

    for name in ["c", "C.example.com", "10.254.1.2"] {
        assert_prints(&node, &format!("remove {name} --dry-run"), 0, &plan);
    }
    assert_eq!(
        node.json(&["remove", "c", "--dry-run"])["left"][0],
        plan[3]["left to you: ".len()..]
    );
    assert_prints(
        &node,
        "remove c",
        5,
        &[plan[0], "you typed \"\" instead of c"],
    );
    assert_prints(
        &node,
        "remove e --yes",
        3,
        &["\"e\" is not a node of the cluster, whose nodes are: a, b, c"],
    );
    assert_eq!(pve_snapshot(&node), before);
}

#[test]
fn an_unreachable_node_raises_no_alarm_until_its_maintenance_ends() {
    let node = master(&[Alive, Died], "");
    assert_prints(&node, "maintenance on c", 0, &["c is in maintenance"]);
    for words in ["watch nodes", "watch nodes --later 999"] {
        assert_prints(
            &node,
            words,
            0,
            &["c is unreachable, and stays: it is in maintenance"],
        );
    }
    assert_eq!(node.read("mails"), "");
    assert_prints(&node, "maintenance off c", 0, &["c is not in maintenance"]);
    assert_prints(
        &node,
        "watch nodes",
        0,
        &["c is unreachable, and has 30 more minutes"],
    );
}

#[test]
fn authentication_is_required_only_once_every_chunkserver_has_the_code() {
    const CONFIG: &str = "etc/mfs/mfschunkserver.cfg";
    let node = master(&[Alive], "");
    let before = pve_snapshot(&node);
    let refuses = |reason: &str, code| {
        assert_prints(&node, "chunkserver-auth on --yes", code, &[reason]);
        assert_eq!(pve_snapshot(&node), before, "{reason}");
    };
    refuses("this node has no MooseFS", 5);

    node.put(
        "var/lib/dpkg/status",
        "Package: cias-moosefs\nStatus: install ok installed\nVersion: 4.57.5\n",
    );
    node.stub("ssh", Some("exit 255"));
    refuses("asking b whether it can authenticate", 6);
    assert_prints(
        &node,
        "chunkserver-auth off --dry-run",
        0,
        &["accepts any chunkserver"],
    );

    node.stub("ssh", Some("echo '{\"Ok\": false}'"));
    refuses("the chunkserver of b does not have the code yet", 5);

    node.stub("ssh", Some("echo '{\"Ok\": true}'"));
    node.put(CONFIG, "AUTH_CODE = another\n");
    refuses("the chunkserver of a does not have the code yet", 5);

    let code = auth::site_auth_code(&installed::load(&node.root()).unwrap()).unwrap();
    node.put(CONFIG, format!("AUTH_CODE = {code}\n"));
    node.stub("mfschunkserver", Some("echo 'mfschunkserver pid: 7'"));
    assert_prints(
        &node,
        "chunkserver-auth on --dry-run",
        0,
        &["refuses chunkservers that lack"],
    );
    assert_eq!(pve_snapshot(&node), before);
}

#[test]
fn dead_says_that_etc_pve_is_missing() {
    let node = master(&[Alive, Died], "");
    std::fs::remove_dir_all(node.path("etc/pve")).unwrap();
    assert_prints(&node, "dead c", 6, &["/etc/pve", "not mounted"]);
}

#[test]
fn the_dry_runs_of_dead_and_maintenance_name_each_target_and_change_nothing() {
    let node = master(&[Alive, Alive, Died], "");
    node.put("etc/pve/nodes/b/cias-bridges.json", r#"["vmbr0"]"#);
    node.put("etc/pve/nodes/c/cias-bridges.json", r#"["vmbr0","vmbr1"]"#);
    for file in ["a/qemu-server/101", "d/qemu-server/102"] {
        node.put(
            &format!("etc/pve/nodes/{file}.conf"),
            format!("{VM_ON_SHARED_STORAGE}onboot: 1\nnet0: bridge=vmbr1\n"),
        );
    }
    node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
    let before = pve_snapshot(&node);

    assert_prints(
        &node,
        "maintenance on --dry-run",
        0,
        &["guest 101 goes to c while it runs"],
    );
    assert_prints(
        &node,
        "maintenance on d --dry-run",
        0,
        &["d would be in maintenance"],
    );
    assert_prints(
        &node,
        "dead d --dry-run",
        0,
        &["guest 102 goes to c with its own disks, and starts"],
    );
    assert_eq!(pve_snapshot(&node), before);
}

#[test]
fn remove_does_not_take_archives_that_it_cannot_list_for_none() {
    let node = master(&[Alive, Died], "");
    node.put(
        "etc/pve/nodes/c/qemu-server/102.conf",
        "virtio0: local:102/disk.raw\n",
    );
    assert_prints(
        &node,
        "remove c --yes",
        6,
        &["the archives in /mnt/mfs/a cannot be listed"],
    );
}

#[test]
fn a_node_does_not_leave_with_disks_that_were_set_aside() {
    let node = master(&[Alive], "");
    let name = "102-20260310T020001Z-a";
    let files = [serde_json::json!({"original": "/srv/disk.raw", "kept": "/srv/kept"})];
    let copy = serde_json::json!({
        "name": name, "id": 102, "kind": "machine", "node": "a", "config": "", "files": files,
        "is_complete": true,
    });
    node.put(
        &format!("etc/pve/priv/cias/set-aside/{name}"),
        copy.to_string(),
    );
    node.put("srv/kept", "newest");
    assert_prints(
        &node,
        "leave --yes",
        5,
        &["a keeps a copy of guest 102 in /srv/kept"],
    );
}

#[test]
fn a_damaged_list_of_members_is_an_error_until_it_is_refreshed() {
    use cias_cluster::peers;

    let node = master(&[super::PeerState::Alive], "");
    let root = cias_host::system::Sysroot::new(node.path(""));
    node.put("var/lib/cias/peers.json", "[{");
    assert_prints(
        &node,
        "maintenance off --site",
        1,
        &["peers.json is damaged"],
    );

    assert!(peers::refresh(&root, "a").unwrap());
    assert_eq!(peers::all(&root).unwrap().len(), 2);

    node.put("etc/pve/priv/cias/maintenance", "no directory");
    peers::refresh(&root, "a").unwrap_err();
}

//! Stand-in: a script answers for the other nodes, and files describe this node's old mount. These are
//! the plans of an upgrade of `MooseFS` for the mounts; the lab's scenario `upgrade` carries them out.

use rustix::fs::{FlockOperation, fcntl_lock};
use serde_json::json;

use super::PeerState::{self, Alive};
use super::pve9::obey;
use super::{assert_prints, master};
use crate::drive_cache::stub_doctor_programs;
use crate::support::node::Node;

const RECORD: &str = "etc/pve/priv/cias/update.json";

const SHARED_DISK: &str = "virtio0: a_mfs:101/disk.raw\n";

/// Proxmox VE 3.2 cannot copy a disk while its VM runs.
const MIXED_DISKS: &str = "virtio0: a_mfs:101/disk.raw\nvirtio1: local:101/disk.raw\n";

/// The other nodes have new mounts. With the file `older` they do not know that request.
const SSH: &str = r#"case $* in *'echo checked') echo checked; exit ;; esac
case $(/bin/dd bs=4096 count=1 status=none) in
    *moosefs-state*) echo '{"Ok": {"origin": "absent", "old_daemons": []}}' ;;
    *mount-facts*) [ ! -e $ROOT/older ] || exit 2; echo '{"Ok": {"version": "5", "serves_guests": true}}' ;;
    '') ;;
    *) exit 255 ;;
esac"#;

/// The Master `a`, whose VM 101 has this `config` and uses a mount of version 4.
fn node_with_old_mount(others: &[PeerState], config: &str) -> Node {
    let node = master(others, "");
    node.put("proc/mounts", "mfs#master:9421 /mnt/mfs fuse rw 0 0\n");
    node.put("run/cias/mount-version", "4");
    node.put("etc/pve/nodes/a/qemu-server/101.conf", config);
    node.put("mnt/mfs/a/images/101/disk.raw", "");
    if config.contains("local:") {
        node.put("var/lib/vz/images/101/disk.raw", "");
    }
    node.put("var/run/qemu-server/101.pid", "7");
    node.put("proc/7/comm", "kvm");
    cias_host::files::symlink(&node.path("proc/7/cwd"), "/mnt/mfs/a").unwrap();

    node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
    node.stub("ssh", Some(SSH));
    stub_doctor_programs(&node);
    let fields = "case $3 in Package) echo cias-moosefs ;; Version) echo 5 ;; esac";
    node.stub("dpkg-deb", Some(fields));
    node
}

#[track_caller]
fn assert_plan(node: &Node, options: &str, code: i32, parts: &[&str]) {
    let package = node.put("new.deb", "");
    let words = format!("upgrade {} --dry-run {options}", package.display());
    assert_prints(node, words.trim_end(), code, parts);
}

#[test]
fn only_stop_guests_gives_a_turn_to_a_node_whose_guest_cannot_migrate_live() {
    for (config, refusal, with_consent) in [
        (
            MIXED_DISKS,
            "it would be shut down for that",
            "and is SHUT DOWN meanwhile",
        ),
        ("usb0: host=1:2\n", "remove usb0", "guest 101 is OFF during"),
    ] {
        let node = node_with_old_mount(&[Alive, Alive], config);
        assert_plan(&node, "", 0, &["left to you: a keeps its mount", refusal]);
        assert_plan(
            &node,
            "--stop-guests",
            0,
            &["a goes into maintenance", with_consent],
        );
    }
}

#[test]
fn a_node_needs_another_one_for_its_turn_but_no_majority_without_it() {
    let node = node_with_old_mount(&[Alive], SHARED_DISK);
    let turn = ["a goes into maintenance\nguest 101 goes to b while it runs"];
    assert_plan(&node, "", 0, &turn);

    let node = node_with_old_mount(&[], SHARED_DISK);
    assert_plan(
        &node,
        "--stop-guests",
        0,
        &["a keeps its mount: its guests have no other node"],
    );

    std::fs::remove_file(node.path("proc/7/cwd")).unwrap();
    assert_plan(&node, "", 0, &["a replaces its mount, which no guest uses"]);
}

#[test]
fn the_upgrade_ends_only_a_maintenance_that_it_has_begun() {
    let node = node_with_old_mount(&[Alive, Alive], SHARED_DISK);
    let record = |replaces_mounts| {
        json!({"coordinator": "b", "current": "a", "remaining": [], "replaces_mounts": replaces_mounts, "saved_at": 0}).to_string()
    };
    node.put(RECORD, record(false));
    assert_plan(
        &node,
        "",
        0,
        &["a keeps its mount: `cias update` is unfinished"],
    );

    node.put("etc/pve/priv/cias/maintenance/a", "[]");
    assert_plan(&node, "", 0, &["a keeps its mount: it is in maintenance"]);

    node.put(RECORD, record(true));
    assert_plan(&node, "", 0, &["a finishes its turn"]);
    assert_prints(
        &node,
        "doctor --patient",
        1,
        &["no progress at a", "cias upgrade"],
    );

    // The administrator may have begun this maintenance since the plan.
    let options = json!({"consent": "live-only", "ignores_qemu": false, "stays_up": true});
    let reply = obey(&node, &json!({"update": {"plan-evacuation-with": options}}));
    assert!(reply.contains("a is in maintenance"), "{reply}");
}

#[test]
fn a_turn_that_has_ended_gives_the_upgrade_no_claim_on_a_later_maintenance() {
    for words in ["maintenance off b", "maintenance on b"] {
        let node = node_with_old_mount(&[Alive, Alive], SHARED_DISK);
        let record = json!({"coordinator": "a", "current": "b", "remaining": [], "replaces_mounts": true, "saved_at": 0});
        node.put(RECORD, record.to_string());

        assert_prints(&node, words, 0, &[]);

        let record: serde_json::Value = serde_json::from_str(&node.read(RECORD)).unwrap();
        assert!(record["current"].is_null(), "cias {words}: {record}");
    }
}

#[test]
fn a_guest_that_left_without_consent_is_not_shut_down_to_come_back() {
    let node = node_with_old_mount(&[Alive], MIXED_DISKS);
    // This process plays the VM, which holds the lock on its pid file.
    let pid_file = std::fs::File::create(node.path("var/run/qemu-server/101.pid")).unwrap();
    fcntl_lock(&pid_file, FlockOperation::LockExclusive).unwrap();

    for (is_live_only, wanted) in [(false, "SHUT DOWN meanwhile"), (true, "cannot move")] {
        let migration =
            json!({"id": 101, "kind": "machine", "to": "b", "is_live_only": is_live_only});
        let reply = obey(&node, &json!({ "plan-migration": migration }));
        assert!(reply.contains(wanted), "{reply}");
    }
}

#[test]
fn moosefs_is_upgraded_only_after_the_program_of_every_node() {
    let node = node_with_old_mount(&[Alive], SHARED_DISK);
    node.put("older", "");
    assert_plan(
        &node,
        "",
        5,
        &["after cias-firstboot", "b has an older version"],
    );
}

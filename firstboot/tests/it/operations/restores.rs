//! The restores with which `cias rebuild` and `cias recover` end on each node.

use serde_json::{Value, json};

use super::master;
use super::pve9::obey;
use crate::support::node::Node;

const LOCAL_DISK: &str = "virtio0: local:101/disk.raw\n";

/// A node whose VM 101 has this configuration, and has lost its local disk. `MooseFS` is not mounted.
fn node_with_lost_disk(config: &str) -> Node {
    let node = master(&[], "");
    node.put("etc/pve/nodes/a/qemu-server/101.conf", config);
    node.stub("pvesm", Some("true"));
    node
}

/// The node's reply to the step that may restore these guests.
fn start_guests(node: &Node, restores: &[u32], force: bool) -> Value {
    let step = json!({"start-guests": {"restores": restores, "force": force}});
    serde_json::from_str(&obey(node, &json!({ "recover": step }))).unwrap()
}

#[track_caller]
fn assert_reply(reply: &Value, outcome: &str, part: &str) {
    assert!(reply[outcome].to_string().contains(part), "{reply}");
}

#[test]
fn a_planned_restore_is_not_given_up_while_the_archives_cannot_be_listed() {
    let with_shared_disk = format!("{LOCAL_DISK}virtio1: a_mfs:101/data.raw\n");
    for config in [LOCAL_DISK, &with_shared_disk] {
        let node = node_with_lost_disk(config);
        let cause = "the archives in /mnt/mfs/a cannot be listed";

        assert_reply(&start_guests(&node, &[101], false), "Err", cause);
        assert_reply(&start_guests(&node, &[101], true), "Ok", cause);
    }
}

#[test]
fn a_storage_that_appears_during_the_search_does_not_end_a_planned_restore() {
    let node = node_with_lost_disk(LOCAL_DISK);
    let storages = node.read("etc/pve/storage.cfg");
    node.put(
        "etc/pve/storage.cfg",
        storages + "\ndir: other\n\tpath /mnt/mfs/other\n",
    );
    node.put(
        "mnt/mfs/other/dump/vzdump-qemu-101-2020_01_08-02_00_01.vma",
        "damaged",
    );
    node.stub("vma", Some("/bin/mkdir -p $ROOT/mnt/mfs/a/dump; exit 1"));

    let reply = start_guests(&node, &[101], false);

    assert!(node.path("mnt/mfs/a/dump").exists());
    assert_reply(&reply, "Err", "the archives in /mnt/mfs/a cannot be listed");
}

#[test]
fn a_guest_that_certainly_has_no_archive_is_left_to_the_administrator() {
    let node = node_with_lost_disk(LOCAL_DISK);
    node.put("mnt/mfs/a/dump/notes.txt", "");

    let reply = start_guests(&node, &[101], false);

    assert_reply(&reply, "Ok", "no archive of it was found");
}

#[test]
fn a_restore_that_the_plan_did_not_name_needs_no_archives() {
    let node = node_with_lost_disk(LOCAL_DISK);

    let reply = start_guests(&node, &[], false);

    assert_reply(&reply, "Ok", "the plan did not name its restore");
}

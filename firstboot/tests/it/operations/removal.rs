//! What an administrator has set up on a node outlives the node's removal.

use cias_cluster::voting::view::ElectorView;
use serde_json::json;

use super::PeerState::{Alive, Died, ShutDown};
use super::pve9::{forget, pve9_master};
use super::{assert_prints, id};
use crate::support::node::Node;

#[test]
fn a_removal_keeps_the_nodes_files_and_names_the_copy_in_its_mail() {
    let node = pve9_master(&[ShutDown], "");
    node.put("etc/pve/nodes/b/host.fw", "rules");

    forget(&node, "b");

    let copy = "etc/pve/priv/cias/removed/b/files-1";
    assert_eq!(node.read(&format!("{copy}/host.fw")), "rules");
    assert!(!node.path("etc/pve/nodes/b").exists());
    let mails = node.read("mails").replace("=\n", "");
    assert!(
        mails.contains(copy) && !mails.contains("of a guest"),
        "{mails}"
    );
}

#[test]
fn nothing_is_removed_while_a_listing_or_the_record_cannot_be_read() {
    for path in ["etc/pve/nodes/b/qemu-server", "etc/pve/priv/cias/going/b"] {
        let node = pve9_master(&[ShutDown], "");
        // Not even root can read a link to itself.
        let link = node.put(path, "");
        std::fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(&link, &link).unwrap();

        let reply = forget(&node, "b");

        assert!(reply.contains(&format!("reading /{path}")), "{reply}");
        assert!(node.path("etc/pve/nodes/b/cias-keys.json").exists());
        assert!(!node.read("calls").contains("delnode"));
        assert!(node.read("etc/pve/priv/cias/ledger/1").contains("member"));
    }
}

#[test]
fn a_silent_nodes_local_vm_is_restored_only_if_the_site_asks_for_it() {
    for (keys, wanted) in [
        ("", "the newest disks of guests that were not restored: 101"),
        ("restore_minutes = 'auto'", "its local guests are restored"),
    ] {
        let site = format!("[moosefs]\nenable = false\n[guests]\n{keys}\n");
        let node = super::master(&[Died, Alive], &site);
        let config = "etc/pve/nodes/b/qemu-server/101.conf";
        node.put(config, "virtio0: local:101/disk.raw\n");
        assert_prints(&node, "watch nodes --later 30 --dry-run", 0, &[wanted]);
    }
}

#[test]
fn a_node_that_went_off_before_the_master_booted_stays() {
    let node = pve9_master(&[Died, Alive], "");
    let watch = "watch nodes --later 30 --dry-run";
    assert_prints(&node, watch, 0, &["b is removed"]);

    let mut view: ElectorView = node.root().read_json("/run/cias/guard.json").unwrap();
    view.peers.remove(&id(1));
    node.put("run/cias/guard.json", json!(view).to_string());

    assert_prints(&node, watch, 0, &["is not removed", "shut down cleanly"]);
}

#[test]
fn a_removed_server_keeps_its_bridges_and_the_disks_of_an_earlier_removal() {
    let node = Node::new(
        "fresh-node",
        "[role]\nfounder = { mac = \"52:54:00:00:00:02\" }\n",
    );
    let run = ["run", "--stage", "identity"];
    node.assert_exit(0, &run);
    let bridge = "auto vmbr1\niface vmbr1 inet static\n\taddress 172.31.0.3\n";
    let own = node.read("etc/network/interfaces") + bridge;
    node.put("etc/network/interfaces", &own);
    node.put("var/lib/vz/images/101/disk.raw", "newer");
    node.put("var/lib/vz/removed-a/images/101/disk.raw", "older");

    let disable = "/bin/mv $ROOT/etc/rc2.d/S20$1 $ROOT/etc/rc2.d/K01$1";
    node.stub("update-rc.d", Some(disable));
    node.put("var/lib/cias/anew", "a");
    node.assert_exit(6, &run);

    let waiting = node.read("etc/network/interfaces");
    assert!(
        waiting.ends_with(bridge) && waiting.contains("vmbr0 inet manual"),
        "{waiting}"
    );
    let saved = node.root().list_dir("/var/lib/cias/saved").concat();
    assert_eq!(
        node.read(&format!("var/lib/cias/saved/{saved}/interfaces")),
        own
    );
    for (directory, wanted) in [("101", "older"), ("101.1", "newer")] {
        let disk = format!("var/lib/vz/removed-a/images/{directory}/disk.raw");
        assert_eq!(node.read(&disk), wanted);
    }
}

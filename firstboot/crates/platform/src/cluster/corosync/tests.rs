use cias_host::runner::Output;
use cias_host::testing::Tree;
use cias_host::testing::cluster::put;

use super::*;
use crate::cluster::testing::{add_enabled_unit, corosync_conf};
use crate::cluster::{database, votes};
use crate::programs::Pve9Fake;
use crate::testing::mark_as_pve9;

const QDEVICE: &str = "quorum {\n  device {\n    model: net\n    net {\n      algorithm: ffsplit\n      \
                       host: 10.0.0.9\n    }\n    votes: 1\n  }\n}\n";

fn node_with_conf(text: &str) -> Tree {
    let tree = Tree::from_text("");
    mark_as_pve9(&tree.root());
    for path in [COROSYNC.shared_conf, COROSYNC.local_conf] {
        put(&tree.root().path(path), text);
    }
    tree
}

#[test]
fn the_configuration_yields_name_nodes_and_votes() {
    let plain = corosync_conf(&["a", "b"]);
    let conf = Corosync.parse_conf(&plain);
    assert_eq!(conf.name, "DLLL-CIAS");
    assert_eq!(conf.node_names(), ["a", "b"]);
    assert_eq!((conf.total_votes(), conf.custom_setting), (2, None));

    let edited = plain
        .replacen("quorum_votes: 1", "quorum_votes: 3 # the large one", 1)
        .replace("name: b", "# name: c\n ring1_addr: fd00::2\n name: b");
    let conf = Corosync.parse_conf(&edited);
    assert_eq!(conf.node_names(), ["a", "b"]);
    assert_eq!(conf.total_votes(), 4);
    assert_eq!(
        conf.custom_setting,
        Some("any link that the site file lacks")
    );
}

#[test]
fn a_qdevice_has_its_votes_or_one_less_than_there_are_nodes() {
    let nodes = corosync_conf(&["a", "b", "c"]);
    let votes = |device: &str| {
        Corosync
            .parse_conf(&format!("{device}{nodes}"))
            .total_votes()
    };
    assert_eq!(votes(QDEVICE), 4);
    assert_eq!(votes(&QDEVICE.replace("votes: 1", "")), 5);
}

#[test]
fn a_truncated_configuration_has_no_part_of_a_name() {
    let text = corosync_conf(&["first", "second"]);
    for end in 0..text.len() {
        let conf = Corosync.parse_conf(&text[..end]);
        assert!(["", "DLLL-CIAS"].contains(&conf.name.as_str()), "{end}");
        let is_whole = |name: &String| name == "first" || name == "second";
        assert!(conf.node_names().iter().all(is_whole), "{end}");
    }
}

#[test]
fn the_quorum_is_lowered_to_the_votes_that_corosync_has() {
    let tree = node_with_conf("");
    let fake = Pve9Fake::default().answers("corosync-quorumtool -s", |_| Output {
        code: 2,
        stdout: "Quorate:          No\nExpected votes:   5\nTotal votes:      2\n".into(),
        stderr: String::new(),
    });
    votes::accept_present(&fake.on(tree.root())).unwrap();
    assert_eq!(fake.lines().last().unwrap(), "pvecm expected 2");

    let down = Pve9Fake::default().fails("corosync-quorumtool", 1, "Cannot initialize CMAP");
    let error = votes::accept_present(&down.on(tree.root())).unwrap_err();
    assert!(error.to_string().contains("Cannot initialize CMAP"));
    assert_eq!(down.lines().len(), 1);
}

#[test]
fn the_qdevice_is_started_with_corosync_only_where_it_is_configured() {
    for (device, wanted) in [(QDEVICE, "corosync-qdevice"), ("", "corosync")] {
        let tree = node_with_conf(&(corosync_conf(&["a", "b"]) + device));
        add_enabled_unit(&tree.root(), QDEVICE_SERVICE);
        let fake = Pve9Fake::default();

        Corosync.start_daemon(&fake.on(tree.root())).unwrap();

        let last = fake.lines().pop().unwrap();
        assert_eq!(last, format!("systemctl start {wanted}"));
    }
}

#[test]
fn only_a_unit_that_has_failed_was_not_stopped_cleanly() {
    let tree = node_with_conf("");
    for (state, wanted) in [("failed", false), ("inactive", true), ("activating", true)] {
        let fake = Pve9Fake::default().prints("systemctl is-active corosync", state);
        let found = Corosync.was_stopped_cleanly(&fake.on(tree.root()));
        assert_eq!(found.unwrap(), wanted, "{state}");
    }
}

#[test]
fn a_lost_key_is_made_again_only_while_no_other_node_has_it() {
    let whole = [7; KEY_BYTES];
    for (nodes, before, is_replaced) in [
        (&["a"][..], &[][..], true),
        (&["a"], &whole, false),
        (&["a", "b"], &[], false),
    ] {
        let tree = node_with_conf(&corosync_conf(nodes));
        put(&tree.root().path(KEY_FILE), before);

        Corosync.repair_creation(&tree.root()).unwrap();

        let after = std::fs::read(tree.root().path(KEY_FILE)).unwrap();
        assert_eq!(after != before, is_replaced, "{nodes:?}");
        assert!(!is_replaced || after.len() == KEY_BYTES);
    }
}

#[test]
fn a_database_that_is_set_aside_takes_the_membership_along() {
    let tree = node_with_conf(&corosync_conf(&["a"]));
    let root = tree.root();
    std::fs::remove_dir_all(root.path("/etc/pve")).unwrap();
    std::fs::create_dir(root.path("/saved")).unwrap();
    for path in [
        KEY_FILE,
        database::DATABASE_FILE,
        "/var/lib/corosync/ringid_1",
    ] {
        put(&root.path(path), "x");
    }

    database::set_aside(&root, "/saved").unwrap();

    assert_eq!(
        root.list_dir("/saved"),
        ["authkey", "config.db", "corosync.conf"]
    );
    for directory in ["/etc/corosync", "/var/lib/corosync", "/var/lib/pve-cluster"] {
        assert_eq!(root.list_dir(directory), [""; 0], "{directory}");
    }
}

#[test]
fn any_version_of_the_series_may_join() {
    assert!(Corosync.accepts_version("9.2.11", "9.0.3"));
    for other in ["3.2-4", "8.4.1", "10.0.1", "90.1", ""] {
        assert!(!Corosync.accepts_version("9.2.11", other), "{other}");
    }
}

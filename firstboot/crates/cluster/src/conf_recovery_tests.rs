//! The recovery from an interrupted edit of `cluster.conf`, on a simulated node.

use cias_host::outcome::ErrorClass;
use cias_host::testing::cluster;
use cias_platform::cluster::conf;
use cias_platform::cluster::conf_recovery::{EDIT_TIMEOUT, restore_conf_with_quorum};

use crate::create::CreateClusterStep;
use crate::testing::simulated::TestNode;

const CLUSTER_CONF: &str = "/etc/pve/cluster.conf";
const CLUSTER_CONF_OLD: &str = "/etc/pve/cluster.conf.old";
const CLUSTER_CONF_TMP: &str = "/etc/pve/cluster.conf.tmp";
const LOCAL_COPY: &str = "/etc/cluster/cluster.conf";

/// A member whose cluster is being edited from one list of nodes to another, interrupted between
/// the two renames.
fn member_with_interrupted_edit(before: &[&str], after: &[&str]) -> TestNode {
    let node = TestNode::new();
    node.run(&CreateClusterStep::new(&node.context), &node.commands())
        .unwrap();
    let root = node.root();
    std::fs::write(root.path(LOCAL_COPY), cluster::conf(before)).unwrap();
    std::fs::write(root.path(CLUSTER_CONF_OLD), cluster::conf(before)).unwrap();
    std::fs::write(root.path(CLUSTER_CONF_TMP), cluster::conf(after)).unwrap();
    std::fs::remove_file(root.path(CLUSTER_CONF)).unwrap();
    node
}

#[test]
fn a_lone_node_that_boots_without_its_list_gets_it_back_and_any_other_waits_for_a_person() {
    for (before, after, wanted) in [
        (&["me"][..], &["me", "n"][..], Some("me")),
        // The other node was being removed.
        (&["me", "n"], &["me"], Some("me")),
        (&["me", "n"], &["me", "n", "o"], None),
        (&["n"], &["n", "o"], None),
    ] {
        let node = member_with_interrupted_edit(before, after);
        node.cluster.boot();
        let commands = node.commands();
        let done = node.run(&CreateClusterStep::new(&node.context), &commands);
        let context = format!("{before:?} {after:?} {done:?}");
        if let Some(name) = wanted {
            done.unwrap();
            node.assert_member(&context);
            assert_eq!(
                conf::configured_nodes(&node.root()).unwrap(),
                [name],
                "{context}"
            );
        } else {
            assert_eq!(
                ErrorClass::of(&done.unwrap_err()),
                ErrorClass::Refused,
                "{context}"
            );
            assert_eq!(commands.lines(), [""; 0], "{context}");
            assert!(!node.root().exists(CLUSTER_CONF), "{context}");
        }
    }
}

#[test]
fn a_quorate_cluster_gets_its_conf_back_from_the_local_copy() {
    for (before, wanted) in [(&["me", "n"][..], true), (&["n"], false)] {
        let node = member_with_interrupted_edit(before, &["me"]);
        let commands = node.commands();
        let system = commands.on(node.root());
        assert_eq!(restore_conf_with_quorum(&system).is_ok(), wanted);
        assert_eq!(
            commands.time_slept(),
            EDIT_TIMEOUT,
            "an edit that is under way is left alone"
        );
        assert_eq!(
            conf::configured_nodes(&node.root()).unwrap(),
            if wanted { before } else { &[] }
        );
        assert_eq!(restore_conf_with_quorum(&system).is_ok(), wanted);
        assert_eq!(
            commands.time_slept(),
            if wanted {
                EDIT_TIMEOUT
            } else {
                2 * EDIT_TIMEOUT
            }
        );
    }
}

//! The recovery from an interrupted edit of `cluster.conf`, on a simulated node.

use cias_host::outcome::Class;
use cias_host::testing::cluster;
use cias_platform::cluster::conf::{self, LOCAL_COPY};
use cias_platform::cluster::torn::{EDIT_TIMEOUT, undo};
use cias_platform::pmxcfs::{CLUSTER_CONF, CLUSTER_CONF_OLD, CLUSTER_CONF_TMP};

use super::create::Found;
use super::testing::Node;

/// A member whose cluster is being edited from one list of nodes to another, interrupted between
/// the two renames.
fn torn(before: &[&str], after: &[&str]) -> Node {
    let node = Node::new();
    node.run(&Found::new(&node.site, &node.place), &node.commands())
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
        let node = torn(before, after);
        node.world.boot();
        let commands = node.commands();
        let done = node.run(&Found::new(&node.site, &node.place), &commands);
        let context = format!("{before:?} {after:?} {done:?}");
        if let Some(name) = wanted {
            done.unwrap();
            node.is_member(&context);
            assert_eq!(conf::nodes(&node.root()), [name], "{context}");
        } else {
            assert_eq!(Class::of(&done.unwrap_err()), Class::Refused, "{context}");
            assert_eq!(commands.lines(), [""; 0], "{context}");
            assert!(!node.root().has(CLUSTER_CONF), "{context}");
        }
    }
}

#[test]
fn a_cluster_with_quorum_gets_back_the_list_that_it_goes_by() {
    for (before, wanted) in [(&["me", "n"][..], true), (&["n"], false)] {
        let node = torn(before, &["me"]);
        let commands = node.commands();
        let system = commands.on(node.root());
        assert_eq!(undo(&system).is_ok(), wanted);
        assert_eq!(
            commands.rested(),
            EDIT_TIMEOUT,
            "an edit that is under way is left alone"
        );
        assert_eq!(conf::nodes(&node.root()), if wanted { before } else { &[] });
        assert_eq!(undo(&system).is_ok(), wanted);
        assert_eq!(
            commands.rested(),
            if wanted {
                EDIT_TIMEOUT
            } else {
                2 * EDIT_TIMEOUT
            }
        );
    }
}

//! An edit of `/etc/pve/cluster.conf` that was cut off.
//!
//! `pvecm` adds and removes nodes by `ccs_tool`, which renames the old file away and then the new one into
//! its place. If that is cut off in between, there is no such file. A node that boots then has a cluster's
//! file system of its own, writable without quorum, and no cluster (docs/facts.md 16).

use std::time::Duration;

use anyhow::Result;

use super::members::{self, CONF, COPY, Members};
use super::{conf, daemons};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;

/// The old file, and the one that was to take its place.
const OLD: &str = "/etc/pve/cluster.conf.old";
const NEW: &str = "/etc/pve/cluster.conf.tmp";

/// How long to wait for an edit that is still under way, which takes much less.
const UNDER_WAY: Duration = Duration::from_secs(5);

/// Is the file missing, and what an edit leaves is there?
pub fn is_torn(root: &Sysroot) -> bool {
    members::is_mounted(root) && !root.has(CONF) && (root.has(OLD) || root.has(NEW))
}

/// In a cluster with quorum: restores the file from this node's copy, before a node boots without it.
pub fn undo(system: &System) -> Result<()> {
    let root = &system.root;
    if !is_torn(root)
        || await_until(system.runner, UNDER_WAY, || (!is_torn(root)).then_some(()))?.is_some()
    {
        return Ok(());
    }
    let text = root.text(COPY)?;
    needs_this_node(root, &text)?;
    files::write_shared(&root.path(CONF), files::encoded(&text))?;
    system.log.say(&format!(
        "warning: {CONF} was missing, because a `pvecm addnode` or `pvecm delnode` was cut off, and is there again as it was before: repeat that \
         command; a node that joins does so itself"
    ));
    Ok(())
}

/// On a node that booted without the file: restores it from a copy that lists only this node. If there are
/// other nodes, this one's files may be older than theirs, and would replace them when they meet.
pub fn mend(system: &System) -> Result<()> {
    let root = &system.root;
    let name = Members::read(root)?.unwrap_or_default().name;
    let is_alone =
        |path: &&str| conf::names(&root.attribute(path).unwrap_or_default()) == [name.as_str()];
    let Some(found) = [COPY, OLD, NEW].into_iter().find(is_alone) else {
        return Err(Class::Refused.error(format!(
            "{CONF}: found none beside {}, wanted the cluster's list of nodes: `pvecm addnode` or `pvecm delnode` was cut off, and this node stands \
             alone with files that may be older than the others'; if `pvecm status` on another node shows quorum, stop pve-cluster here, remove \
             /var/lib/pve-cluster/config.db*, and start it again, which takes over the others' files; if none does, run `cp {COPY} {CONF}` and \
             `service pve-cluster restart` on the Master, then on each other node",
            if root.has(OLD) { OLD } else { NEW }
        )));
    };
    system.log.say(&format!(
        "{CONF} is missing, because an edit of it was cut off, and is put back from {found}"
    ));
    files::write_shared(&root.path(CONF), files::encoded(&root.text(found)?))?;
    // pve-cluster notices only when it starts that it belongs to a cluster.
    daemons::service(system, &["pve-cluster", "restart"])?;
    daemons::await_mount(system)
}

/// A copy without this node would take it out of the cluster.
fn needs_this_node(root: &Sysroot, text: &str) -> Result<()> {
    let name = Members::read(root)?.unwrap_or_default().name;
    if conf::names(text).contains(&name) {
        return Ok(());
    }
    Err(Class::Refused.error(format!(
        "{COPY}: found no node {name}, wanted the cluster's list of nodes, from which {CONF} could be put back: `pvecm nodes` shows who is in the \
         cluster, and a person writes the file anew"
    )))
}

#[cfg(test)]
mod tests {
    use super::super::testing::Node;
    use super::*;
    use crate::cluster::create::Found;
    use crate::tree::cluster;

    /// A member whose cluster is being edited from one list of nodes to another, cut off between the two
    /// renames.
    fn torn(before: &[&str], after: &[&str]) -> Node {
        let node = Node::new();
        node.run(&Found::new(&node.site, &node.place), &node.commands())
            .unwrap();
        let root = node.root();
        std::fs::write(root.path(COPY), cluster::conf(before)).unwrap();
        std::fs::write(root.path(OLD), cluster::conf(before)).unwrap();
        std::fs::write(root.path(NEW), cluster::conf(after)).unwrap();
        std::fs::remove_file(root.path(CONF)).unwrap();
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
                assert_eq!(super::conf::nodes(&node.root()), [name], "{context}");
            } else {
                assert_eq!(Class::of(&done.unwrap_err()), Class::Refused, "{context}");
                assert_eq!(commands.lines(), [""; 0], "{context}");
                assert!(!node.root().has(CONF), "{context}");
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
                UNDER_WAY,
                "an edit that is under way is left alone"
            );
            assert_eq!(
                super::conf::nodes(&node.root()),
                if wanted { before } else { &[] }
            );
            undo(&system).ok();
            assert_eq!(
                commands.rested(),
                if wanted { UNDER_WAY } else { 2 * UNDER_WAY }
            );
        }
    }
}

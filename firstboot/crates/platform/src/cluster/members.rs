//! `/etc/pve/.members`: the one place that tells whether a cluster is really there. Exit codes of `pvecm` do
//! not (docs/facts.md 15). The file keeps its last content when cman ends: see `liveness`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde::Deserialize;

use cias_host::system::Sysroot;

use super::conf::LOCAL_COPY;
use crate::pmxcfs::{CLUSTER_CONF, MEMBERS_FILE, is_mounted};

/// What the cluster's file system says of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Members {
    /// This node.
    #[serde(rename = "nodename")]
    pub name: String,
    /// `None` on a node that stands alone, and for a moment after a restart.
    pub cluster: Option<Cluster>,
    /// By the node's name.
    #[serde(default, rename = "nodelist")]
    pub nodes: BTreeMap<String, Node>,
}

/// The cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Cluster {
    /// Its name.
    pub name: String,
    /// 1 with quorum.
    quorate: u8,
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Node {
    /// 1 if its file system takes part in the cluster's, which says nothing about its guests.
    online: u8,
    /// Not known before it was seen once.
    pub ip: Option<Ipv4Addr>,
}

impl Members {
    /// Reads it; `None` while the cluster's file system is not mounted, and `/etc/pve` is an empty folder of
    /// the root file system.
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        if !is_mounted(root) {
            return Ok(None);
        }
        let text = root.text(MEMBERS_FILE)?;
        serde_json::from_str(&text)
            .map(Some)
            .with_context(|| format!("reading {MEMBERS_FILE}"))
    }

    /// Is this node in the cluster `name`, with quorum, and online?
    pub fn is_quorate_in(&self, name: &str) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.name == name && cluster.quorate == 1)
            && self.is_online(&self.name)
    }

    /// Does this node take part in the cluster `name`, and has that no quorum? Without cman it takes part in
    /// none.
    pub fn lacks_quorum_in(&self, name: &str) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.name == name && cluster.quorate != 1)
    }

    /// The names of the nodes that are online.
    pub fn online(&self) -> Vec<String> {
        self.nodes
            .keys()
            .filter(|name| self.is_online(name))
            .cloned()
            .collect()
    }

    /// Is this node of that name there now?
    pub fn is_online(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(|node| node.online == 1)
    }
}

/// Is this node configured for a cluster, even if that is not there now?
pub fn has_cluster(root: &Sysroot) -> bool {
    root.has(CLUSTER_CONF) || root.has(LOCAL_COPY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_host::testing::Tree;

    const TWO: &str = r#"{ "nodename": "pve1", "version": 7,
        "cluster": { "name": "DLLL-CIAS", "version": 3, "nodes": 2, "quorate": QUORATE },
        "nodelist": { "pve1": { "id": 1, "online": ME, "ip": "10.6.1.11"}, "pve2": { "id": 2, "online": 0 } } }"#;

    fn read(text: &str) -> Members {
        let tree = Tree::from_text("/etc/pve/local -> nodes/pve1\n");
        std::fs::write(tree.root().path(MEMBERS_FILE), text).unwrap();
        Members::read(&tree.root()).unwrap().unwrap()
    }

    #[test]
    fn only_a_quorate_cluster_of_that_name_with_this_node_online_counts() {
        for (quorate, me, name, wanted) in [
            ("1", "1", "DLLL-CIAS", true),
            ("0", "1", "DLLL-CIAS", false),
            ("1", "0", "DLLL-CIAS", false),
            ("1", "1", "OTHER", false),
        ] {
            let members = read(&TWO.replace("QUORATE", quorate).replace("ME", me));
            assert_eq!(members.is_quorate_in(name), wanted, "{quorate} {me} {name}");
        }
        let members = read(&TWO.replace("QUORATE", "1").replace("ME", "1"));
        assert_eq!(members.nodes["pve1"].ip, Some([10, 6, 1, 11].into()));
        assert!(!members.is_online("pve2") && !members.is_online("pve3"));
    }

    #[test]
    fn a_node_that_stands_alone_is_in_no_cluster() {
        let members = read(r#"{ "nodename": "pve1", "version": 1 }"#);
        assert!(members.cluster.is_none() && !members.is_quorate_in(""));
    }

    #[test]
    fn an_unmounted_folder_says_nothing_whatever_lies_in_it() {
        let tree = Tree::from_text("/etc/pve/.members = {}\n");
        assert_eq!(Members::read(&tree.root()).unwrap(), None);
        assert!(!is_mounted(&tree.root()) && !crate::pmxcfs::claims_writable(&tree.root()));
    }
}

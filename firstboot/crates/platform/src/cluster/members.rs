//! `/etc/pve/.members`: the only reliable sign that a cluster is really there, which the exit codes
//! of `pvecm` are not (docs/facts.md 15).
//!
//! On Proxmox VE 3.2 the file keeps its last content when cman ends, so only a liveness probe
//! proves that it is current.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use serde::Deserialize;

use crate::pmxcfs::{MEMBERS_FILE, is_mounted};

/// pmxcfs's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Members {
    /// This node's name.
    #[serde(rename = "nodename")]
    pub own_name: String,
    /// `None` on a node that stands alone, and for a moment after a restart.
    pub cluster: Option<ClusterStatus>,
    /// By the node's name.
    #[serde(default, rename = "nodelist")]
    pub nodes: BTreeMap<String, MemberNode>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ClusterStatus {
    pub name: String,
    /// 1 with quorum.
    quorate: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct MemberNode {
    /// 1 if the node's pmxcfs is connected to the cluster. That says nothing about its guests.
    online: u8,
    /// Unknown until the node has been online once.
    pub ip: Option<Ipv4Addr>,
}

impl Members {
    /// Returns `None` while pmxcfs is not mounted, when `/etc/pve` is only an empty directory.
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        if !is_mounted(root) {
            return Ok(None);
        }
        let text = root.read_text(MEMBERS_FILE)?;
        serde_json::from_str(&text)
            .map(Some)
            .with_context(|| format!("reading {MEMBERS_FILE}"))
    }

    /// Whether this node is online in the cluster `name`, and that cluster has quorum.
    pub fn is_quorate_in(&self, name: &str) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.name == name && cluster.quorate == 1)
            && self.is_online(&self.own_name)
    }

    /// Whether this node is part of the cluster `name`, and that cluster has no quorum. Until
    /// corosync has started, a node is part of none.
    pub fn lacks_quorum_in(&self, name: &str) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.name == name && cluster.quorate != 1)
    }

    /// The names of the nodes that are online.
    pub fn online_nodes(&self) -> Vec<String> {
        self.nodes
            .keys()
            .filter(|name| self.is_online(name))
            .cloned()
            .collect()
    }

    pub fn is_online(&self, name: &str) -> bool {
        self.nodes.get(name).is_some_and(|node| node.online == 1)
    }
}

/// The arguments with which ssh finds the host key of the member at `address`.
pub fn ssh_arguments(root: &Sysroot, address: Ipv4Addr) -> Vec<String> {
    let members = Members::read(root).ok().flatten().unwrap_or_default();
    let member = members
        .nodes
        .iter()
        .find(|(_, node)| node.ip == Some(address));
    let options = member.map_or(Vec::new(), |(name, _)| {
        super::of(root).ssh_options(root, name)
    });
    options
        .into_iter()
        .flat_map(|option| ["-o".to_owned(), option])
        .collect()
}

/// Whether this node is configured for a cluster, even if that is not reachable now.
pub fn is_cluster_configured(root: &Sysroot) -> bool {
    let stack = super::of(root);
    root.exists(stack.shared_conf()) || root.exists(stack.local_conf())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    const TWO_NODES: &str = r#"{ "nodename": "pve1", "version": 7,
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
            let members = read(&TWO_NODES.replace("QUORATE", quorate).replace("ME", me));
            assert_eq!(members.is_quorate_in(name), wanted, "{quorate} {me} {name}");
        }
        let members = read(&TWO_NODES.replace("QUORATE", "1").replace("ME", "1"));
        assert_eq!(members.nodes["pve1"].ip, Some([10, 6, 1, 11].into()));
        assert!(!members.is_online("pve2") && !members.is_online("pve3"));
    }

    #[test]
    fn a_node_that_stands_alone_is_in_no_cluster() {
        let members = read(r#"{ "nodename": "pve1", "version": 1 }"#);
        assert!(members.cluster.is_none() && !members.is_quorate_in(""));
    }

    #[test]
    fn ssh_needs_the_nodes_own_file_and_name_only_on_proxmox_ve_9() {
        let tree = Tree::from_text("");
        let root = tree.root();
        cias_host::testing::cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
        let arguments = || ssh_arguments(&root, [10, 254, 1, 1].into()).join(" ");
        assert_eq!(arguments(), "");

        crate::testing::mark_as_pve9(&root);
        let file = root.path("/etc/pve/nodes/b/ssh_known_hosts");
        let wanted = format!(
            "-o HostKeyAlias=b -o UserKnownHostsFile={} ",
            file.display()
        );
        assert!(arguments().starts_with(&wanted), "{}", arguments());
    }

    #[test]
    fn files_on_the_bare_mount_point_are_ignored() {
        let tree = Tree::from_text("/etc/pve/.members = {}\n");
        assert_eq!(Members::read(&tree.root()).unwrap(), None);
        assert!(!is_mounted(&tree.root()) && !crate::pmxcfs::claims_writable(&tree.root()));
    }
}

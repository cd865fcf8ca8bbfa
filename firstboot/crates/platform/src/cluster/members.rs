//! `/etc/pve/.members`: the only reliable sign that a cluster is really there, which the exit codes
//! of `pvecm` are not (docs/dev/facts.md 15).
//!
//! On Proxmox VE 3.2 the file keeps its last content when cman ends, so only a liveness probe
//! proves that it is current.
//!
//! Its members, and not the site's addresses, also decide whether the cluster can take another node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use serde::Deserialize;

use crate::pmxcfs::synthetic::{self, LOCK_TIMEOUT, LockTimeout};
use crate::pmxcfs::{MEMBERS_FILE, claims_writable, is_mounted};

/// For how long [`RecentMembers`] repeats an answer.
const RECENT_FOR: Duration = Duration::from_secs(5);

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
        Self::read_within(root, LOCK_TIMEOUT)
    }

    /// Returns `None` also if pmxcfs fails to deliver the file, as while it starts or after it has
    /// died. An error means that pmxcfs could not be asked within `lock_timeout`.
    pub fn read_unless_down(root: &Sysroot, lock_timeout: Duration) -> Result<Option<Self>> {
        match Self::read_within(root, lock_timeout) {
            Err(error) if !error.is::<LockTimeout>() => Ok(None),
            result => result,
        }
    }

    fn read_within(root: &Sysroot, lock_timeout: Duration) -> Result<Option<Self>> {
        if !is_mounted(root) {
            return Ok(None);
        }
        let text = synthetic::read(root, MEMBERS_FILE, lock_timeout)?;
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

/// Lets loops that poll share one reading of `.members`. Each reading can collide with a program
/// that does not know our lock, such as an administrator's `ls -la /etc/pve`.
#[derive(Debug, Default)]
pub struct RecentMembers(Mutex<Option<(Instant, Members)>>);

impl RecentMembers {
    /// Like [`Members::read`], but who is online may be some seconds old. A gain or a loss of
    /// quorum in the cluster `name` shows at once.
    pub fn read(&self, root: &Sysroot, name: &str) -> Result<Option<Members>> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = lock().clone();
        if let Some((read_at, members)) = last
            && read_at.elapsed() < RECENT_FOR
            && members.is_quorate_in(name)
            && claims_writable(root)
        {
            return Ok(Some(members));
        }

        let read_at = Instant::now();
        let members = Members::read(root)?;
        *lock() = members.clone().map(|members| (read_at, members));
        Ok(members)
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
        super::of(root).driver.ssh_options(root, name)
    });
    options
        .into_iter()
        .flat_map(|option| ["-o".to_owned(), option])
        .collect()
}

/// Whether this node is configured for a cluster, even if that is not reachable now.
pub fn is_cluster_configured(root: &Sysroot) -> bool {
    let stack = super::of(root);
    root.exists(stack.shared_conf) || root.exists(stack.local_conf)
}

/// From so many nodes on, each join causes a warning (docs/dev/facts.md 16).
const LARGE_NODE_COUNT: usize = 32;

/// What a cluster stack can bear.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimits {
    /// Why a large cluster is a risk.
    pub(super) warning: &'static str,
    /// The most nodes, and what happens with more.
    pub(super) maximum: Option<(usize, &'static str)>,
}

/// Whether the cluster can take one more node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCapacity {
    Available,
    /// The node fits, with this warning.
    NearLimit(String),
    /// The node does not fit, for this reason.
    Full(String),
}

/// Can the cluster take the node `name` beside its members, be they online or not?
pub fn capacity_for(limits: SizeLimits, members: &Members, name: &str) -> ClusterCapacity {
    let others = members.nodes.keys().filter(|other| *other != name).count();
    let count = others + 1;
    if let Some((maximum, effect)) = limits.maximum
        && count > maximum
    {
        return ClusterCapacity::Full(format!(
            "the cluster has {others} nodes, and {effect} with more than {maximum}: remove nodes that are gone for \
             good (`pvecm nodes` lists them, `pvecm delnode NAME` removes one), or make a second site"
        ));
    }
    if count >= LARGE_NODE_COUNT {
        return ClusterCapacity::NearLimit(format!(
            "the cluster has {count} nodes with {name}: {}; a second site is safer than a larger one",
            limits.warning
        ));
    }
    ClusterCapacity::Available
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::Platform;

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

    #[test]
    fn a_recent_reading_is_repeated_only_while_there_is_quorum() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/pve1\n");
        let root = tree.root();
        let recent = RecentMembers::default();
        let has_quorum = || {
            let members = recent.read(&root, "DLLL-CIAS").unwrap();
            members.is_some_and(|members| members.is_quorate_in("DLLL-CIAS"))
        };
        for (quorate, wanted) in [("0", false), ("1", true), ("not read again", true)] {
            let text = TWO_NODES.replace("QUORATE", quorate).replace("ME", "1");
            std::fs::write(root.path(MEMBERS_FILE), text).unwrap();
            assert_eq!(has_quorum(), wanted, "{quorate}");
        }

        std::fs::remove_file(root.path("/etc/pve/local")).unwrap();
        assert!(!has_quorum());
    }

    fn limits(platform: Platform) -> SizeLimits {
        crate::cluster::of_platform(platform).size_limits
    }

    #[test]
    fn members_are_counted_whether_they_are_online_and_one_that_comes_back_once() {
        let members = |count: usize| {
            let nodes = (1..=count)
                .map(|number| (format!("n{number}"), MemberNode::default()))
                .collect();
            Members {
                nodes,
                ..Members::default()
            }
        };
        for (count, name, wanted) in [
            (1, "new", "enough"),
            (30, "new", "enough"),
            (31, "new", "with new"),
            (31, "n31", "enough"),
            (32, "n32", "has 32 nodes with n32"),
            (127, "new", "has 128 nodes with new"),
            (128, "n128", "has 128 nodes with n128"),
            (128, "new", "has 128 nodes, and"),
            (130, "n130", "has 129 nodes, and"),
        ] {
            let (kind, found) = match capacity_for(limits(Platform::Pve3), &members(count), name) {
                ClusterCapacity::Available => ("enough", "enough".to_owned()),
                ClusterCapacity::NearLimit(text) => ("little", text),
                ClusterCapacity::Full(text) => ("none", text),
            };
            assert!(found.contains(wanted), "{count} {name}: {kind} {found}");
            assert_eq!(kind == "none", wanted.ends_with(", and"), "{count} {name}");
        }

        let without_maximum = capacity_for(limits(Platform::Pve9), &members(128), "new");
        assert!(matches!(without_maximum, ClusterCapacity::NearLimit(_)));
    }
}

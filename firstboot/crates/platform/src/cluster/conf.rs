//! The cluster's configuration, in either stack's format: its name, its nodes and their votes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::system::Sysroot;

/// What to do about a `QDevice` after a node has joined or left.
pub const QDEVICE_REMEDY: &str = "run `pvecm qdevice remove`, and `pvecm qdevice setup ADDRESS` \
                                  again if the number of nodes is even";

/// What CIAS reads from the configuration. All is empty without a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConf {
    pub name: String,
    /// The number of the last edit. A daemon that starts with an older one cannot rejoin.
    pub version: Option<u64>,
    /// All nodes, online or not.
    pub nodes: Vec<ConfiguredNode>,
    /// The votes of a `QDevice`, a voter outside the cluster.
    pub qdevice_votes: u32,
    /// The address or the name of that voter.
    pub qdevice_host: Option<String>,
    /// The guests that rgmanager starts.
    pub rgmanager_guests: BTreeSet<u32>,
    /// For messages: an example of what an administrator has added, and `pvecm create` would not
    /// write.
    pub custom_setting: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredNode {
    pub name: String,
    pub votes: u32,
    /// The node's address or host name on each of corosync's links, by the link's number.
    pub links: BTreeMap<u8, String>,
}

impl ClusterConf {
    pub fn node_names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    pub(super) fn has_node(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name)
    }

    /// The votes that the cluster expects, with those of a `QDevice`.
    pub fn total_votes(&self) -> u32 {
        self.votes_of(|_| true) + self.qdevice_votes
    }

    /// Whether the nodes for which `is_among` holds could have quorum by themselves, if a `QDevice`
    /// took their side.
    pub fn could_have_quorum(&self, is_among: impl Fn(&str) -> bool) -> bool {
        let votes = self.votes_of(is_among);
        votes > 0 && self.is_majority(votes + self.qdevice_votes)
    }

    /// Whether those nodes have quorum even if a `QDevice` does not answer.
    pub fn is_sure_of_quorum(&self, is_among: impl Fn(&str) -> bool) -> bool {
        self.is_majority(self.votes_of(is_among))
    }

    fn votes_of(&self, is_among: impl Fn(&str) -> bool) -> u32 {
        let among = self.nodes.iter().filter(|node| is_among(&node.name));
        among.map(|node| node.votes).sum()
    }

    fn is_majority(&self, votes: u32) -> bool {
        votes > self.total_votes() / 2
    }
}

/// The configuration on pmxcfs; empty if it is missing, but not if it is unreadable.
pub fn read_shared(root: &Sysroot) -> Result<ClusterConf> {
    let stack = super::of(root);
    let text = root.try_read_text(stack.shared_conf)?;
    Ok(stack.driver.parse_conf(text.unwrap_or_default().trim()))
}

/// This node's copy outside pmxcfs.
pub fn read_local(root: &Sysroot) -> ClusterConf {
    read(root, super::of(root).local_conf)
}

pub(super) fn read(root: &Sysroot, path: &str) -> ClusterConf {
    super::of(root)
        .driver
        .parse_conf(&root.read_trimmed(path).unwrap_or_default())
}

/// The name of the cluster that this node is configured for, which is empty if the file is damaged.
pub fn configured_name(root: &Sysroot) -> Option<String> {
    let stack = super::of(root);
    let path = [stack.shared_conf, stack.local_conf]
        .into_iter()
        .find(|path| root.exists(path))?;
    Some(read(root, path).name)
}

/// The names of all nodes of the cluster, online or not; none without a cluster.
pub fn configured_nodes(root: &Sysroot) -> Result<Vec<String>> {
    Ok(read_shared(root)?.node_names())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_qdevice_counts_in_the_total_and_for_the_side_that_it_may_take() {
        // Nodes, votes of the QDevice, the side; then the total, could have quorum, is sure of it.
        for (nodes, qdevice_votes, side, wanted) in [
            ("ab", 0, "a", (2, false, false)),
            ("ab", 1, "a", (3, true, false)),
            ("ab", 1, "ab", (3, true, true)),
            ("a", 1, "", (2, false, false)),
            ("abc", 0, "ab", (3, true, true)),
            ("abcd", 0, "ab", (4, false, false)),
            ("abcd", 1, "ab", (5, true, false)),
            ("abcd", 1, "a", (5, false, false)),
            ("abc", 2, "a", (5, true, false)),
        ] {
            let node = |name: char| ConfiguredNode {
                name: name.into(),
                votes: 1,
                links: BTreeMap::new(),
            };
            let conf = ClusterConf {
                nodes: nodes.chars().map(node).collect(),
                qdevice_votes,
                ..ClusterConf::default()
            };
            let is_among = |name: &str| side.contains(name);

            let found = (
                conf.total_votes(),
                conf.could_have_quorum(is_among),
                conf.is_sure_of_quorum(is_among),
            );
            assert_eq!(found, wanted, "{nodes} {qdevice_votes} {side}");
        }
    }

    #[test]
    fn an_unreadable_configuration_is_not_an_empty_one() {
        let read = |files| read_shared(&cias_host::testing::Tree::from_text(files).root());
        assert_eq!(read("/etc/pve/").unwrap(), ClusterConf::default());
        read("/etc/pve/cluster.conf/").unwrap_err();
    }
}

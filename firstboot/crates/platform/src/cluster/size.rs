//! How many nodes a cluster may have. What counts is its members, not the site's addresses. No I/O.

use super::members::Members;

/// Clusters of this generation were tested with up to so many nodes (docs/facts.md 16).
const TESTED_NODE_COUNT: usize = 32;

/// `fenced` and `dlm_controld` have arrays for so many nodes, and write past their end with more.
const MAX_NODES: usize = 128;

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
pub fn capacity_for(members: &Members, name: &str) -> ClusterCapacity {
    let others = members.nodes.keys().filter(|other| *other != name).count();
    let count = others + 1;
    if count > MAX_NODES {
        return ClusterCapacity::Full(format!(
            "the cluster has {others} nodes, and its daemons fenced and dlm_controld break with more than {MAX_NODES}: remove nodes that are gone for \
             good (`pvecm nodes` lists them, `pvecm delnode NAME` removes one), or make a second site"
        ));
    }
    if count >= TESTED_NODE_COUNT {
        return ClusterCapacity::NearLimit(format!(
            "the cluster has {count} nodes with {name}: clusters of this version of Proxmox VE were tested with up to {TESTED_NODE_COUNT}, and no more than \
             {MAX_NODES} are let in; a second site is safer than a larger one"
        ));
    }
    ClusterCapacity::Available
}

#[cfg(test)]
mod tests {
    use super::super::members::MemberNode;
    use super::*;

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
            let (kind, found) = match capacity_for(&members(count), name) {
                ClusterCapacity::Available => ("enough", "enough".to_owned()),
                ClusterCapacity::NearLimit(text) => ("little", text),
                ClusterCapacity::Full(text) => ("none", text),
            };
            assert!(found.contains(wanted), "{count} {name}: {kind} {found}");
            assert_eq!(kind == "none", wanted.ends_with(", and"), "{count} {name}");
        }
    }
}

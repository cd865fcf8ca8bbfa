//! The state of a node's membership in its cluster. Only [`ClusterObservation::read`] does I/O.
//!
//! One question must never be answered wrongly: is this node a member that only waits for the
//! others, or was its join interrupted? A member never takes itself out of the cluster for lack of
//! quorum; a half-joined node must. So the membership is recorded in a file, once the cluster was
//! seen with this node in it.

use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, conf_recovery, credentials, liveness};

use crate::{last_cluster, root_keys};

/// The state of the cluster file system on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PmxcfsState {
    #[default]
    Unmounted,
    /// Mounted, but an interrupted edit has left it without the cluster's configuration.
    ConfMissing,
    Mounted,
}

/// What this node sees of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterObservation {
    pub(crate) pmxcfs: PmxcfsState,
    /// The cluster that this node is configured for; empty if its name cannot be read.
    pub(crate) cluster: Option<String>,
    /// The cluster has a proven quorum, and this node is online in it.
    pub(crate) is_quorate: bool,
    /// The cluster that this node was a member of, by its own record.
    pub(crate) last_cluster: Option<String>,
    /// The steps after a join are not done: the backup of root's keys still exists, or one of the
    /// files that `pvecm` creates last is missing.
    pub(crate) is_unfinished: bool,
}

impl ClusterObservation {
    pub(crate) fn read(root: &Sysroot) -> Self {
        // If `.members` cannot be read, the file system is just being mounted or unmounted.
        let members = Members::read(root).ok().flatten();
        let mut is_quorate = false;
        let cluster = if let Some(members) = &members
            && let Some(reported) = &members.cluster
        {
            is_quorate = members.is_quorate_in(&reported.name) && liveness::is_writable(root);
            Some(reported.name.clone())
        } else {
            conf::configured_name(root)
        };

        Self {
            pmxcfs: match members {
                None => PmxcfsState::Unmounted,
                Some(_) if conf_recovery::is_conf_missing(root) => PmxcfsState::ConfMissing,
                Some(_) => PmxcfsState::Mounted,
            },
            cluster,
            is_quorate,
            last_cluster: last_cluster::read(root),
            // An error counts as unfinished, so that the next step reads the files again and
            // reports it.
            is_unfinished: root_keys::has_backup(root)
                || (is_quorate && !credentials::are_complete(root)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipState {
    /// A member, and all is done.
    Complete,
    /// A member, but the steps after the join are not done.
    Unfinished,
    /// The cluster file system is not mounted, so nothing is known.
    Unmounted,
    /// An interrupted edit has left the node without the cluster's configuration.
    ConfMissing,
    /// In another cluster.
    Foreign(String),
    /// The node was a member of that cluster and is in none now, so it was removed.
    Removed(String),
    /// A member without quorum, which waits for the others.
    NoQuorum,
    /// Configured for the cluster, but never seen in it.
    HalfJoined,
    /// In no cluster.
    Standalone,
}

/// Classifies what a node has `seen`, given that it belongs in the cluster `name`.
pub(crate) fn classify(seen: &ClusterObservation, name: &str) -> MembershipState {
    let is_remembered = seen.last_cluster.as_deref() == Some(name);
    match (&seen.cluster, &seen.last_cluster) {
        _ if seen.pmxcfs == PmxcfsState::Unmounted => MembershipState::Unmounted,
        _ if seen.pmxcfs == PmxcfsState::ConfMissing && !seen.is_quorate => {
            MembershipState::ConfMissing
        }
        (Some(other), _) if !other.is_empty() && other != name => {
            MembershipState::Foreign(other.clone())
        }
        (Some(_), _) if seen.is_quorate && is_remembered && !seen.is_unfinished => {
            MembershipState::Complete
        }
        (Some(_), _) if seen.is_quorate => MembershipState::Unfinished,
        (Some(_), _) if is_remembered => MembershipState::NoQuorum,
        (Some(_), _) => MembershipState::HalfJoined,
        (None, Some(before)) => MembershipState::Removed(before.clone()),
        (None, None) => MembershipState::Standalone,
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    const OURS: Option<&str> = Some("A");
    const OTHER: Option<&str> = Some("B");

    #[test]
    fn only_a_node_that_never_was_a_member_is_half_joined() {
        // Mounted, cluster, quorate, remembered, unfinished.
        for (mounted, cluster, quorate, remembered, unfinished, wanted) in [
            (false, OURS, false, None, false, MembershipState::Unmounted),
            (false, OURS, false, OURS, false, MembershipState::Unmounted),
            (false, None, false, None, true, MembershipState::Unmounted),
            (true, None, false, None, false, MembershipState::Standalone),
            (true, None, false, None, true, MembershipState::Standalone),
            (
                true,
                None,
                false,
                OURS,
                false,
                MembershipState::Removed("A".into()),
            ),
            (
                true,
                None,
                false,
                OTHER,
                false,
                MembershipState::Removed("B".into()),
            ),
            (true, OURS, false, None, false, MembershipState::HalfJoined),
            (true, OURS, false, None, true, MembershipState::HalfJoined),
            (
                true,
                Some(""),
                false,
                None,
                true,
                MembershipState::HalfJoined,
            ),
            (true, OURS, false, OTHER, false, MembershipState::HalfJoined),
            (true, OURS, false, OURS, false, MembershipState::NoQuorum),
            (true, OURS, false, OURS, true, MembershipState::NoQuorum),
            (
                true,
                Some(""),
                false,
                OURS,
                false,
                MembershipState::NoQuorum,
            ),
            (true, OURS, true, None, true, MembershipState::Unfinished),
            (true, OURS, true, None, false, MembershipState::Unfinished),
            (true, OURS, true, OURS, true, MembershipState::Unfinished),
            (true, OURS, true, OURS, false, MembershipState::Complete),
            (
                true,
                OTHER,
                true,
                None,
                false,
                MembershipState::Foreign("B".into()),
            ),
            (
                true,
                OTHER,
                false,
                OURS,
                false,
                MembershipState::Foreign("B".into()),
            ),
        ] {
            let seen = ClusterObservation {
                pmxcfs: if mounted {
                    PmxcfsState::Mounted
                } else {
                    PmxcfsState::Unmounted
                },
                cluster: cluster.map(Into::into),
                is_quorate: quorate,
                last_cluster: remembered.map(Into::into),
                is_unfinished: unfinished,
            };
            assert_eq!(classify(&seen, "A"), wanted, "{seen:?}");
            // In a cluster with quorum, the Master restores the list.
            let without_conf = ClusterObservation {
                pmxcfs: PmxcfsState::ConfMissing,
                ..seen
            };
            assert_eq!(
                classify(&without_conf, "A") == MembershipState::ConfMissing,
                !quorate,
                "{without_conf:?}"
            );
        }
    }

    #[test]
    fn the_name_of_a_cluster_without_quorum_is_in_its_configuration() {
        let conf = "<?xml version=\"1.0\"?>\n<cluster config_version=\"2\" name=\"DLLL-CIAS\">\n  <clusternodes>";
        let stack = cias_platform::cluster::of_platform(cias_platform::Platform::Pve3);
        for (text, wanted) in [
            (conf, "DLLL-CIAS"),
            ("<cluster name='A'/>", "A"),
            ("<clus", ""),
            ("", ""),
        ] {
            assert_eq!(stack.driver.parse_conf(text).name, wanted, "{text}");
        }
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/.members = {\"nodename\": \"a\"}\n/etc/cluster/cluster.conf = <cluster name=\"A\">\n",
        );
        let seen = ClusterObservation::read(&tree.root());
        assert_eq!(
            seen,
            ClusterObservation {
                pmxcfs: PmxcfsState::Mounted,
                cluster: Some("A".into()),
                ..ClusterObservation::default()
            }
        );
    }
}

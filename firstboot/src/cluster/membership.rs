//! The state of a node's membership in its cluster. Only [`Seen::look`] does I/O.
//!
//! One question must never be answered wrongly: is this node a member that only waits for the
//! others, or was its join interrupted? A member never takes itself out of the cluster for lack of
//! quorum; a half-joined node must. So the membership is recorded in a file, once the cluster was
//! seen with this node in it.

use super::members::{self, CONF, COPY, Members};
use super::{conf, credentials, keys, last_cluster, torn};
use crate::host::system::Sysroot;

/// The state of the cluster file system on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Files {
    #[default]
    Away,
    /// Mounted, but an interrupted edit has left it without `cluster.conf`.
    Torn,
    There,
}

/// What this node sees of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub files: Files,
    /// The cluster that this node is configured for; empty if its name cannot be read.
    pub cluster: Option<String>,
    /// The cluster has a proven quorum, and this node is online in it.
    pub is_quorate: bool,
    /// The cluster that this node was a member of, by its own record.
    pub remembered: Option<String>,
    /// The steps after a join are not done: the backup of root's keys still exists, or one of the
    /// files that `pvecm` creates last is missing.
    pub is_unfinished: bool,
}

impl Seen {
    pub fn look(root: &Sysroot) -> Self {
        // If it cannot be read, the file system is just being mounted or unmounted.
        let members = Members::read(root).ok().flatten();
        let mut cluster = None;
        let mut is_quorate = false;
        if let Some(members) = &members
            && let Some(reported) = &members.cluster
        {
            cluster = Some(reported.name.clone());
            is_quorate = members.is_quorate_in(&reported.name) && members::is_writable(root);
        } else if let Some(path) = [CONF, COPY].into_iter().find(|path| root.has(path)) {
            cluster = Some(conf::cluster(&root.attribute(path).unwrap_or_default()));
        }

        Self {
            files: match members {
                None => Files::Away,
                Some(_) if torn::is_torn(root) => Files::Torn,
                Some(_) => Files::There,
            },
            cluster,
            is_quorate,
            remembered: last_cluster::read(root),
            // An error counts as unfinished, so that the next step reads the files again and
            // reports it.
            is_unfinished: keys::are_kept(root) || (is_quorate && !credentials::are_complete(root)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stand {
    /// A member, and all is done.
    Done,
    /// A member, but the steps after the join are not done.
    Arrived,
    /// The cluster file system is not mounted, so nothing is known.
    Unmounted,
    /// An interrupted edit has left the node without `cluster.conf`.
    Torn,
    /// In another cluster.
    Foreign(String),
    /// The node was a member of that cluster and is in none now, so it was removed.
    Left(String),
    /// A member without quorum, which waits for the others.
    Lost,
    /// Configured for the cluster, but never seen in it.
    Half,
    /// In no cluster.
    Alone,
}

/// Classifies what a node has `seen`, given that it belongs in the cluster `name`.
pub fn stand(seen: &Seen, name: &str) -> Stand {
    let is_remembered = seen.remembered.as_deref() == Some(name);
    match (&seen.cluster, &seen.remembered) {
        _ if seen.files == Files::Away => Stand::Unmounted,
        _ if seen.files == Files::Torn && !seen.is_quorate => Stand::Torn,
        (Some(other), _) if !other.is_empty() && other != name => Stand::Foreign(other.clone()),
        (Some(_), _) if seen.is_quorate && is_remembered && !seen.is_unfinished => Stand::Done,
        (Some(_), _) if seen.is_quorate => Stand::Arrived,
        (Some(_), _) if is_remembered => Stand::Lost,
        (Some(_), _) => Stand::Half,
        (None, Some(before)) => Stand::Left(before.clone()),
        (None, None) => Stand::Alone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    const OURS: Option<&str> = Some("A");
    const OTHER: Option<&str> = Some("B");

    #[test]
    fn only_a_node_that_never_was_a_member_is_half_joined() {
        // Mounted, cluster, quorate, remembered, unfinished.
        for (mounted, cluster, quorate, remembered, unfinished, wanted) in [
            (false, OURS, false, None, false, Stand::Unmounted),
            (false, OURS, false, OURS, false, Stand::Unmounted),
            (false, None, false, None, true, Stand::Unmounted),
            (true, None, false, None, false, Stand::Alone),
            (true, None, false, None, true, Stand::Alone),
            (true, None, false, OURS, false, Stand::Left("A".into())),
            (true, None, false, OTHER, false, Stand::Left("B".into())),
            (true, OURS, false, None, false, Stand::Half),
            (true, OURS, false, None, true, Stand::Half),
            (true, Some(""), false, None, true, Stand::Half),
            (true, OURS, false, OTHER, false, Stand::Half),
            (true, OURS, false, OURS, false, Stand::Lost),
            (true, OURS, false, OURS, true, Stand::Lost),
            (true, Some(""), false, OURS, false, Stand::Lost),
            (true, OURS, true, None, true, Stand::Arrived),
            (true, OURS, true, None, false, Stand::Arrived),
            (true, OURS, true, OURS, true, Stand::Arrived),
            (true, OURS, true, OURS, false, Stand::Done),
            (true, OTHER, true, None, false, Stand::Foreign("B".into())),
            (true, OTHER, false, OURS, false, Stand::Foreign("B".into())),
        ] {
            let seen = Seen {
                files: if mounted { Files::There } else { Files::Away },
                cluster: cluster.map(Into::into),
                is_quorate: quorate,
                remembered: remembered.map(Into::into),
                is_unfinished: unfinished,
            };
            assert_eq!(stand(&seen, "A"), wanted, "{seen:?}");
            // In a cluster with quorum, the Master restores the list.
            let torn = Seen {
                files: Files::Torn,
                ..seen
            };
            assert_eq!(stand(&torn, "A") == Stand::Torn, !quorate, "{torn:?}");
        }
    }

    #[test]
    fn the_name_of_a_cluster_without_quorum_is_in_its_configuration() {
        let conf = "<?xml version=\"1.0\"?>\n<cluster config_version=\"2\" name=\"DLLL-CIAS\">\n  <clusternodes>";
        for (text, wanted) in [
            (conf, "DLLL-CIAS"),
            ("<cluster name='A'/>", "A"),
            ("<clus", ""),
            ("", ""),
        ] {
            assert_eq!(conf::cluster(text), wanted, "{text}");
        }
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/.members = {\"nodename\": \"a\"}\n/etc/cluster/cluster.conf = <cluster name=\"A\">\n",
        );
        let seen = Seen::look(&tree.root());
        assert_eq!(
            seen,
            Seen {
                files: Files::There,
                cluster: Some("A".into()),
                ..Seen::default()
            }
        );
    }
}

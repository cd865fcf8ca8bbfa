//! The one answer to "does this node do the Master's work?". Until the nodes begin to vote, the
//! founder does. From then on, the election daemon decides.

use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::Sysroot;
use serde::Deserialize;

use crate::journal::{self, NodeRole};

/// The election daemon's persistent state. The file exists once the nodes have begun to vote.
pub const VOTES_FILE: &str = "/var/lib/cias/votes";

/// The election daemon's current view; every user may read it.
pub const ELECTOR_VIEW_FILE: &str = "/run/cias/guard.json";

/// For how long [`ELECTOR_VIEW_FILE`] is valid: as long as the kernel keeps the metadata server's
/// ports open without the election daemon.
pub const MAX_VIEW_AGE: Duration = Duration::from_secs(3);

/// Whether a node is the Master, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterRole {
    NotMaster,
    /// The node has created the cluster, and the nodes do not vote. `cias run` starts its metadata
    /// server.
    Founder,
    /// A majority votes for the node. The failover manager starts its metadata server.
    Elected,
}

/// The part of [`ELECTOR_VIEW_FILE`] that the layers below `master` need.
#[derive(Deserialize)]
struct ViewSummary {
    at: Duration,
    is_master: bool,
}

impl MasterRole {
    /// The Master role of the node whose journal has this `role`.
    pub fn of(root: &Sysroot, role: Option<NodeRole>) -> Self {
        if !is_voting(root) {
            return if role == Some(NodeRole::Founder) {
                Self::Founder
            } else {
                Self::NotMaster
            };
        }

        let view = root
            .read_json::<ViewSummary>(ELECTOR_VIEW_FILE)
            .filter(|view| clock::since(view.at) < MAX_VIEW_AGE);
        if view.is_some_and(|view| view.is_master) {
            Self::Elected
        } else {
            Self::NotMaster
        }
    }

    /// The Master role of this node. Fails if its journal is unreadable.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let role = journal::read(root)?.and_then(|state| state.role);
        Ok(Self::of(root, role))
    }

    /// Does the node do the Master's work?
    pub fn is_master(self) -> bool {
        self != Self::NotMaster
    }
}

/// Do the nodes vote for their Master?
pub fn is_voting(root: &Sysroot) -> bool {
    root.exists(VOTES_FILE)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn once_the_nodes_vote_only_a_running_elector_makes_a_master() {
        let view = |at: Duration, is_master: bool| {
            format!(
                "{VOTES_FILE} = \n{ELECTOR_VIEW_FILE} = {}\n",
                serde_json::json!({"at": at, "is_master": is_master})
            )
        };
        let now = clock::monotonic() + Duration::from_hours(1);
        for (files, role, wanted) in [
            ("/etc/\n".to_owned(), NodeRole::Founder, MasterRole::Founder),
            ("/etc/\n".to_owned(), NodeRole::Node, MasterRole::NotMaster),
            (
                format!("{VOTES_FILE} = \n"),
                NodeRole::Founder,
                MasterRole::NotMaster,
            ),
            (view(now, false), NodeRole::Founder, MasterRole::NotMaster),
            (view(now, true), NodeRole::Node, MasterRole::Elected),
            (
                view(Duration::ZERO, true),
                NodeRole::Node,
                MasterRole::NotMaster,
            ),
        ] {
            assert_eq!(
                MasterRole::of(&Tree::from_text(&files).root(), Some(role)),
                wanted,
                "{files}"
            );
        }
    }
}

//! The one answer to "does this node do the Master's work?". Until the nodes begin to vote, the
//! founder does. From then on, the election daemon decides.

use std::time::Duration;

use serde::Deserialize;

use super::journal::Role;
use crate::host::clock;
use crate::host::system::Sysroot;

/// The election daemon's persistent state. The file exists once the nodes have begun to vote.
pub const VOTES: &str = "/var/lib/cias/votes";

/// The election daemon's current view; every user may read it.
pub const VIEW: &str = "/run/cias/guard.json";

/// For how long [`VIEW`] is valid: as long as the kernel keeps the metadata server's ports open
/// without the election daemon.
pub const FRESH: Duration = Duration::from_secs(3);

/// Whether a node is the Master, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Office {
    None,
    /// The node has created the cluster, and the nodes do not vote. `cias run` starts its metadata
    /// server.
    Founder,
    /// A majority votes for the node. The failover manager starts its metadata server.
    Elected,
}

/// The part of [`VIEW`] that the layers below `master` need.
#[derive(Deserialize)]
struct Said {
    at: Duration,
    is_master: bool,
}

impl Office {
    /// The Master role of the node whose journal has this `role`.
    pub fn of(root: &Sysroot, role: Option<Role>) -> Self {
        if !is_voting(root) {
            return if role == Some(Role::Founder) {
                Self::Founder
            } else {
                Self::None
            };
        }

        let view = root
            .json::<Said>(VIEW)
            .filter(|view| clock::since(view.at) < FRESH);
        if view.is_some_and(|view| view.is_master) {
            Self::Elected
        } else {
            Self::None
        }
    }

    /// Does the node do the Master's work?
    pub fn is_master(self) -> bool {
        self != Self::None
    }
}

/// Do the nodes vote for their Master?
pub fn is_voting(root: &Sysroot) -> bool {
    root.has(VOTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn once_the_nodes_vote_only_a_living_guard_makes_a_master() {
        let view = |at: Duration, is_master: bool| {
            format!(
                "{VOTES} = \n{VIEW} = {}\n",
                serde_json::json!({"at": at, "is_master": is_master})
            )
        };
        let now = clock::monotonic() + Duration::from_hours(1);
        for (files, role, wanted) in [
            ("/etc/\n".to_owned(), Role::Founder, Office::Founder),
            ("/etc/\n".to_owned(), Role::Node, Office::None),
            (format!("{VOTES} = \n"), Role::Founder, Office::None),
            (view(now, false), Role::Founder, Office::None),
            (view(now, true), Role::Node, Office::Elected),
            (view(Duration::ZERO, true), Role::Node, Office::None),
        ] {
            assert_eq!(
                Office::of(&Tree::from_text(&files).root(), Some(role)),
                wanted,
                "{files}"
            );
        }
    }
}

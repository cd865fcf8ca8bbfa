//! Lowers the quorum of a cluster that lacks votes.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::System;
use cias_host::wait::Wait;

use super::members::Members;
use super::{conf, pvecm};

const PVECM_TIMEOUT: Duration = Duration::from_mins(1);

/// pmxcfs has corosync reload a changed configuration about a second later.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Gives the nodes that are online quorum, until the daemon restarts or another node joins. The
/// caller must know that the absent nodes cannot have one, too.
pub fn accept_present(system: &System) -> Result<()> {
    let votes = super::of(&system.root)
        .driver
        .lowest_expected_votes(system)?;
    system
        .runner
        .run(&pvecm::expect_votes(votes).timeout(PVECM_TIMEOUT))?;
    Ok(())
}

/// Lowers the quorum again if a change of the configuration has undone that: after a reload,
/// corosync expects all configured votes. `before` are the members that had quorum for the change.
pub fn keep_lowered_quorum(system: &System, cluster_name: &str, before: &Members) -> Result<()> {
    let root = &system.root;
    if !before.is_quorate_in(cluster_name)
        || conf::read_shared(root)?.could_have_quorum(|name| before.is_online(name))
    {
        return Ok(());
    }

    // If a node has gone offline meanwhile, the cluster may have split, and nothing is lowered.
    let was_undone = Wait::new(system.runner, RELOAD_TIMEOUT).until(|| {
        let now = Members::read(root)?.unwrap_or_default();
        Ok(now.lacks_quorum_in(cluster_name) && now.online_nodes() == before.online_nodes())
    })?;
    if was_undone {
        accept_present(system)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use serde_json::{Value, json};

    use super::*;
    use crate::programs::Pve9Fake;
    use crate::testing::mark_as_pve9;

    /// The `.members` of a cluster whose first `online` nodes are online.
    fn members(online: u32, is_quorate: bool) -> Value {
        let node = |id| (format!("n{id}"), json!({"id": id, "online": 1}));
        json!({
            "nodename": "n1",
            "cluster": {"name": "c", "quorate": u8::from(is_quorate)},
            "nodelist": (1..=online).map(node).collect::<Value>(),
        })
    }

    /// Whether the quorum is lowered after a change that has left `nodes` in the configuration.
    fn is_lowered(nodes: u32, before: Value, now: &Value) -> bool {
        let node = |id| format!("node {{\\nname: n{id}\\nnodeid: {id}\\nquorum_votes: 1\\n}}\\n");
        let nodelist: String = (1..=nodes).map(node).collect();
        let tree = Tree::from_text(&format!(
            "/etc/pve/corosync.conf = nodelist {{\\n{nodelist}}}\n\
             /etc/pve/local -> nodes/n1\n\
             /etc/pve/.members = {now}\n"
        ));
        mark_as_pve9(&tree.root());
        let fake = Pve9Fake::default().prints("corosync-quorumtool -s", "Total votes:      2\n");
        let before = serde_json::from_value(before).unwrap();

        keep_lowered_quorum(&fake.on(tree.root()), "c", &before).unwrap();

        fake.lines().iter().any(|line| line == "pvecm expected 2")
    }

    #[test]
    fn a_lowered_quorum_that_a_reload_has_undone_is_lowered_again() {
        assert!(is_lowered(4, members(2, true), &members(2, false)));
    }

    #[test]
    fn a_change_of_the_configuration_lowers_no_other_quorum() {
        for (what, nodes, before, now) in [
            ("kept", 4, members(2, true), members(2, true)),
            ("not lowered", 3, members(2, true), members(2, false)),
            ("none before", 4, members(2, false), members(2, false)),
            ("split meanwhile", 6, members(3, true), members(2, false)),
        ] {
            assert!(!is_lowered(nodes, before, &now), "{what}");
        }
    }
}

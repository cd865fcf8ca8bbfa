//! Finds the nodes for which the storage key waits.

use cias_host::system::Sysroot;
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::moosefs::detect;
use cias_storage::moosefs::key_rounds::{self, KeyObstacle};

/// A site's own `MooseFS` has no key, and an outdated one has a finding of its own.
pub(super) fn find_awaited_nodes(root: &Sysroot) -> Vec<Problem> {
    if !detect::can_prove_key(root).unwrap_or(false) {
        return Vec::new();
    }
    let problem = |message| Problem::of_kind(FindingKind::Mount, "storage-key", message);
    match key_rounds::obstacles(root) {
        Ok(obstacles) => obstacles
            .into_iter()
            .map(|(node, obstacle)| problem(describe(obstacle).to_owned()).on(&node))
            .collect(),
        Err(error) => vec![problem(format!("the storage key cannot change: {error:#}"))],
    }
}

fn describe(obstacle: KeyObstacle) -> &'static str {
    match obstacle {
        KeyObstacle::Unreachable => {
            "a change of the storage key waits for it, because it is unreachable: power it on, or remove it with `cias remove`"
        }
        KeyObstacle::Behind => {
            "a change of the storage key waits for its agent: /var/log/cias/agent.log there shows why"
        }
        KeyObstacle::OldPackages => {
            "the storage asks for no key, because this node cannot prove one: give it both packages of this release with `cias upgrade`"
        }
        KeyObstacle::OldDaemons => {
            "the storage asks for no key yet, because MooseFS there has not taken it up: run `cias run` there, or finish `cias upgrade`"
        }
        KeyObstacle::OldMount => {
            "the storage asks for no key yet, because its mount cannot prove one: it mounts again by itself once nothing uses /mnt/mfs, as in `cias maintenance on`, or at a reboot; mount your own mounts of MooseFS again too"
        }
    }
}

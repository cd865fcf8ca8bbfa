//! The periodic tasks that keep this node's copies of `/etc/pve` and of the members' keys current.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::database::DATABASE_WAL;
use cias_platform::cluster::liveness;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_state::periodic::{Task, TaskNode};

use crate::voting::view::ElectorView;
use crate::{peers, root_keys};

const PEER_REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// How often the list of members is checked for a node that has just joined.
const NEW_PEER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often this node's copy of `/etc/pve` is synced. A writer syncs only its own node's copy, and
/// after a power cut of the site the others may go on without that node.
const PMXCFS_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// How often `/etc/pve` is copied.
const SNAPSHOT_INTERVAL: Duration = Duration::from_mins(1);

pub fn of_node() -> Vec<Task> {
    vec![
        Task::with("keys", PEER_REFRESH_INTERVAL, None, refresh_keys)
            .paced_by(wait_until_peer_refresh_is_due),
        Task::new("snapshot", SNAPSHOT_INTERVAL, save_snapshot).needs(liveness::is_writable),
        Task::with("sync", PMXCFS_SYNC_INTERVAL, None, sync_changed_pmxcfs),
    ]
}

fn save_snapshot(node: &TaskNode) -> Result<()> {
    PmxcfsSnapshot::take(node.root)?.save(node.root)
}

/// Syncs the database's log unless its last change is the `synced_change`. An idle disk gets no
/// flush.
fn sync_changed_pmxcfs(synced_change: &mut Option<SystemTime>, node: &TaskNode) -> Result<()> {
    let path = node.root.path(DATABASE_WAL);
    // Without a log, all is synced.
    let Ok(log) = std::fs::metadata(&path) else {
        return Ok(());
    };
    let changed = log.modified()?;
    if *synced_change == Some(changed) {
        return Ok(());
    }

    // ext3 may keep whole seconds, so another change within this one would not show.
    let is_final = changed.elapsed().is_ok_and(|age| age.as_secs() > 0);
    files::sync(&path)?;
    *synced_change = is_final.then_some(changed);
    Ok(())
}

/// Waits for [`PEER_REFRESH_INTERVAL`], or only briefly while the election daemon hears a node whose
/// keys are not in the list. Until they are, neither the doctor nor an operation can reach it.
fn wait_until_peer_refresh_is_due(system: &System) -> Result<()> {
    system.runner.sleep(NEW_PEER_CHECK_INTERVAL)?;
    Wait::new(
        system.runner,
        PEER_REFRESH_INTERVAL.saturating_sub(NEW_PEER_CHECK_INTERVAL),
    )
    .every(NEW_PEER_CHECK_INTERVAL)
    .until(|| Ok(hears_node_without_keys(&system.root)))?;
    Ok(())
}

fn refresh_keys(last_authorized: &mut Option<String>, node: &TaskNode) -> Result<()> {
    let (root, name) = (node.root, node.identity()?.name);
    let is_quorate_member = peers::refresh(root, &name)?;
    if is_quorate_member && let Some(keys) = peers::NodeSshKeys::read_local(root) {
        root_keys::keep_node_authorized(root, &name, &keys, last_authorized)?;
    }
    Ok(())
}

fn hears_node_without_keys(root: &Sysroot) -> bool {
    let Some(view) = ElectorView::read_fresh(root) else {
        return false;
    };
    let Ok(peers) = peers::all(root) else {
        return true;
    };
    let has_keys = |address| {
        peers
            .iter()
            .any(|peer| peer.address == address && peer.keys.is_some())
    };
    !view
        .reachable()
        .filter_map(|(_, status)| status.address)
        .all(has_keys)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use cias_election::master::state::ElectorPhase;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_state::role::ELECTOR_VIEW_FILE;

    use super::*;
    use crate::peers::{ClusterPeer, NodeSshKeys};
    use crate::testing::voting::single_voter_view;
    use crate::voting::view;

    #[test]
    fn the_list_of_members_is_refreshed_sooner_while_it_lacks_the_keys_of_a_node() {
        let listed = Ipv4Addr::new(10, 254, 0, 1);
        for (what, heard, has_keys, seconds) in [
            ("a complete list", Some(listed), true, 15),
            ("the witness", None, true, 15),
            ("unpublished keys", Some(listed), false, 2),
            ("a new node", Some(Ipv4Addr::new(10, 254, 1, 1)), true, 2),
        ] {
            let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n/root/\n");
            let root = tree.root();
            let keys = NodeSshKeys {
                root: "ssh-rsa AAAA".to_owned(),
                host: Vec::new(),
            };
            let peer = ClusterPeer {
                name: "a".to_owned(),
                address: listed,
                keys: has_keys.then_some(keys),
                in_maintenance: false,
            };
            peers::save(&root, &[peer]).unwrap();

            let mut view = single_voter_view(ElectorPhase::Voter);
            view.status.address = heard;
            // The view must stay fresh on a busy machine.
            view.written_at += Duration::from_hours(1);
            view::publish(&root, ELECTOR_VIEW_FILE, &view).unwrap();

            let fake = Fake::default();
            wait_until_peer_refresh_is_due(&fake.on(root)).unwrap();
            assert_eq!(fake.time_slept().as_secs(), seconds, "{what}");
        }
    }
}

//! Decides when a cluster becomes [diskless](super::super::diskless), and when it stops being so.
//! Only the Master changes that, so that the later steps of the same run can follow.

use anyhow::Result;
use cias_host::system::System;
use cias_state::role::MasterRole;

use super::super::data_disks::mounted_data_disks;
use super::super::dialect::Dialect;
use super::super::diskless::is_diskless;
use super::MooseFsNode;

pub(super) const USE_FIRST_DISK: &str = "set up the shared storage on the first data disk";

/// Whether a founder must record that its cluster is diskless. A metadata server may forget its
/// chunkservers when it restarts, but not its chunks.
pub(super) fn is_missing(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<bool> {
    let vip = node.site.network.vip;
    Ok(node.role == MasterRole::Founder
        && !is_diskless(&system.root)
        && mounted_data_disks(system)?.is_empty()
        && node.probe.chunkservers(dialect, vip)?.is_empty()
        && !node.probe.has_chunks(&system.root, &node.site)?)
}

/// Whether this is the Master of a diskless cluster to which a chunkserver has connected.
pub(super) fn has_arrived(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<bool> {
    if !node.role.is_master() || !is_diskless(&system.root) {
        return Ok(false);
    }
    let servers = node.probe.chunkservers(dialect, node.site.network.vip)?;
    Ok(servers.iter().any(|server| server.is_connected))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cias_host::files;

    use super::super::super::decide::Chunkserver;
    use super::super::super::dialect::ALL_DIALECTS;
    use super::super::testing::{FakeNode, fake_node, provision};
    use super::*;

    fn founder_without_disks(dialect: &'static Dialect) -> Arc<FakeNode> {
        let world = fake_node(dialect);
        for disk in ["/sys/block/vdb", "/sys/block/vdc"] {
            files::remove_dir_all(&world.tree.root().path(disk)).unwrap();
        }
        files::write(&world.tree.root().path("/etc/fstab"), "", 0o644).unwrap();
        world
    }

    fn set_other_chunkserver(world: &FakeNode, is_connected: bool) {
        world.state.lock().unwrap().other_chunkservers = vec![Chunkserver {
            address: [10, 254, 1, 1].into(),
            is_connected,
        }];
    }

    fn is_diskless_after_run(world: &Arc<FakeNode>) -> bool {
        provision(world, true);
        is_diskless(&world.tree.root())
    }

    #[test]
    fn a_cluster_is_diskless_until_a_chunkserver_connects() {
        for dialect in ALL_DIALECTS {
            assert!(!is_diskless_after_run(&fake_node(dialect)));

            let world = founder_without_disks(dialect);
            assert!(is_diskless_after_run(&world));
            set_other_chunkserver(&world, false);
            assert!(is_diskless_after_run(&world));
            set_other_chunkserver(&world, true);
            assert!(!is_diskless_after_run(&world));
        }
    }

    #[test]
    fn a_cluster_whose_chunkservers_are_down_is_not_diskless() {
        let world = founder_without_disks(ALL_DIALECTS[0]);
        set_other_chunkserver(&world, false);
        assert!(!is_diskless_after_run(&world));

        let world = founder_without_disks(ALL_DIALECTS[0]);
        world.state.lock().unwrap().has_chunks = true;
        assert!(!is_diskless_after_run(&world));
    }
}

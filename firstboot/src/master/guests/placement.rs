//! Chooses the node to which a guest of a dead node goes, and how it gets there.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cias_host::system::Sysroot;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::{config, host};

use super::moves::MoveMethod;

/// The memory that a node keeps for itself.
const RESERVED_MIB: u64 = 1024;

const NO_ARCHIVE: &str =
    "a disk of it is on that machine, and no archive of it was found on MooseFS or a NAS";

/// The free memory of the reachable nodes. We add it up ourselves, because the figures of Proxmox
/// VE lag.
#[derive(Clone, Debug)]
pub(crate) struct ClusterCapacity {
    /// The Master's name.
    pub(crate) master: String,
    /// Each node's memory minus that of its guests, in MiB.
    pub(crate) free_mib: BTreeMap<String, u64>,
    /// The id of the site's gateway VM, if it has one.
    pub(crate) gateway: Option<u32>,
}

/// The memory of a node's containers in MiB. Heartbeats do not say which containers run, so those
/// that start at boot are counted.
pub(crate) fn container_memory(root: &Sysroot, node: &str) -> u64 {
    let ids = config::containers_of_node(root, node).unwrap_or_default();
    let kind = host::of(root).container_kind();
    let containers = ids
        .iter()
        .filter_map(|id| GuestConfig::read(root, &kind.config_file(node, *id)).ok());
    containers
        .filter(|container| container.starts_at_boot)
        .map(|container| container.memory_mib)
        .sum()
}

impl ClusterCapacity {
    /// Returns the node for a guest and how it gets there, or why it stays down. `newest_archive`
    /// is called only if the guest needs a restore.
    pub(crate) fn schedule(
        &mut self,
        id: u32,
        guest: &GuestConfig,
        newest_archive: impl FnOnce() -> Option<String>,
    ) -> Result<(String, MoveMethod), String> {
        if let Some(why) = guest.refusal_for_unknown_keys() {
            return Err(why);
        }
        if guest.is_bound_to_node {
            return Err("it uses a card or a disk of that machine".to_owned());
        }

        let method = if guest.disk_sharing == DiskSharing::Shared {
            MoveMethod::Shared
        } else {
            let archive = newest_archive().ok_or(NO_ARCHIVE)?;
            MoveMethod::Restore(archive)
        };
        Ok((self.reserve(id, guest.memory_mib)?, method))
    }

    /// Chooses the node with the most free memory, and reserves `memory` there. The gateway goes to
    /// the Master, and any other guest only if no other node has enough memory.
    pub(crate) fn reserve(&mut self, id: u32, memory: u64) -> Result<String, &'static str> {
        let fitting = self.free_mib.iter_mut().filter(|(name, free)| {
            if self.gateway == Some(id) {
                **name == self.master
            } else {
                free.saturating_sub(RESERVED_MIB) >= memory
            }
        });
        let best = fitting.min_by_key(|(name, free)| (**name == self.master, Reverse(**free)));
        let (name, free) = best.ok_or("no node has enough free memory")?;

        *free = free.saturating_sub(memory);
        Ok(name.clone())
    }
}

//! Where a guest of a dead node goes, and how.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::config::{self, Config, Disks};
use super::moves::Way;
use crate::host::system::Sysroot;
use crate::services::guests::own::Kind;

/// What a node keeps of its memory for itself, in MiB.
const RESERVE: u64 = 1024;

/// The living nodes. The sums are our own, because the figures of Proxmox VE lag.
#[derive(Clone, Debug)]
pub struct Room {
    /// The Master's name.
    pub master: String,
    /// Each node's memory less that of its guests, in MiB.
    pub free: BTreeMap<String, u64>,
    /// The number of the site's gateway VM, if it has one.
    pub gateway: Option<u32>,
}

/// The memory of a node's containers in MiB. Heartbeats do not say which of them run, so those count that start at boot.
pub fn container_memory(root: &Sysroot, node: &str) -> u64 {
    let ids = config::owned_of(root, node, Kind::Container).unwrap_or_default();
    let containers = ids
        .iter()
        .filter_map(|id| Config::read(root, &Kind::Container.file(node, *id)).ok());
    containers
        .filter(|container| container.starts_at_boot)
        .map(|container| container.memory)
        .sum()
}

impl Room {
    /// The node and the way for a guest, or why it stays down. The gateway goes to the Master, any other guest only
    /// if no other node has room for it.
    pub fn place(
        &mut self,
        id: u32,
        guest: &Config,
        archive: impl FnOnce() -> Option<String>,
    ) -> Result<(String, Way), &'static str> {
        if guest.has_devices {
            return Err("it uses a card or a disk of that machine");
        }
        let way = if guest.disks == Disks::Shared {
            Way::Shared
        } else {
            Way::Restore(archive().ok_or(
                "a disk of it is on that machine, and no archive of it was found on MooseFS or a NAS",
            )?)
        };
        Ok((self.choose(id, guest.memory)?, way))
    }

    /// The node for a guest that needs so much `memory`, which is then taken there.
    pub fn choose(&mut self, id: u32, memory: u64) -> Result<String, &'static str> {
        let fitting = self.free.iter_mut().filter(|(name, free)| {
            if self.gateway == Some(id) {
                **name == self.master
            } else {
                free.saturating_sub(RESERVE) >= memory
            }
        });
        let best = fitting.min_by_key(|(name, free)| (**name == self.master, Reverse(**free)));
        let (name, free) = best.ok_or("no node has enough free memory")?;
        *free = free.saturating_sub(memory);
        Ok(name.clone())
    }
}

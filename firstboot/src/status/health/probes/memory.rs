//! Whether the other nodes have the memory for the guests of any one node.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cias_host::system::System;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::list::GuestList;

use super::redundancy::{expects_failover, in_maintenance, members_in_service};
use super::{Outcome, ProbedNode, warning};
use crate::master::elector::view::ElectorView;

#[derive(Default)]
struct NodeMemory {
    free_mib: u64,
    /// The memory of each running guest that would move.
    movable_mib: Vec<u64>,
}

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let Some(members) = members_in_service(root)? else {
        return Ok(Some(in_maintenance("memory")));
    };
    if !expects_failover(&members, node) {
        return Ok(None);
    }
    let view = ElectorView::read_fresh(root).context("the election daemon does not answer")?;
    let listed = GuestList::read(root)?.ids;

    let mut nodes = BTreeMap::new();
    for (status, heartbeat) in view.heartbeats() {
        let memory: &mut NodeMemory = nodes.entry(status.name.as_str()).or_default();
        memory.free_mib = heartbeat.memory_mib;

        for (id, entry) in listed.iter().filter(|(_, entry)| entry.node == status.name) {
            let guest = GuestConfig::read(root, &entry.kind().config_file(&entry.node, *id))?;
            let fails_over = guest.disk_sharing == DiskSharing::Shared && !guest.is_bound_to_node;

            // Heartbeats do not name containers.
            let runs = match entry.kind() {
                GuestKind::Vm => heartbeat.guests.contains(id),
                GuestKind::OpenVz | GuestKind::Lxc => guest.starts_at_boot,
            };
            if runs {
                memory.free_mib = memory.free_mib.saturating_sub(guest.memory_mib);
                memory
                    .movable_mib
                    .extend(fails_over.then_some(guest.memory_mib));
            }
        }
    }

    // The probe of the votes reports a Master that is left alone.
    let mut names = nodes.keys().filter(|_| nodes.len() > 1);
    let problem = names.find(|name| !fits_elsewhere(&nodes, name)).map(|name| {
            let message = format!("the other nodes lack the memory for the guests of {name}: add memory or a node, or give guests less");
            warning("memory", message)
        });
    Ok(Some(Vec::from_iter(problem)))
}

/// Places the guests of the node `lost`, the largest first, each where most memory is free.
fn fits_elsewhere(nodes: &BTreeMap<&str, NodeMemory>, lost: &str) -> bool {
    let others = nodes.iter().filter(|(name, _)| **name != lost);
    let mut free_mib: Vec<u64> = others.map(|(_, node)| node.free_mib).collect();
    let mut guests = nodes[lost].movable_mib.clone();
    guests.sort_unstable();

    for needed in guests.into_iter().rev() {
        match free_mib.iter_mut().max() {
            Some(free) if *free >= needed => *free -= needed,
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_guest_must_fit_into_one_other_node() {
        for (guests, fits) in [(&[4, 2, 2][..], true), (&[5], false), (&[3, 3, 2], false)] {
            let node = |free_mib, guests: &[u64]| NodeMemory {
                free_mib,
                movable_mib: guests.to_vec(),
            };
            let nodes = [
                ("a", node(99, guests)),
                ("b", node(4, &[])),
                ("c", node(4, &[])),
            ];
            assert_eq!(fits_elsewhere(&nodes.into(), "a"), fits, "{guests:?}");
        }
    }
}

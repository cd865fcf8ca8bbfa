//! Guests that write to the pool through QEMU's RBD driver. The lab keeps their traces, which name
//! each flushed block.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::cluster::CephCluster;
use crate::rack::GUEST_TRACE;
use crate::rack::trace::{Block, TraceEvent};

/// One on each of the first servers.
const GUESTS: [u32; 3] = [101, 102, 103];

pub(super) fn create(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    rack.slow_ha_manager_down()?;
    for (server, id) in rack.servers.iter().zip(GUESTS) {
        // Small objects spread the blocks over the placement groups.
        server.run(&format!(
            "rbd create guests/vm-{id}-disk-0 --size 512K --object-size 4K && printf '%s\\n' 'memory: 32' 'onboot: 1' \
             'args: -trace {GUEST_TRACE}' 'virtio0: guests:vm-{id}-disk-0,size=512K' >/etc/pve/local/qemu-server/{id}.conf \
             && qm start {id}"
        ))?;
    }
    for id in GUESTS {
        rack.wait_until_guest_protected(id)?;
    }
    wait_for_flushes(cluster)?;
    rack.sync_disks()
}

fn flushed_blocks(cluster: &CephCluster, guest: u32) -> Result<BTreeSet<Block>> {
    let mut blocks = BTreeSet::new();
    for record in cluster.traces.read(&cluster.rack, guest)? {
        if let TraceEvent::Wrote { disk, number } = record.event {
            let run = record.run;
            blocks.insert(Block {
                guest,
                disk,
                number,
                run,
            });
        }
    }
    Ok(blocks)
}

/// How many blocks each guest has flushed.
pub(super) fn count_flushes(cluster: &CephCluster) -> Result<Vec<usize>> {
    GUESTS
        .iter()
        .map(|id| Ok(flushed_blocks(cluster, *id)?.len()))
        .collect()
}

/// Waits until each guest has new blocks flushed, on whichever node.
pub(super) fn wait_for_flushes(cluster: &CephCluster) -> Result<()> {
    for (id, before) in GUESTS.into_iter().zip(count_flushes(cluster)?) {
        cluster.retry(|| {
            ensure!(
                flushed_blocks(cluster, id)?.len() > before + 1,
                "guest {id} does not write"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// No guest may have run twice or seen an error, and its image must have all that it has flushed.
pub(super) fn check_when_healthy(cluster: &mut CephCluster) -> Result<()> {
    cluster.wait_until_healthy()?;
    wait_for_flushes(cluster)?;
    for id in GUESTS {
        let pause = cluster.traces.check_continuity(&cluster.rack, id)?;
        let flushed = flushed_blocks(cluster, id)?;
        let image = cluster.run(&format!(
            "rbd --conf /etc/pve/ceph.conf export guests/vm-{id}-disk-0 - 2>/dev/null | grep -aoE '{}'",
            Block::PATTERN
        ))?;
        let stored = image
            .lines()
            .map(Block::parse)
            .collect::<Result<BTreeSet<_>>>()?;
        let lost: Vec<_> = flushed.difference(&stored).collect();
        ensure!(lost.is_empty(), "these flushed blocks are lost: {lost:?}");
        cluster.rack.note(&format!(
            "guest {id} has all {} flushed blocks, and has waited for at most {pause:.0?}",
            flushed.len()
        ));
    }
    Ok(())
}

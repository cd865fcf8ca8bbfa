//! Where and when the guests have run, by their own traces and by the election daemons' views.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use cias_election::master::self_fencing::FencingClass;

use crate::rack::trace::{Block, TraceEvent, TraceRecord};
use crate::soak::node::SoakNode;
use crate::soak::round::SoakRound;

/// Waits until a node has found out what kind of guest this is, and a Master has heard that.
pub(super) fn wait_until_classified(
    round: &SoakRound,
    index: usize,
    id: u32,
    wanted: FencingClass,
) -> Result<()> {
    round.wait_until(&format!("the guest {id} to count as {wanted:?}"), |round| {
        let policy = round.nodes[index]
            .view()
            .and_then(|view| view.fencing.policy_in_force);
        policy.is_some_and(|policy| policy.fencing_class(id) == wanted)
    })
}

pub(super) fn is_frozen(round: &SoakRound, index: usize, id: u32) -> bool {
    round.nodes[index]
        .view()
        .is_some_and(|view| view.fencing.frozen.contains(&id))
}

/// How many blocks a guest has written on this node, in all of the node's boots.
pub(super) fn blocks_written(round: &SoakRound, index: usize, id: u32) -> Result<usize> {
    let records = round.guest_traces.read(round.rack, id)?;
    let on_node = records.iter().filter(|record| record.node == index);
    Ok(on_node.filter_map(written_block).count())
}

fn written_block(record: &TraceRecord) -> Option<Block> {
    let TraceEvent::Wrote { disk, number } = record.event else {
        return None;
    };
    Some(Block {
        guest: record.guest,
        disk,
        number,
        run: record.run,
    })
}

/// Waits until a guest has written some more blocks on this node.
pub(super) fn wait_for_blocks(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    let before = blocks_written(round, index, id)?;
    round.wait_until(&format!("guest {id} to write on node {index}"), |round| {
        blocks_written(round, index, id).is_ok_and(|now| now > before + 1)
    })
}

/// The same, and until all nodes that hear this one know that the guest runs.
pub(super) fn wait_for_guest_writes(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    wait_for_blocks(round, index, id)?;

    let node = &round.nodes[index];
    round.wait_until(&format!("a heartbeat with guest {id}"), |round| {
        let mut views = round
            .nodes
            .iter()
            .filter(|other| node.is_reachable() && other.is_reachable())
            .filter_map(SoakNode::view);
        views.all(|view| {
            view.heartbeats().any(|(status, heartbeat)| {
                status.name == node.identity.name && heartbeat.guests.contains(&id)
            })
        })
    })
}

/// The guest must have run on these nodes, one after the other, and seen no I/O error.
pub(super) fn assert_ran_on(round: &SoakRound, id: u32, nodes: &[usize]) -> Result<()> {
    let mut found = Vec::new();
    for record in round.guest_traces.read(round.rack, id)? {
        if let TraceEvent::Failed(reason) = record.event {
            bail!("guest {id} has failed on node {}: {reason}", record.node);
        }
        found.push(record.node);
    }
    found.dedup();
    ensure!(
        found == nodes,
        "found guest {id} on the nodes {found:?}, wanted {nodes:?}"
    );
    Ok(())
}

/// The same, and the guest's only disk must have every block that was acknowledged on any node.
pub(super) fn assert_intact_on(round: &SoakRound, id: u32, nodes: &[usize]) -> Result<()> {
    assert_ran_on(round, id, nodes)?;

    let records = round.guest_traces.read(round.rack, id)?;
    let last_opened = records.iter().rev().find_map(|record| match &record.event {
        TraceEvent::Opened { path, .. } => Some((&round.nodes[record.node], path)),
        _ => None,
    });
    let (node, path) = last_opened.with_context(|| format!("guest {id} has opened no disk"))?;

    // The cache of the node's own mount would hide another node's stale write.
    node.mount("/mnt/guests")?;
    let path = path.replace("/mnt/mfs", "/mnt/guests");
    let pattern = Block::PATTERN;
    let disk = node.run(&format!(
        "grep -aoE '{pattern}' {path} && umount -l /mnt/guests"
    ))?;
    let found: BTreeSet<Block> = disk.lines().map(Block::parse).collect::<Result<_>>()?;
    for block in records.iter().filter_map(written_block) {
        ensure!(found.contains(&block), "{path} has lost {block:?}:\n{disk}");
    }
    Ok(())
}

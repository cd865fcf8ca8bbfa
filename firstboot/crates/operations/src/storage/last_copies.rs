//! Keeps a node from going into maintenance while it has the only copy of a chunk.
//!
//! The metadata server counts copies, but does not say where they are. It does count the copies on
//! draining disks apart. So if any chunk is at risk, this node drains its disks: the two counts
//! then differ by the chunks that depend on this node, and `MooseFS` copies those to other nodes.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_host::{clock, files};
use cias_storage::moosefs::chunks::{ChunkserverUsage, MetadataClient};
use cias_storage::moosefs::conf::DRAIN_MARKER;
use cias_storage::moosefs::detect;

use super::drain::{self, DRAIN_POLL_INTERVAL, PROGRESS_INTERVAL, STABLE_POLLS};
use crate::common::local_node::{LocalNode, refused};
use crate::common::node_lock;

/// The content of [`DRAIN_MARKER`] for a maintenance. `cias leave` leaves that file empty.
const FOR_MAINTENANCE: &str = "maintenance";

/// How long to wait without progress. The metadata server visits each chunk every five minutes.
const COPY_STALL_TIMEOUT: Duration = Duration::from_mins(12);

/// The other nodes' chunkservers, as far as they matter for a maintenance.
#[derive(Debug, Default, PartialEq, Eq)]
struct OtherChunkservers {
    /// How many belong to nodes in maintenance and still count as regular copies. These may go off
    /// at any moment.
    unreliable: usize,
    /// Why no copies will be made, so that waiting is useless.
    obstacle: Option<String>,
}

impl OtherChunkservers {
    fn of(me: &str, peers: &[peers::ClusterPeer], servers: &[ChunkserverUsage]) -> Self {
        let mut others = Self::default();
        let mut can_take_chunks = false;
        for peer in peers.iter().filter(|peer| peer.name != me) {
            let Some(server) = servers.iter().find(|server| server.address == peer.address) else {
                continue;
            };
            match (peer.in_maintenance, server.is_connected) {
                // MooseFS 3 makes no copies while it waits for a chunkserver that was shut down
                // cleanly.
                (true, false) => {
                    others.obstacle = Some(format!(
                        "{} is in maintenance and off: power it on first",
                        peer.name
                    ));
                }
                (true, true) => others.unreliable += usize::from(server.size > 0),
                (false, true) => can_take_chunks |= server.free > 0,
                (false, false) => {}
            }
        }

        if !can_take_chunks && others.obstacle.is_none() {
            others.obstacle =
                Some("no other node that stays on has a data disk with free space".to_owned());
        }
        others
    }
}

/// Returns once every chunk of this node has a copy on a node that is not in maintenance, or
/// refuses. Returns true if that needs the drain. The disks then stay drained until
/// [`end_drain`], or `MooseFS` would delete the copies beyond a file's goal again.
pub(crate) fn ensure_copied(local_node: &LocalNode) -> Result<bool> {
    let root = local_node.root;
    if detect::installed_dialect(root)?.is_none() {
        return Ok(false);
    }

    let server = local_node.metadata_server()?;
    let context =
        "asking MooseFS whether this node has the only copy of a chunk (--force skips that)";
    // The copies of a chunkserver that has just left still count for a while.
    let is_settled = || matches!(server.is_counting_chunks(), Ok(false));
    local_node
        .wait_until("the count of the chunks", is_settled)
        .context(context)?;
    let usage = server.usage().context(context)?;
    let holds_chunks = usage.iter().any(|chunkserver| {
        chunkserver.address == local_node.identity.address
            && chunkserver.is_connected
            && chunkserver.stored > 0
    });
    if !holds_chunks {
        return Ok(false);
    }

    let others = OtherChunkservers::of(&local_node.identity.name, &peers::all(root)?, &usage);
    let chunks = server.chunk_matrix(true).context(context)?;
    // A draining chunkserver reports the size 0.
    let is_another_draining = usage.iter().any(|chunkserver| {
        chunkserver.is_connected && chunkserver.size == 0 && chunkserver.stored > 0
    });
    let too_few = others.unreliable + 1;
    // A copy beyond a chunk's goal is no protection, because MooseFS deletes it at any time.
    let is_any_at_risk = chunks.with_at_most(too_few) != chunks.with_at_most(0)
        || chunks.copies_up_to_goal(too_few) > 0;
    if !is_any_at_risk && !is_another_draining {
        return Ok(false);
    }

    let was_draining = root.try_exists(DRAIN_MARKER)?;
    if !was_draining {
        files::write(&root.path(DRAIN_MARKER), FOR_MAINTENANCE, 0o644)?;
    }
    log::info!("some chunks have few copies: finding out whether they depend on this node");
    let has_copied = local_node
        .converge()
        .and_then(|()| wait_for_copies(local_node, &server, &others))
        .map(|has_waited| has_waited || does_drain_preserve_copies(&server, too_few));
    if !was_draining && !matches!(has_copied, Ok(true)) {
        end_drain(local_node)?;
    }
    has_copied
}

/// Whether draining disks may hold a chunk whose goal is at most `goal`. Without the drain, its copy
/// on another node would be surplus. That copy can be older than the first poll of
/// [`wait_for_copies`], which then has nothing to wait for.
fn does_drain_preserve_copies(server: &MetadataClient, goal: usize) -> bool {
    match (server.chunk_matrix(false), server.chunk_matrix(true)) {
        (Ok(regular), Ok(all)) => regular.copies_up_to_goal(goal) != all.copies_up_to_goal(goal),
        _ => true,
    }
}

/// Waits until no chunk depends on this node's draining disks, and returns whether any did.
fn wait_for_copies(
    local_node: &LocalNode,
    server: &MetadataClient,
    others: &OtherChunkservers,
) -> Result<bool> {
    let mut last_count = None;
    let mut last_change_at = clock::monotonic();
    let mut repeats = 0;
    let mut last_logged_at = None;
    loop {
        local_node.system.runner.sleep(DRAIN_POLL_INTERVAL)?;
        let count = dependent_chunks(local_node, server, others.unreliable);
        if count != last_count {
            last_count = count;
            last_change_at = clock::monotonic();
            repeats = 0;
        }
        repeats += 1;

        let is_stalled = clock::since(last_change_at) > COPY_STALL_TIMEOUT;
        match (count, &others.obstacle) {
            (Some(0), _) if repeats >= STABLE_POLLS => return Ok(last_logged_at.is_some()),
            (Some(count @ 1..), Some(obstacle)) if repeats >= STABLE_POLLS => {
                return Err(refuse_only_copy(count, obstacle));
            }
            (Some(count @ 1..), None) if is_stalled => {
                let minutes = COPY_STALL_TIMEOUT.as_secs() / 60;
                return Err(refuse_only_copy(
                    count,
                    &format!("MooseFS has copied none for {minutes} minutes"),
                ));
            }
            (Some(count @ 1..), _)
                if last_logged_at.is_none_or(|at| clock::since(at) >= PROGRESS_INTERVAL) =>
            {
                log::info!("chunks whose only safe copy is on this node: {count}");
                last_logged_at = Some(clock::monotonic());
            }
            (None, _) if is_stalled => {
                return Err(refused(
                    "MooseFS does not tell where its chunks are: `cias doctor` may show why",
                ));
            }
            _ => {}
        }
    }
}

fn refuse_only_copy(count: u64, why: &str) -> anyhow::Error {
    refused(format!(
        "this node has the only copy of {count} chunks, and {why}. With --force it goes into maintenance all the same, \
         and whatever uses those chunks hangs while it is off"
    ))
}

/// How many chunks on draining disks have no more regular copies than there are `unreliable`
/// chunkservers. `None` while the metadata server does not answer, is still counting, or does not
/// know yet that this node is draining.
fn dependent_chunks(
    local_node: &LocalNode,
    server: &MetadataClient,
    unreliable: usize,
) -> Option<u64> {
    let (own, _) = drain::own_and_other_chunkservers(local_node, server).ok()?;
    if own?.size > 0 || server.is_counting_chunks().ok()? {
        return None;
    }

    let regular = server.chunk_matrix(false).ok()?;
    let all = server.chunk_matrix(true).ok()?;
    let dependent = |copies| {
        regular
            .with_at_most(copies)
            .saturating_sub(all.with_at_most(copies))
    };
    (0..=unreliable).map(dependent).max()
}

/// Lets this node's disks accept chunks again.
pub(crate) fn end_drain(local_node: &LocalNode) -> Result<()> {
    files::remove(&local_node.root.path(DRAIN_MARKER))?;
    local_node.converge()
}

/// Ends the drain of a maintenance that was ended on another node, or that was interrupted before
/// it began. Returns whether there was one.
pub(crate) fn end_leftover_drain(local_node: &LocalNode) -> Result<bool> {
    if local_node.root.read_trimmed(DRAIN_MARKER).as_deref() != Some(FOR_MAINTENANCE) {
        return Ok(false);
    }
    // `cias maintenance on` may be waiting for copies right now.
    let Ok(_lock) = node_lock::for_background_task(local_node.root) else {
        return Ok(false);
    };
    let Ok(members) = local_node.refresh_peers() else {
        return Ok(false);
    };
    if members
        .iter()
        .any(|peer| peer.name == local_node.identity.name && peer.in_maintenance)
    {
        return Ok(false);
    }

    end_drain(local_node)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes `b`, `c`, ..., each described by keywords, as `a` sees them.
    fn others(nodes: &[&str]) -> OtherChunkservers {
        let mut peers = Vec::new();
        let mut servers = Vec::new();
        for (name, words) in (b'a'..).zip([""].iter().chain(nodes)) {
            let address = [10, 254, 1, name].into();
            let in_maintenance = words.contains("maintenance");
            peers.push(peers::ClusterPeer {
                name: char::from(name).to_string(),
                address,
                keys: None,
                in_maintenance,
            });
            let size = if words.contains("draining") { 0 } else { 100 };
            servers.push(ChunkserverUsage {
                address,
                is_connected: !words.contains("off"),
                stored: 1,
                size,
                free: size,
            });
        }
        OtherChunkservers::of("a", &peers, &servers)
    }

    #[test]
    fn copies_on_nodes_in_maintenance_are_not_relied_on() {
        for (nodes, unreliable, obstacle) in [
            (&["", "off"][..], 0, None),
            (&["", "maintenance"], 1, None),
            (&["", "maintenance draining"], 0, None),
            (
                &["", "maintenance off"],
                0,
                Some("c is in maintenance and off"),
            ),
            (&["maintenance", "off"], 1, Some("no other node")),
            (&["draining"], 0, Some("no other node")),
        ] {
            let found = others(nodes);
            assert_eq!(
                (found.unreliable, found.obstacle.is_some()),
                (unreliable, obstacle.is_some()),
                "{nodes:?}"
            );
            assert!(
                found
                    .obstacle
                    .unwrap_or_default()
                    .starts_with(obstacle.unwrap_or_default()),
                "{nodes:?}"
            );
        }
    }
}

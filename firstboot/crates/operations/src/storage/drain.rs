//! Drains this node: has `MooseFS` copy the chunks on its disks to the other nodes.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_host::outcome::ErrorClass;
use cias_host::{clock, files};
use cias_machine::facts::disks::format_gigabytes;
use cias_storage::moosefs::chunks::{ChunkserverUsage, MetadataClient};
use cias_storage::moosefs::conf::DRAIN_MARKER;
use cias_storage::moosefs::rival;

use crate::common::local_node::{LocalNode, refused};
use crate::common::report::{OperationReport, size_and_duration};

pub(super) const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The least time between two lines of progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// How many polls in a row must agree, because a chunkserver reports its chunks bit by bit.
pub(super) const STABLE_POLLS: u32 = 4;

/// How long a drain may go without progress. The metadata server visits each chunk every five
/// minutes at best.
const DRAIN_STALL_TIMEOUT: Duration = Duration::from_hours(1);

/// This node's chunkserver, if it is connected, and the others that accept chunks.
pub(super) fn own_and_other_chunkservers(
    local_node: &LocalNode,
    server: &MetadataClient,
) -> Result<(Option<ChunkserverUsage>, Vec<ChunkserverUsage>)> {
    // A draining chunkserver reports the size 0.
    let (own, others): (Vec<_>, Vec<_>) = server
        .usage()?
        .into_iter()
        .filter(|usage| usage.is_connected)
        .partition(|usage| usage.address == local_node.identity.address);
    Ok((
        own.first().copied(),
        others.into_iter().filter(|usage| usage.size > 0).collect(),
    ))
}

/// The free space of the `others`, if that is too little for this node's chunks.
fn insufficient_free_space(
    own: ChunkserverUsage,
    others: &[ChunkserverUsage],
    goal: usize,
) -> Option<u64> {
    let free = others.iter().map(|usage| usage.free).sum();

    // A drain that has begun has already used up some of that space.
    let is_draining = own.size == 0;
    // With fewer nodes than copies, the others have every chunk already.
    let needs_new_copies = !is_draining && others.len() >= goal;
    if others.is_empty() || (needs_new_copies && own.stored > free) {
        Some(free)
    } else {
        None
    }
}

/// Names the nodes whose chunkservers are away. `MooseFS` expects one that was shut down cleanly to
/// return, and puts off copying until then.
fn absence_note(chunkservers: &[ChunkserverUsage], nodes: &[ClusterPeer]) -> Option<String> {
    let mut absent = Vec::new();
    for usage in chunkservers.iter().filter(|usage| !usage.is_connected) {
        let node = nodes.iter().find(|node| node.address == usage.address);
        absent.push(node.map_or_else(|| usage.address.to_string(), |node| node.name.clone()));
    }
    if absent.is_empty() {
        return None;
    }
    Some(format!(
        "MooseFS may wait for the chunkserver of {} before it copies: power that node on, or run \
         `cias run` there",
        absent.join(" and of ")
    ))
}

/// Appends the [`absence_note`] to `line`, if there is one.
fn with_absence_note(line: String, local_node: &LocalNode, server: &MetadataClient) -> String {
    let chunkservers = server.usage().unwrap_or_default();
    match absence_note(&chunkservers, &peers::all_or_warn(local_node.root)) {
        Some(note) => format!("{line}; {note}"),
        None => line,
    }
}

/// Says what will be copied. Refuses if the other nodes lack the space.
pub(crate) fn plan(local_node: &LocalNode) -> Result<OperationReport> {
    // Chunks of a rival history may be newer than any other copy, and would leave with this node.
    if let Some(why) = rival::quarantine_warning(local_node.root) {
        return Err(refused(why));
    }

    let server = local_node.metadata_server()?;
    let (Some(own), others) = own_and_other_chunkservers(local_node, &server)? else {
        return match server.chunk_matrix(true)?.missing() {
            0 => Ok(OperationReport::default()),
            count => Err(refused(format!(
                "{count} chunks have no copy, and may be on this node, whose chunkserver is away: `cias run` starts it"
            ))),
        };
    };

    let goal = usize::from(local_node.site.moosefs.goal);
    if let Some(free) = insufficient_free_space(own, &others, goal) {
        return Err(refused(format!(
            "found {} free on the other nodes, wanted {} for this one's chunks: add a disk first",
            format_gigabytes(free),
            format_gigabytes(own.stored)
        )));
    }

    let step = format!(
        "its chunks are copied to other nodes: up to {}, and five minutes more",
        size_and_duration(own.stored)
    );
    let mut plan = OperationReport::from_steps([with_absence_note(step, local_node, &server)]);
    if others.len() < goal {
        plan.follow_ups.push(format!(
            "chunks keep {} of {goal} copies until you add a node",
            others.len()
        ));
    }
    Ok(plan)
}

/// How many chunks still depend on this node. `None` while the metadata server cannot tell.
fn chunks_still_to_copy(local_node: &LocalNode, server: &MetadataClient) -> Option<u64> {
    let (own, others) = own_and_other_chunkservers(local_node, server).ok()?;
    // Chunks that were lost before do not come back by waiting, unless they are here.
    let lost = if own.is_some() {
        server.chunk_matrix(true).ok()?.missing()
    } else {
        0
    };
    let undergoal = server
        .chunk_matrix(false)
        .ok()?
        .under_replicated(others.len().max(1));

    // The counts mean nothing until the metadata server knows that this node is draining, or
    // while a chunkserver comes or goes.
    if own.is_some_and(|own| own.size > 0) || server.is_counting_chunks().ok()? {
        return None;
    }
    Some(undergoal.saturating_sub(lost))
}

/// Returns once each chunk has as many copies elsewhere as it can have.
pub(crate) fn run(local_node: &LocalNode) -> Result<()> {
    files::write(&local_node.root.path(DRAIN_MARKER), "", 0o644)?;
    local_node.converge()?;
    wait_until_drained(local_node)
}

/// Returns at once if no chunk has come to depend on this node since [`run`], and otherwise waits.
pub(super) fn confirm(local_node: &LocalNode) -> Result<()> {
    let server = local_node.metadata_server()?;
    if chunks_still_to_copy(local_node, &server) == Some(0) {
        return Ok(());
    }
    wait_until_drained(local_node)
}

fn wait_until_drained(local_node: &LocalNode) -> Result<()> {
    let server = local_node.metadata_server()?;
    let advice = "`cias leave` goes on, `cias maintenance off` calls it off";
    wait_until_copied(local_node, &server, advice, || {
        chunks_still_to_copy(local_node, &server)
    })
}

/// Returns once `count_remaining` stays at 0. The error of a drain that stalls ends with `advice`.
pub(super) fn wait_until_copied(
    local_node: &LocalNode,
    server: &MetadataClient,
    advice: &str,
    count_remaining: impl Fn() -> Option<u64>,
) -> Result<()> {
    let mut last_count = None;
    let mut last_progress_at = clock::monotonic();
    let mut last_line = String::new();
    let mut last_logged_at = None;
    let mut polls_at_zero = 0;
    while polls_at_zero < STABLE_POLLS {
        local_node.system.runner.sleep(DRAIN_POLL_INTERVAL)?;
        let remaining = count_remaining();
        polls_at_zero = if remaining == Some(0) {
            polls_at_zero + 1
        } else {
            0
        };

        if let Some(count) = remaining
            && last_logged_at.is_none_or(|at| clock::since(at) >= PROGRESS_INTERVAL)
        {
            let line = format!("chunks still to be copied: {count}");
            let line = with_absence_note(line, local_node, server);
            if line != last_line {
                log::info!("{line}");
                last_line = line;
                last_logged_at = Some(clock::monotonic());
            }
        }
        if remaining.is_some() && remaining != last_count {
            last_count = remaining;
            last_progress_at = clock::monotonic();
        }

        if clock::since(last_progress_at) > DRAIN_STALL_TIMEOUT {
            return Err(ErrorClass::TryLater.error(format!(
                "no chunk was copied for an hour: `cias doctor` may show why; {advice}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_needed_only_for_copies_that_are_still_to_be_made() {
        let server = |stored, size| ChunkserverUsage {
            address: [10, 254, 1, 1].into(),
            is_connected: true,
            stored,
            size,
            free: size - stored.min(size),
        };
        for (what, own, others, wanted) in [
            ("it fits", server(60, 100), &[server(70, 100); 2][..], None),
            (
                "it does not",
                server(61, 100),
                &[server(70, 100); 2],
                Some(60),
            ),
            (
                "the drain was begun",
                server(61, 0),
                &[server(70, 100); 2],
                None,
            ),
            (
                "the last one has all",
                server(90, 100),
                &[server(90, 100)],
                None,
            ),
            ("no other disk", server(1, 100), &[], Some(0)),
        ] {
            assert_eq!(insufficient_free_space(own, others, 2), wanted, "{what}");
        }
    }

    #[test]
    fn each_absent_chunkserver_is_named() {
        let server = |number, is_connected| ChunkserverUsage {
            address: [10, 254, 1, number].into(),
            is_connected,
            stored: 0,
            size: 0,
            free: 0,
        };
        let nodes = [1, 2].map(|number| ClusterPeer {
            name: format!("pve-{number}"),
            address: [10, 254, 1, number].into(),
            keys: None,
            in_maintenance: false,
        });
        assert_eq!(absence_note(&[server(1, true)], &nodes), None);

        let servers = [server(1, true), server(2, false), server(3, false)];
        let note = absence_note(&servers, &nodes).unwrap();
        assert!(
            note.contains("chunkserver of pve-2 and of 10.254.1.3 before"),
            "{note}"
        );
    }
}

//! Drains this node: has `MooseFS` copy the chunks on its disks to the other nodes.

use std::time::Duration;

use anyhow::Result;

use super::evacuate::estimate;
use super::member::{Member, refused};
use super::report::Outcome;
use crate::facts::disks::human;
use crate::host::outcome::Class;
use crate::host::{clock, files};
use crate::services::moosefs::chunks::{Server, Usage};
use crate::services::moosefs::conf::DRAINING;
use crate::services::moosefs::rival;

pub(super) const LOOK: Duration = Duration::from_secs(3);

/// The least time between two lines of progress.
pub(super) const TELL: Duration = Duration::from_secs(30);

/// How many polls in a row must agree, because a chunkserver reports its chunks bit by bit.
pub(super) const SURE: u32 = 4;

/// How long a drain may go without progress. The metadata server visits each chunk every five
/// minutes at best.
const STALLED: Duration = Duration::from_hours(1);

/// This node's chunkserver, if it is connected, and the others that accept chunks.
pub(super) fn servers(local_node: &Member, server: &Server) -> Result<(Option<Usage>, Vec<Usage>)> {
    // A draining chunkserver reports the size 0.
    let (own, others): (Vec<_>, Vec<_>) = server
        .usage()?
        .into_iter()
        .filter(|usage| usage.is_connected)
        .partition(|usage| usage.address == local_node.place.address);
    Ok((
        own.first().copied(),
        others.into_iter().filter(|usage| usage.size > 0).collect(),
    ))
}

/// The free space of the `others`, if that is too little for this node's chunks.
fn lacking_room(own: Usage, others: &[Usage], goal: usize) -> Option<u64> {
    let free = others.iter().map(|usage| usage.free).sum();

    // A drain that has begun has already used up some of that space.
    let is_draining = own.size == 0;
    // With fewer nodes than copies, the others have every chunk already.
    let needs_new_copies = !is_draining && others.len() >= goal;
    if others.is_empty() || (needs_new_copies && own.held > free) {
        Some(free)
    } else {
        None
    }
}

/// Says what will be copied. Refuses if the other nodes lack the space.
pub fn plan(local_node: &Member) -> Result<Outcome> {
    // Chunks of a rival history may be newer than any other copy, and would leave with this node.
    if let Some(why) = rival::kept_out(local_node.root) {
        return Err(refused(why));
    }

    let server = Server::of(local_node.root, &local_node.site)?;
    let (Some(own), others) = servers(local_node, &server)? else {
        return match server.matrix(true)?.missing() {
            0 => Ok(Outcome::default()),
            count => Err(refused(format!(
                "{count} chunks have no copy, and may be on this node, whose chunkserver is away: `cias run` starts it"
            ))),
        };
    };

    let goal = usize::from(local_node.site.moosefs.goal);
    if let Some(free) = lacking_room(own, &others, goal) {
        return Err(refused(format!(
            "found {} free on the other nodes, wanted {} for this one's chunks: add a disk first",
            human(free),
            human(own.held)
        )));
    }

    let mut plan = Outcome::of([format!(
        "its chunks are copied to other nodes: up to {}, and five minutes more",
        estimate(own.held)
    )]);
    if others.len() < goal {
        plan.left.push(format!(
            "chunks keep {} of {goal} copies until you add a node",
            others.len()
        ));
    }
    Ok(plan)
}

/// How many chunks still depend on this node. `None` while the metadata server cannot tell.
fn needed(local_node: &Member, server: &Server) -> Option<u64> {
    let (own, others) = servers(local_node, server).ok()?;
    // Chunks that were lost before do not come back by waiting, unless they are here.
    let lost = if own.is_some() {
        server.matrix(true).ok()?.missing()
    } else {
        0
    };
    let undergoal = server.matrix(false).ok()?.short(others.len().max(1));

    // The counts mean nothing until the metadata server knows that this node is draining.
    if own.is_some_and(|own| own.size > 0) {
        return None;
    }
    Some(undergoal.saturating_sub(lost))
}

/// Returns once each chunk has as many copies elsewhere as it can have.
pub fn run(local_node: &Member) -> Result<()> {
    files::write(&local_node.root.path(DRAINING), "", 0o644)?;
    local_node.converge()?;
    let server = Server::of(local_node.root, &local_node.site)?;

    let mut last_count = None;
    let mut last_progress_at = clock::monotonic();
    let mut last_logged_at = None;
    let mut polls_at_zero = 0;
    while polls_at_zero < SURE {
        local_node.system.runner.sleep(LOOK)?;
        let remaining = needed(local_node, &server);
        polls_at_zero = if remaining == Some(0) {
            polls_at_zero + 1
        } else {
            0
        };

        if let Some(count) = remaining
            && remaining != last_count
        {
            if last_logged_at.is_none_or(|at| clock::since(at) >= TELL) {
                log::info!("chunks still to be copied: {count}");
                last_logged_at = Some(clock::monotonic());
            }
            last_count = remaining;
            last_progress_at = clock::monotonic();
        }

        if clock::since(last_progress_at) > STALLED {
            return Err(Class::TryLater.error(
                "no chunk was copied for an hour: `cias doctor` may tell why; `cias leave` goes on, \
                 `cias maintenance off` calls it off",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_wanted_only_for_copies_that_are_still_to_be_made() {
        let server = |held, size| Usage {
            address: [10, 254, 1, 1].into(),
            is_connected: true,
            held,
            size,
            free: size - held.min(size),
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
            assert_eq!(lacking_room(own, others, 2), wanted, "{what}");
        }
    }
}

//! Keeps a node from going into maintenance while it has the only copy of a chunk.
//!
//! The metadata server counts copies, but does not say where they are. It does count the copies on draining disks
//! apart. So if any chunk is at risk, this node drains its disks: the two counts then differ by the chunks that depend
//! on this node, and `MooseFS` copies those to other nodes.

use std::time::Duration;

use anyhow::{Context, Result};

use super::drain::{self, LOOK, SURE, TELL};
use super::member::{Member, refused};
use crate::cluster::peers;
use crate::host::{clock, files};
use crate::services::moosefs::chunks::{Server, Usage};
use crate::services::moosefs::conf::DRAINING;
use crate::services::moosefs::detect;

/// The content of [`DRAINING`] for a maintenance. `cias leave` leaves that file empty.
const FOR_MAINTENANCE: &str = "maintenance";

/// How long to wait without progress. The metadata server visits each chunk every five minutes.
const STALLED: Duration = Duration::from_mins(12);

/// The other nodes' chunkservers, as far as they matter for a maintenance.
#[derive(Debug, Default, PartialEq, Eq)]
struct Others {
    /// How many belong to nodes in maintenance and still count as regular copies. They may go off at any moment.
    unreliable: usize,
    /// Why no copies will be made, so that waiting is useless.
    obstacle: Option<String>,
}

impl Others {
    fn of(me: &str, peers: &[peers::Peer], servers: &[Usage]) -> Self {
        let mut others = Self::default();
        let mut can_take_chunks = false;
        for peer in peers.iter().filter(|peer| peer.name != me) {
            let Some(server) = servers.iter().find(|server| server.address == peer.address) else {
                continue;
            };
            match (peer.in_maintenance, server.is_connected) {
                // MooseFS 3 makes no copies while it waits for a chunkserver that was shut down cleanly.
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

/// Returns once every chunk of this node has a copy on a node that is not in maintenance, or refuses. If copies had to
/// be made it returns true, and the disks stay drained until [`end_drain`]: `MooseFS` would delete copies beyond a
/// file's goal again.
pub fn ensure_copied(member: &Member) -> Result<bool> {
    let root = member.root;
    if detect::dialect(root)?.is_none() {
        return Ok(false);
    }

    let server = Server::of(root, &member.site)?;
    let unknown =
        "asking MooseFS whether this node has the only copy of a chunk (--force skips that)";
    let usage = server.usage().context(unknown)?;
    if !usage
        .iter()
        .any(|each| each.address == member.place.address && each.is_connected && each.held > 0)
    {
        return Ok(false);
    }

    let others = Others::of(&member.place.name, &peers::all(root), &usage);
    let chunks = server.matrix(true).context(unknown)?;
    let is_another_draining = usage
        .iter()
        .any(|each| each.is_connected && each.size == 0 && each.held > 0);
    if chunks.with_at_most(others.unreliable + 1) == chunks.with_at_most(0) && !is_another_draining
    {
        return Ok(false);
    }

    let was_draining = root.has(DRAINING);
    if !was_draining {
        files::write(&root.path(DRAINING), FOR_MAINTENANCE, 0o644)?;
    }
    member.say("some chunks have few copies: finding out whether they depend on this node");
    let has_copied = member
        .converge()
        .and_then(|()| wait_for_copies(member, &server, &others));
    if !was_draining && !matches!(has_copied, Ok(true)) {
        end_drain(member)?;
    }
    has_copied
}

/// Waits until no chunk depends on this node's draining disks, and returns whether any did.
fn wait_for_copies(member: &Member, server: &Server, others: &Others) -> Result<bool> {
    let mut last = None;
    let mut changed = clock::monotonic();
    let mut repeats = 0;
    let mut told = None;
    loop {
        member.system.runner.sleep(LOOK)?;
        let count = dependent_chunks(member, server, others.unreliable);
        if count != last {
            (last, changed, repeats) = (count, clock::monotonic(), 0);
        }
        repeats += 1;

        let is_stalled = clock::since(changed) > STALLED;
        match (count, &others.obstacle) {
            (Some(0), _) if repeats >= SURE => return Ok(told.is_some()),
            (Some(count @ 1..), Some(obstacle)) if repeats >= SURE => {
                return Err(only_copy(count, obstacle));
            }
            (Some(count @ 1..), None) if is_stalled => {
                let minutes = STALLED.as_secs() / 60;
                return Err(only_copy(
                    count,
                    &format!("MooseFS has copied none for {minutes} minutes"),
                ));
            }
            (Some(count @ 1..), _) if told.is_none_or(|told| clock::since(told) >= TELL) => {
                member.say(&format!(
                    "chunks whose only safe copy is on this node: {count}"
                ));
                told = Some(clock::monotonic());
            }
            (None, _) if is_stalled => {
                return Err(refused(
                    "MooseFS does not tell where its chunks are: `cias doctor` may tell why",
                ));
            }
            _ => {}
        }
    }
}

fn only_copy(count: u64, why: &str) -> anyhow::Error {
    refused(format!(
        "this node has the only copy of {count} chunks, and {why}. With --force it goes into maintenance all the same, \
         and whatever uses those chunks hangs while it is off"
    ))
}

/// How many chunks on draining disks have no more regular copies than there are `unreliable` chunkservers. Nothing
/// while the metadata server does not answer, or does not know yet that this node drains.
fn dependent_chunks(member: &Member, server: &Server, unreliable: usize) -> Option<u64> {
    let (own, _) = drain::servers(member, server).ok()?;
    own.filter(|own| own.size == 0)?;

    let regular = server.matrix(false).ok()?;
    let all = server.matrix(true).ok()?;
    let dependent = |copies| {
        regular
            .with_at_most(copies)
            .saturating_sub(all.with_at_most(copies))
    };
    (0..=unreliable).map(dependent).max()
}

/// Has this node's disks take chunks again.
pub fn end_drain(member: &Member) -> Result<()> {
    files::remove(&member.root.path(DRAINING))?;
    member.converge()
}

/// Ends the drain of a maintenance that was ended on another node, or that was interrupted before it began. Returns
/// whether there was one.
pub fn end_leftover_drain(member: &Member) -> Result<bool> {
    if member.root.attribute(DRAINING).as_deref() != Some(FOR_MAINTENANCE) {
        return Ok(false);
    }
    // `cias maintenance on` may be waiting for copies right now.
    let Ok(_lock) = member.lock() else {
        return Ok(false);
    };
    let Ok(members) = member.members() else {
        return Ok(false);
    };
    if members
        .iter()
        .any(|peer| peer.name == member.place.name && peer.in_maintenance)
    {
        return Ok(false);
    }
    end_drain(member).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other nodes `b`, `c`, ... by words, as `a` judges them.
    fn others(nodes: &[&str]) -> Others {
        let mut peers = Vec::new();
        let mut servers = Vec::new();
        for (name, words) in (b'a'..).zip([""].iter().chain(nodes)) {
            let address = [10, 254, 1, name].into();
            let in_maintenance = words.contains("maintenance");
            peers.push(peers::Peer {
                name: char::from(name).to_string(),
                address,
                keys: None,
                in_maintenance,
            });
            let size = if words.contains("draining") { 0 } else { 100 };
            servers.push(Usage {
                address,
                is_connected: !words.contains("off"),
                held: 1,
                size,
                free: size,
            });
        }
        Others::of("a", &peers, &servers)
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

//! Has the chunks on this node's disks copied to the other nodes.

use std::time::Duration;

use anyhow::Result;

use super::evacuate::estimate;
use super::member::{Member, Outcome, refused};
use crate::facts::disks::human;
use crate::host::outcome::Class;
use crate::host::{clock, files};
use crate::services::moosefs::chunks::{Server, Usage};
use crate::services::moosefs::conf::DRAINING;
use crate::services::moosefs::rival;

/// The time between two looks.
pub(super) const LOOK: Duration = Duration::from_secs(3);

/// The least time between two lines of progress.
pub(super) const TELL: Duration = Duration::from_secs(30);

/// So many looks in a row must find nothing to copy: a chunkserver reports its chunks bit by bit.
pub(super) const SURE: u32 = 4;

/// How long it may go without progress. The metadata server visits each chunk only every five minutes, or less often.
const STALLED: Duration = Duration::from_hours(1);

/// This node's chunkserver, and the others that take chunks.
pub(super) fn servers(member: &Member, server: &Server) -> Result<(Option<Usage>, Vec<Usage>)> {
    let (own, others): (Vec<_>, Vec<_>) = server
        .usage()?
        .into_iter()
        .filter(|each| each.is_connected)
        .partition(|each| each.address == member.place.address);
    Ok((
        own.first().copied(),
        others.into_iter().filter(|each| each.size > 0).collect(),
    ))
}

/// What the `others` have free, if that is too little for the chunks of this node's chunkserver.
fn lacking_room(own: Usage, others: &[Usage], goal: usize) -> Option<u64> {
    let free = others.iter().map(|each| each.free).sum();
    // With fewer nodes than copies the others have each chunk already, and a drain that was begun has used room.
    (others.is_empty() || own.size > 0 && others.len() >= goal && own.held > free).then_some(free)
}

/// What is to be copied; refused if there is no room for it.
pub fn plan(member: &Member) -> Result<Outcome> {
    // Those chunks may be newer than any other copy, and would leave with this node.
    if let Some(why) = rival::kept_out(member.root) {
        return Err(refused(why));
    }

    let server = Server::of(member.root, &member.site)?;
    let (Some(own), others) = servers(member, &server)? else {
        return match server.matrix(true)?.missing() {
            0 => Ok(Outcome::default()),
            count => Err(refused(format!(
                "{count} chunks have no copy, and may be on this node, whose chunkserver is away: `cias run` starts it"
            ))),
        };
    };
    let goal = usize::from(member.site.moosefs.goal);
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
    plan.left.extend((others.len() < goal).then(|| {
        format!(
            "chunks keep {} of {goal} copies until you add a node",
            others.len()
        )
    }));
    Ok(plan)
}

/// How many chunks still need this node; nothing while the metadata server cannot tell.
fn needed(member: &Member, server: &Server) -> Option<u64> {
    let (own, others) = servers(member, server).ok()?;
    // Chunks that were lost before do not come back by waiting, unless they are here.
    let lost = if own.is_some() {
        server.matrix(true).ok()?.missing()
    } else {
        0
    };
    let short = server.matrix(false).ok()?.short(others.len().max(1));
    own.is_none_or(|own| own.size == 0)
        .then(|| short.saturating_sub(lost))
}

/// Returns once each chunk has as many copies elsewhere as it can have.
pub fn run(member: &Member) -> Result<()> {
    files::write(&member.root.path(DRAINING), "", 0o644)?;
    member.converge()?;
    let server = Server::of(member.root, &member.site)?;
    let mut last = None;
    let mut changed = clock::monotonic();
    let mut sure = 0;
    let mut told = None;
    while sure < SURE {
        member.system.runner.sleep(LOOK)?;
        let now = needed(member, &server);
        sure = if now == Some(0) { sure + 1 } else { 0 };
        if let Some(count) = now.filter(|_| now != last) {
            if told.is_none_or(|told| clock::since(told) >= TELL) {
                member.say(&format!("chunks still to be copied: {count}"));
                told = Some(clock::monotonic());
            }
            (last, changed) = (now, clock::monotonic());
        }
        if clock::since(changed) > STALLED {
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

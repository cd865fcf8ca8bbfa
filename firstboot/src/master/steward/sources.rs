//! Which node has the freshest metadata, and how it is fetched from there.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::channel::Channel;
use super::serve::{Request, ask};
use super::{Steward, locked};
use crate::election::MachineId;
use crate::host::failpoint::is_left_out;
use crate::host::files;
use crate::host::system::System;
use crate::master::guard::state::Phase;
use crate::master::guard::view::View;
use crate::master::guard::wire::Card;
use crate::services::moosefs::changes::Joined;
use crate::services::moosefs::history::{self, Holding, Mark, Summary};

/// How long a node whose guard is silent may take to say what it has. Clients wait meanwhile.
const ASKED: Duration = Duration::from_millis(500);
/// How long it may take to hand that over.
const FETCHED: Duration = Duration::from_secs(5);

/// A node that has metadata.
pub(super) struct Source<'v> {
    pub id: MachineId,
    pub card: &'v Card,
    pub summary: Summary,
}

/// What comes with a file of metadata.
pub(super) struct Fetched {
    pub summary: Summary,
    pub changes: Joined,
    pub sessions: Vec<u8>,
}

/// Talks with a node's steward for as long as the guard hears that node, or no silence is longer than `grace`.
pub(super) fn talk<T>(
    steward: &Steward,
    (id, card): (MachineId, &Card),
    grace: Duration,
    work: impl FnOnce(&mut Channel) -> Result<T>,
) -> Result<T> {
    let node = &steward.node;
    let lives = |silence| {
        silence < grace
            || View::read(&node.root)
                .is_some_and(|view| view.living().any(|(other, _)| other == id))
    };
    let channel = Channel::connect(
        card.address.context("a witness has no metadata")?,
        &node.site.secrets.key,
        &lives,
    );
    channel
        .and_then(|mut channel| work(&mut channel))
        .with_context(|| format!("asking {}", card.name))
}

/// Asks all living nodes at once what they have. Returns the answers, this node's first, and the failures.
pub(super) fn ask_all<'v>(steward: &Steward, view: &'v View) -> (Vec<Source<'v>>, Vec<String>) {
    let mut nodes: Vec<_> = view
        .living()
        .filter(|(_, card)| card.address.is_some())
        .collect();
    // Only the guard of the last Master may have failed, and its files know most.
    let last = view
        .peers
        .iter()
        .filter(|(_, peer)| !peer.lives(view.at) && peer.card.phase == Phase::Master);
    nodes.extend(last.map(|(id, peer)| (*id, &peer.card)));
    let answers: Vec<Result<Source>> = std::thread::scope(|scope| {
        let begin = |(id, card)| {
            scope.spawn(move || {
                let summary = talk(steward, (id, card), ASKED, |channel| {
                    ask(channel, &Request::Summary)
                })?;
                Ok(Source { id, card, summary })
            })
        };
        // A guard without a vote behind it may be one of another cluster.
        let threads: Vec<_> = nodes
            .into_iter()
            .filter(|(_, card)| card.ballot.to.is_some())
            .map(begin)
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok())
            .collect()
    });
    let mut sources = Vec::new();
    let mut failures = Vec::new();
    for answer in answers {
        match answer {
            Ok(source) => sources.push(source),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    (sources, failures)
}

/// The same for a takeover. Those that answer must be a majority, with the witness.
pub(super) fn survey<'v>(
    steward: &Steward,
    system: &System,
    view: &'v View,
) -> Result<Vec<Source<'v>>> {
    let (sources, failures) = ask_all(steward, view);
    let witness = view
        .living()
        .filter(|(_, card)| card.address.is_none())
        .map(|(id, _)| id);
    let answered: BTreeSet<_> = sources
        .iter()
        .map(|source| source.id)
        .chain(witness)
        .collect();
    if !view
        .roster
        .as_ref()
        .is_some_and(|roster| roster.voters.is_majority(&answered))
    {
        bail!(
            "found the metadata of {} nodes, wanted that of a majority: {}",
            sources.len(),
            failures.join("; ")
        );
    }
    for failure in failures {
        system.log.note(&format!("warning: {failure}"));
    }
    Ok(sources)
}

/// The sources that may be restored from, the freshest first. The metadata is known to have reached `known`.
/// Less than that will do only where the Master of that time has no more itself, as after a power cut.
pub(super) fn choose<'s, 'v>(
    sources: &'s [Source<'v>],
    known: Mark,
) -> Result<Vec<&'s Source<'v>>> {
    if is_left_out("reign") {
        return Ok(sources
            .iter()
            .max_by_key(|source| source.summary.version)
            .into_iter()
            .collect());
    }
    let best = sources
        .iter()
        .map(|source| source.summary.mark())
        .max()
        .unwrap_or_default();
    let has_origin = sources
        .iter()
        .any(|source| source.summary.is_origin && source.summary.label.reign == known.history);
    if best < known && !has_origin {
        bail!(
            "found metadata up to change {} of reign {}, wanted change {} of reign {}, which a node has that is silent now",
            best.version,
            best.history,
            known.version,
            known.history
        );
    }
    let mut freshest: Vec<_> = sources
        .iter()
        .filter(|source| source.summary.mark() == best)
        .collect();
    freshest.sort_by_key(|source| !source.summary.is_complete);
    Ok(freshest)
}

/// Fetches a node's metadata; its file is written to `base`.
pub(super) fn fetch(steward: &Steward, from: (MachineId, &Card), base: &Path) -> Result<Fetched> {
    talk(steward, from, FETCHED, |channel| {
        let summary: Summary = ask(channel, &Request::Metadata)?;
        files::write_by(base, 0o640, |file| channel.receive(file))?;
        let mut parts = [Vec::new(), Vec::new(), Vec::new()];
        parts
            .iter_mut()
            .try_for_each(|part| channel.receive(part))?;
        let [log, unlocks, sessions] = parts;
        Ok(Fetched {
            changes: Joined {
                log,
                next: summary.version,
                unlocks,
            },
            summary,
            sessions,
        })
    })
}

/// The same for this node's own metadata, whose file need not be copied: `base` becomes a hard link to it.
pub(super) fn link_own(steward: &Steward, base: &Path) -> Result<Fetched> {
    let root = &steward.node.root;
    let _files = locked(&steward.files);
    ensure!(
        !history::is_unfinished(root),
        "its metadata is half replaced"
    );
    let Holding {
        summary,
        base_name,
        changes,
        sessions,
        ..
    } = history::holding(root)?;
    files::link(&history::path(root, base_name), base)?;
    Ok(Fetched {
        summary,
        changes,
        sessions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::moosefs::history::Label;

    #[test]
    fn the_freshest_of_the_newest_history_is_taken_unless_more_is_known() {
        let card = Card::default();
        for (what, nodes, known, wanted) in [
            (
                "more changes",
                [(2, 50, false), (2, 60, false)],
                (2, 40),
                Some(1),
            ),
            (
                "a later history with fewer changes",
                [(3, 50, false), (2, 99, true)],
                (2, 90),
                Some(0),
            ),
            (
                "nodes that were off for long",
                [(2, 50, false), (2, 60, false)],
                (2, 70),
                None,
            ),
            (
                "nodes that missed a takeover",
                [(2, 99, true), (2, 99, false)],
                (3, 0),
                None,
            ),
            (
                "a power cut of the whole site",
                [(2, 50, true), (2, 60, false)],
                (2, 70),
                Some(1),
            ),
        ] {
            let source = |(number, (reign, version, is_origin))| {
                let summary = Summary {
                    label: Label {
                        reign,
                        ..Label::default()
                    },
                    version,
                    is_origin,
                    ..Summary::default()
                };
                Source {
                    id: MachineId([number; 16]),
                    card: &card,
                    summary,
                }
            };
            let sources: Vec<_> = (0..).zip(nodes).map(source).collect();
            let chosen = choose(
                &sources,
                Mark {
                    history: known.0,
                    version: known.1,
                },
            );
            assert_eq!(
                chosen.ok().map(|chosen| chosen[0].id.0[0]),
                wanted,
                "{what}"
            );
        }
    }
}

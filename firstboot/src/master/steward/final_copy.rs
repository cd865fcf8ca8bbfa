//! When the whole site shuts down, each node fetches the final metadata before it goes off. Its metalogger has
//! ended earlier than the metadata server, and any majority must be able to start the site again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::sources::{self, Fetched, Source};
use super::{Steward, follow};
use crate::host::failpoint::is_left_out;
use crate::host::system::System;
use crate::host::wait::await_until;
use crate::host::{clock, files};
use crate::master::guard::view::View;
use crate::services::moosefs::history::{self, Label, SESSIONS};
use crate::services::moosefs::metadata::FETCHED;
use crate::services::moosefs::steps;

/// This file exists while `cias end-services` waits for the failover manager to do that.
pub(super) const REQUEST: &str = "/run/cias/final-copy-wanted";

/// How long the last Master waits for the others to fetch. A battery may be running out.
const FETCH_TIMEOUT: Duration = Duration::from_secs(45);

/// The changes after the final base get a name that the metalogger does not use, so that no log is overwritten.
const FINAL_LOG: &str = "changelog_ml_back.2.mfs";

/// The last step of `cias end-services`: in a shutdown of the whole site, waits until this node has the final
/// metadata, or has handed it to the others.
pub fn await_final_copy(system: &System) -> Result<()> {
    let root = &system.root;
    if !View::read(root).is_some_and(|view| view.is_site_shutdown()) || is_left_out("final-copy") {
        return Ok(());
    }

    files::write(&root.path(REQUEST), "", 0o644)?;
    let is_done = || (!root.has(REQUEST)).then_some(());
    if await_until(
        system.runner,
        FETCH_TIMEOUT + Duration::from_secs(15),
        is_done,
    )?
    .is_none()
    {
        system
            .log
            .say("warning: this node may lack the final metadata: switch the last Master on, too");
    }
    files::remove(&root.path(REQUEST))
}

/// Serves the [`REQUEST`]. After an error the caller tries again.
pub(super) fn serve(steward: &Arc<Steward>, system: &System, view: &View) -> Result<()> {
    let (sources, _) = sources::ask_all(steward, view);
    let own = sources
        .iter()
        .find(|source| source.id == view.me)
        .map(|source| &source.summary);
    let best = sources
        .iter()
        .max_by_key(|source| (source.summary.mark(), source.summary.is_origin));
    let best = best.context("no node has answered")?;

    if own.is_none_or(|own| own.mark() < best.summary.mark()) {
        fetch(steward, system, best)?;
        system.log.note(&format!(
            "shutdown: has the final metadata of {}",
            best.card.name
        ));
    } else if own.is_some_and(|own| own.is_origin) {
        await_copies(steward, system, best)?;
    }
    // The metalogger does not sync its log.
    history::sync(&system.root)?;
    files::remove(&system.root.path(REQUEST))
}

fn fetch(steward: &Arc<Steward>, system: &System, source: &Source) -> Result<()> {
    let root = &system.root;
    let own = Label::read(root)?.reign;
    if source.summary.label.reign > own {
        return follow::take_history_of(steward, system, (source.id, source.card));
    }

    let incoming = history::begin(root)?;
    let Fetched {
        summary,
        changes,
        sessions,
    } = sources::fetch(steward, (source.id, source.card), &incoming.join(FETCHED))?;
    ensure!(
        summary.label.reign == own,
        "{} has another history by now",
        source.card.name
    );
    for (name, bytes) in [(FINAL_LOG, changes.log), (SESSIONS[1], sessions)] {
        if !bytes.is_empty() {
            files::write(&incoming.join(name), bytes, 0o640)?;
        }
    }

    // All files are of one history, so that a power cut between two of them does no harm.
    steward.replace_files(system, |root| {
        for name in root.names(history::INCOMING) {
            files::set_owner(&incoming.join(&name), steps::account(root)?)?;
            files::rename(&incoming.join(&name), &history::path(root, &name))?;
        }
        files::remove_folder(&incoming)
    })
}

/// Keeps the last Master up until no node that is still on lacks the `last` metadata.
fn await_copies(steward: &Steward, system: &System, last: &Source) -> Result<()> {
    let deadline = clock::monotonic() + FETCH_TIMEOUT;
    let mut behind = Vec::new();
    await_until(system.runner, FETCH_TIMEOUT, || {
        let view = View::read(&system.root)?;
        let (sources, _) = sources::ask_all(steward, &view);
        let lacking = sources
            .iter()
            .filter(|source| source.summary.mark() < last.summary.mark());
        behind = lacking.map(|source| source.card.name.clone()).collect();
        (behind.is_empty() || clock::monotonic() > deadline).then_some(())
    })?;

    if behind.is_empty() {
        system
            .log
            .note("shutdown: all nodes that are on have the final metadata");
    } else {
        system.log.note(&format!(
            "warning: shutdown: without the final metadata: {}",
            behind.join(", ")
        ));
    }
    Ok(())
}

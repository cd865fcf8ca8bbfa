//! When the whole site shuts down, each node fetches the final metadata before it powers off. Its
//! metalogger has stopped before the metadata server, and any majority must be able to start the
//! site again.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};

use super::sources::{self, Source};
use super::{Steward, follow};
use crate::host::files;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::master::guard::view::View;
use crate::master::rpc::FetchedMetadata;
use crate::master::shutdown::{FINAL_COPY_REQUEST, FINAL_COPY_TIMEOUT};
use crate::services::moosefs::history::{self, Label, SESSIONS};
use crate::services::moosefs::metadata::FETCHED;
use crate::services::moosefs::steps;

/// The changes after the final base get a name that the metalogger does not use, so that no log is
/// overwritten.
const FINAL_LOG: &str = "changelog_ml_back.2.mfs";

/// Serves the [`FINAL_COPY_REQUEST`]. After an error the caller tries again.
pub(super) fn serve(manager: &Arc<Steward>, system: &System, view: &View) -> Result<()> {
    let (sources, _) = sources::ask_all(manager, view);
    let freshest = sources
        .iter()
        .max_by_key(|source| (source.summary.mark(), source.summary.is_origin))
        .context("no node has answered")?;

    match sources.iter().find(|source| source.id == view.me) {
        Some(own) if own.summary.mark() >= freshest.summary.mark() => {
            if own.summary.is_origin {
                await_copies(manager, system, freshest)?;
            }
        }
        _ => {
            fetch(manager, system, freshest)?;
            log::debug!("shutdown: has the final metadata of {}", freshest.card.name);
        }
    }

    // The metalogger does not sync its log.
    history::sync(&system.root)?;
    files::remove(&system.root.path(FINAL_COPY_REQUEST))
}

fn fetch(manager: &Arc<Steward>, system: &System, source: &Source) -> Result<()> {
    let root = &system.root;
    let own_term = Label::read(root)?.reign;
    if source.summary.label.reign > own_term {
        return follow::take_history_of(manager, system, (source.id, source.card));
    }

    let incoming = history::begin(root)?;
    let FetchedMetadata {
        summary,
        changes,
        sessions,
    } = sources::fetch(manager, (source.id, source.card), &incoming.join(FETCHED))?;
    ensure!(
        summary.label.reign == own_term,
        "{} has another history by now",
        source.card.name
    );
    for (name, bytes) in [(FINAL_LOG, changes.log), (SESSIONS[1], sessions)] {
        if !bytes.is_empty() {
            files::write(&incoming.join(name), bytes, 0o640)?;
        }
    }

    // All files belong to one history, so a power cut between two renames does no harm.
    manager.replace_files(system, |root| {
        for name in root.names(history::INCOMING) {
            files::set_owner(&incoming.join(&name), steps::account(root)?)?;
            files::rename(&incoming.join(&name), &history::path(root, &name))?;
        }
        files::remove_folder(&incoming)
    })
}

/// Keeps the last Master up until every node that is still on has the metadata of `freshest`.
fn await_copies(manager: &Steward, system: &System, freshest: &Source) -> Result<()> {
    let mut behind = Vec::new();
    Wait::new(system.runner, FINAL_COPY_TIMEOUT).until(|| {
        let Some(view) = View::read(&system.root) else {
            return Ok(false);
        };
        let (sources, _) = sources::ask_all(manager, &view);
        behind = sources
            .iter()
            .filter(|source| source.summary.mark() < freshest.summary.mark())
            .map(|source| source.card.name.clone())
            .collect();
        Ok(behind.is_empty())
    })?;

    if behind.is_empty() {
        log::debug!("shutdown: all nodes that are on have the final metadata");
    } else {
        log::warn!(
            "shutdown: without the final metadata: {}",
            behind.join(", ")
        );
    }
    Ok(())
}

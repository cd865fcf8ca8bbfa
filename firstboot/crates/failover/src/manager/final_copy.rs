//! When the whole site shuts down, each node fetches the final metadata before it powers off. Its
//! metalogger may lack the last changes, and any majority must be able to start the site again.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_host::files;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_storage::moosefs::account::daemon_account;
use cias_storage::moosefs::history::{self, HistoryLabel, SESSION_FILES};
use cias_storage::moosefs::metadata::METALOGGER_FILE;

use super::metadata_sources::{self, MetadataSource};
use super::{FailoverManager, follow};
use crate::shutdown::{FINAL_COPY_REQUEST, FINAL_COPY_TIMEOUT};

/// The changes after the final base get a name that the metalogger does not use, so that no log is
/// overwritten.
const FINAL_CHANGE_LOG: &str = "changelog_ml_back.2.mfs";

/// Serves the [`FINAL_COPY_REQUEST`]. After an error the caller tries again.
pub(super) fn serve_request(
    manager: &Arc<FailoverManager>,
    system: &System,
    view: &ElectorView,
) -> Result<()> {
    let (sources, _) = metadata_sources::ask_all(manager, view);
    let freshest = sources
        .iter()
        .max_by_key(|source| (source.summary.position(), source.summary.is_origin))
        .context("no node has answered")?;

    match sources.iter().find(|source| source.id == view.me) {
        Some(own) if own.summary.position() >= freshest.summary.position() => {
            if own.summary.is_origin {
                wait_for_other_nodes(manager, system, freshest)?;
            }
        }
        _ => {
            fetch_final_metadata(manager, system, freshest)?;
            log::debug!(
                "shutdown: has the final metadata of {}",
                freshest.status.name
            );
        }
    }

    // An unpatched metalogger does not sync its log.
    history::sync_files(&system.root)?;
    files::remove(&system.root.path(FINAL_COPY_REQUEST))
}

fn fetch_final_metadata(
    manager: &Arc<FailoverManager>,
    system: &System,
    source: &MetadataSource,
) -> Result<()> {
    let root = &system.root;
    let own_term = HistoryLabel::read(root)?.term;
    if source.summary.label.term > own_term {
        return follow::adopt_history_of(manager, system, (source.id, source.status));
    }

    let incoming = history::create_incoming(root)?;
    let base = incoming.join(METALOGGER_FILE);
    let log = incoming.join(FINAL_CHANGE_LOG);
    let fetched = metadata_sources::fetch(manager, (source.id, source.status), &base, &log)?;
    ensure!(
        fetched.summary.label.term == own_term,
        "{} has another history by now",
        source.status.name
    );

    if !fetched.sessions.is_empty() {
        files::write(&incoming.join(SESSION_FILES[1]), fetched.sessions, 0o640)?;
    }

    // All files belong to one history, so a power cut between two renames does no harm.
    manager.replace_metadata_files(system, |root| {
        for name in root.try_list_dir(history::INCOMING_DIR)? {
            files::set_owner(&incoming.join(&name), daemon_account(root)?)?;
            files::rename(&incoming.join(&name), &history::data_path(root, &name))?;
        }
        files::remove_dir_all(&incoming)
    })
}

/// Keeps the last Master up until every node that is still on has the metadata of `freshest`.
fn wait_for_other_nodes(
    manager: &FailoverManager,
    system: &System,
    freshest: &MetadataSource,
) -> Result<()> {
    let mut behind = Vec::new();
    Wait::new(system.runner, FINAL_COPY_TIMEOUT).until(|| {
        let Some(view) = ElectorView::read_fresh(&system.root) else {
            return Ok(false);
        };
        let (sources, _) = metadata_sources::ask_all(manager, &view);
        behind = sources
            .iter()
            .filter(|source| source.summary.position() < freshest.summary.position())
            .map(|source| source.status.name.clone())
            .collect();
        Ok(behind.is_empty())
    })?;

    if behind.is_empty() {
        log::debug!("shutdown: all nodes that are on have the final metadata");
    } else {
        log::debug!(
            "shutdown: without the final metadata: {}",
            behind.join(", ")
        );
    }
    Ok(())
}

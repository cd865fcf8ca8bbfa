//! When the Master begins a new history, every other node sets its own metadata aside and follows
//! that history.

use std::sync::Arc;

use anyhow::{Result, ensure};

use super::sources;
use super::{Steward, health, locked, quarantine};
use crate::election::MachineId;
use crate::host::files;
use crate::host::system::System;
use crate::master::guard::view::View;
use crate::master::guard::wire::Card;
use crate::master::rpc::FetchedMetadata;
use crate::notify::{self, Event};
use crate::services::moosefs::changes;
use crate::services::moosefs::history::{self, Label, SESSIONS};
use crate::services::moosefs::metadata::FETCHED;

/// Fetches the Master's history if this node has an older one.
pub(super) fn keep(manager: &Arc<Steward>, view: &View) -> Result<()> {
    let own_history = locked(&manager.report).history;
    let Some((id, leader)) = view.leader() else {
        return Ok(());
    };

    // The leader has finished its restore once its history carries its own term.
    let is_behind =
        own_history > 0 && leader.history > own_history && leader.history == leader.ballot.reign;
    if is_behind && health::has_room_for_a_copy(&manager.node.root) {
        manager.logged(|system| take_history_of(manager, system, (id, leader)))?;
    }
    Ok(())
}

/// Replaces this node's metadata by the newer history of another node.
pub(super) fn take_history_of(
    manager: &Arc<Steward>,
    system: &System,
    (id, peer): (MachineId, &Card),
) -> Result<()> {
    let root = &system.root;
    let incoming = history::begin(root)?;
    let FetchedMetadata {
        summary,
        changes,
        sessions,
    } = sources::fetch(manager, (id, peer), &incoming.join(FETCHED))?;
    let label = summary.label;
    ensure!(
        label.reign > Label::read(root)?.reign,
        "{} has no newer history than this node",
        peer.name
    );

    for (name, bytes) in [
        ("changelog_ml_back.0.mfs", changes.log),
        (SESSIONS[1], sessions),
    ] {
        if !bytes.is_empty() {
            files::write(&incoming.join(name), bytes, 0o640)?;
        }
    }

    prepare_for(manager, system, &label)?;
    manager.replace_files(system, |root| history::replace(root, &label))?;

    log::debug!(
        "follows {} in term {}; the metadata of before is in {}",
        peer.name,
        label.reign,
        history::aside(label.reign)
    );
    manager.tell(|report| report.failure = None)
}

/// Does the work that needs this node's old files, before the history `new` replaces them.
pub(super) fn prepare_for(manager: &Arc<Steward>, system: &System, new: &Label) -> Result<()> {
    quarantine::begin_if_needed(manager, system, new)?;
    list_lost(manager, new)
}

/// The file that lists the changes that this node had and the history of `term` lacks.
pub(super) fn lost_list(term: u64) -> String {
    format!("/var/log/cias/lost-before-reign-{term}.txt")
}

/// Reports the last changes of this former Master that the history `new` lacks.
fn list_lost(manager: &Arc<Steward>, new: &Label) -> Result<()> {
    let root = &manager.node.root;
    let lost = match history::lost(root, new) {
        Ok(lost) => lost,
        Err(error) => {
            // The logs are set aside all the same.
            log::warn!("lost changes cannot be listed: {error:#}");
            return Ok(());
        }
    };
    if lost.is_empty() {
        return Ok(());
    }

    let file = lost_list(new.reign);
    let is_new = files::write_if_changed(&root.path(&file), &lost, 0o600)?;
    if is_new {
        let event = Event::changes_lost(
            &manager.node.site,
            &notify::here(root),
            changes::lines(&lost).count(),
            &file,
        );
        manager.notify(notify::tell, event);
    }
    Ok(())
}

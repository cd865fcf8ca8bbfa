//! A node that is not the Master sets its metadata aside when a new history begins, and follows that one.

use std::sync::Arc;

use anyhow::{Result, ensure};

use super::sources::{self, Fetched};
use super::{Steward, health, locked, quarantine};
use crate::election::MachineId;
use crate::host::files;
use crate::host::system::System;
use crate::master::guard::view::View;
use crate::master::guard::wire::Card;
use crate::notify::{self, Event};
use crate::services::moosefs::changes;
use crate::services::moosefs::history::{self, Label, SESSIONS};
use crate::services::moosefs::metadata::FETCHED;

/// Fetches the Master's history if this node has an older one.
pub(super) fn keep(steward: &Arc<Steward>, view: &View) -> Result<()> {
    let own = locked(&steward.report).history;
    let leader = view
        .leader()
        .filter(|(_, card)| own > 0 && card.history > own && card.history == card.ballot.reign);
    match leader {
        Some(leader) if health::has_room_for_a_copy(&steward.node.root) => {
            steward.logged(|system| take_history_of(steward, system, leader))
        }
        _ => Ok(()),
    }
}

/// Replaces this node's metadata by the newer history of another node.
pub(super) fn take_history_of(
    steward: &Arc<Steward>,
    system: &System,
    (id, card): (MachineId, &Card),
) -> Result<()> {
    let root = &system.root;
    let folder = history::begin(root)?;
    let Fetched {
        summary,
        changes,
        sessions,
    } = sources::fetch(steward, (id, card), &folder.join(FETCHED))?;
    let label = summary.label;
    ensure!(
        label.reign > Label::read(root)?.reign,
        "{} has no newer history than this node",
        card.name
    );
    for (name, bytes) in [
        ("changelog_ml_back.0.mfs", changes.log),
        (SESSIONS[1], sessions),
    ] {
        if !bytes.is_empty() {
            files::write(&folder.join(name), bytes, 0o640)?;
        }
    }

    prepare_for(steward, system, &label)?;
    steward.replace_files(system, |root| history::replace(root, &label))?;
    let reign = label.reign;
    let aside = history::aside(label.reign);
    system.log.note(&format!(
        "follows {} in reign {reign}; the metadata of before is in {aside}",
        card.name
    ));
    steward.tell(|report| report.failure = None)
}

/// Does what needs this node's old files, before the history `new` replaces them.
pub(super) fn prepare_for(steward: &Arc<Steward>, system: &System, new: &Label) -> Result<()> {
    quarantine::begin_if_needed(steward, system, new)?;
    list_lost(steward, new)
}

/// The file with the changes that this node had, and that the history of this `term` lacks.
pub(super) fn lost_list(term: u64) -> String {
    format!("/var/log/cias/lost-before-reign-{term}.txt")
}

/// Tells the administrator what this former Master did in its last seconds that the history `new` lacks.
fn list_lost(steward: &Arc<Steward>, new: &Label) -> Result<()> {
    let root = &steward.node.root;
    // Logs that cannot be read are set aside all the same.
    let lost = history::lost(root, new).unwrap_or_default();
    if lost.is_empty() {
        return Ok(());
    }

    let file = lost_list(new.reign);
    let is_news = files::write_if_changed(&root.path(&file), &lost, 0o600)?;
    if is_news {
        let event = Event::changes_lost(
            &steward.node.site,
            &notify::here(root),
            changes::lines(&lost).count(),
            &file,
        );
        steward.notify(notify::tell, event);
    }
    Ok(())
}

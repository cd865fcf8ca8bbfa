//! When the Master begins a new history, every other node sets its own metadata aside and follows
//! that history.

use std::io;
use std::sync::Arc;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::wire::PeerStatus;
use cias_guests::failover_context::lock;
use cias_host::files;
use cias_host::system::System;
use cias_notify::Event;
use cias_storage::moosefs::history::{self, HistoryLabel, SESSION_FILES};
use cias_storage::moosefs::metadata::METALOGGER_FILE;

use super::{FailoverManager, health, metadata_sources, quarantine};

/// Fetches the Master's history if this node has an older one.
pub(super) fn follow_leader(manager: &Arc<FailoverManager>, view: &ElectorView) -> Result<()> {
    let own_history = lock(&manager.report).history;
    let Some((id, leader)) = view.leader() else {
        return Ok(());
    };

    // The leader has finished its restore once its history carries its own term.
    let is_behind =
        own_history > 0 && leader.history > own_history && leader.history == leader.ballot.term;
    if is_behind && health::has_space_for_a_copy(&manager.node.root) {
        manager.with_log(|system| adopt_history_of(manager, system, (id, leader)))?;
    }
    Ok(())
}

/// Replaces this node's metadata by the newer history of another node.
pub(super) fn adopt_history_of(
    manager: &Arc<FailoverManager>,
    system: &System,
    (id, peer): (MachineId, &PeerStatus),
) -> Result<()> {
    let root = &system.root;
    let incoming = history::create_incoming(root)?;
    let base = incoming.join(METALOGGER_FILE);
    let log = incoming.join("changelog_ml_back.0.mfs");
    let fetched = metadata_sources::fetch(manager, (id, peer), &base, &log)?;
    let label = fetched.summary.label;
    ensure!(
        label.term > HistoryLabel::read(root)?.term,
        "{} has no newer history than this node",
        peer.name
    );

    if !fetched.sessions.is_empty() {
        files::write(&incoming.join(SESSION_FILES[1]), fetched.sessions, 0o640)?;
    }

    prepare_for_history(manager, system, &label)?;
    manager.replace_metadata_files(system, |root| history::replace_with_incoming(root, &label))?;

    log::debug!(
        "follows {} in term {}; the metadata of before is in {}",
        peer.name,
        label.term,
        history::set_aside_dir(label.term)
    );
    manager.update_report(|report| report.takeover_error = None)
}

/// Does the work that needs this node's old files, before the history `new` replaces them.
pub(super) fn prepare_for_history(
    manager: &Arc<FailoverManager>,
    system: &System,
    new: &HistoryLabel,
) -> Result<()> {
    quarantine::begin_if_needed(manager, system, new)?;
    report_lost_changes(manager, new)
}

/// The file that lists the changes that this node had and the history of `term` lacks.
pub(super) fn lost_changes_file(term: u64) -> String {
    format!("/var/log/cias/lost-before-reign-{term}.txt")
}

/// Reports the last changes of this former Master that the history `new` lacks.
fn report_lost_changes(manager: &Arc<FailoverManager>, new: &HistoryLabel) -> Result<()> {
    let root = &manager.node.root;
    let list_into = |list: &mut dyn io::Write| {
        history::list_lost_changes(root, &mut lock(&manager.log_index), new, list)
    };
    let count = match list_into(&mut io::sink()) {
        Ok(0) => return Ok(()),
        Ok(count) => count,
        Err(error) => {
            // The logs are set aside all the same.
            log::debug!("lost changes cannot be listed: {error:#}");
            return Ok(());
        }
    };

    let file = lost_changes_file(new.term);
    let is_new = !root.try_exists(&file)?;
    files::write_with(&root.path(&file), 0o600, |list| list_into(list).map(drop))?;
    if is_new {
        let event = Event::changes_lost(
            &manager.node.site,
            &cias_notify::local_node(root),
            count,
            &file,
        );
        manager.notify(cias_notify::send_event, event);
    }
    Ok(())
}

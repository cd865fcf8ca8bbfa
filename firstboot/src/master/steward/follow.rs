//! A node that is not the Master sets its metadata aside when a new history begins, and follows that one.

use std::sync::Arc;

use anyhow::{Result, ensure};

use super::sources::{self, Fetched};
use super::{Steward, locked};
use crate::host::files;
use crate::master::guard::view::View;
use crate::notify::{self, Event};
use crate::services::moosefs::changes;
use crate::services::moosefs::history::{self, Label, SESSIONS};
use crate::services::moosefs::metadata::FETCHED;

/// Fetches the Master's history if this node has an older one.
pub(super) fn keep(steward: &Arc<Steward>, view: &View) -> Result<()> {
    let own = locked(&steward.report).history;
    let leader =
        view.leader().filter(|(_, card)| own > 0 && card.history > own && card.history == card.ballot.reign);
    let Some((id, card)) = leader else { return Ok(()) };
    steward.logged(|system| {
        let root = &system.root;
        let folder = history::begin(root)?;
        let Fetched { summary, changes, sessions } =
            sources::fetch(steward, (id, card), &folder.join(FETCHED))?;
        let label = summary.label;
        ensure!(label.reign > Label::read(root)?.reign, "{} has no newer history than this node", card.name);
        for (name, bytes) in [("changelog_ml_back.0.mfs", changes.log), (SESSIONS[1], sessions)] {
            if !bytes.is_empty() {
                files::write(&folder.join(name), bytes, 0o640)?;
            }
        }
        list_lost(steward, &label)?;
        steward.replace_files(system, |root| history::replace(root, &label))?;
        let (reign, aside) = (label.reign, history::aside(label.reign));
        system
            .log
            .note(&format!("follows {} in reign {reign}; the metadata of before is in {aside}", card.name));
        steward.tell(|report| report.failure = None)
    })
}

/// Tells the administrator what this former Master did in its last seconds that the history `new` lacks.
pub(super) fn list_lost(steward: &Arc<Steward>, new: &Label) -> Result<()> {
    let root = &steward.node.root;
    // Logs that cannot be read are set aside all the same.
    let lost = history::lost(root, new).unwrap_or_default();
    if !lost.is_empty() {
        let file = format!("/var/log/cias/lost-before-reign-{}.txt", new.reign);
        files::write(&root.path(&file), &lost, 0o600)?;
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

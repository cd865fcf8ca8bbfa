//! Tells the administrator what has become of guests: in one mail if the moves end soon, and without waiting for
//! one that does not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::host::system::Sysroot;
use crate::master::guard::view::View;
use crate::master::guests::carry::{line, part};
use crate::master::guests::config;
use crate::master::guests::moves::{self, Move, Way};
use crate::master::steward::{Steward, locked};
use crate::notify::{self, Event};

/// How long a mail waits for the moves that are still open.
const PATIENCE: Duration = Duration::from_secs(30);

/// What is to be told.
#[derive(Default)]
pub(super) struct Outbox {
    /// The lines about guests that stay on their node.
    lines: Vec<String>,
    /// What was said of each such guest, by its node and number, so that it is not said twice.
    said: BTreeMap<(String, u32), String>,
    /// The guests whose open move a mail has named.
    named_open: BTreeSet<u32>,
    /// Since when there is something to tell.
    waits_since: Option<Duration>,
}

impl Outbox {
    /// Notes `what` has become of a guest that stays on `node`.
    pub fn add(&mut self, node: &str, id: u32, what: &str) {
        let before = self.said.insert((node.to_owned(), id), what.to_owned());
        if before.as_deref() != Some(what) {
            self.lines.push(line(id, node, what));
        }
    }

    /// Forgets what was said of each node that `is_back`.
    pub fn forget_returned(&mut self, is_back: impl Fn(&str) -> bool) {
        self.said.retain(|(node, _), _| !is_back(node));
    }

    /// Sends the mail if it is due, and removes the moves that have ended from the journal.
    pub fn send_if_due(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let (ended, open): (Vec<_>, Vec<_>) = moves::all(root)
            .into_iter()
            .partition(|each| each.outcome.is_some());
        self.named_open
            .retain(|id| open.iter().any(|each| each.id == *id));
        let mut unnamed = in_progress(root, view, open)?;
        unnamed.retain(|each| !self.named_open.contains(&each.id));

        if ended.is_empty() && self.lines.is_empty() && unnamed.is_empty() {
            self.waits_since = None;
            return Ok(());
        }
        let since = *self.waits_since.get_or_insert(view.at);
        if !unnamed.is_empty() && view.at < since + PATIENCE {
            return Ok(());
        }

        let mut lines = std::mem::take(&mut self.lines);
        lines.extend(ended.iter().filter_map(|each| each.outcome.clone()));
        lines.extend(
            unnamed
                .iter()
                .map(|each| line(each.id, &each.from, &progress(view, each))),
        );
        lines.sort();
        self.named_open.extend(unnamed.iter().map(|each| each.id));
        self.waits_since = None;

        send(steward, &lines);
        steward.logged(|system| {
            for line in &lines {
                system.log.note(&format!("guests: {line}"));
            }
            ended.iter().try_for_each(|each| each.remove(root))
        })
    }
}

/// The `open` moves in which a living node has a part. Those that have become pointless are removed.
fn in_progress(root: &Sysroot, view: &View, open: Vec<Move>) -> Result<Vec<Move>> {
    let is_up = |name: &str| {
        view.hosts()
            .any(|(card, pulse)| card.name == name && pulse.has_life)
    };

    let mut in_progress = Vec::new();
    for each in open {
        let has_part = |node: &str| is_up(node) && part(root, node, &each).is_some();
        if has_part(&each.from) || has_part(&each.to) {
            in_progress.push(each);
        } else if config::find(root, each.id)
            .is_some_and(|(owner, _)| owner != each.to && is_up(&owner))
        {
            // Its old node came back before it was taken, or a person has moved it.
            each.remove(root)?;
        }
    }
    Ok(in_progress)
}

/// Why a move has not ended yet.
fn progress(view: &View, open: &Move) -> String {
    let Move { id, from, to, .. } = open;
    let other = view
        .hosts()
        .find(|(card, pulse)| card.name != *to && card.name != *from && pulse.runs(*id));

    match (other, &open.way) {
        (Some((card, _)), _) => format!(
            "WAITS to start on {to}: a migration has left a process of it on {}; end that with \
             `kill $(cat /var/run/qemu-server/{id}.pid)` there",
            card.name
        ),
        (None, Way::Restore(..)) => {
            format!("is still being restored on {to}; another mail follows")
        }
        (None, _) => format!("is still on its way to {to}; another mail follows"),
    }
}

/// Sends the lines, together with the timeline of a takeover that waits for them.
fn send(steward: &Arc<Steward>, lines: &[String]) {
    let site = &steward.node.site;
    let here = notify::here(&steward.node.root);
    let untold = locked(&steward.untold).take();
    let event = match untold {
        Some((reign, timeline)) => {
            Event::master_moved(site, &here, reign, &[&timeline[..], lines].concat())
        }
        None => Event::guests_moved(site, &here, lines),
    };
    steward.notify(notify::tell, event);
}

//! Reports to the administrator what has become of guests. Moves that end soon share one mail, and
//! a slow one does not hold that mail up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_guests::failover_context::lock;
use cias_guests::moves::executor::{MoveStep, next_step};
use cias_guests::moves::{self, MoveRecord, timeline_line};
use cias_guests::outlook::{list_guests, read_guest_name};
use cias_guests::{GuestMove, MoveMethod};
use cias_host::system::Sysroot;
use cias_notify::Event;

use crate::manager::FailoverManager;

/// How long a mail waits for the moves that are still open.
const MAX_MAIL_DELAY: Duration = Duration::from_secs(30);

/// A command's move that is unchanged for this long is reported by mail: it is slow, or the command
/// was killed.
const COMMAND_GRACE: Duration = Duration::from_mins(5);

const MAX_LIST_BYTES: usize = 250;

/// What has become of a guest in a failover, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MoveResult {
    NotMoved,
    UnderWay,
    Moved,
}

/// What is waiting to be reported.
#[derive(Default)]
pub(super) struct GuestMailQueue {
    /// The lines about guests that stay on their node.
    lines: Vec<(u32, String)>,
    /// The last line about each such guest, by node and id, so that it is not reported twice.
    reported: BTreeMap<(String, u32), String>,
    /// The guests whose move a mail has already reported as unfinished.
    reported_as_open: BTreeSet<u32>,
    /// The records of commands' moves, and since when each is unchanged.
    commanded: BTreeMap<u32, (MoveRecord, Duration)>,
    /// Since when there has been something to report.
    waiting_since: Option<Duration>,
}

impl GuestMailQueue {
    /// Queues a line about a guest that stays on `node`.
    pub(crate) fn add(&mut self, node: &str, id: u32, outcome: &str) {
        let previous = self
            .reported
            .insert((node.to_owned(), id), outcome.to_owned());
        if previous.as_deref() != Some(outcome) {
            self.lines.push((id, timeline_line(id, node, outcome)));
        }
    }

    /// Forgets what was reported about each node that `is_back`.
    pub(crate) fn forget_returned(&mut self, is_back: impl Fn(&str) -> bool) {
        self.reported.retain(|(node, _), _| !is_back(node));
    }

    /// Returns the `records` without those that a command still follows.
    fn leave_to_commands(&mut self, records: Vec<MoveRecord>, now: Duration) -> Vec<MoveRecord> {
        let seen_before = std::mem::take(&mut self.commanded);
        let (commanded, mut kept): (Vec<_>, Vec<_>) =
            records.into_iter().partition(|record| record.is_commanded);
        for record in commanded {
            let unchanged = seen_before
                .get(&record.planned.id)
                .filter(|(earlier, _)| *earlier == record);
            let since = unchanged.map_or(now, |(_, since)| *since);
            if now >= since + COMMAND_GRACE {
                kept.push(record.clone());
            }
            self.commanded.insert(record.planned.id, (record, since));
        }
        kept
    }

    /// Sends the mail if it is due, and removes the moves that have ended from the journal.
    pub(crate) fn send_if_due(
        &mut self,
        manager: &Arc<FailoverManager>,
        view: &ElectorView,
    ) -> Result<()> {
        let root = &manager.node.root;
        let (ended, open): (Vec<_>, Vec<_>) = self
            .leave_to_commands(moves::all(root)?, view.written_at)
            .into_iter()
            .partition(|record| record.outcome.is_some());
        self.reported_as_open
            .retain(|id| open.iter().any(|record| record.planned.id == *id));
        let mut unreported = prune_open_moves(root, view, open)?;
        unreported.retain(|guest_move| !self.reported_as_open.contains(&guest_move.id));

        if ended.is_empty() && self.lines.is_empty() && unreported.is_empty() {
            self.waiting_since = None;
            return Ok(());
        }
        let since = *self.waiting_since.get_or_insert(view.written_at);
        if !unreported.is_empty() && view.written_at < since + MAX_MAIL_DELAY {
            return Ok(());
        }

        let mut guests = Vec::new();
        for (id, line) in self.lines.drain(..) {
            guests.push((MoveResult::NotMoved, id, line));
        }
        for record in &ended {
            let result = match record.failure {
                Some(_) => MoveResult::NotMoved,
                None => MoveResult::Moved,
            };
            let line = record.outcome.clone().unwrap_or_default();
            guests.push((result, record.planned.id, line));
        }
        for guest_move in &unreported {
            let progress = describe_progress(view, guest_move);
            let line = timeline_line(guest_move.id, &guest_move.from, &progress);
            guests.push((MoveResult::UnderWay, guest_move.id, line));
        }
        guests.sort();
        let lines: Vec<String> = guests.iter().map(|(_, _, line)| line.clone()).collect();
        self.reported_as_open
            .extend(unreported.iter().map(|guest_move| guest_move.id));
        self.waiting_since = None;

        send_mail(manager, &guests, &lines);
        manager.with_log(|_| {
            for line in &lines {
                log::debug!("guests: {line}");
            }
            for guest_move in &ended {
                guest_move.remove(root)?;
            }
            Ok(())
        })
    }
}

/// Returns the `open` moves that are worth a line. Removes those that have become pointless.
fn prune_open_moves(
    root: &Sysroot,
    view: &ElectorView,
    open: Vec<MoveRecord>,
) -> Result<Vec<GuestMove>> {
    let is_up = |name: &str| {
        view.heartbeats()
            .any(|(host, heartbeat)| host.name == name && heartbeat.has_lease)
    };
    let runs_on = |name: &str, id| {
        view.heartbeats()
            .any(|(host, heartbeat)| host.name == name && heartbeat.runs(id))
    };

    let mut in_progress = Vec::new();
    for record in open {
        // The owner is read before and after, because another node may be moving the guest.
        let owner = record.owner(root)?;
        let is_settled = owner.as_deref().is_none_or(is_up);
        match next_step(root, &record)? {
            // The guest runs already. If the move stayed open, it could start the guest again later.
            Some((node, MoveStep::Start))
                if record.is_commanded && runs_on(node, record.planned.id) =>
            {
                record.remove(root)?;
            }
            Some((_, MoveStep::Start | MoveStep::Reinstate(_))) if record.is_commanded => {
                in_progress.push(record.planned);
            }
            Some((node, _)) if is_up(node) && !record.is_commanded => {
                in_progress.push(record.planned);
            }
            // The guest's old node came back before it was taken, or the administrator has moved or
            // destroyed it.
            None if is_settled && record.owner(root)? == owner => record.remove(root)?,
            _ => {}
        }
    }
    Ok(in_progress)
}

/// Explains why a move has not ended yet.
fn describe_progress(view: &ElectorView, guest_move: &GuestMove) -> String {
    let GuestMove { id, from, to, .. } = guest_move;
    let other_host = view
        .heartbeats()
        .find(|(host, heartbeat)| host.name != *to && host.name != *from && heartbeat.runs(*id));

    match (other_host, &guest_move.method) {
        (Some((host, _)), _) => format!(
            "WAITS to start on {to}: a migration has left a process of it on {}; end that with \
             `kill $(cat /var/run/qemu-server/{id}.pid)` there",
            host.name
        ),
        (None, MoveMethod::Restore(..)) => {
            format!("is still being restored on {to}; another mail follows")
        }
        (None, _) => format!("is still on its way to {to}; another mail follows"),
    }
}

/// The counts of the `guests` for a subject, and a line with the names for each count.
fn summarize(root: &Sysroot, guests: &[(MoveResult, u32, String)]) -> (String, Vec<String>) {
    let mut counts = Vec::new();
    let mut lists = Vec::new();
    for group in guests.chunk_by(|one, other| one.0 == other.0) {
        let result = match group[0].0 {
            MoveResult::NotMoved => "not moved",
            MoveResult::UnderWay => "under way",
            MoveResult::Moved => "moved",
        };
        counts.push(format!("{} {result}", group.len()));
        let names = group.iter().map(|it| (it.1, read_guest_name(root, it.1)));
        lists.push(format!("{result}: {}", list_guests(names, MAX_LIST_BYTES)));
    }
    (format!("guests: {}", counts.join(", ")), lists)
}

/// Sends the lines, together with the timeline of a takeover that is waiting for them.
fn send_mail(
    manager: &Arc<FailoverManager>,
    guests: &[(MoveResult, u32, String)],
    lines: &[String],
) {
    let (counts, lists) = summarize(&manager.node.root, guests);
    let site = &manager.node.site;
    let here = cias_notify::local_node(&manager.node.root);
    let pending = lock(&manager.pending_timeline).take();
    let event = match pending {
        Some(timeline) => Event::master_moved(
            site,
            &here,
            timeline.term,
            &[&lists, lines, &timeline.lines].concat(),
        ),
        None => Event::guests_moved(site, &here, &[&lists, lines].concat()),
    };
    let is_failure = guests.iter().any(|it| it.0 == MoveResult::NotMoved);
    manager.notify_of_failover(event.with_guest_counts(&counts, is_failure));
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_mail_about_guests_begins_with_their_counts_and_names() {
        let tree = Tree::from_text("/etc/pve/nodes/b/qemu-server/103.conf = name: db\n");
        let guests = [
            (MoveResult::NotMoved, 103),
            (MoveResult::Moved, 101),
            (MoveResult::Moved, 102),
        ];
        let guests = guests.map(|(result, id)| (result, id, String::new()));

        let (counts, lists) = summarize(&tree.root(), &guests);

        assert_eq!(counts, "guests: 1 not moved, 2 moved");
        assert_eq!(
            lists,
            ["not moved: guest 103 (db)", "moved: guests 101 and 102"]
        );
    }
}

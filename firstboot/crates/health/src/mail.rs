//! Raises an alert once when a problem begins, and once when it ends.
//!
//! An alert is recorded only when it has left the site, so a power cut repeats it instead of losing
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_notify::alerts::{Alert, Outbox};
use cias_site::Site;
use cias_status_page::promises::{ProbeResult, Problem, PromiseState};

use crate::alerts;
use crate::alerts::record::{MailedProblem, MailedProblems, RecordFiles};
use crate::probes::Scope;
use crate::tracker::STARTUP_TIME;

/// A probe mostly fails because of another fault, which has its own mail.
const UNKNOWN_DELAY: Duration = Duration::from_mins(5);

/// How long a problem must be gone before its end is mailed.
const END_DELAY: Duration = Duration::from_secs(10);

/// A problem that returns within this time must stay away as long, which bounds the mails about one
/// that comes and goes.
const FLAPPING_TIME: Duration = Duration::from_mins(30);

/// The probes of these problems need minutes to find them again after a restart.
const SAMPLED_PROBLEMS: [&str; 2] = ["slow-disk", "packet-loss"];

/// The probes of these problems leave absent nodes out, and the ids do not say which node is at fault.
const PROBLEMS_BETWEEN_NODES: [&str; 6] = [
    "network",
    "lan",
    "corosync-link",
    "mtu",
    "pve-versions",
    "memory",
];

/// What the probes have not examined. Its problems are missing from the results without being cured.
#[derive(Default)]
pub(crate) struct Unexamined {
    /// The nodes that are unreachable or in maintenance.
    pub(crate) nodes: BTreeSet<String>,
    /// See [`Check::skipped_ids`](crate::probes::Check::skipped_ids).
    pub(crate) ids: BTreeSet<String>,
}

impl Unexamined {
    fn includes(&self, problem: &Problem) -> bool {
        let mut subjects = problem.id.split([':', '@']).skip(1);
        self.ids.contains(&problem.id)
            || subjects.any(|it| self.nodes.contains(it))
            || (!self.nodes.is_empty() && PROBLEMS_BETWEEN_NODES.contains(&problem.name()))
    }
}

/// What an alert changes in the record.
struct RecordChange {
    alert_key: String,
    /// `None` if the problem has ended.
    entry: Option<MailedProblem>,
}

impl RecordChange {
    fn apply(&self, id: &str, mailed: &mut MailedProblems) {
        match &self.entry {
            Some(entry) => mailed.insert(id.to_owned(), entry.clone()),
            None => mailed.remove(id),
        };
    }
}

#[derive(Default)]
pub(crate) struct HealthMailer {
    pub(crate) scope: Scope,
    files: RecordFiles,
    record: MailedProblems,
    /// The changes whose alerts have left, until they are written. That needs space or quorum.
    unsaved: BTreeMap<String, RecordChange>,
    /// The last change of each problem, by its id.
    unsent: BTreeMap<String, RecordChange>,
    outbox: Outbox,
    /// Monotonic times, by the problem's id.
    unknown_since: BTreeMap<String, Duration>,
    gone_since: BTreeMap<String, Duration>,
    ended_at: BTreeMap<String, Duration>,
    no_ends_before: Duration,
}

impl HealthMailer {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// In a boot or a maintenance, and shortly after, guests and daemons that have a problem may be off.
    pub(crate) fn postpone_ends(&mut self, now: Duration) {
        self.no_ends_before = now + STARTUP_TIME;
    }

    pub(crate) fn send_changes(
        &mut self,
        system: &System,
        site: &Site,
        results: &[ProbeResult],
        unexamined: &Unexamined,
        now: Duration,
    ) -> Result<()> {
        let root = &system.root;
        self.read_record(root);
        let mut raised = self.record.clone();
        for (id, change) in &self.unsent {
            change.apply(id, &mut raised);
        }
        let begun = self.record_begun(&mut raised, results, unexamined, now);
        let ended = self.remove_ended(&mut raised, results, unexamined, now);
        for problem in begun.into_iter().chain(ended) {
            let entry = raised.get(&problem.id).cloned();
            self.raise_alert(root, problem, entry);
        }

        self.deliver(system, site)
    }

    /// Raises no alert, but sees to those under way, as in maintenance or on a former Master.
    pub(crate) fn finish_sending(&mut self, system: &System, site: &Site) -> Result<()> {
        self.unknown_since.clear();
        self.gone_since.clear();
        self.deliver(system, site)
    }

    /// While the record is unreadable, its last copy serves: such a fault needs alerts most.
    fn read_record(&mut self, root: &Sysroot) {
        if let Ok(record) = self.files.read(root, self.scope) {
            self.record = record;
        }
        for (id, change) in &self.unsaved {
            change.apply(id, &mut self.record);
        }
    }

    fn deliver(&mut self, system: &System, site: &Site) -> Result<()> {
        let left = alerts::deliver(system, site, &mut self.outbox);
        for (id, change) in std::mem::take(&mut self.unsent) {
            if left.contains(&change.alert_key) {
                self.unsaved.insert(id, change);
            } else {
                self.unsent.insert(id, change);
            }
        }

        if !self.unsaved.is_empty() {
            self.read_record(&system.root);
            self.files
                .write(&system.root, self.scope, self.record.clone())?;
            self.unsaved.clear();
        }
        Ok(())
    }

    /// `entry` is what the record is to say of the problem.
    fn raise_alert(&mut self, root: &Sysroot, problem: Problem, entry: Option<MailedProblem>) {
        let alert_key = format!("{} {}", problem.id, clock::monotonic().as_nanos());
        self.outbox.push(Alert {
            key: alert_key.clone(),
            origin: cias_notify::local_node(root),
            problem_id: problem.id.clone(),
            state: entry
                .as_ref()
                .map_or(PromiseState::Ok, |it| it.problem.state),
            message: problem.message,
            command: problem.command,
            node: problem.node,
            is_copy: false,
        });
        self.unsent
            .insert(problem.id, RecordChange { alert_key, entry });
    }

    /// Returns the problems that are new, or worse than when they were mailed.
    fn record_begun(
        &mut self,
        mailed: &mut MailedProblems,
        results: &[ProbeResult],
        unexamined: &Unexamined,
        now: Duration,
    ) -> Vec<Problem> {
        let unknown_before = std::mem::take(&mut self.unknown_since);
        let mut begun = Vec::new();
        for result in results {
            for problem in result
                .problems
                .iter()
                .filter(|it| it.state.needs_attention() && !unexamined.ids.contains(&it.id))
            {
                let id = &problem.id;
                if problem.state == PromiseState::Unknown {
                    let since = unknown_before.get(id).copied().unwrap_or(now);
                    self.unknown_since.insert(id.clone(), since);
                    if now < since + UNKNOWN_DELAY {
                        continue;
                    }
                }
                if mailed
                    .get(id)
                    .is_none_or(|old| old.problem.state < problem.state)
                {
                    let entry = MailedProblem {
                        probe: result.probe.clone(),
                        problem: problem.clone(),
                    };
                    mailed.insert(id.clone(), entry);
                    begun.push(problem.clone());
                }
            }
        }
        begun
    }

    fn remove_ended(
        &mut self,
        mailed: &mut MailedProblems,
        results: &[ProbeResult],
        unexamined: &Unexamined,
        now: Duration,
    ) -> Vec<Problem> {
        self.ended_at
            .retain(|id, at| mailed.contains_key(id) || now < *at + FLAPPING_TIME);
        let gone_before = std::mem::take(&mut self.gone_since);

        let mut ended = Vec::new();
        for (id, entry) in mailed.iter().filter(|(_, entry)| is_gone(entry, results)) {
            let since = if unexamined.includes(&entry.problem) {
                // When the subject is back, its probe needs time to find the problem again.
                now + STARTUP_TIME
            } else {
                gone_before.get(id).copied().unwrap_or(now)
            };
            let is_flapping = self.ended_at.contains_key(id);
            let delay = if is_flapping || SAMPLED_PROBLEMS.contains(&entry.problem.name()) {
                FLAPPING_TIME
            } else {
                END_DELAY
            };
            if now < self.no_ends_before.max(since + delay) {
                self.gone_since.insert(id.clone(), since);
            } else {
                self.ended_at.insert(id.clone(), now);
                ended.push(entry.problem.clone());
            }
        }
        for problem in &ended {
            mailed.remove(&problem.id);
        }
        ended
    }
}

/// A probe that cannot tell reports a problem under its own name, and that ends none of its others.
/// Likewise, a problem `NAME` keeps each `NAME:SUBJECT` open.
fn is_gone(mailed: &MailedProblem, results: &[ProbeResult]) -> bool {
    let mut problems = results.iter().flat_map(|result| &result.problems);
    !problems.any(|problem| {
        let bare_id = problem.id.split('@').next().unwrap_or_default();
        let covers_subject = bare_id == mailed.problem.name() && mailed.problem.id.contains(':');
        problem.id == mailed.problem.id || bare_id == mailed.probe || covers_subject
    })
}

#[cfg(test)]
mod tests {
    use cias_status_page::promises::Promise;

    use super::*;

    /// Each letter is a minute in which the probe is `o`k or `p`ending, or its problem is a `w`arning,
    /// `f`ailed, `u`nknown or `a`cknowledged. `R` is pending, with a new process. Returns where a mail
    /// says that the problem has `b`egun or `e`nded. The probe finds nothing either while it `s`kips
    /// the subject, while the `n`ode `b` is absent, or in a `m`aintenance of its own node. `W` is a
    /// warning that another node has mailed.
    fn mails_about(id: &str, minutes: &str) -> String {
        let mut mailer = HealthMailer::new(Scope::Node);
        let mut record = MailedProblems::new();
        let mut mails = String::new();
        for (minute, letter) in (0..).zip(minutes.chars()) {
            if letter == 'R' {
                mailer = HealthMailer::new(Scope::Node);
            }
            let problem = match letter {
                'o' | 's' | 'n' | 'm' => None,
                'w' | 'W' => Some((PromiseState::Warning, id)),
                'f' => Some((PromiseState::Failed, id)),
                'a' => Some((PromiseState::Acknowledged, id)),
                'u' => Some((PromiseState::Unknown, "space@a")),
                _ => Some((PromiseState::Pending, "space@a")),
            };
            let results = [ProbeResult {
                promise: Promise::Space,
                probe: "space".to_owned(),
                problems: Vec::from_iter(problem.map(|(state, id)| Problem::new(state, id, ""))),
            }];

            let now = Duration::from_mins(minute);
            let mut unexamined = Unexamined::default();
            match letter {
                's' => unexamined.ids = ["failover:101".to_owned()].into(),
                'W' => unexamined.ids = [id.to_owned()].into(),
                'n' => unexamined.nodes = ["b".to_owned()].into(),
                'm' => mailer.postpone_ends(now),
                _ => {}
            }
            let begun = mailer.record_begun(&mut record, &results, &unexamined, now);
            let ended = mailer.remove_ended(&mut record, &results, &unexamined, now);
            mails.push(match (begun.len(), ended.len()) {
                (0, 0) => '.',
                (1, 0) => 'b',
                (0, 1) => 'e',
                _ => '?',
            });
        }
        mails
    }

    #[test]
    fn a_problem_is_mailed_once_each_way() {
        for (what, minutes, wanted) in [
            ("plain", "opwwwooo", "..b...e."),
            ("a reboot", "wRppwRoo", "b......e"),
            ("worse", "wfwfoo", "bb...e"),
            ("acknowledged", "waawoo", "b....e"),
            ("acknowledged before", "aaoo", "...."),
            ("briefly unknown", "wuuuwoo", "b.....e"),
            ("long unknown", "uuuuuuuoo", ".....b..e"),
            ("flapping", "woowoowoow", "b.eb......"),
        ] {
            assert_eq!(mails_about("space:/@a", minutes), wanted, "{what}");
        }
    }

    #[test]
    fn what_is_not_examined_is_neither_resolved_nor_repeated() {
        for (id, minutes, wanted) in [
            ("failover:101", "wssssowoo", "b.......e"),
            ("failover:101", "wssooo", "b....e"),
            ("failover:102", "wss", "b.e"),
            ("backup:101@b", "WWoow", "....b"),
            ("unreachable:b", "fnnnnnnooo", "b........e"),
            ("unreachable:c", "fnn", "b.e"),
            ("chunks@b", "wnnnow", "b....."),
            ("network:backup@a", "wnnnow", "b....."),
            ("space:/@a", "wnn", "b.e"),
            ("space:/@a", "wmmmowoo", "b......e"),
        ] {
            assert_eq!(mails_about(id, minutes), wanted, "{id} in {minutes}");
        }
    }
}

//! Raises an alert once when a problem begins, and once when it ends.
//!
//! An alert is recorded only when it has left the site, so a power cut repeats it instead of losing
//! it. A node's own problems are recorded on its system disk, and the site's on `/etc/pve`, where
//! the next Master finds them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::cluster::liveness;
use cias_platform::pmxcfs::{self, cias::MAILED_SITE_PROBLEMS};
use cias_site::Site;
use cias_status_page::promises::{ProbeResult, Problem, PromiseState};
use serde::{Deserialize, Serialize};

use super::alerts::{self, Alert, Outbox};
use super::probes::Scope;
use crate::notify;

const MAILED_NODE_PROBLEMS: &str = "/var/lib/cias/mailed-problems.json";

/// A probe mostly fails because of another fault, which has its own mail.
const UNKNOWN_DELAY: Duration = Duration::from_mins(5);

/// How long a problem must be gone before its end is mailed.
const END_DELAY: Duration = Duration::from_secs(10);

/// A problem that returns within this time must stay away as long, which bounds the mails about one
/// that comes and goes.
const FLAPPING_TIME: Duration = Duration::from_mins(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MailedProblem {
    probe: String,
    problem: Problem,
}

/// By the problem's id.
type MailedProblems = BTreeMap<String, MailedProblem>;

/// A change of the record that waits for its alert to leave.
struct UnsentChange {
    alert_key: String,
    /// `None` if the problem has ended.
    entry: Option<MailedProblem>,
}

impl UnsentChange {
    fn apply(&self, id: &str, mailed: &mut MailedProblems) {
        match &self.entry {
            Some(entry) => mailed.insert(id.to_owned(), entry.clone()),
            None => mailed.remove(id),
        };
    }
}

pub(super) struct HealthMailer {
    pub(super) scope: Scope,
    record: MailedProblems,
    /// The record could not be written, as on a full disk or without quorum.
    is_unsaved: bool,
    /// The last change of each problem, by its id.
    unsent: BTreeMap<String, UnsentChange>,
    outbox: Outbox,
    /// Monotonic times, by the problem's id.
    unknown_since: BTreeMap<String, Duration>,
    gone_since: BTreeMap<String, Duration>,
    ended_at: BTreeMap<String, Duration>,
}

impl HealthMailer {
    pub(super) fn new(scope: Scope) -> Self {
        Self {
            scope,
            record: MailedProblems::new(),
            is_unsaved: false,
            unsent: BTreeMap::new(),
            outbox: Outbox::default(),
            unknown_since: BTreeMap::new(),
            gone_since: BTreeMap::new(),
            ended_at: BTreeMap::new(),
        }
    }

    pub(super) fn send_changes(
        &mut self,
        system: &System,
        site: &Site,
        results: &[ProbeResult],
        now: Duration,
    ) -> Result<()> {
        let root = &system.root;
        // While the record is unreadable, its last copy serves: such a fault needs alerts most.
        if !self.is_unsaved
            && let Ok(record) = self.read_record(root)
        {
            self.record = record;
        }

        let mut raised = self.record.clone();
        for (id, change) in &self.unsent {
            change.apply(id, &mut raised);
        }
        let begun = self.record_begun(&mut raised, results, now);
        let ended = self.remove_ended(&mut raised, results, now);
        for problem in begun.into_iter().chain(ended) {
            let entry = raised.get(&problem.id).cloned();
            self.raise_alert(root, problem, entry);
        }

        let left = alerts::deliver(system, site, &mut self.outbox);
        for (id, change) in std::mem::take(&mut self.unsent) {
            if left.contains(&change.alert_key) {
                change.apply(&id, &mut self.record);
                self.is_unsaved = true;
            } else {
                self.unsent.insert(id, change);
            }
        }

        if self.is_unsaved {
            self.write_record(root, &self.record)?;
            self.is_unsaved = false;
        }
        Ok(())
    }

    /// `entry` is what the record is to say of the problem.
    fn raise_alert(&mut self, root: &Sysroot, problem: Problem, entry: Option<MailedProblem>) {
        let alert_key = format!("{} {}", problem.id, clock::monotonic().as_nanos());
        self.outbox.push(Alert {
            key: alert_key.clone(),
            origin: notify::local_node(root),
            problem_id: problem.id.clone(),
            state: entry
                .as_ref()
                .map_or(PromiseState::Ok, |it| it.problem.state),
            message: problem.message,
            command: problem.command,
            node: problem.node,
        });
        self.unsent
            .insert(problem.id, UnsentChange { alert_key, entry });
    }

    /// Returns the problems that are new, or worse than when they were mailed.
    fn record_begun(
        &mut self,
        mailed: &mut MailedProblems,
        results: &[ProbeResult],
        now: Duration,
    ) -> Vec<Problem> {
        let unknown_before = std::mem::take(&mut self.unknown_since);
        let mut begun = Vec::new();
        for result in results {
            for problem in result
                .problems
                .iter()
                .filter(|it| it.state.needs_attention())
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
        now: Duration,
    ) -> Vec<Problem> {
        self.ended_at
            .retain(|id, at| mailed.contains_key(id) || now < *at + FLAPPING_TIME);
        let gone_before = std::mem::take(&mut self.gone_since);

        let mut ended = Vec::new();
        for (id, entry) in mailed.iter().filter(|(_, entry)| is_gone(entry, results)) {
            let since = gone_before.get(id).copied().unwrap_or(now);
            let is_flapping = self.ended_at.contains_key(id);
            let delay = if is_flapping {
                FLAPPING_TIME
            } else {
                END_DELAY
            };
            if now < since + delay {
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

    /// A damaged record counts as empty: that repeats some mails, where an error would stop all.
    fn read_record(&self, root: &Sysroot) -> Result<MailedProblems> {
        let text = match self.scope {
            Scope::Node => {
                files::read_editable(&root.path(MAILED_NODE_PROBLEMS))?.unwrap_or_default()
            }
            Scope::Site => pmxcfs::read_or_empty(root, MAILED_SITE_PROBLEMS)?,
        };
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    fn write_record(&self, root: &Sysroot, mailed: &MailedProblems) -> Result<()> {
        let json = serde_json::to_vec(mailed)?;
        match self.scope {
            Scope::Node => files::write(&root.path(MAILED_NODE_PROBLEMS), json, 0o600),
            Scope::Site => {
                liveness::refuse_false_quorum(root)?;
                pmxcfs::write_shared(&root.path(MAILED_SITE_PROBLEMS), json)
            }
        }
    }
}

/// A probe that cannot tell reports a problem under its own name, and that ends none of its others.
fn is_gone(mailed: &MailedProblem, results: &[ProbeResult]) -> bool {
    let mut problems = results.iter().flat_map(|result| &result.problems);
    !problems.any(|problem| {
        problem.id == mailed.problem.id || problem.id.split('@').next() == Some(&mailed.probe)
    })
}

#[cfg(test)]
mod tests {
    use cias_status_page::promises::Promise;

    use super::*;

    /// Each letter is a minute in which the probe is `o`k or `p`ending, or its problem is a `w`arning,
    /// `f`ailed, `u`nknown or `a`cknowledged. `R` is pending, with a new process. Returns where a mail
    /// says that the problem has `b`egun or `e`nded.
    fn mails(minutes: &str) -> String {
        let mut mailer = HealthMailer::new(Scope::Node);
        let mut record = MailedProblems::new();
        let mut mails = String::new();
        for (minute, letter) in (0..).zip(minutes.chars()) {
            if letter == 'R' {
                mailer = HealthMailer::new(Scope::Node);
            }
            let problem = match letter {
                'o' => None,
                'w' => Some((PromiseState::Warning, "space:/@a")),
                'f' => Some((PromiseState::Failed, "space:/@a")),
                'a' => Some((PromiseState::Acknowledged, "space:/@a")),
                'u' => Some((PromiseState::Unknown, "space@a")),
                _ => Some((PromiseState::Pending, "space@a")),
            };
            let results = [ProbeResult {
                promise: Promise::Space,
                probe: "space".to_owned(),
                problems: Vec::from_iter(problem.map(|(state, id)| Problem::new(state, id, ""))),
            }];

            let now = Duration::from_mins(minute);
            let begun = mailer.record_begun(&mut record, &results, now);
            let ended = mailer.remove_ended(&mut record, &results, now);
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
            assert_eq!(mails(minutes), wanted, "{what}");
        }
    }
}

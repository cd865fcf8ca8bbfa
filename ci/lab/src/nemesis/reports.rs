//! Checks that the administrator has heard of each fault that lasted.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};

use super::observer::Observer;
use super::schedule::{Action, Daemon, Round, Step};
use crate::rack::Traffic;

/// A fault must show within a minute. The rest is for the takeover that it may cause first.
const LASTING_SECONDS: u32 = 80;

/// A corosync that hangs shows only once a write to `/etc/pve` has hung for longer than any change of
/// membership takes. The alert is raised after about 80 s.
const HUNG_COROSYNC_SECONDS: u32 = 120;

/// How long after the site's recovery a node that was cut off may take to empty its mail queue.
const MAIL_TIMEOUT: Duration = Duration::from_mins(3);

/// The events that report a fault which has ended its node or its daemon before any alert.
const FAULT_EVENTS: [&str; 4] = [
    "was reset by the HA manager",
    "its metadata server has hung",
    "its /etc/pve is not mounted",
    "had ended, and was started again",
];

/// The lasting faults of a round, each with a text that its report must have.
pub(super) struct DueReports {
    faults: Vec<(Action, String)>,
    earlier_mail_count: usize,
}

impl DueReports {
    /// Call this before the round's first step.
    pub(super) fn of(observer: &Observer, round: &Round, master: usize) -> Self {
        let mut names = observer.names.clone();
        names.rotate_left(master);
        Self {
            faults: lasting_faults(&round.steps, &names),
            earlier_mail_count: observer.rack.mail_texts().len(),
        }
    }

    pub(super) fn check(&self, observer: &mut Observer) -> Result<()> {
        for (action, text) in &self.faults {
            let report = observer.until(MAIL_TIMEOUT, |observer| {
                let mails = observer.rack.mail_texts();
                let (earlier, new) = mails.split_at(self.earlier_mail_count);
                Ok(find_report(earlier, new, text).map(str::to_owned))
            })?;
            let report = report.with_context(|| {
                format!("{action:?} has lasted, and was not reported: found no alert with {text:?}")
            })?;
            observer
                .rack
                .note(&format!("{action:?} was reported: {report}"));
        }
        Ok(())
    }
}

fn lasting_faults(steps: &[Step], names: &[String]) -> Vec<(Action, String)> {
    let mut faults = Vec::new();
    for step in steps.iter().filter(|it| is_lasting(it)) {
        let Some(text) = text_of_report(step.action, names) else {
            continue;
        };
        let others: Vec<Action> = steps
            .iter()
            .filter(|it| *it != step)
            .map(|it| it.action)
            .collect();
        if others.iter().any(|other| silences(*other, step.action)) {
            continue;
        }

        // Of two faults, one may hide the other, or be taken for its cause.
        let is_alone = others.iter().all(|other| is_harmless(*other));
        faults.push((step.action, if is_alone { text } else { String::new() }));
    }
    faults
}

fn is_lasting(step: &Step) -> bool {
    let limit = match step.action {
        Action::Hang(_, Daemon::Corosync) => HUNG_COROSYNC_SECONDS,
        _ => LASTING_SECONDS,
    };
    step.end - step.start >= limit
}

/// `None` if no report is due. With an empty text, any report will do.
fn text_of_report(action: Action, names: &[String]) -> Option<String> {
    match action {
        Action::PowerCut(node)
        | Action::DeclareDead(node)
        | Action::Shutdown(node)
        | Action::PullCable(node)
        | Action::Drop(Traffic::Port(node)) => Some(format!("{} is unreachable", names[node])),
        Action::FillDisk(node)
        | Action::StopPmxcfs(node)
        | Action::Hang(node, Daemon::Mount | Daemon::Pmxcfs)
        | Action::Drop(
            Traffic::To(node)
            | Traffic::From(node)
            | Traffic::CorosyncOf(node)
            | Traffic::NetworkOf(_, node),
        ) => Some(names[node].clone()),
        Action::Drop(Traffic::All | Traffic::Corosync | Traffic::Network(_))
        | Action::Hang(_, Daemon::MetadataServer | Daemon::Chunkserver | Daemon::Corosync) => {
            Some(String::new())
        }
        // A site without power sends nothing, and guests feel neither a clock nor the other daemons.
        // No probe watches one direction between two nodes. The rest are commands, or do not last.
        _ => None,
    }
}

/// Whether `other` holds the alerts about `fault` back, or may end that fault early.
fn silences(other: Action, fault: Action) -> bool {
    match (other, fault) {
        (Action::SitePowerCut | Action::SiteMaintenance(_) | Action::Maintenance(_), _)
        | (Action::DoctorFix(_), Action::StopPmxcfs(_) | Action::Hang(..)) => true,
        (Action::Switch(_), _) => matches!(fault, Action::Hang(_, Daemon::MetadataServer)),
        (Action::Kill(node, daemon), _) => fault == Action::Hang(node, daemon),
        (_, Action::StopPmxcfs(node) | Action::Hang(node, _) | Action::FillDisk(node)) => {
            other.powers_off() == Some(node)
        }
        _ => false,
    }
}

fn is_harmless(action: Action) -> bool {
    matches!(
        action,
        Action::Backup(_)
            | Action::Migrate(..)
            | Action::DoctorFix(_)
            | Action::SiteApply(..)
            | Action::StepClock(..)
            | Action::Switch(_)
    )
}

/// The line that reports a fault with `text`. An alert that was still open counts, because a problem
/// that soon returns is not mailed again. One that has never ended is about something else.
fn find_report<'m>(earlier: &'m [String], new: &'m [String], text: &str) -> Option<&'m str> {
    let mut last_alerts = BTreeMap::new();
    for line in earlier.iter().flat_map(|mail| mail.lines()) {
        if let Some((id, _)) = parse_alert(line) {
            last_alerts.insert(id, line);
        }
    }
    last_alerts.retain(|id, _| {
        let end = format!("[{id}] resolved");
        earlier.iter().chain(new).any(|mail| mail.contains(&end))
    });

    let is_report = |line: &str| match parse_alert(line) {
        Some((_, state)) => state != "resolved",
        None => FAULT_EVENTS.iter().any(|event| line.contains(event)),
    };
    let mut lines = new
        .iter()
        .flat_map(|mail| mail.lines())
        .chain(last_alerts.into_values());
    lines.find(|line| is_report(line) && line.contains(text))
}

/// The id and the state in a line `[ID] STATE: MESSAGE`.
fn parse_alert(line: &str) -> Option<(&str, &str)> {
    let (id, rest) = line.strip_prefix('[')?.split_once("] ")?;
    Some((id, rest.split_once(": ")?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_due_for_a_long_fault_outside_maintenance() {
        let step = |end, action| Step {
            start: 0,
            end,
            action,
        };
        let cut = step(90, Action::PowerCut(1));
        for (steps, wanted) in [
            (vec![step(50, cut.action)], None),
            (
                vec![cut, step(0, Action::Backup(0))],
                Some("b is unreachable"),
            ),
            (vec![cut, step(50, Action::PullCable(0))], Some("")),
            (vec![cut, step(90, Action::SiteMaintenance(0))], None),
        ] {
            let faults = lasting_faults(&steps, &["a".into(), "b".into()]);
            assert_eq!(faults.first().map(|(_, text)| text.as_str()), wanted);
        }
    }

    #[test]
    fn only_an_alert_that_is_new_or_keeps_returning_is_a_report() {
        let begun = "[space:/@b] failed: full";
        let ended = "[space:/@b] resolved: full";
        for (earlier, new, wanted) in [
            ("", begun, true),
            (begun, "", false),
            (&format!("{ended}\n{begun}"), "", true),
            (&format!("{begun}\n{ended}"), "", false),
            ("", ended, false),
            ("", "From: root@b\n[space:/@a] failed: full", false),
        ] {
            let is_found = find_report(&[earlier.into()], &[new.into()], "@b").is_some();
            assert_eq!(is_found, wanted, "{earlier:?} {new:?}");
        }
    }
}

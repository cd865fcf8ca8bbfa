//! Makes one message of several alerts, with the likeliest cause as its subject. Does no I/O.

use std::cmp::Reverse;

use cias_site::Site;
use cias_status_page::format::count_of;
use cias_status_page::problem::{UNREACHABLE_PROBLEM, name_in};
use cias_status_page::promises::PromiseState;

use super::Alert;
use crate::event::{Event, EventKind};
use crate::without_particulars;

/// The names of problems that mostly follow from another one.
const SYMPTOMS: [&str; 9] = [
    "write", "waits", "restart", "gateway", "votes", "copies", "memory", "mail", "webhook",
];

/// Further alerts with the same cause go to the end of a message, which a chat may cut off.
const MAX_ALIKE_IN_FRONT: usize = 3;

/// Splits `alerts`, which are in their order of arrival, into those that begin and those that end.
/// The end of a problem that has since returned goes with its return, so it is not the last word.
pub(super) fn group(mut alerts: Vec<Alert>) -> [Vec<Alert>; 2] {
    let mut begun: Vec<Alert> = Vec::new();
    let mut ended = Vec::new();
    while let Some(alert) = alerts.pop() {
        let has_returned = begun.iter().any(|it| it.problem_id == alert.problem_id);
        if alert.is_resolved() && !has_returned {
            ended.insert(0, alert);
        } else {
            begun.insert(0, alert);
        }
    }
    [begun, ended]
}

/// `None` without any alert.
pub(super) fn compose(site: &Site, group: &[Alert]) -> Option<Event> {
    let has_ended = group.iter().all(Alert::is_resolved);
    let mut alerts: Vec<&Alert> = group.iter().collect();
    alerts.retain(|alert| alert.is_resolved() == has_ended);
    alerts.sort_by_key(|alert| {
        let name = name_in(&alert.problem_id);
        (
            name != UNREACHABLE_PROBLEM,
            SYMPTOMS.contains(&name),
            Reverse(alert.state),
        )
    });

    let (cause, others) = alerts.split_first()?;
    let mut subject = headline(cause);
    if !others.is_empty() {
        let more = count_of(others.len() as u64, "more problem");
        subject = format!("{subject} (and {more})");
    }

    let (kind, remedy) = if has_ended {
        (
            EventKind::Resolved,
            "nothing; `cias doctor` shows any other findings",
        )
    } else {
        (
            EventKind::Findings,
            "`cias doctor` shows all findings as they are now, and how to accept a warning",
        )
    };
    let lines = describe_by_cause(&alerts);
    let mut event = Event::report(kind, site, &cause.origin, &subject, remedy, &lines);
    event.is_failure = alerts.iter().any(|it| it.state == PromiseState::Failed);
    if let Some(step) = first_step(cause).filter(|_| !has_ended) {
        event.reason = format!("{subject}; {step}");
    }
    Some(event)
}

/// Adds the message about some `alerts` to the event of the `failover` that they have caused.
pub(super) fn merge(alerts: &Event, failover: &Event) -> Event {
    let details = [&alerts.machine, &failover.machine].map(|it| it.as_deref().unwrap_or_default());
    let mut subject = alerts.subject.clone();
    let mut separator = "\n\n".to_owned();
    if failover.kind == EventKind::MasterMoved {
        separator = format!("\n\n{}\n", failover.reason);
        subject = format!("{subject}; {} is the Master", failover.node);
    }
    Event {
        subject,
        reason: alerts.reason.clone(),
        machine: Some(details.join(&separator)),
        is_failure: true,
        ..failover.clone()
    }
}

/// The message about a lost node has the counts of its guests, the remedy, and then the guests.
fn parts_of_loss(alert: &Alert) -> Option<Vec<&str>> {
    let is_loss = name_in(&alert.problem_id) == UNREACHABLE_PROBLEM && !alert.is_resolved();
    is_loss.then(|| alert.message.split("; ").collect())
}

/// What the administrator is to do first.
fn first_step(alert: &Alert) -> Option<String> {
    match parts_of_loss(alert) {
        Some(parts) => parts.get(1).map(ToString::to_string),
        None => Some(format!(
            "run on {}: {}",
            alert.node,
            alert.command.as_ref()?
        )),
    }
}

fn describe_by_cause(alerts: &[&Alert]) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&Alert>)> = Vec::new();
    for &alert in alerts {
        let explanation = alert.message.split_once(": ").unwrap_or_default().1;
        let name = name_in(&alert.problem_id);
        let cause = format!("{name} {}", without_particulars(explanation));
        match groups.iter_mut().find(|(it, _)| *it == cause) {
            Some((_, alike)) => alike.push(alert),
            None => groups.push((cause, vec![alert])),
        }
    }

    let mut lines = Vec::new();
    let mut last_lines = Vec::new();
    for (_, alike) in groups {
        let (first, further) = alike.split_at(alike.len().min(MAX_ALIKE_IN_FRONT));
        lines.extend(first.iter().flat_map(|alert| describe(alert)));
        if !further.is_empty() {
            lines.push(format!("    and {} more like this, below", further.len()));
            last_lines.extend(further.iter().flat_map(|alert| describe(alert)));
        }
    }
    [lines, last_lines].concat()
}

/// The beginning of the alert's line in a message.
pub(super) fn label(alert: &Alert) -> String {
    format!("[{}] {}", alert.problem_id, state_word(alert))
}

fn state_word(alert: &Alert) -> &'static str {
    if alert.is_resolved() {
        "resolved"
    } else {
        alert.state.as_str()
    }
}

fn headline(alert: &Alert) -> String {
    let state = state_word(alert);
    let summary = match parts_of_loss(alert) {
        Some(parts) => parts[0],
        None => alert.message.split(": ").next().unwrap_or_default(),
    };
    let node = &alert.node;
    if alert.problem_id.ends_with(&format!("@{node}")) {
        format!("{state}: {node}: {summary}")
    } else {
        format!("{state}: {summary}")
    }
}

fn describe(alert: &Alert) -> Vec<String> {
    let id = &alert.problem_id;
    if alert.is_resolved() {
        return vec![format!("[{id}] {}", headline(alert))];
    }

    let parts = parts_of_loss(alert).unwrap_or_else(|| vec![&alert.message]);
    let mut lines = vec![format!("{}: {}", label(alert), parts[0])];
    lines.extend(parts.iter().skip(1).map(|part| format!("    {part}")));
    if let Some(command) = &alert.command {
        let node = &alert.node;
        lines.push(format!("    run on {node}: {command}"));
    }
    lines
}

//! The page's findings and headline. To the probes' problems it adds only what no probe can report:
//! that a server's setup has stopped, and that the page's own data are stale.

use std::cmp::Reverse;

use super::promises::SiteResults;
use super::{Inputs, value_of};
use crate::format::{count_of, describe_unreachable, duration};
use crate::problem::{RECOVERY_PROBLEM, STALE_PROBLEM};
use crate::promises::PromiseState;
use crate::snapshot::{Finding, Health, Level, Node, NodeState, PromiseStatus, Setup, Sources};

pub(super) fn list(inputs: &Inputs, nodes: &[Node], results: &SiteResults) -> Vec<Finding> {
    let mut findings = results.findings();
    findings.extend(nodes.iter().filter_map(stopped_setup));
    findings.extend(stale_data(inputs));
    findings.sort_by_key(|finding| Reverse(finding.level));
    findings
}

fn stopped_setup(node: &Node) -> Option<Finding> {
    let setup = node.setup.as_ref().filter(|setup| setup.has_failed)?;
    let reason = setup.reason.as_deref().unwrap_or("its console shows why");
    let has_shell = setup.stage != Setup::INSTALL_STAGE;
    Some(Finding {
        id: None,
        level: Level::Error,
        kind: "setup".to_owned(),
        node: node.name.clone(),
        message: format!("its setup has stopped: {reason}"),
        command: has_shell.then(|| "cias status".to_owned()),
    })
}

fn stale_data(inputs: &Inputs) -> Option<Finding> {
    let id = format!("{STALE_PROBLEM}@{}", inputs.own_name);
    let own_report = inputs.reports.nodes.get(&inputs.own_name);
    let own_health = value_of(own_report.and_then(|report| report.health.as_ref()));
    if own_health.is_some_and(|health| health.acknowledged.contains(&id)) {
        return None;
    }

    let sources = inputs.sources();
    let (freshness, subject) = [
        (sources.election, "its status collector"),
        (sources.nodes, "its cluster file system, /etc/pve,"),
    ]
    .into_iter()
    .find_map(|(freshness, subject)| Some((freshness.filter(|it| it.is_stale)?, subject)))?;

    let age = duration(freshness.age_seconds);
    Some(Finding {
        id: Some(id),
        level: Level::Warning,
        kind: STALE_PROBLEM.to_owned(),
        node: inputs.own_name.clone(),
        message: format!("{subject} has not answered for {age}, so some data here are stale"),
        command: Some("cias doctor".to_owned()),
    })
}

pub(super) fn health(
    findings: &[Finding],
    nodes: &[Node],
    sources: &Sources,
    promises: &[PromiseStatus],
    results: &SiteResults,
) -> Health {
    let count_at = |level| findings.iter().filter(|it| it.level == level).count() as u64;
    let errors = count_at(Level::Error);
    let warnings = count_at(Level::Warning);
    let busy = nodes
        .iter()
        .filter(|node| node.level == Level::Busy)
        .count() as u64;

    let in_state = |state| promises.iter().filter(move |it| it.state == state);
    let pending: Vec<_> = in_state(PromiseState::Pending)
        .map(|it| it.name.as_str())
        .chain(results.is_cluster_pending().then_some("cluster"))
        .collect();
    let names_in = |state| -> Vec<String> {
        let nodes = nodes.iter().filter(|node| node.state == state);
        nodes.map(|node| node.name.clone()).collect()
    };
    let unreachable = names_in(NodeState::Unreachable);
    let maintenance = match &names_in(NodeState::Maintenance)[..] {
        [] => None,
        [name] => Some(format!("{name} is in maintenance")),
        names => Some(format!("{} nodes are in maintenance", names.len())),
    };

    let (level, mut summary) = if !unreachable.is_empty() {
        (Level::Error, describe_unreachable(&unreachable))
    } else if results.has_failure(RECOVERY_PROBLEM) {
        (Level::Error, "The site waits for a recovery".to_owned())
    } else if errors > 0 {
        let problems = count_of(errors, "problem");
        let verb = if errors == 1 { "needs" } else { "need" };
        (Level::Error, format!("{problems} {verb} attention"))
    } else if warnings > 0 {
        let warnings = count_of(warnings, "warning");
        (Level::Warning, format!("Running, with {warnings}"))
    } else if busy > 0 {
        let servers = count_of(busy, "server");
        (Level::Busy, format!("Setting up {servers}"))
    } else if nodes.is_empty() || sources.nodes.is_none() {
        (Level::Busy, "Waiting for the first data".to_owned())
    } else if in_state(PromiseState::Unknown).count() > 0 {
        (Level::Busy, "Not all nodes report their health".to_owned())
    } else if let Some(maintenance) = &maintenance {
        (Level::Busy, maintenance.clone())
    } else if !pending.is_empty() {
        let pending = pending.join(", ");
        (Level::Busy, format!("Setting up or checking: {pending}"))
    } else {
        (Level::Ok, "Everything is fine".to_owned())
    };
    if let Some(maintenance) = maintenance.filter(|_| level >= Level::Warning) {
        summary = format!("{summary}; {maintenance}");
    }
    Health {
        level,
        summary,
        is_cluster_pending: results.is_cluster_pending(),
        awaits_shared_storage: Some(results.awaits_shared_storage()),
    }
}

//! The state of each promise in the whole site. It is ok only with a fresh ok from every node that
//! is reachable. The loss of a node counts once, against the redundancy.

use std::collections::BTreeSet;

use super::{Inputs, fresh_value_of};
use crate::problem::{
    FindingKind, NO_MASTER_PROBLEM, NO_QUORUM_PROBLEM, STORAGES_PROBLEM, UNREACHABLE_PROBLEM,
    concerns_shared_storage,
};
use crate::promises::{COPIES_PROBLEM, HealthReading, Problem, Promise, PromiseState, problems_in};
use crate::snapshot::{Finding, Node, NodeState, PromiseStatus};

/// The promises that only the Master probes.
const MASTERS_PROMISES: [Promise; 2] = [Promise::Redundancy, Promise::Gateway];

/// The nodes' results, and why some are missing.
pub(super) struct SiteResults<'a> {
    fresh: Vec<(&'a str, &'a HealthReading)>,
    missing: Vec<&'a Node>,
    /// What the node that serves the page sees of the others.
    view: &'a [Problem],
    has_lost_node: bool,
}

impl<'a> SiteResults<'a> {
    pub(super) fn gather(inputs: &'a Inputs, nodes: &'a [Node]) -> Self {
        let health_of =
            |name: &str| fresh_value_of(inputs.reports.nodes.get(name)?.health.as_ref());
        let mut results = Self {
            fresh: Vec::new(),
            missing: Vec::new(),
            view: health_of(&inputs.own_name).map_or(&[], |own| &own.view),
            has_lost_node: nodes.iter().any(|it| it.state == NodeState::Unreachable),
        };
        for node in nodes {
            let is_excused = node.state == NodeState::Maintenance && !node.is_master;
            if !node.is_member || is_excused || node.state == NodeState::Unreachable {
                continue;
            }
            match health_of(&node.name) {
                Some(health) => results.fresh.push((&node.name, health)),
                None => results.missing.push(node),
            }
        }
        results
    }

    fn covers_site(&self) -> bool {
        self.fresh.iter().any(|(_, health)| health.covers_site)
    }

    /// Each problem with its node, which is the one that reports it unless it names another.
    fn problems(&self) -> impl Iterator<Item = (&str, Promise, &Problem)> {
        let reported = self.fresh.iter().flat_map(|(reporter, health)| {
            let problems = problems_in(&health.results).into_iter();
            problems.map(|(promise, problem)| match problem.node.as_str() {
                "" => (*reporter, promise, problem),
                node => (node, promise, problem),
            })
        });
        reported.chain(
            self.view
                .iter()
                .map(|it| (it.node.as_str(), Promise::Cluster, it)),
        )
    }

    pub(super) fn has_failure(&self, name: &str) -> bool {
        self.problems()
            .any(|(_, _, it)| it.name() == name && it.state == PromiseState::Failed)
    }

    pub(super) fn is_cluster_pending(&self) -> bool {
        self.problems()
            .any(|(_, of, it)| of == Promise::Cluster && it.state == PromiseState::Pending)
    }

    pub(super) fn awaits_shared_storage(&self) -> bool {
        let is_awaited = |it: &Problem| match it.state {
            // Until a node has checked its storages once, nothing is known of them.
            PromiseState::Pending if it.name() == STORAGES_PROBLEM => true,
            PromiseState::Pending | PromiseState::Unknown | PromiseState::Failed => {
                concerns_shared_storage(&it.id)
            }
            // A storage with a warning is slow, but works.
            _ => false,
        };
        !self.missing.is_empty() || self.problems().any(|(_, _, it)| is_awaited(it))
    }

    /// Causes come before their effects.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut problems: Vec<_> = self
            .problems()
            .filter(|(_, _, it)| it.state.needs_attention())
            .collect();
        problems.sort_by_key(|(_, _, it)| {
            (
                it.name() != UNREACHABLE_PROBLEM,
                it.caused_by.is_some(),
                it.kind,
            )
        });

        let mut shown = BTreeSet::new();
        let mut findings = Vec::new();
        for (node, promise, problem) in problems {
            // Each node reports that it lacks a Master or quorum.
            let key = match problem.name() {
                name @ (NO_MASTER_PROBLEM | NO_QUORUM_PROBLEM) => name,
                _ => &problem.id,
            };

            let is_new = shown.insert(key);
            if is_new {
                findings.push(Finding {
                    id: Some(problem.id.clone()),
                    level: problem.state.level(),
                    kind: finding_kind(promise, problem),
                    node: node.to_owned(),
                    message: problem.message.clone(),
                    command: problem.command.clone(),
                });
            }
        }
        findings
    }

    pub(super) fn status_of(&self, promise: Promise) -> PromiseStatus {
        let states = self.fresh.iter().map(|it| promise.state_in(&it.1.results));
        let mut state = states.max().unwrap_or_default();

        let mut notes = Vec::new();
        for (node, of, problem) in self.problems() {
            if of == promise && !problem.state.needs_attention() {
                notes.push(format!("{node}: {}", problem.message));
            }
        }

        if !MASTERS_PROMISES.contains(&promise) {
            for node in &self.missing {
                state = state.max(match node.state {
                    NodeState::Starting => PromiseState::Pending,
                    _ => PromiseState::Unknown,
                });
                notes.push(format!("{} reports no results", node.name));
            }
        } else if !self.covers_site() {
            state = state.max(if self.has_lost_node {
                PromiseState::Pending
            } else {
                PromiseState::Unknown
            });
            notes.push("no Master reports results".to_owned());
        }
        if promise == Promise::Redundancy && self.has_lost_node {
            state = state.max(PromiseState::Warning);
            notes.insert(0, "a node is lost already".to_owned());
        }

        PromiseStatus {
            name: promise,
            title: promise.title().to_owned(),
            state,
            level: state.level(),
            notes,
        }
    }
}

/// The kinds are documented, and so do not always follow the names of the promises.
fn finding_kind(promise: Promise, problem: &Problem) -> String {
    let kind = match promise {
        Promise::Cluster => match problem.kind {
            FindingKind::Silent => UNREACHABLE_PROBLEM,
            FindingKind::Promise => problem.name(),
            kind => return kind.name(),
        },
        Promise::Writes => "mount",
        Promise::Space if problem.state == PromiseState::Failed => "disk-full",
        Promise::Disks | Promise::Space => "disk",
        _ if problem.id == COPIES_PROBLEM => "chunks",
        _ => promise.as_str(),
    };
    kind.to_owned()
}

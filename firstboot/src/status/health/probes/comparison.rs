//! What only the reports of all nodes together show, and what nodes of earlier releases do not track
//! themselves. Asking costs a login on each node, so most runs repeat the last answer.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_status_page::problem::{FindingKind, NO_MASTER_PROBLEM, Problem, UNREACHABLE_PROBLEM};
use cias_status_page::promises::PromiseState;
use cias_status_page::readings::{DoctorReading, Reading};

use super::{Check, Outcome, ProbedNode, pending};
use crate::master::elector::view::ElectorView;
use crate::state::update::UpdateRecord;
use crate::status::health::examination::compare::{ExaminedNode, PVE_VERSIONS_PROBLEM};
use crate::status::health::examination::node_report::{Extent, PmxcfsState};
use crate::status::health::examination::{self, Examination};

pub(super) const COMPARISON_PROBE: &str = "comparison";

/// The comparison stays out of a failover: no node may have come or gone for so long.
const CALM_PERIOD: Duration = Duration::from_secs(20);

const HEALTHY_PAUSE: Duration = Duration::from_mins(5);

/// Shorter than the probe's confirmation time, so that a problem is seen twice before it counts.
const PAUSE_AFTER_PROBLEMS: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Comparison {
    heard: BTreeSet<String>,
    /// A monotonic time.
    due_at: Duration,
    problems: Vec<Problem>,
}

impl Check for Comparison {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let view = ElectorView::read_fresh(root);
        let reachable = view.iter().flat_map(ElectorView::reachable);
        let heard = reachable.map(|(_, status)| status.name.clone()).collect();
        if heard != self.heard {
            self.heard = heard;
            self.due_at = clock::monotonic() + CALM_PERIOD;
            self.problems = vec![pending(
                COMPARISON_PROBE,
                "the nodes are compared in a moment",
            )];
        }

        if clock::monotonic() >= self.due_at {
            let problems = compare(root, node)?;
            let is_unchanged = problems
                .iter()
                .map(|it| &it.id)
                .eq(self.problems.iter().map(|it| &it.id));
            let pause = if problems.is_empty() {
                HEALTHY_PAUSE
            } else if is_unchanged {
                PAUSE_AFTER_PROBLEMS * 2
            } else {
                PAUSE_AFTER_PROBLEMS
            };
            self.due_at = clock::monotonic() + pause;
            self.problems = problems;
            Reading::now(DoctorReading::default()).publish(root)?;
        }
        Ok(Some(self.problems.clone()))
    }
}

fn compare(root: &Sysroot, node: &ProbedNode) -> Result<Vec<Problem>> {
    let Examination { nodes, findings } =
        examination::examine(root, &node.site, node.pace, Extent::Facts)?;

    let mut problems: Vec<Problem> = Vec::new();
    for mut problem in findings.into_iter().filter(|it| is_news(it, &nodes)) {
        if problem.id == PVE_VERSIONS_PROBLEM && matches!(UpdateRecord::read(root), Ok(Some(_))) {
            problem.state = PromiseState::Pending;
        }
        // An earlier release's findings of one kind share an id.
        match problems.iter_mut().find(|it| it.id == problem.id) {
            Some(first) => first.message = format!("{}; {}", first.message, problem.message),
            None => problems.push(problem),
        }
    }
    Ok(problems)
}

/// False for what another probe tracks, and for what is normal while a node is being set up.
pub(crate) fn is_news(problem: &Problem, nodes: &[ExaminedNode]) -> bool {
    if problem.is_mailed
        || problem.name() == UNREACHABLE_PROBLEM
        || problem.kind == FindingKind::SiteMaintenance
    {
        return false;
    }
    let Some(node) = nodes.iter().find(|it| it.peer.name == problem.node) else {
        return true;
    };
    let Ok(report) = &node.report else {
        return node.peer.keys.is_some() || problem.kind == FindingKind::RunsTwice;
    };

    // The second node's join takes the quorum away before that node is a member.
    let may_be_a_join = nodes.len() == 1
        && report.pmxcfs == PmxcfsState::Outvoted
        && problem.kind == FindingKind::NoQuorum;
    let is_part_of_setup = report.is_setting_up && problem.state < PromiseState::Failed;
    let is_reported_there =
        problem.name() == NO_MASTER_PROBLEM && report.hears_master == Some(false);
    !(may_be_a_join || is_part_of_setup || is_reported_there)
}

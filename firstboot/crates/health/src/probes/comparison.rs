//! What only the reports of all nodes together show. Asking costs a login on each node, so most runs
//! repeat the last answer.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_host::clock;
use cias_host::system::System;
use cias_state::agent;
use cias_state::update::UpdateRecord;
use cias_status_page::problem::{
    FindingKind, NO_MASTER_PROBLEM, NO_QUORUM_PROBLEM, Problem, UNREACHABLE_PROBLEM,
};
use cias_status_page::promises::PromiseState;
use cias_status_page::readings::{DoctorReading, Reading};

use super::quorum::PmxcfsState;
use super::{Check, Outcome, ProbedNode, members, pending};
use crate::examination::compare::{ExaminedNode, PVE_VERSIONS_PROBLEM};
use crate::examination::node_report::{Extent, NodeReport};
use crate::examination::{self, Examination, examiner};

pub(super) const COMPARISON_PROBE: &str = "comparison";
pub(super) const OWN_COMPARISON_PROBE: &str = "own-comparison";

/// The comparison stays out of a failover: no node may have come or gone for so long.
const CALM_PERIOD: Duration = Duration::from_secs(20);

const HEALTHY_PAUSE: Duration = Duration::from_mins(5);

/// Just below the probe's confirmation time, so that a problem is seen again before it counts.
const PAUSE_AFTER_PROBLEMS: Duration = Duration::from_secs(55);

/// How long a node relies on another one's examination: a minute longer than [`HEALTHY_PAUSE`].
const EXAMINER_TIMEOUT: Duration = Duration::from_mins(6);

#[derive(Default)]
pub(super) struct Comparison {
    /// How many other nodes get one more [`CALM_PERIOD`] each to examine before this one does.
    rank: u32,
    heard: BTreeSet<String>,
    /// A monotonic time.
    due_at: Duration,
    problems: Vec<Problem>,
    /// A node has come or gone since the `problems` were found.
    is_outdated: bool,
    has_lost_node: bool,
}

impl Comparison {
    /// A new cluster that has only grown is in no failover.
    fn may_compare_early(&self, node: &ProbedNode, view: Option<&ElectorView>) -> bool {
        let is_first_master = node.is_master && view.is_none_or(|it| it.status.ballot.term <= 1);
        is_first_master
            && self.problems.is_empty()
            && !self.has_lost_node
            && agent::was_elected_in_this_boot(&node.root)
    }
}

impl Check for Comparison {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let view = ElectorView::read_fresh(root);
        let reachable = view.iter().flat_map(ElectorView::reachable);
        let heard = reachable.map(|(_, status)| status.name.clone()).collect();
        self.has_lost_node |= !self.heard.is_subset(&heard);
        if heard != self.heard {
            self.heard = heard;
            self.due_at = clock::monotonic() + CALM_PERIOD * (self.rank + 1);
            self.is_outdated = true;
        }

        if clock::monotonic() >= self.due_at {
            let started_at = clock::monotonic();
            self.problems = compare(node, &self.problems)?;
            self.is_outdated = false;
            self.due_at = started_at
                + if self.problems.is_empty() {
                    HEALTHY_PAUSE
                } else {
                    PAUSE_AFTER_PROBLEMS
                };
            Reading::now(DoctorReading::default()).publish(root)?;
        }
        // A joining node's problems may pass by themselves, so only a clean result counts early, and
        // the due comparison still follows.
        if self.is_outdated && self.may_compare_early(node, view.as_ref()) {
            self.is_outdated = !compare(node, &[]).is_ok_and(|found| found.is_empty());
        }
        if self.is_outdated {
            let message = "the nodes are compared in a moment";
            return Ok(Some(vec![pending(COMPARISON_PROBE, message)]));
        }
        Ok(Some(self.problems.clone()))
    }
}

/// Without a Master, the reachable node whose name sorts first compares the nodes for all. It may be
/// broken itself, so any node that is not examined in time takes over.
#[derive(Default)]
pub(super) struct WithoutMaster(Comparison);

impl Check for WithoutMaster {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        if node.is_master || members::hears_master(root) != Some(false) {
            *self = Self::default();
            return Ok(Some(Vec::new()));
        }

        let all = peers::all_or_warn(root);
        let absent = members::absent_nodes(root, &all);
        let mut earlier: Vec<String> = all.into_iter().map(|peer| peer.name).collect();
        earlier.retain(|name| *name < node.identity.name && !absent.contains(name));
        let is_examined =
            examiner::recent(root, EXAMINER_TIMEOUT).is_some_and(|name| earlier.contains(&name));
        // After a power cut all nodes are setting up, and none of them can raise the others' alerts.
        let leaves_it_to_first = node.is_setting_up && !earlier.is_empty();
        let is_in_maintenance = absent.contains(&node.identity.name);
        if is_examined || leaves_it_to_first || is_in_maintenance {
            *self = Self::default();
            let message = "another node compares the nodes while there is no Master";
            let problem = pending(OWN_COMPARISON_PROBE, message).with_cause(NO_MASTER_PROBLEM);
            return Ok(Some(vec![problem]));
        }

        self.0.rank = u32::try_from(earlier.len())?;
        let mut problems = self.0.run(system, node)?.unwrap_or_default();
        // Only a problem with this probe's name keeps its others from being called resolved.
        for problem in problems.iter_mut().filter(|it| it.id == COMPARISON_PROBE) {
            OWN_COMPARISON_PROBE.clone_into(&mut problem.id);
        }
        Ok(Some(problems))
    }
}

fn compare(node: &ProbedNode, before: &[Problem]) -> Result<Vec<Problem>> {
    let root = &node.root;
    // While a node is setting up, its new problems stay pending, so no other node may rely on it.
    let examiner = (!node.is_master && !node.is_setting_up).then(|| node.identity.name.clone());
    let Examination {
        nodes,
        mut findings,
    } = examination::examine(node, node.pace, Extent::Facts, examiner)?;
    if !node.is_master {
        findings.retain(|it| it.node == node.identity.name || !has_other_examiner(it, &nodes));
    }

    let mut problems: Vec<Problem> = Vec::new();
    for mut problem in findings.into_iter().filter(|it| is_news(it, &nodes)) {
        if problem.id == PVE_VERSIONS_PROBLEM && matches!(UpdateRecord::read(root), Ok(Some(_))) {
            problem.state = PromiseState::Pending;
        }
        if explains_reported_lack_of_quorum(&problem, &nodes) {
            problem = problem.with_cause(NO_QUORUM_PROBLEM);
        }
        // Findings of one kind about one node may share an id.
        match problems.iter_mut().find(|it| it.id == problem.id) {
            Some(first) => first.message = format!("{}; {}", first.message, problem.message),
            None => problems.push(problem),
        }
    }

    // The problems of a node that does not answer have not ended.
    for old in before {
        let is_unexamined = nodes
            .iter()
            .any(|it| it.peer.name == old.node && it.report.is_err());
        if is_unexamined && problems.iter().all(|it| it.id != old.id) {
            problems.push(
                old.clone()
                    .with_state(PromiseState::Pending)
                    .with_cause(UNREACHABLE_PROBLEM),
            );
        }
    }
    Ok(problems)
}

/// Whether the problem's node is left to a Master that it hears, or to itself, as it sent no report.
pub(crate) fn has_other_examiner(problem: &Problem, nodes: &[ExaminedNode]) -> bool {
    let lacks_master = |report: &NodeReport| report.hears_master == Some(false);
    let subject = nodes.iter().find(|it| it.peer.name == problem.node);
    subject.is_some_and(|it| !it.report.as_ref().is_ok_and(lacks_master))
}

/// Whether the problem's node has raised its own alert about its `/etc/pve`.
fn explains_reported_lack_of_quorum(problem: &Problem, nodes: &[ExaminedNode]) -> bool {
    let own = nodes.iter().find(|it| it.peer.name == problem.node);
    let is_reported = own
        .and_then(|it| it.report.as_ref().ok())
        .is_some_and(|report| report.pmxcfs != PmxcfsState::Quorate);
    is_reported && (FindingKind::PmxcfsDown..=FindingKind::NoQuorum).contains(&problem.kind)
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

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::master::state::ElectorPhase;
    use cias_host::testing::Tree;
    use cias_site::HardwareId;
    use cias_state::agent::AgentState;

    use super::*;
    use crate::probes::example_node;

    #[test]
    fn only_the_first_master_of_a_new_cluster_that_has_lost_no_node_compares_early() {
        let tree = Tree::from_text("/proc/sys/kernel/random/\n");
        let root = tree.root();
        std::fs::write(root.path("/proc/sys/kernel/random/boot_id"), "now\n").unwrap();
        let mut node = example_node();
        node.node.root = tree.root();
        let mut comparison = Comparison::default();
        let mut state = AgentState::new(&HardwareId::default());
        for (boot, is_early) in [(None, false), (Some("past"), false), (Some("now"), true)] {
            state.election_boot_id = boot.map(str::to_owned);
            state.write(&root).unwrap();
            let found = comparison.may_compare_early(&node, None);
            assert_eq!(found, is_early, "{boot:?}");
        }

        let mut view = single_voter_view(ElectorPhase::Master);
        for (is_master, term, is_early) in [(false, 1, false), (true, 2, false), (true, 1, true)] {
            node.is_master = is_master;
            view.status.ballot.term = term;
            let found = comparison.may_compare_early(&node, Some(&view));
            assert_eq!(found, is_early, "Master: {is_master}, term {term}");
        }

        comparison.heard.insert("gone".to_owned());
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(root.clone(), &runner);
        comparison.run(&system, &node).unwrap();
        assert!(!comparison.may_compare_early(&node, None));
    }
}

//! The finding about nodes that would have quorum together, but whose corosyncs stay in separate
//! rings. None of them can write, so a restart cannot lose a history. Does no I/O.

use cias_platform::cluster::ClusterStack;
use cias_status_page::problem::{FindingKind, Fix, Problem};

use super::{ExaminedNode, ReportingNode};
use crate::probes::quorum::PmxcfsState;

/// A finding for each node outside the Master's ring, if nothing but the split explains that there
/// is no quorum.
pub(super) fn split_findings(
    stack: &ClusterStack,
    nodes: &[ExaminedNode],
    answered: &[ReportingNode],
) -> Option<Vec<Problem>> {
    // Every node's doctor must choose the same ring, also without a Master.
    let (anchor, anchor_report) = answered
        .iter()
        .min_by_key(|(node, report)| (!report.is_master, &node.peer.name))?;
    let only_lack_votes = answered.iter().all(|(_, report)| {
        report.pmxcfs == PmxcfsState::Outvoted
            && !report.has_corosync_ended
            && report.corosync_key_checksum == anchor_report.corosync_key_checksum
            && report.conf_version == anchor_report.conf_version
    });
    // A living node that has not answered may be writing.
    let are_all_known = nodes
        .iter()
        .all(|node| node.report.is_ok() || !node.is_heard);
    let is_majority = answered.len() * 2 > nodes.len();
    if !(stack.can_stay_split && only_lack_votes && are_all_known && is_majority) {
        return None;
    }

    let anchor_name = &anchor.peer.name;
    let message = format!(
        "no quorum, although enough nodes are up: its {} stays apart from that of {anchor_name}, as when a node crashes while another \
         starts; if a restart does not help, check that the network passes their packets",
        stack.daemon
    );
    let mut findings = Vec::new();
    for (node, report) in answered {
        let name = &node.peer.name;
        let is_in_ring = anchor_report.online.contains(name) && report.online.contains(anchor_name);
        if name != anchor_name && !is_in_ring {
            findings.push(
                Problem::of_node(FindingKind::NoQuorum, name, &message).with_fix(Fix::EndSplit),
            );
        }
    }
    (!findings.is_empty()).then_some(findings)
}

/// Whether any of the `findings` says that the node `me` should restart corosync to end a split.
pub fn is_split_off(findings: &[Problem], me: &str) -> bool {
    findings
        .iter()
        .any(|finding| finding.node == me && finding.fix == Some(Fix::EndSplit))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::super::tests::{findings_on, summary_for};
    use super::*;

    const SPLIT: &str = "outvoted sees=a, outvoted sees=b master, off";

    #[test]
    fn the_nodes_outside_the_masters_ring_restart() {
        assert_eq!(summary_for(SPLIT), "a NoQuorum EndSplit | a Silent -");
        assert_eq!(
            summary_for("outvoted sees=a, outvoted sees=b"),
            "b NoQuorum EndSplit"
        );
    }

    #[test]
    fn nothing_restarts_if_a_node_may_write_or_there_is_another_cause() {
        for nodes in [
            "outvoted sees=a, off, off",
            "outvoted sees=a, outvoted sees=b, heard",
            "outvoted sees=a, outvoted sees=b, quorate sees=c",
            "outvoted sees=a, outvoted sees=b other-key, off",
            "outvoted sees=a conf-3, outvoted sees=b conf-2, off",
            "outvoted sees=a, outvoted sees=b no-multicast, off",
            "outvoted sees=ab, outvoted sees=ab, off",
        ] {
            assert!(!summary_for(nodes).contains("EndSplit"), "{nodes}");
        }

        let tree = Tree::from_text("");
        cias_platform::testing::mark_as_pve9(&tree.root());
        assert!(!is_split_off(&findings_on(&tree.root(), SPLIT), "a"));
    }
}

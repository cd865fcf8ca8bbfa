//! The finding about a node that was off while the cluster's configuration was edited, as by a join
//! or a removal. corosync 3 does not let such a node back in, and only through corosync would
//! pmxcfs get the new file. cman gets the file, but has by then discarded the other nodes'
//! votes. Does no I/O.

use cias_platform::cluster::ClusterStack;
use cias_status_page::problem::{FindingKind, Fix, Problem};

use super::ReportingNode;
use crate::probes::quorum::PmxcfsState;

/// The finding about `node`, if it lacks quorum because it has missed an edit.
pub(super) fn outdated_conf_finding(
    stack: &ClusterStack,
    node: &ReportingNode,
    all: &[ReportingNode],
) -> Option<Problem> {
    let (examined, report) = node;
    if !matches!(
        report.pmxcfs,
        PmxcfsState::Outvoted | PmxcfsState::Unconnected
    ) {
        return None;
    }

    // While the outdated node runs, the writes of the others hang, so they count as unconnected.
    let is_member = |state| {
        matches!(
            state,
            PmxcfsState::Quorate | PmxcfsState::Outvoted | PmxcfsState::Unconnected
        )
    };

    // A rebuilt cluster has another key, and counts its versions from the start.
    let (source, newest) = all
        .iter()
        .filter(|(_, other)| other.corosync_key_checksum == report.corosync_key_checksum)
        .filter(|(_, other)| is_member(other.pmxcfs))
        .filter_map(|(node, other)| Some((&node.peer.name, other.conf_version?)))
        .max_by_key(|(_, version)| *version)?;
    let own = report.conf_version?;
    if own >= newest {
        return discarded_votes_finding(stack, node, all);
    }

    let message = format!(
        "its {} has version {own}, and that of {source} has {newest}: it has missed a change, and cannot rejoin the cluster",
        stack.local_conf
    );
    let finding = Problem::of_node(FindingKind::OutdatedConf, &examined.peer.name, message);
    Some(finding.with_fix(Fix::FetchConfFrom(source.clone())))
}

/// The finding about a node with the newest configuration, if it lacks the quorum that it is part
/// of. Its pmxcfs has met the others' already, so a restart of corosync cannot lose a history.
fn discarded_votes_finding(
    stack: &ClusterStack,
    (examined, report): &ReportingNode,
    all: &[ReportingNode],
) -> Option<Problem> {
    if report.has_corosync_ended || report.false_quorum.is_some() {
        return None;
    }

    let name = &examined.peer.name;
    let (observer, _) = all.iter().find(|(_, other)| {
        other.pmxcfs == PmxcfsState::Quorate
            && other.online.contains(name)
            && other.corosync_key_checksum == report.corosync_key_checksum
            && (other.conf_version.is_none() || other.conf_version == report.conf_version)
    })?;
    let message = format!(
        "it has no quorum, although {} has one and counts it: its {} ignores the other nodes' votes, as after a missed join or removal",
        observer.peer.name, stack.daemon
    );
    Some(Problem::of_node(FindingKind::OutdatedConf, name, message).with_fix(Fix::RestartCorosync))
}

/// Whether any of the `findings` says that only a restart of corosync gives the node `me` quorum.
pub fn needs_corosync_restart(findings: &[Problem], me: &str) -> bool {
    findings
        .iter()
        .any(|finding| finding.node == me && finding.fix == Some(Fix::RestartCorosync))
}

/// The node from which the node `me` should fetch the cluster's configuration, if any of the
/// `findings` says so.
pub fn source_of_newer_conf<'a>(findings: &'a [Problem], me: &str) -> Option<&'a str> {
    findings.iter().find_map(|finding| match &finding.fix {
        Some(Fix::FetchConfFrom(source)) if finding.node == me => Some(source.as_str()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::findings_for;
    use super::*;

    #[test]
    fn only_a_node_without_quorum_fetches_the_newest_configuration_of_its_cluster() {
        for (nodes, wanted) in [
            ("outvoted conf-3, quorate conf-4, off", Some("b")),
            ("unconnected no-cman conf-3, quorate conf-4, off", Some("b")),
            (
                "outvoted conf-3, outvoted conf-5, outvoted conf-4",
                Some("b"),
            ),
            ("outvoted conf-3, unconnected hangs conf-4, off", Some("b")),
            ("outvoted conf-4, quorate conf-4, off", None),
            ("outvoted conf-5, quorate conf-4, off", None),
            ("quorate conf-4, outvoted conf-3, off", None),
            ("outvoted conf-3, quorate conf-4 other-key, off", None),
            ("outvoted conf-3, down conf-4, off", None),
            ("outvoted conf-3 full, quorate conf-4, off", None),
            ("outvoted conf-3, quorate conf-4 rebuilt, off", None),
            ("alone conf-3, quorate conf-4, off", None),
            ("outvoted, quorate, off", None),
        ] {
            let findings = findings_for(nodes);
            assert_eq!(
                source_of_newer_conf(&findings, "a"),
                wanted,
                "{nodes}: {findings:?}"
            );
        }
    }

    #[test]
    fn corosync_is_restarted_on_a_node_that_lacks_the_quorum_that_counts_it() {
        for (nodes, wanted) in [
            ("outvoted conf-4, quorate conf-4, off", true),
            ("outvoted conf-4, quorate, off", true),
            ("outvoted conf-4, quorate conf-4 sees=bc, off", false),
            ("outvoted conf-4, outvoted conf-4, off", false),
            ("outvoted conf-5, quorate conf-4, off", false),
            ("outvoted conf-4, quorate conf-4 other-key, off", false),
            ("outvoted conf-4, quorate conf-4 rebuilt, off", false),
            ("unconnected hangs conf-4, quorate conf-4, off", false),
            ("unconnected no-cman conf-4, quorate conf-4, off", false),
            ("quorate conf-4, outvoted conf-4, off", false),
        ] {
            let findings = findings_for(nodes);
            assert_eq!(
                needs_corosync_restart(&findings, "a"),
                wanted,
                "{nodes}: {findings:?}"
            );
        }
    }
}

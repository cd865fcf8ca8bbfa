//! The finding about a node that was off while the cluster's configuration was edited, as by a join
//! or a removal. corosync 3 does not let such a node back in, and only through corosync would
//! pmxcfs get the new file. Does no I/O.

use cias_platform::cluster::ClusterStack;

use super::ReportingNode;
use crate::diagnostics::doctor::finding::{Finding, FindingKind};
use crate::diagnostics::doctor::fix::Fix;
use crate::diagnostics::doctor::node_report::PmxcfsState;

/// The finding about `node`, if it lacks quorum and another node has a newer configuration.
pub(super) fn outdated_conf_finding(
    stack: &dyn ClusterStack,
    (examined, report): &ReportingNode,
    all: &[ReportingNode],
) -> Option<Finding> {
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
    let own = report.conf_version.filter(|own| *own < newest)?;

    let message = format!(
        "its {} has version {own}, and that of {source} has {newest}: it has missed a change, and cannot rejoin the cluster",
        stack.local_conf()
    );
    let finding = Finding::new(FindingKind::OutdatedConf, &examined.peer.name, message);
    Some(finding.with_fix(Fix::FetchConfFrom(source.clone())))
}

impl Finding {
    /// The node from which the node `me` should fetch the cluster's configuration, if any of the
    /// `findings` says so.
    pub(crate) fn source_of_newer_conf<'a>(findings: &'a [Self], me: &str) -> Option<&'a str> {
        findings.iter().find_map(|finding| match &finding.fix {
            Some(Fix::FetchConfFrom(source)) if finding.node == me => Some(source.as_str()),
            _ => None,
        })
    }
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
                Finding::source_of_newer_conf(&findings, "a"),
                wanted,
                "{nodes}: {findings:?}"
            );
        }
    }
}

//! Findings about a pmxcfs that shows an old state, because its corosync has ended or it
//! cannot synchronise. Does no I/O.

use cias_platform::cluster::ClusterStack;
use cias_platform::cluster::liveness::NotLive;
use cias_status_page::problem::{FindingKind, Fix, Problem};

use super::{REBUILD_COMMAND, ReportingNode};
use crate::probes::quorum::PmxcfsState;

/// The finding about `node`, if its pmxcfs is frozen. `quorate` is a node whose quorum is credible.
pub(super) fn frozen_pmxcfs_finding(
    stack: &ClusterStack,
    node: &ReportingNode,
    all: &[ReportingNode],
    quorate: Option<&ReportingNode>,
) -> Option<Problem> {
    let (examined, report) = node;
    let name = &examined.peer.name;
    let daemon = stack.daemon;
    let finding = |kind, message: &str| Problem::of_node(kind, name, message);

    if let Some(observer) = contradicted_by(node, all) {
        let message = format!(
            "its /etc/pve shows quorum, but {observer} sees it offline: its {daemon} may have ended, and then its files are old"
        );
        return Some(finding(FindingKind::PmxcfsBehind, &message).with_command(stack.start_advice));
    }

    // With another corosync key, corosync would start in vain. That has a finding of its own.
    if report.pmxcfs != PmxcfsState::Unconnected
        || quorate
            .is_some_and(|(_, other)| other.corosync_key_checksum != report.corosync_key_checksum)
    {
        return None;
    }

    if report.has_corosync_ended {
        let ended = if quorate.is_some() {
            let message = format!(
                "{daemon} has ended there, so that its /etc/pve takes no writes and falls behind"
            );
            finding(FindingKind::PmxcfsBehind, &message)
        } else {
            let message =
                format!("no quorum: {daemon} has ended there, so that its vote is missing");
            finding(FindingKind::NoQuorum, &message)
        };
        return Some(ended.with_fix(Fix::StartCorosync));
    }

    // All writes hang for some seconds after a node has died, and a restart would make that worse.
    // A node that could not read its members lists nobody, and its history is unknown.
    let is_left_behind =
        !report.online.is_empty() && quorate.is_some_and(|(_, other)| !other.online.contains(name));
    let symptom = match report.false_quorum.as_ref()? {
        NotLive::Frozen(error) => format!("fail with \"{error}\""),
        _ if is_left_behind => "hang".to_owned(),
        _ => {
            let message = "writes to its /etc/pve hang, as for up to 22 s after a node has died or on a very busy machine: \
                         if `cias doctor --patient` still finds that a minute later, a corosync hangs and its node needs a reboot";
            return Some(finding(FindingKind::Slow, message));
        }
    };
    let message = format!(
        "its pmxcfs cannot synchronise with the cluster: writes {symptom}, and its files may be old"
    );
    Some(finding(FindingKind::PmxcfsBehind, &message).with_fix(Fix::Restart))
}

/// A node that `node` claims to have quorum with, and that sees `node` offline.
pub(super) fn contradicted_by<'a>(
    (examined, report): &ReportingNode,
    all: &[ReportingNode<'a>],
) -> Option<&'a str> {
    if report.pmxcfs != PmxcfsState::Quorate {
        return None;
    }

    let contradicts = |(other, other_report): &&ReportingNode| {
        matches!(
            other_report.pmxcfs,
            PmxcfsState::Quorate | PmxcfsState::Outvoted
        ) && report.online.contains(&other.peer.name)
            && !other_report.online.contains(&examined.peer.name)
    };
    all.iter()
        .find(contradicts)
        .map(|(other, _)| other.peer.name.as_str())
}

/// Why corosync must not be restarted automatically on the node `me`, given all `findings` there.
pub fn obstacle_to_corosync_start(findings: &[Problem], me: &str) -> Option<String> {
    obstacle_to_start(findings, me, |own| own.fix == Some(Fix::StartCorosync))
}

/// The same for a pmxcfs that has died.
pub fn obstacle_to_pmxcfs_start(findings: &[Problem], me: &str) -> Option<String> {
    obstacle_to_start(findings, me, |own| {
        own.kind == FindingKind::PmxcfsDown && own.fix.is_some()
    })
}

/// The same for a pmxcfs that runs, but refuses all writes.
pub fn obstacle_to_pmxcfs_restart(findings: &[Problem], me: &str) -> Option<String> {
    obstacle_to_start(findings, me, |own| {
        own.kind == FindingKind::PmxcfsBehind && own.fix == Some(Fix::Restart)
    })
}

/// Why the nodes may not share one history of `/etc/pve`.
pub fn doubt_about_history(findings: &[Problem], me: &str) -> Option<String> {
    let needs_rebuild = |finding: &Problem| finding.command.as_deref() == Some(REBUILD_COMMAND);
    // A live node that cannot be asked may have a history of its own. A node that is off is
    // reported on `me`.
    let is_unexamined =
        |finding: &Problem| finding.kind == FindingKind::Silent && finding.node != me;
    let finding = findings
        .iter()
        .find(|finding| needs_rebuild(finding) || is_unexamined(finding))?;
    Some(format!("{}: {}", finding.node, finding.message))
}

fn obstacle_to_start(
    findings: &[Problem],
    me: &str,
    calls_for_start: fn(&Problem) -> bool,
) -> Option<String> {
    if let Some(doubt) = doubt_about_history(findings, me) {
        return Some(doubt);
    }

    let own: Vec<&Problem> = findings
        .iter()
        .filter(|finding| finding.node == me)
        .collect();
    if own.iter().any(|finding| calls_for_start(finding)) {
        return None;
    }
    Some(match own.first() {
        Some(cause) => cause.message.clone(),
        None => "the doctor finds no need".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{findings_for, summary_for};
    use super::*;

    /// A node whose cman has ended while it had quorum with all others.
    const DEAD: &str = "unconnected frozen no-cman";

    #[test]
    fn a_dead_cman_is_started_and_no_database_is_replaced_by_a_frozen_one() {
        for (nodes, wanted) in [
            ("DEAD", "a NoQuorum StartCorosync"),
            (
                "DEAD, quorate sees=bc, quorate sees=bc",
                "a PmxcfsBehind StartCorosync",
            ),
            (
                "DEAD, DEAD, outvoted sees=c",
                "a NoQuorum StartCorosync | b NoQuorum StartCorosync",
            ),
            (
                "DEAD, down",
                "b PmxcfsDown Restart | a NoQuorum StartCorosync",
            ),
            (
                "DEAD other-key, quorate sees=bc, quorate sees=bc",
                "a ClusterKey FetchFrom(b)",
            ),
            // b was off when a froze.
            (
                "DEAD sees=ac, quorate sees=bc, quorate sees=bc",
                "a PmxcfsBehind StartCorosync",
            ),
            // a had gone on alone.
            (
                "DEAD sees=a, quorate sees=bc, quorate sees=bc",
                "a TwoHistories cias rebuild",
            ),
        ] {
            assert_eq!(summary_for(&nodes.replace("DEAD", DEAD)), wanted, "{nodes}");
        }
    }

    #[test]
    fn a_node_that_claims_quorum_is_not_believed_against_one_that_sees_it_offline() {
        let start = "PmxcfsBehind service cman start";
        assert_eq!(
            summary_for("quorate, quorate sees=bc, quorate sees=bc"),
            format!("a {start}")
        );
        assert_eq!(
            summary_for("quorate, quorate, outvoted sees=c"),
            format!("a {start} | b {start}")
        );
    }

    #[test]
    fn a_pmxcfs_that_cannot_synchronise_is_restarted_but_not_one_that_waits_for_cman() {
        for (nodes, wanted) in [
            ("quorate, unconnected frozen", "b PmxcfsBehind Restart"),
            (
                "quorate sees=ab, quorate sees=ab, unconnected hangs",
                "c PmxcfsBehind Restart",
            ),
            (
                "unconnected hangs, unconnected hangs, off",
                "a Silent - | a Slow - | b Slow -",
            ),
            ("quorate, quorate, unconnected hangs", "c Slow -"),
            (
                "quorate sees=ab, quorate sees=ab, unconnected hangs sees=",
                "c Slow -",
            ),
            (
                "unconnected hangs sees=, unconnected hangs sees=",
                "a Slow - | b Slow -",
            ),
        ] {
            assert_eq!(summary_for(nodes), wanted, "{nodes}");
        }
    }

    #[test]
    fn cman_is_restarted_automatically_only_if_all_live_nodes_share_one_history() {
        for (nodes, wanted) in [
            ("DEAD", None),
            ("DEAD, DEAD, off", None),
            ("DEAD, quorate sees=bc, quorate sees=bc", None),
            (
                "DEAD sees=a, quorate sees=bc, quorate sees=bc",
                Some("an /etc/pve of their own"),
            ),
            (
                "DEAD, outvoted sees=b, alone apart",
                Some("outside of the cluster"),
            ),
            ("DEAD, empty rebuilt, quorate", Some("rebuild")),
            ("DEAD, quorate sees=bc, heard", Some("ssh fails")),
            (
                "DEAD other-key, quorate sees=bc, quorate sees=bc",
                Some("corosync.authkey"),
            ),
        ] {
            let obstacle =
                obstacle_to_corosync_start(&findings_for(&nodes.replace("DEAD", DEAD)), "a");
            assert_eq!(
                obstacle.is_some(),
                wanted.is_some(),
                "{nodes}: {obstacle:?}"
            );
            assert!(
                obstacle
                    .unwrap_or_default()
                    .contains(wanted.unwrap_or_default()),
                "{nodes}"
            );
        }
    }

    #[test]
    fn a_pmxcfs_that_refuses_writes_is_restarted_once_its_disk_has_space() {
        for (nodes, is_restarted) in [
            ("unconnected frozen, quorate, quorate", true),
            ("unconnected frozen", true),
            ("unconnected frozen full, quorate, quorate", false),
            ("unconnected frozen, quorate, heard", false),
            ("unconnected frozen, quorate apart, alone apart", false),
            ("unconnected hangs, quorate, quorate", false),
        ] {
            let obstacle = obstacle_to_pmxcfs_restart(&findings_for(nodes), "a");
            assert_eq!(obstacle.is_none(), is_restarted, "{nodes}: {obstacle:?}");
        }
    }

    #[test]
    fn pmxcfs_is_restarted_automatically_by_the_same_rules() {
        for (nodes, is_restarted) in [
            ("down", true),
            ("down, down, off", true),
            ("down, quorate sees=bc, quorate sees=bc", true),
            ("down full, quorate sees=bc, quorate sees=bc", false),
            ("down, quorate apart, alone apart", false),
            ("down, empty rebuilt, quorate", false),
            ("down, quorate sees=bc, heard", false),
            ("quorate, quorate, down", false),
        ] {
            let obstacle = obstacle_to_pmxcfs_start(&findings_for(nodes), "a");
            assert_eq!(obstacle.is_none(), is_restarted, "{nodes}: {obstacle:?}");
        }
    }
}

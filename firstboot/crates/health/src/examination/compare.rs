//! The findings that only the reports of all nodes together show. Only the platform is read from
//! this node's files.

mod frozen;
mod outdated_conf;
mod split_rings;

use std::collections::BTreeMap;

use cias_cluster::peers::ClusterPeer;
use cias_host::system::Sysroot;
use cias_platform::clock;
use cias_platform::cluster::{self, ClusterStack};
use cias_status_page::problem::{FindingKind, Fix, NO_QUORUM_PROBLEM, Problem};

use super::guests::RunningGuests;
use super::node_report::NodeReport;
use super::site_file;
use crate::probes::members;
use crate::probes::quorum::PmxcfsState;

pub use self::frozen::{
    doubt_about_history, obstacle_to_corosync_start, obstacle_to_pmxcfs_restart,
    obstacle_to_pmxcfs_start,
};
pub use self::outdated_conf::{needs_corosync_restart, source_of_newer_conf};
pub use self::split_rings::is_split_off;

pub(crate) const PVE_VERSIONS_PROBLEM: &str = "pve-versions";

/// The remedy wherever the nodes may not share one history of `/etc/pve`.
const REBUILD_COMMAND: &str = "cias rebuild";

const MAX_CLOCK_SKEW_SECONDS: i64 = 5;

/// One node, as the doctor has found it.
pub(crate) struct ExaminedNode {
    pub(crate) peer: ClusterPeer,
    /// The node's report, or why there is none.
    pub(crate) report: Result<NodeReport, String>,
    /// By how many seconds the node's clock is ahead of this node's.
    pub(crate) clock_offset: i64,
    /// This node's elector hears the node.
    pub(crate) is_heard: bool,
    /// The guests that run on the node, as far as that is known.
    pub(crate) guests: RunningGuests,
}

/// A node that has answered, with its report.
type ReportingNode<'a> = (&'a ExaminedNode, &'a NodeReport);

/// All findings of the doctor on the node `me`.
pub(crate) fn findings(root: &Sysroot, me: &str, nodes: &[ExaminedNode]) -> Vec<Problem> {
    let stack = cluster::of(root);
    let answered: Vec<ReportingNode> = nodes
        .iter()
        .filter_map(|node| Some((node, node.report.as_ref().ok()?)))
        .collect();
    let off: Vec<&ClusterPeer> = nodes
        .iter()
        .filter(|node| node.report.is_err() && !node.is_heard)
        .map(|node| &node.peer)
        .collect();
    let mut all = reported_findings(&answered, &off);

    if let Some(finding) = unfinished_rebuild(&answered).or_else(|| split_brain(me, &answered)) {
        all.push(finding);
    } else {
        let mut of_databases = split_rings::split_findings(stack, nodes, &answered)
            .unwrap_or_else(|| database_findings(stack, me, &answered, &off));
        for finding in &mut of_databases {
            withhold_unsafe_remedy(finding, &all);
        }
        all.extend(of_databases);
    }
    let sites: Vec<_> = answered
        .iter()
        .map(|(node, report)| (node.peer.name.as_str(), &report.site))
        .collect();
    all.extend(site_file::findings(&sites));
    all.extend(version_finding(me, &answered));
    all.extend(clock_findings(root, &answered));
    let is_majority_lost = off.len() * 2 >= nodes.len();
    all.extend(master_findings(root, me, &answered, is_majority_lost));
    all.extend(
        nodes
            .iter()
            .filter_map(|node| unreachable_finding(me, node)),
    );

    all.retain(|finding| finding.node == me || !is_in_maintenance(nodes, &finding.node));
    all.sort_by_key(|finding| finding.kind);
    // Every node reports a site maintenance, and one command ends it on all.
    all.dedup_by(|next, first| {
        next.kind == FindingKind::SiteMaintenance && first.kind == FindingKind::SiteMaintenance
    });
    all
}

pub(crate) fn is_in_maintenance(nodes: &[ExaminedNode], name: &str) -> bool {
    nodes
        .iter()
        .any(|node| node.peer.name == name && node.peer.in_maintenance)
}

/// What the nodes have found themselves, without the remedies that cannot work.
fn reported_findings(answered: &[ReportingNode], off: &[&ClusterPeer]) -> Vec<Problem> {
    let mut all: Vec<Problem> = answered
        .iter()
        .flat_map(|(_, report)| report.findings.clone())
        .collect();
    all.retain(|finding| off.iter().all(|peer| peer.name != finding.node));

    // The Master's remedy for an offline chunkserver, `cias run`, does not start one that is kept
    // out.
    let kept_out: Vec<String> = all
        .iter()
        .filter(|finding| finding.kind == FindingKind::RivalChunks)
        .map(|finding| finding.node.clone())
        .collect();
    all.retain(|finding| {
        let is_offline_chunkserver =
            finding.name() == FindingKind::Chunks.name() && finding.command.is_some();
        !(is_offline_chunkserver && kept_out.contains(&finding.node))
    });
    all
}

fn withhold_unsafe_remedy(finding: &mut Problem, others: &[Problem]) {
    let has_deeper_cause = others
        .iter()
        .any(|cause| cause.node == finding.node && cause.kind.forbids_database_fixes());
    if has_deeper_cause {
        finding.command = None;
        finding.fix = None;
    }
}

/// The finding about a node that has sent no report, unless it is in maintenance.
fn unreachable_finding(me: &str, node: &ExaminedNode) -> Option<Problem> {
    let why = node.report.as_ref().err()?;
    if node.peer.in_maintenance {
        return None;
    }

    let name = &node.peer.name;
    if node.is_heard {
        let message = format!(
            "it lives, but ssh fails, as when its /etc/pve hangs: use its console, or `cias doctor --patient` if it is only busy ({why})"
        );
        return Some(
            Problem::of_node(FindingKind::Silent, name, message)
                .with_command("service ssh start; cias doctor --fix"),
        );
    }
    Some(members::unreachable(name, &[]).reported_by(me))
}

fn unfinished_rebuild(answered: &[ReportingNode]) -> Option<Problem> {
    let (node, founder) = answered
        .iter()
        .find_map(|(node, report)| Some((node, report.rebuilder.as_ref()?)))?;
    let message = format!(
        "its rebuild has taken {} out of the cluster, and is not complete",
        node.peer.name
    );
    Some(Problem::of_node(FindingKind::Rebuilding, founder, message).with_command(REBUILD_COMMAND))
}

/// Finds two nodes that write to different histories of `/etc/pve`. When such sides meet, pmxcfs
/// throws away all changes of one.
fn split_brain(me: &str, answered: &[ReportingNode]) -> Option<Problem> {
    let has_written = |report: &NodeReport| {
        matches!(report.pmxcfs, PmxcfsState::Quorate | PmxcfsState::Alone)
            // A node that could not read its members does not even list itself.
            || (report.false_quorum.is_some() && !report.online.is_empty())
    };
    let writers = || answered.iter().filter(|(_, report)| has_written(report));
    let is_apart = |(one, report): &ReportingNode, (other, other_report): &ReportingNode| {
        one.peer.name != other.peer.name
            && !report.online.contains(&other.peer.name)
            && !other_report.online.contains(&one.peer.name)
            // A node that froze while the other one was off shares its history by way of a third
            // node.
            && !report.online.iter().any(|third| other_report.online.contains(third))
    };

    let (one, other) = writers().find_map(|one| {
        let (other, _) = writers().find(|other| is_apart(one, other))?;
        Some((&one.0.peer.name, &other.peer.name))
    })?;
    let message = format!(
        "{one} and {other} each write to an /etc/pve of their own: restart neither, for when they meet all changes of one side are lost"
    );
    Some(
        Problem::of_kind(FindingKind::TwoHistories, "two-histories", message)
            .reported_by(me)
            .with_command(REBUILD_COMMAND),
    )
}

fn database_findings(
    stack: &ClusterStack,
    me: &str,
    answered: &[ReportingNode],
    off: &[&ClusterPeer],
) -> Vec<Problem> {
    let first_credible = |state| {
        answered.iter().find(|node| {
            node.1.pmxcfs == state && frozen::contradicted_by(node, answered).is_none()
        })
    };
    let quorate = first_credible(PmxcfsState::Quorate);
    // In a cluster of two, the sound node has no quorum without the other.
    let donor = quorate.or_else(|| first_credible(PmxcfsState::Outvoted));

    let findings: Vec<Problem> = answered
        .iter()
        .filter_map(|node| {
            outdated_conf::outdated_conf_finding(stack, node, answered)
                .or_else(|| frozen::frozen_pmxcfs_finding(stack, node, answered, quorate))
                .or_else(|| database_finding(stack, node, quorate, donor))
        })
        .collect();
    if quorate.is_none() && findings.is_empty() {
        return missing_quorum_findings(stack, me, answered, off);
    }
    findings
}

/// What is wrong with one node's database. `donor` is the best node to fetch a database from, which
/// is `quorate` if any node has quorum.
fn database_finding(
    stack: &ClusterStack,
    (node, report): &ReportingNode,
    quorate: Option<&ReportingNode>,
    donor: Option<&ReportingNode>,
) -> Option<Problem> {
    let finding = |kind, message: &str| Problem::of_node(kind, &node.peer.name, message);
    let daemon = stack.daemon;
    let name_of = |(source, _): &ReportingNode| source.peer.name.clone();

    Some(match (report.pmxcfs, quorate) {
        (PmxcfsState::Quorate, _) | (PmxcfsState::Outvoted, None) => return None,
        (PmxcfsState::Down, _) => {
            let fix = match (quorate, donor) {
                (Some(source), _) => Fix::FetchFrom(name_of(source)),
                // Where nobody has quorum, the node's own database may be the newest.
                (None, Some(source)) => Fix::RestartOrFetchFrom(name_of(source)),
                (None, None) => Fix::Restart,
            };
            let message =
                "pmxcfs does not run, or hangs: there is no /etc/pve, and no guest can be started";
            finding(FindingKind::PmxcfsDown, message).with_fix(fix)
        }
        (PmxcfsState::Empty, _) => {
            let message = "its /etc/pve lacks the cluster's files, so that it knows no guests";
            let empty = finding(FindingKind::ClusterConf, message);
            match donor {
                Some(source) => empty.with_fix(Fix::FetchFrom(name_of(source))),
                None => empty.with_command(REBUILD_COMMAND),
            }
        }
        (PmxcfsState::Alone, _) => {
            let message = "it writes to its /etc/pve outside of the cluster, as after `pmxcfs -l` or without the cluster's configuration";
            finding(FindingKind::ClusterConf, message).with_command(REBUILD_COMMAND)
        }
        (_, Some(source)) if source.1.corosync_key_checksum != report.corosync_key_checksum => {
            let message = format!(
                "its {} is not the cluster's, so that the others do not understand it",
                stack.key_file
            );
            finding(FindingKind::ClusterKey, &message).with_fix(Fix::FetchFrom(name_of(source)))
        }
        (_, Some(source)) => {
            let message = format!(
                "its /etc/pve is read-only and falls behind: {daemon} does not run there, or does not reach the others"
            );
            finding(FindingKind::PmxcfsBehind, &message).with_fix(Fix::FetchFrom(name_of(source)))
        }
        (PmxcfsState::Unconnected, None) => {
            let message =
                format!("no quorum: {daemon} does not run there, so that its vote is missing");
            finding(FindingKind::NoQuorum, &message).with_fix(Fix::Restart)
        }
    })
}

/// Why there is no quorum, although no node that has answered has a fault.
fn missing_quorum_findings(
    stack: &ClusterStack,
    me: &str,
    answered: &[ReportingNode],
    off: &[&ClusterPeer],
) -> Vec<Problem> {
    let finding = |why: &str| {
        let message = format!("no quorum, so that /etc/pve is read-only: {why}");
        Problem::of_kind(FindingKind::NoQuorum, NO_QUORUM_PROBLEM, message).reported_by(me)
    };
    if off.is_empty() {
        let why = format!(
            "all nodes live, and their {} do not find each other; if the network passes their packets, create the cluster again",
            stack.daemon
        );
        return vec![finding(&why).with_command(REBUILD_COMMAND)];
    }

    let nodes_vote = answered
        .iter()
        .any(|(_, report)| report.hears_master.is_some());
    let mut findings = Vec::new();
    for ClusterPeer { name, .. } in off {
        let why =
            format!("the vote of {name} is missing; power it on, or make sure that it is off");
        let remedy = if nodes_vote {
            format!("cias dead {name}")
        } else {
            format!("pvecm expected {}", answered.len())
        };
        findings.push(finding(&why).with_command(remedy));
    }
    findings
}

/// The remedy for the nodes that have reported hearing no Master.
fn master_findings(
    root: &Sysroot,
    me: &str,
    answered: &[ReportingNode],
    is_majority_lost: bool,
) -> Vec<Problem> {
    let symptom = members::describe_no_master(root);
    let without_master: Vec<&str> = answered
        .iter()
        .filter(|(_, report)| report.hears_master == Some(false))
        .map(|(node, _)| node.peer.name.as_str())
        .collect();
    let is_master_heard = answered
        .iter()
        .any(|(_, report)| report.hears_master == Some(true));
    if is_majority_lost && !without_master.is_empty() && !is_master_heard {
        let message = format!("{symptom}; power more nodes on, or go on without them");
        return vec![
            Problem::of_node(FindingKind::NoMaster, me, message)
                .with_command("cias promote --alone"),
        ];
    }

    let message = format!("{symptom}; `cias status` there shows why");
    without_master
        .into_iter()
        .map(|name| Problem::of_node(FindingKind::NoMaster, name, &message))
        .collect()
}

/// A running VM may not migrate to a node with an older Proxmox VE.
fn version_finding(me: &str, answered: &[ReportingNode]) -> Option<Problem> {
    let mut nodes_by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, report) in answered {
        if let Some(version) = &report.pve_version {
            nodes_by_version
                .entry(version)
                .or_default()
                .push(&node.peer.name);
        }
    }
    if nodes_by_version.len() < 2 {
        return None;
    }

    let versions: Vec<String> = nodes_by_version
        .iter()
        .map(|(version, nodes)| format!("{version} on {}", nodes.join(", ")))
        .collect();
    let message = format!(
        "the nodes have different versions of Proxmox VE: {}; a running VM may not migrate to an older one",
        versions.join("; ")
    );
    Some(
        Problem::of_kind(FindingKind::Release, PVE_VERSIONS_PROBLEM, message)
            .reported_by(me)
            .with_command("cias update"),
    )
}

/// The median clock is the reference; on a tie, the Master's.
fn clock_findings(root: &Sysroot, answered: &[ReportingNode]) -> Vec<Problem> {
    let distance_to_all = |node: &ExaminedNode| -> i64 {
        answered
            .iter()
            .map(|(other, _)| (node.clock_offset - other.clock_offset).abs())
            .sum()
    };
    let median = answered
        .iter()
        .min_by_key(|(node, report)| (distance_to_all(node), !report.is_master));
    let Some((reference, _)) = median else {
        return Vec::new();
    };

    let name = &reference.peer.name;
    let mut findings = Vec::new();
    for (node, _) in answered {
        let skew = (node.clock_offset - reference.clock_offset).abs();
        if skew > MAX_CLOCK_SKEW_SECONDS {
            let message = format!(
                "its clock is {skew} s off that of {name}: logins fail, and the wrong archive counts as the newest"
            );
            let remedy = copy_time_command(root, &reference.peer);
            findings.push(
                Problem::of_node(FindingKind::Clock, &node.peer.name, message).with_command(remedy),
            );
        }
    }
    findings
}

/// The command line with which a node takes the time of `reference`.
fn copy_time_command(root: &Sysroot, reference: &ClusterPeer) -> String {
    let options = cluster::of(root).driver.ssh_options(root, &reference.name);
    let options: String = options
        .iter()
        .flat_map(|option| ["-o ", option, " "])
        .collect();

    let set_time = format!("date -s @$(ssh {options}{} date +%s)", reference.address);
    if clock::has_hwclock(root) {
        format!("{set_time} && hwclock --systohc --utc")
    } else {
        set_time
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::cluster::liveness::NotLive;

    use super::*;
    use crate::probes::comparison::{has_other_examiner, is_news};

    /// A node from keywords: the state of its pmxcfs or `off`, and what else is odd about it.
    fn node_from_keywords((name, keywords): (&str, &str)) -> ExaminedNode {
        let has = |word| keywords.split(' ').any(|keyword| keyword == word);
        let usual = if has("apart") { "" } else { "abc" };
        let online = keywords
            .split(' ')
            .find_map(|word| word.strip_prefix("sees="))
            .unwrap_or(usual);
        let report =
            serde_json::from_value(keywords.split(' ').next().into()).map(|pmxcfs| NodeReport {
                revision: 0,
                time: 0,
                pmxcfs,
                false_quorum: [
                    ("frozen", NotLive::Frozen("busy".into())),
                    ("hangs", NotLive::Hangs),
                ]
                .into_iter()
                .find_map(|(word, reason)| has(word).then_some(reason)),
                has_corosync_ended: has("no-cman"),
                online: online.chars().map(String::from).collect(),
                corosync_key_checksum: has("other-key").to_string(),
                conf_version: keywords
                    .split(' ')
                    .find_map(|word| word.strip_prefix("conf-")?.parse().ok()),
                is_master: has("master"),
                hears_master: (!has("no-votes")).then_some(!has("no-master")),
                rebuilder: has("rebuilt").then(|| "c".to_owned()),
                findings: has("no-multicast")
                    .then(|| Problem::of_node(FindingKind::Multicast, name, ""))
                    .into_iter()
                    .chain(has("full").then(|| Problem::of_node(FindingKind::DiskFull, name, "")))
                    .chain(
                        has("rival").then(|| Problem::of_node(FindingKind::RivalChunks, name, "")),
                    )
                    .chain(has("away").then(|| {
                        Problem::of_node(FindingKind::Chunks, name, "").with_command("cias run")
                    }))
                    .collect(),
                guests: RunningGuests::default(),
                site: site_file::SiteChecksums::default(),
                pve_version: keywords
                    .split(' ')
                    .find_map(|word| Some(word.strip_prefix("pve-")?.to_owned())),
                remarks: Vec::new(),
                is_setting_up: false,
            });
        let address = [10, 0, 0, name.as_bytes()[0]].into();
        ExaminedNode {
            peer: ClusterPeer {
                name: name.to_owned(),
                address,
                keys: None,
                in_maintenance: has("maintenance"),
            },
            report: report.map_err(|error| error.to_string()),
            clock_offset: keywords
                .split(' ')
                .find_map(|word| word.parse().ok())
                .unwrap_or(0),
            is_heard: !has("off"),
            guests: RunningGuests::default(),
        }
    }

    /// The findings of the doctor on `a`.
    pub(super) fn findings_for(nodes: &str) -> Vec<Problem> {
        findings_on(&Tree::from_text("").root(), nodes)
    }

    pub(super) fn findings_on(root: &Sysroot, nodes: &str) -> Vec<Problem> {
        let examined: Vec<_> = ["a", "b", "c"]
            .into_iter()
            .zip(nodes.split(", "))
            .map(node_from_keywords)
            .collect();
        findings(root, "a", &examined)
    }

    /// The node, kind and remedy of each finding.
    pub(super) fn summary_for(nodes: &str) -> String {
        let summarise = |finding: Problem| {
            let Problem { node, kind, .. } = &finding;
            let remedy = match &finding.fix {
                Some(fix) => format!("{fix:?}"),
                None => finding.command.clone().unwrap_or("-".to_owned()),
            };
            format!("{node} {kind:?} {}", remedy.replace('"', ""))
        };
        findings_for(nodes)
            .into_iter()
            .map(summarise)
            .collect::<Vec<_>>()
            .join(" | ")
    }

    #[test]
    fn a_database_is_only_replaced_by_one_that_cannot_be_older() {
        for (nodes, wanted) in [
            ("quorate, quorate, quorate", ""),
            ("quorate, quorate, down", "c PmxcfsDown FetchFrom(a)"),
            ("outvoted, down", "b PmxcfsDown RestartOrFetchFrom(a)"),
            ("down, down", "a PmxcfsDown Restart | b PmxcfsDown Restart"),
            ("outvoted, empty", "b ClusterConf FetchFrom(a)"),
            ("empty", "a ClusterConf cias rebuild"),
            (
                "quorate, quorate, unconnected",
                "c PmxcfsBehind FetchFrom(a)",
            ),
            (
                "quorate, quorate, outvoted other-key",
                "c ClusterKey FetchFrom(a)",
            ),
            (
                "quorate, quorate, outvoted no-multicast",
                "c Multicast - | c PmxcfsBehind -",
            ),
            (
                "quorate, quorate, down full",
                "c DiskFull - | c PmxcfsDown -",
            ),
            ("outvoted, unconnected", "b NoQuorum Restart"),
            (
                "quorate apart, quorate apart, outvoted",
                "a TwoHistories cias rebuild",
            ),
            (
                "quorate apart, down, alone apart",
                "a TwoHistories cias rebuild",
            ),
            (
                "quorate, empty rebuilt, quorate",
                "c Rebuilding cias rebuild",
            ),
        ] {
            assert_eq!(summary_for(nodes), wanted, "{nodes}");
        }
    }

    #[test]
    fn what_unreachable_nodes_mean_depends_on_the_majority() {
        for (nodes, wanted) in [
            ("quorate, quorate, off", "a Silent -"),
            ("quorate, quorate, off maintenance", ""),
            (
                "quorate, quorate, heard",
                "c Silent service ssh start; cias doctor --fix",
            ),
            ("outvoted, outvoted", "a NoQuorum cias rebuild"),
            ("outvoted, off", "a NoQuorum cias dead b | a Silent -"),
            (
                "outvoted no-votes, off",
                "a NoQuorum pvecm expected 1 | a Silent -",
            ),
            (
                "outvoted no-master, off",
                "a NoMaster cias promote --alone | a NoQuorum cias dead b | a Silent -",
            ),
            (
                "quorate no-master, quorate no-master, off",
                "a NoMaster - | b NoMaster - | a Silent -",
            ),
        ] {
            assert_eq!(summary_for(nodes), wanted, "{nodes}");
        }
    }

    #[test]
    fn the_page_advises_no_rebuild_while_the_second_node_joins() {
        let tree = Tree::from_text("");
        for (states, is_shown) in [
            ("outvoted", false),
            ("unconnected", true),
            ("outvoted, outvoted", true),
            ("outvoted, off", true),
        ] {
            let nodes: Vec<_> = ["a", "b"]
                .into_iter()
                .zip(states.split(", "))
                .map(node_from_keywords)
                .collect();
            let found = findings(&tree.root(), "a", &nodes);
            let mut shown = found.clone();
            shown.retain(|it| is_news(it, &nodes));

            let is_no_quorum = |finding: &Problem| finding.kind == FindingKind::NoQuorum;
            assert!(found.iter().any(is_no_quorum), "{states}");
            assert_eq!(shown.iter().any(is_no_quorum), is_shown, "{states}");
        }
    }

    #[test]
    fn without_a_master_a_node_alerts_only_for_those_that_answer_and_hear_none() {
        for (keywords, wanted) in [
            ("quorate no-master", false),
            ("quorate", true),
            ("heard", true),
        ] {
            let nodes = [node_from_keywords(("b", keywords))];
            let problem = Problem::of_node(FindingKind::Clock, "b", "");
            assert_eq!(has_other_examiner(&problem, &nodes), wanted, "{keywords}");
        }
    }

    #[test]
    fn different_versions_of_proxmox_ve_are_one_warning() {
        assert_eq!(summary_for("quorate pve-9.1, quorate pve-9.1, quorate"), "");

        let found = findings_for("quorate pve-9.1, quorate pve-9.0, quorate pve-9.1");
        assert_eq!((found.len(), &*found[0].id), (1, "pve-versions"));
        assert!(found[0].message.contains("9.0 on b; 9.1 on a, c"));
    }

    #[test]
    fn a_chunkserver_that_is_kept_out_is_not_to_be_started() {
        assert_eq!(
            summary_for("quorate, quorate away, quorate away rival"),
            "c RivalChunks - | b Chunks cias run"
        );
    }

    #[test]
    fn the_median_clock_is_the_reference_and_on_a_tie_the_masters() {
        for (nodes, wanted) in [
            ("quorate, quorate 5, quorate -5", None),
            ("quorate, quorate, quorate -6", Some(('c', 97))),
            ("quorate master, quorate 90, quorate 90", Some(('a', 98))),
            ("quorate, quorate master 90", Some(('a', 98))),
        ] {
            let summary = |(node, reference)| {
                format!(
                    "{node} Clock date -s @$(ssh 10.0.0.{reference} date +%s) && hwclock --systohc --utc"
                )
            };
            assert_eq!(
                summary_for(nodes),
                wanted.map_or_default(summary),
                "{nodes}"
            );
        }
    }

    #[test]
    fn on_pve9_nothing_is_said_to_be_frozen_and_the_remedy_for_a_clock_can_run() {
        let tree = Tree::from_text("");
        let root = tree.root();
        cias_platform::testing::mark_as_pve9(&root);

        for nodes in ["outvoted no-master, off, off", "quorate, quorate no-master"] {
            let says_frozen = |finding: &Problem| finding.message.contains("frozen");
            assert!(findings_for(nodes).iter().any(says_frozen), "{nodes}");
            assert!(
                !findings_on(&root, nodes).iter().any(says_frozen),
                "{nodes}"
            );
        }

        let mut findings = findings_on(&root, "quorate master, quorate 90");
        let remedy = findings.remove(0).command.unwrap();
        assert!(
            remedy.contains("ssh -o HostKeyAlias=a ") && remedy.ends_with("date +%s)"),
            "{remedy}"
        );
    }
}

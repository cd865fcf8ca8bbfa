//! An examination: all nodes report on themselves at the same time, and the node that asks compares
//! their reports. The doctor prints the result, and the Master's probe `comparison` tracks it.

pub mod compare;
pub(crate) mod examiner;
mod guests;
pub(crate) mod node_report;
mod site_file;
pub(crate) mod wire;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::probe::ProbeResponder;
use cias_cluster::remote;
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_host::parallel;
use cias_host::system::{Sysroot, System};
use cias_site::{NodeIdentity, Site};
use cias_state::node::Node;
use cias_state::slow_step::WaitRecord;
use cias_state::{journal, pause};
use cias_status_page::problem::{FindingKind, Fix, Problem, UNREACHABLE_PROBLEM};
use serde::{Deserialize, Serialize};

use self::compare::ExaminedNode;
use self::guests::RunningGuests;
use self::node_report::{Extent, NodeReport};
use crate::probes::Pace;
use crate::status::votes::missing_votes;

/// ONLY-FOR-0.5.0: without this number in a request or report, it takes the sender for an older
/// release, and changes the kinds of its findings.
const PROTOCOL_REVISION: u32 = 3;

/// What the doctor asks of a node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DoctorRequest {
    #[serde(rename = "chart")]
    Report {
        pace: Pace,
        tries_multicast: bool,
        #[serde(default)]
        revision: u32,
        facts_only: bool,
        /// The node that asks, if it raises the alerts of this one while there is no Master.
        #[serde(default)]
        examiner: Option<String>,
    },
    Fix(Fix),
    Membership,
    LocalMembership,
}

pub(crate) struct Examination {
    pub(crate) nodes: Vec<ExaminedNode>,
    /// Causes come first. What only the comparison shows is here even if it is acknowledged.
    pub(crate) findings: Vec<Problem>,
}

/// All nodes of the cluster. A node whose join was never complete knows only itself.
pub(crate) fn known_nodes(root: &Sysroot, identity: &NodeIdentity) -> Vec<ClusterPeer> {
    let all = peers::all_or_warn(root);
    if all.is_empty() {
        vec![ClusterPeer {
            name: identity.name.clone(),
            address: identity.address,
            keys: None,
            in_maintenance: false,
        }]
    } else {
        all
    }
}

/// A server without an identity cannot be examined, but it may know what it waits for.
pub(crate) fn read_node(root: &Sysroot, site: Site) -> Result<Node> {
    let identity =
        journal::read_identity(root).map_err(|error| match WaitRecord::read(root).overdue {
            Some(sentence) => error.context(sentence),
            None => error,
        })?;
    Ok(Node::new(root, site, identity))
}

pub(crate) fn examine(
    node: &Node,
    pace: Pace,
    extent: Extent,
    examiner: Option<String>,
) -> Result<Examination> {
    let (root, me) = (&node.root, &node.identity);
    pause::ensure_not_paused(root)?;
    // The Master examines every few minutes, and those commands do not belong in the log.
    let runner = cias_platform::programs::quiet_runner();
    let system = &System::new(root.clone(), &runner);

    let mut responder = None;
    let stack = cias_platform::cluster::of(root);
    if extent == Extent::ProbesAndMulticast
        && let Some(group) = stack.driver.multicast_group(node.cluster_name())
    {
        match ProbeResponder::start(&node.site.secrets.key, group, me.address) {
            Ok(started) => responder = Some(started),
            Err(error) => log::debug!("multicast is not tested: {error:#}"),
        }
    }
    let facts_only = extent == Extent::Facts;
    let own_extent = if facts_only { extent } else { Extent::Probes };
    let request = DoctorRequest::Report {
        pace,
        tries_multicast: responder.is_some(),
        revision: PROTOCOL_REVISION,
        facts_only,
        examiner,
    };
    let nodes = parallel::parallel_map(&known_nodes(root, me), 128, |peer| {
        let report = if peer.name == me.name {
            NodeReport::examine_this_node(node, pace, own_extent)
        } else {
            remote::call(system, peer, "consult", &request, pace.report_timeout())
        };
        complete_report(system, peer, report)
    });

    let mut findings = guests::running_twice(&nodes, |kind, id| guests::owner(root, kind, id));
    findings.extend(compare::findings(root, &me.name, &nodes));
    findings.extend(
        members_without_vote(root)
            .into_iter()
            .filter(|finding| !compare::is_in_maintenance(&nodes, &finding.node)),
    );
    findings.sort_by_key(|finding| finding.kind);

    // The monitor knows what becomes of a lost node's guests.
    let view = crate::read_fresh(root).unwrap_or_default().view;
    for finding in &mut findings {
        if finding.name() == UNREACHABLE_PROBLEM
            && let Some(tracked) = view.iter().find(|it| it.id == finding.id)
        {
            finding.message.clone_from(&tracked.message);
        }
    }
    Ok(Examination { nodes, findings })
}

/// Adds what this node knows of `peer` to the `report` that has just come from there.
fn complete_report(
    system: &System,
    peer: &ClusterPeer,
    report: Result<NodeReport>,
) -> ExaminedNode {
    let root = &system.root;
    let clock_offset = match (&report, node_report::read_clock(system)) {
        (Ok(report), Ok(own_time)) => report.time - own_time,
        _ => 0,
    };

    // Read the view afterwards, because the node may have died just before.
    let view = ElectorView::read_fresh(root);
    let is_heard = view
        .as_ref()
        .is_some_and(|view| view.is_reachable(&peer.name));
    let guests = match &report {
        Ok(report) => report.guests.clone(),
        Err(_) => guests_by_heartbeat(root, &peer.name, view.as_ref()),
    };
    ExaminedNode {
        peer: peer.clone(),
        report: report.map_err(|error| format!("{error:#}")),
        clock_offset,
        is_heard,
        guests,
    }
}

/// The guests that run on a node that does not answer.
fn guests_by_heartbeat(root: &Sysroot, node: &str, view: Option<&ElectorView>) -> RunningGuests {
    view.and_then(|view| view.heartbeats().find(|(status, _)| status.name == node))
        .map_or_default(|(_, heartbeat)| RunningGuests::from_heartbeat(root, heartbeat))
}

/// The members without a vote, as the election daemon of this node sees them. A node that is off
/// has a finding of its own.
fn members_without_vote(root: &Sysroot) -> Vec<Problem> {
    let Some(view) = ElectorView::read_fresh(root) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for vote in missing_votes(&view, &FailoverReport::read_last(root)) {
        if vote.is_heard {
            let message = format!("it has no vote, as {}: {}", vote.reason, vote.remedy);
            findings.push(Problem::of_node(FindingKind::NoVote, &vote.node, message));
        }
    }
    findings
}

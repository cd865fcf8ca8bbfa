//! `cias doctor`: finds what is wrong in the cluster, and how to repair it. All nodes examine
//! themselves at the same time, and the node that asks compares their reports.

mod compare;
mod configuration;
mod damage;
mod drive_cache;
mod failover;
mod finding;
mod fix;
mod guests;
mod hooks;
mod mixed_bond;
mod moosefs_version;
mod network;
mod node_report;
mod notes;
mod platform;
mod promises;
mod publish;
mod recovery;
mod site_file;
mod storage;
mod storage_access;

use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, parallel, wait};
use cias_platform::cluster::database::MembershipFiles;
use cias_platform::command;
use cias_site::{Site, installed};
use cias_status_page::promises::PromiseState;
use cias_status_page::readings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use self::compare::ExaminedNode;
pub use self::finding::Finding;
use self::finding::FindingKind;
use self::fix::Fix;
pub(crate) use self::fix::fetch_conf;
use self::guests::RunningGuests;
use self::node_report::{NodeReport, Pace};
pub(crate) use self::promises::{acknowledge, unacknowledge};
pub(crate) use self::storage::shared_mounts;
use crate::cluster::peers::{self, ClusterPeer};
use crate::cluster::probe::ProbeResponder;
use crate::cluster::remote;
use crate::master::elector::view::ElectorView;
use crate::state::waits::WaitRecord;
use crate::state::{journal, pause};

const OPERATIONS_LOG: &str = "/var/log/cias/operations.log";

/// How long daemons may take to catch up after a fix.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

const FIX_TIMEOUT: Duration = Duration::from_mins(15);

/// The revision of the exchange between doctor and nodes. Release 0.1.0 sends none, which reads as
/// 0.
const PROTOCOL_REVISION: u32 = 2;

/// What the doctor asks of a node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DoctorRequest {
    #[serde(rename = "chart")]
    Report {
        pace: Pace,
        tries_multicast: bool,
        #[serde(default)]
        revision: u32,
    },
    Fix(Fix),
    Membership,
    LocalMembership,
}

/// Answers a doctor's request. A node that is only asked for its membership files needs no valid site
/// file, so the other requests load it here.
fn handle_request(system: &System, request: &DoctorRequest) -> Result<Value> {
    Ok(match request {
        DoctorRequest::Report {
            pace,
            tries_multicast,
            revision,
        } => {
            let root = &system.root;
            let site = installed::load(root)?;
            let mut report = NodeReport::examine_this_node(root, &site, *pace, *tries_multicast)?;
            if *revision < 2 {
                adapt_to_release_without_probes(&mut report.findings);
            }
            if *revision == 0 {
                adapt_to_first_release(&mut report.findings);
            }
            to_value(report)
        }
        DoctorRequest::Fix(fix) => to_value(fix.apply(system, &installed::load(&system.root)?)?),
        DoctorRequest::Membership => to_value(MembershipFiles::read(&system.root)?),
        DoctorRequest::LocalMembership => to_value(MembershipFiles::read_local(&system.root)?),
    }?)
}

/// A doctor of release 0.2.0 cannot read a report with the kind `Promise` or `Hook`.
fn adapt_to_release_without_probes(findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|it| matches!(it.kind, FindingKind::Promise | FindingKind::Hook))
    {
        finding.kind = FindingKind::Slow;
    }
}

/// A doctor of release 0.1.0 cannot read a report with a kind or a fix that it does not know, and
/// would call this node unreachable. The findings keep their text and their remedy.
fn adapt_to_first_release(findings: &mut [Finding]) {
    for finding in findings {
        finding.kind = finding.kind.in_first_release();
        if matches!(finding.fix, Some(Fix::WriteThrough(_))) {
            finding.fix = None;
        }
    }
}

fn request_report(
    system: &System,
    peer: &ClusterPeer,
    pace: Pace,
    tries_multicast: bool,
) -> Result<NodeReport> {
    let request = DoctorRequest::Report {
        pace,
        tries_multicast,
        revision: PROTOCOL_REVISION,
    };
    send_request(system, peer, &request, pace.report_timeout())
}

fn request_fix(system: &System, peer: &ClusterPeer, fix: &Fix) -> Result<()> {
    send_request(system, peer, &DoctorRequest::Fix(fix.clone()), FIX_TIMEOUT)
}

fn request_membership(system: &System, peer: &ClusterPeer) -> Result<MembershipFiles> {
    send_request(system, peer, &DoctorRequest::Membership, FIX_TIMEOUT)
}

fn request_local_membership(system: &System, peer: &ClusterPeer) -> Result<MembershipFiles> {
    send_request(system, peer, &DoctorRequest::LocalMembership, FIX_TIMEOUT)
}

/// Sends a request to a node, which may be this one. The functions above fix the type of each
/// reply.
fn send_request<T: serde::de::DeserializeOwned>(
    system: &System,
    peer: &ClusterPeer,
    request: &DoctorRequest,
    timeout: Duration,
) -> Result<T> {
    if peer.name == journal::read_identity(&system.root)?.name {
        return Ok(serde_json::from_value(handle_request(system, request)?)?);
    }
    remote::call(system, peer, "consult", request, timeout)
}

/// `cias consult`: answers another node's doctor.
pub(crate) fn serve_request(root: &Sysroot) -> Result<()> {
    remote::serve(|request| {
        command::logged(root, "cias consult", OPERATIONS_LOG, |system| {
            handle_request(system, &request)
        })
    })
}

/// All nodes of the cluster. A node whose join was never complete knows only itself.
fn known_nodes(root: &Sysroot) -> Result<Vec<ClusterPeer>> {
    let identity = journal::read_identity(root)?;
    let all = peers::all_or_warn(root);
    Ok(if all.is_empty() {
        vec![ClusterPeer {
            name: identity.name,
            address: identity.address,
            keys: None,
            in_maintenance: false,
        }]
    } else {
        all
    })
}

/// Examines the cluster on behalf of the agent, which acts or mails on the result. Multicast is not
/// tested, because a join at that moment needs the same port.
pub(crate) fn examine(root: &Sysroot, site: &Site) -> Result<Vec<Finding>> {
    Ok(diagnose(root, site)?.findings)
}

/// As [`examine`], with what is pending.
pub(crate) fn diagnose(root: &Sysroot, site: &Site) -> Result<Diagnosis> {
    examine_at_pace(root, site, Pace::Patient, false)
}

fn examine_at_pace(
    root: &Sysroot,
    site: &Site,
    pace: Pace,
    tests_multicast: bool,
) -> Result<Diagnosis> {
    pause::ensure_not_paused(root)?;
    // The agent examines every few minutes, and those commands do not belong in the log.
    let runner = cias_platform::programs::quiet_runner();
    let system = &System::new(root.clone(), &runner);
    // A server without an identity cannot be examined, but it may know what it waits for.
    let me =
        journal::read_identity(root).map_err(|error| match WaitRecord::read(root).overdue {
            Some(sentence) => error.context(sentence),
            None => error,
        })?;
    let started_at_ms = readings::monotonic_ms();

    let mut responder = None;
    let stack = cias_platform::cluster::of(root);
    if tests_multicast && let Some(group) = stack.multicast_group(&site.site.cluster_name) {
        match ProbeResponder::start(&site.secrets.key, group, me.address) {
            Ok(started) => responder = Some(started),
            Err(error) => log::debug!("multicast is not tested: {error:#}"),
        }
    }
    let nodes = parallel::parallel_map(&known_nodes(root)?, 128, |peer| {
        let report = if peer.name == me.name {
            NodeReport::examine_this_node(root, site, pace, false)
        } else {
            request_report(system, peer, pace, responder.is_some())
        };
        complete_report(system, peer, report)
    });

    let mut findings = guests::running_twice(&nodes, |kind, id| guests::owner(root, kind, id));
    findings.extend(compare::findings(root, &me.name, &nodes));
    findings.extend(
        failover::members_without_vote(root)
            .into_iter()
            .filter(|finding| !compare::is_in_maintenance(&nodes, &finding.node)),
    );
    findings.sort_by_key(|finding| finding.kind);

    publish::to_status_page(
        root,
        &publish::news_for_page(&findings, &nodes),
        started_at_ms,
    );

    let mut diagnosis = Diagnosis {
        findings,
        ..Diagnosis::default()
    };
    for node in nodes.iter().filter(|node| !node.peer.in_maintenance) {
        diagnosis.add_remarks(node);
    }
    Ok(diagnosis)
}

/// Adds what this node knows of `peer` to the `report` that has just come from there.
fn complete_report(
    system: &System,
    peer: &ClusterPeer,
    mut report: Result<NodeReport>,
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
    let guests = guests_of(root, &peer.name, report.as_mut().ok(), view.as_ref());
    ExaminedNode {
        peer: peer.clone(),
        report: report.map_err(|error| format!("{error:#}")),
        clock_offset,
        is_heard,
        guests,
    }
}

/// The guests that run on a node. Its heartbeat stands in if the node does not answer or is of
/// release 0.1.0. The report of such an old node also gets the finding about frozen guests.
fn guests_of(
    root: &Sysroot,
    node: &str,
    report: Option<&mut NodeReport>,
    view: Option<&ElectorView>,
) -> RunningGuests {
    if let Some(guests) = report.as_ref().and_then(|report| report.guests.clone()) {
        return guests;
    }
    let Some((_, heartbeat)) =
        view.and_then(|view| view.heartbeats().find(|(status, _)| status.name == node))
    else {
        return RunningGuests::default();
    };

    if let Some(report) = report {
        report
            .findings
            .extend(guests::frozen_by_heartbeat(node, heartbeat));
    }
    RunningGuests::from_heartbeat(root, heartbeat)
}

/// What the command prints.
#[derive(Debug, Default, Serialize)]
pub struct Diagnosis {
    /// What `--fix` has done.
    pub(crate) fixed: Vec<String>,
    /// What is wrong now.
    pub findings: Vec<Finding>,
    /// What the administrator's own choices leave unprotected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    /// What the probes cannot call ok or wrong yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) pending: Vec<String>,
}

impl Diagnosis {
    fn add_remarks(&mut self, node: &ExaminedNode) {
        let name = &node.peer.name;
        let Ok(report) = &node.report else { return };
        let Some(remarks) = &report.remarks else {
            self.pending
                .push(format!("{name}: it has no probes until it is upgraded"));
            return;
        };
        for Finding {
            problem, message, ..
        } in remarks
        {
            match problem {
                Some(problem) if problem.state == PromiseState::Acknowledged => self
                    .notes
                    .push(format!("{} is acknowledged: {message}", problem.id)),
                _ => self.pending.push(format!("{name}: {message}")),
            }
        }
        self.pending.dedup();
    }

    pub(crate) fn to_text(&self) -> String {
        let mut lines: Vec<String> = self
            .fixed
            .iter()
            .map(|fix| format!("done on {fix}"))
            .collect();
        lines.extend(self.findings.iter().flat_map(Finding::lines));
        let pending = cias_host::text::line(&self.pending.join("; "));
        match (self.findings.is_empty(), pending.is_empty()) {
            (true, true) => lines.push("nothing is wrong".to_owned()),
            (true, false) => lines.push(format!(
                "nothing is wrong so far, but this is pending: {pending}"
            )),
            (false, false) => lines.push(format!("pending: {pending}")),
            (false, true) => {}
        }
        for note in &self.notes {
            lines.push(format!("note: {}", cias_host::text::line(note)));
        }
        lines.join("\n") + "\n"
    }

    pub(crate) fn require_no_findings(&self) -> Result<()> {
        match self.findings.len() {
            0 => Ok(()),
            count => Err(ErrorClass::Failed.error(format!(
                "findings: {count}; begin with the first, from which others may follow"
            ))),
        }
    }
}

/// Examines the cluster and, if `should_fix`, makes the repairs that lose no data.
pub fn run(root: &Sysroot, should_fix: bool, is_patient: bool) -> Result<Diagnosis> {
    let pace = if should_fix || is_patient {
        Pace::Patient
    } else {
        Pace::Quick
    };
    command::logged(root, "cias doctor", OPERATIONS_LOG, |system| {
        // A node that has left, or is being rebuilt, says so even if its site file is broken.
        pause::ensure_not_paused(root)?;
        let site = installed::load(root)?;

        let mut diagnosis = examine_at_pace(root, &site, pace, true)?;
        diagnosis.notes.extend(notes::collect(root, &site, pace));
        if should_fix {
            fix_all(system, &site, pace, &mut diagnosis)?;
        }
        diagnosis
            .findings
            .extend(storage_access::findings(root, &site, pace)?);
        Ok(diagnosis)
    })
}

/// Tries each fix once. The cluster is examined again after each, because it may change what is
/// found.
fn fix_all(system: &System, site: &Site, pace: Pace, diagnosis: &mut Diagnosis) -> Result<()> {
    let root = &system.root;
    let mut tried = Vec::new();
    loop {
        let untried = diagnosis.findings.iter().find_map(|finding| {
            let next = fix_of(finding).filter(|next| !tried.contains(next))?;
            Some((&finding.message, next))
        });
        let Some((message, next)) = untried else {
            return Ok(());
        };
        let (node, fix) = &next;
        let description = format!("{node}: {}", fix.describe());
        log::info!("{node}: {message}");
        log::info!("{description}");

        let mut catch_up = Duration::ZERO;
        for peer in known_nodes(root)?.iter().filter(|peer| peer.name == *node) {
            match request_fix(system, peer, fix) {
                Ok(()) => {
                    diagnosis.fixed.push(description.clone());
                    catch_up = CATCH_UP_TIMEOUT;
                }
                Err(error) => log::warn!("that failed: {error:#}"),
            }
        }

        let before = std::mem::take(&mut diagnosis.findings);
        let fixed_at = clock::monotonic();
        loop {
            let after = examine_at_pace(root, site, pace, true)?;
            diagnosis.findings = after.findings;
            diagnosis.pending = after.pending;
            if !may_be_catching_up(&next, &before, &diagnosis.findings)
                || clock::since(fixed_at) >= catch_up
            {
                break;
            }
            system.runner.sleep(wait::POLL_INTERVAL)?;
        }
        tried.push(next);
    }
}

/// The fix of a finding, with the name of its node.
fn fix_of(finding: &Finding) -> Option<(String, Fix)> {
    Some((finding.node.clone(), finding.fix.clone()?))
}

/// Whether the findings `after` the fix that was `made` may go away by themselves.
///
/// A finding may outlast its fix for a moment. And a pmxcfs that has not noticed a new corosync or
/// quorum yet looks like one whose database must be replaced. The probes see a repair at their next run.
fn may_be_catching_up(made: &(String, Fix), before: &[Finding], after: &[Finding]) -> bool {
    if !after.is_empty() && after.iter().all(|it| it.kind == FindingKind::Promise) {
        return true;
    }
    after.iter().filter_map(fix_of).any(|pending| {
        let is_new = !before.iter().filter_map(fix_of).any(|old| old == pending);
        pending == *made || (is_new && matches!(pending, (_, Fix::FetchFrom(_))))
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_database_is_not_replaced_while_pmxcfs_connects_to_a_new_corosync() {
        let needs = |fix| [Finding::new(FindingKind::PmxcfsBehind, "b", "").with_fix(fix)];
        let made = ("b".to_owned(), Fix::StartCorosync);
        let ended = needs(Fix::StartCorosync);
        let behind = needs(Fix::FetchFrom("a".into()));

        assert!(may_be_catching_up(&made, &ended, &ended));
        assert!(may_be_catching_up(&made, &ended, &behind));
        assert!(!may_be_catching_up(&made, &behind, &behind));
        assert!(!may_be_catching_up(&made, &ended, &needs(Fix::Cron)));
    }

    #[test]
    fn doctors_and_nodes_of_the_first_release_understand_this_one() {
        let old_report = r#"{"time":1,"pmxcfs":"quorate","online":["a"],"key":"","is_master":true,"hears_master":true,
            "rebuilder":null,"findings":[]}"#;
        assert_eq!(
            serde_json::from_str::<NodeReport>(old_report)
                .unwrap()
                .guests,
            None
        );

        let new_kinds = [
            FindingKind::DiskFull,
            FindingKind::SetAside,
            FindingKind::Frozen,
            FindingKind::SiteMaintenance,
            FindingKind::RivalChunks,
            FindingKind::Network,
            FindingKind::Promise,
        ];
        let mut findings = new_kinds.map(|kind| Finding::new(kind, "a", ""));
        adapt_to_release_without_probes(&mut findings);
        adapt_to_first_release(&mut findings);
        let sent = findings.map(|finding| to_value(finding.kind).unwrap());
        assert_eq!(
            sent,
            [
                "disk",
                "disk",
                "no-master",
                "no-master",
                "chunks",
                "slow",
                "slow"
            ]
        );
    }
}

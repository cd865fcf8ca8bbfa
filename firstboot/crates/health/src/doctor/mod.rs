//! `cias doctor`: prints the problems of all nodes as they are now, and repairs them. The checks are
//! in [`crate::probes`].

pub mod acknowledge;
mod fix;
mod notes;

use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::peers::ClusterPeer;
use cias_cluster::remote;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, quote, text, wait};
use cias_platform::cluster::database::MembershipFiles;
use cias_platform::command;
use cias_site::{Site, installed};
use cias_state::node::Node;
use cias_state::{journal, pause};
use cias_status_page::problem::{FindingKind, Fix, Problem};
use cias_status_page::promises::PromiseState;
use serde::Serialize;
use serde_json::{Value, to_value};

use crate::acknowledged;
use crate::examination::node_report::{Extent, NodeReport, ProbeRun};
use crate::examination::{self, DoctorRequest, Examination, examiner, known_nodes, wire};
use crate::probes::{Pace, ProbedNode, STORAGE_ACCESS_PROBE};

pub use self::acknowledge::{acknowledge, unacknowledge};
pub use self::fix::fetch_conf;

const OPERATIONS_LOG: &str = "/var/log/cias/operations.log";

/// How long daemons may take to catch up after a fix.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

const FIX_TIMEOUT: Duration = Duration::from_mins(15);

/// Answers a doctor's request. A node that is only asked for its membership files needs no valid site
/// file, so the other requests load it here.
fn handle_request(system: &System, request: &DoctorRequest) -> Result<Value> {
    Ok(match request {
        DoctorRequest::Report {
            pace,
            tries_multicast,
            facts_only,
            ..
        } => {
            let node = Node::load(&system.root)?;
            let extent = match (facts_only, tries_multicast) {
                (true, _) => Extent::Facts,
                (false, false) => Extent::Probes,
                (false, true) => Extent::ProbesAndMulticast,
            };
            to_value(NodeReport::examine_this_node(&node, *pace, extent)?)
        }
        DoctorRequest::Fix(fix) => {
            to_value(fix::apply(fix, system, &installed::load(&system.root)?)?)
        }
        DoctorRequest::Membership => to_value(MembershipFiles::read(&system.root)?),
        DoctorRequest::LocalMembership => to_value(MembershipFiles::read_local(&system.root)?),
    }?)
}

fn request_fix(system: &System, peer: &ClusterPeer, fix: &Fix) -> Result<()> {
    send_request(system, peer, &DoctorRequest::Fix(fix.clone()))
}

fn request_membership(system: &System, peer: &ClusterPeer) -> Result<MembershipFiles> {
    send_request(system, peer, &DoctorRequest::Membership)
}

fn request_local_membership(system: &System, peer: &ClusterPeer) -> Result<MembershipFiles> {
    send_request(system, peer, &DoctorRequest::LocalMembership)
}

/// Sends a request to a node, which may be this one. The functions above fix the type of each
/// reply.
fn send_request<T: serde::de::DeserializeOwned>(
    system: &System,
    peer: &ClusterPeer,
    request: &DoctorRequest,
) -> Result<T> {
    if peer.name == journal::read_identity(&system.root)?.name {
        return Ok(serde_json::from_value(handle_request(system, request)?)?);
    }
    remote::call(system, peer, "consult", request, FIX_TIMEOUT)
}

/// `cias consult`: answers another node's doctor.
pub fn serve_request(root: &Sysroot) -> Result<()> {
    let mut examined_by = None;
    remote::serve(|request| {
        let reply = command::logged(root, "cias consult", OPERATIONS_LOG, |system| {
            handle_request(system, &request)
        })?;
        if let DoctorRequest::Report { examiner, .. } = request {
            examined_by = examiner;
        }
        Ok(reply)
    })?;

    // An examiner that has given up on a slow report has closed the session, so answering has failed.
    if let Some(name) = examined_by
        && let Err(error) = examiner::record(root, &name)
    {
        log::debug!("this node goes on examining the others: {error:#}");
    }
    Ok(())
}

/// Examines the cluster on behalf of the agent, which acts on the result. Multicast is not
/// tested, because a join at that moment needs the same port.
pub fn examine(root: &Sysroot, site: &Site) -> Result<Vec<Problem>> {
    let node = examination::read_node(root, site.clone())?;
    Ok(examination::examine(&node, Pace::Patient, Extent::Probes, None)?.findings)
}

/// As [`examine`], with what is pending or acknowledged set apart.
pub fn diagnose(node: &Node) -> Result<Diagnosis> {
    examine_at_pace(node, Pace::Patient, Extent::Probes)
}

fn examine_at_pace(node: &Node, pace: Pace, extent: Extent) -> Result<Diagnosis> {
    let Examination { nodes, findings } = examination::examine(node, pace, extent, None)?;
    let mut diagnosis = Diagnosis::default();
    diagnosis.add(&node.root, pace, findings);

    for node in nodes.into_iter().filter(|node| !node.peer.in_maintenance) {
        let Ok(report) = node.report else { continue };
        for remark in report.remarks {
            diagnosis.add_one(remark);
        }
    }
    diagnosis.pending.dedup();
    Ok(diagnosis)
}

/// What the command prints.
#[derive(Debug, Default, Serialize)]
pub struct Diagnosis {
    /// What `--fix` has done.
    pub(crate) fixed: Vec<String>,
    /// What is wrong now.
    #[serde(serialize_with = "wire::serialize")]
    pub findings: Vec<Problem>,
    /// What the administrator's own choices leave unprotected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    /// What the probes cannot call ok or wrong yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) pending: Vec<String>,
    /// The problems that are pending or acknowledged.
    #[serde(skip)]
    pub remarks: Vec<Problem>,
}

impl Diagnosis {
    /// Adds `problems` that may be acknowledged. None is while `/etc/pve` does not answer.
    fn add(&mut self, root: &Sysroot, pace: Pace, mut problems: Vec<Problem>) {
        if problems.is_empty() {
            return;
        }
        if let Some(ids) = read_briefly(root, pace, acknowledged::read) {
            acknowledged::apply(&ids, &mut problems);
        }
        for problem in problems {
            self.add_one(problem);
        }
    }

    fn add_one(&mut self, problem: Problem) {
        let Problem {
            id, node, message, ..
        } = &problem;
        match problem.state {
            PromiseState::Acknowledged => {
                self.notes.push(format!("{id} is acknowledged: {message}"));
            }
            PromiseState::Pending => self.pending.push(format!("{node}: {message}")),
            _ => return self.findings.push(problem),
        }
        self.remarks.push(problem);
    }

    pub fn to_text(&self) -> String {
        let mut lines: Vec<String> = self
            .fixed
            .iter()
            .map(|fix| format!("done on {fix}"))
            .collect();
        lines.extend(self.findings.iter().flat_map(lines_of));
        let pending = text::line(&self.pending.join("; "));
        match (self.findings.is_empty(), pending.is_empty()) {
            (true, true) => lines.push("nothing is wrong".to_owned()),
            (true, false) => lines.push(format!(
                "nothing is wrong so far, but this is pending: {pending}"
            )),
            (false, false) => lines.push(format!("pending: {pending}")),
            (false, true) => {}
        }
        for note in &self.notes {
            lines.push(format!("note: {}", text::line(note)));
        }
        lines.join("\n") + "\n"
    }

    pub fn require_no_findings(&self) -> Result<()> {
        match self.findings.len() {
            0 => Ok(()),
            count => Err(ErrorClass::Failed.error(format!(
                "findings: {count}; begin with the first, from which others may follow"
            ))),
        }
    }
}

/// `None` if `read` fails, or does not end soon. An `/etc/pve` that fails or hangs is a finding.
fn read_briefly<T: Send + 'static>(
    root: &Sysroot,
    pace: Pace,
    read: fn(&Sysroot) -> Result<T>,
) -> Option<T> {
    let root = root.clone();
    wait::within(pace.response_timeout() / 5, move || read(&root))?.ok()
}

/// A finding as it is printed.
fn lines_of(problem: &Problem) -> Vec<String> {
    let mut first = format!("{}: {}", problem.node, problem.message);
    if problem.state.can_be_acknowledged() {
        let id = quote::argument(&problem.id);
        first = format!("{first} (to accept it: `cias doctor --acknowledge {id}`)");
    }
    let mut lines = vec![first];
    if let Some(command) = &problem.command {
        lines.push(match &problem.fix {
            Some(fix) => format!("    run there: {command}   # {}", fix::describe(fix)),
            None => format!("    run there: {command}"),
        });
    }
    // The text may come from another node.
    lines.iter().map(|line| text::line(line)).collect()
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
        let node = examination::read_node(root, installed::load(root)?)?;

        let mut diagnosis = examine_at_pace(&node, pace, Extent::ProbesAndMulticast)?;
        diagnosis.notes.extend(notes::collect(root, pace));
        if should_fix {
            fix_all(system, &node, pace, &mut diagnosis)?;
        }

        let node = ProbedNode::read(root, node.site, pace)?;
        let deadline = Instant::now() + pace.response_timeout();
        if let Some(access) = ProbeRun::start(&node, &STORAGE_ACCESS_PROBE).finish(&node, deadline)
        {
            diagnosis.add(root, pace, access.problems);
        }
        Ok(diagnosis)
    })
}

/// Tries each fix once. The cluster is examined again after each, because it may change what is
/// found.
fn fix_all(system: &System, node: &Node, pace: Pace, diagnosis: &mut Diagnosis) -> Result<()> {
    let mut tried = Vec::new();
    loop {
        let untried = diagnosis.findings.iter().find_map(|finding| {
            let next = fix_of(finding).filter(|next| !tried.contains(next))?;
            Some((&finding.message, next))
        });
        let Some((message, next)) = untried else {
            return Ok(());
        };
        let (name, fix) = &next;
        let description = format!("{name}: {}", fix::describe(fix));
        log::info!("{name}: {message}");
        log::info!("{description}");

        let mut catch_up = Duration::ZERO;
        let peers = known_nodes(&node.root, &node.identity);
        for peer in peers.iter().filter(|peer| peer.name == *name) {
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
            let after = examine_at_pace(node, pace, Extent::ProbesAndMulticast)?;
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
fn fix_of(finding: &Problem) -> Option<(String, Fix)> {
    Some((finding.node.clone(), finding.fix.clone()?))
}

/// Whether the findings `after` the fix that was `made` may go away by themselves.
///
/// A finding may outlast its fix for a moment. And a pmxcfs that has not noticed a new corosync or
/// quorum yet looks like one whose database must be replaced. The probes see a repair at their next run.
fn may_be_catching_up(made: &(String, Fix), before: &[Problem], after: &[Problem]) -> bool {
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
        let needs = |fix| [Problem::of_node(FindingKind::PmxcfsBehind, "b", "").with_fix(fix)];
        let made = ("b".to_owned(), Fix::StartCorosync);
        let ended = needs(Fix::StartCorosync);
        let behind = needs(Fix::FetchFrom("a".into()));

        assert!(may_be_catching_up(&made, &ended, &ended));
        assert!(may_be_catching_up(&made, &ended, &behind));
        assert!(!may_be_catching_up(&made, &behind, &behind));
        assert!(!may_be_catching_up(&made, &ended, &needs(Fix::Cron)));
    }

    #[test]
    fn a_report_is_read_and_sent_in_its_released_form() {
        let released = serde_json::json!({
            "revision": 3, "time": 1, "pmxcfs": "quorate", "false_quorum": null,
            "has_cman_ended": false, "online": ["a"], "key": "", "is_master": true,
            "hears_master": true, "rebuilder": null, "guests": {"vms": [101], "containers": []},
            "site": {}, "pve_version": null, "findings": [], "is_setting_up": false,
            "remarks": [{
                "kind": "promise", "node": "a", "found": "text", "cure": null, "fix": null,
                "problem": {"id": "copies", "state": "pending"},
            }],
        });
        let report: NodeReport = serde_json::from_value(released.clone()).unwrap();
        assert_eq!(to_value(report).unwrap(), released);
    }
}

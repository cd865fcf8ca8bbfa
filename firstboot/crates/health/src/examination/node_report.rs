//! A node examines itself. Since anything may hang, each probe has its own thread, and all share
//! one deadline.

use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use anyhow::{Context, Result};
use cias_host::hex;
use cias_host::logging;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::Hardware;
use cias_platform::cluster::liveness::{self, NotLive};
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{self, daemon};
use cias_platform::pmxcfs;
use cias_platform::programs::quiet_runner;
use cias_state::node::Node;
use cias_state::pause::REBUILDING_MARKER;
use cias_status_page::problem::{FindingKind, Problem};
use cias_status_page::promises::{ProbeResult, PromiseState, problems_in};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::guests::RunningGuests;
use super::site_file::SiteChecksums;
use super::wire;
use crate::acknowledged;
use crate::probes::quorum::PmxcfsState;
use crate::probes::{InReport, MULTICAST_PROBE, Outcome, PROBES, Pace, Probe, ProbedNode, members};

/// What a node has found out about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// ONLY-FOR-0.5.0: see [`super::PROTOCOL_REVISION`].
    #[serde(default)]
    pub(crate) revision: u32,
    /// The node's Unix time when the report was complete.
    pub(crate) time: i64,
    pub(crate) pmxcfs: PmxcfsState,
    /// Why pmxcfs accepts no writes although it claims to have quorum.
    pub(crate) false_quorum: Option<NotLive>,
    /// corosync has ended while pmxcfs kept running.
    #[serde(rename = "has_cman_ended")]
    pub(crate) has_corosync_ended: bool,
    /// The nodes that pmxcfs has contact with, or had when it froze.
    pub(crate) online: Vec<String>,
    #[serde(rename = "key")]
    pub(crate) corosync_key_checksum: String,
    /// The version of the node's own copy of the cluster's configuration, if that matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) conf_version: Option<u64>,
    pub(crate) is_master: bool,
    /// Whether the node's elector hears a Master. `None` while the nodes do not vote.
    pub(crate) hears_master: Option<bool>,
    /// The node whose rebuild has dissolved this node's cluster.
    pub(crate) rebuilder: Option<String>,
    pub(crate) guests: RunningGuests,
    pub(crate) site: SiteChecksums,
    pub(crate) pve_version: Option<String>,
    /// What the node can tell without the others.
    #[serde(with = "wire")]
    pub(crate) findings: Vec<Problem>,
    /// The problems that are pending or acknowledged.
    #[serde(with = "wire")]
    pub(crate) remarks: Vec<Problem>,
    /// The node's steps are running, so that much is expected to be missing.
    pub(crate) is_setting_up: bool,
}

/// This machine's clock, read by the program that also sets it.
pub(crate) fn read_clock(system: &System) -> Result<i64> {
    let output = system.runner.run(&Command::new("date").arg("+%s"))?.stdout;
    output
        .trim()
        .parse()
        .with_context(|| format!("`date +%s` printed {output:?}, which is not a number"))
}

/// How much a report says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// What the nodes are compared by. Their monitors track the rest.
    Facts,
    Probes,
    ProbesAndMulticast,
}

impl Extent {
    fn includes(self, probe: &Probe) -> bool {
        match probe.name {
            MULTICAST_PROBE => self == Self::ProbesAndMulticast,
            _ => self != Self::Facts && probe.in_report == InReport::RunAgain,
        }
    }
}

/// A single run of a probe, in its own thread.
pub(crate) struct ProbeRun {
    probe: &'static Probe,
    outcome: Receiver<Result<Outcome>>,
}

impl ProbeRun {
    pub(crate) fn start(node: &ProbedNode, probe: &'static Probe) -> Self {
        let (sender, outcome) = channel();
        let root = node.root.clone();
        let node = node.clone();
        std::thread::spawn(move || {
            let _muted = logging::mute();
            let outcome = (probe.create)().run(&System::new(root, &quiet_runner()), &node);
            // After the deadline nobody receives this any more.
            let _ = sender.send(outcome);
        });
        Self { probe, outcome }
    }

    /// A probe that fails or misses the deadline is itself a problem.
    pub(crate) fn finish(self, node: &ProbedNode, deadline: Instant) -> Option<ProbeResult> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let reason = match self.outcome.recv_timeout(time_left) {
            Ok(Ok(outcome)) => return self.probe.result(node, outcome),
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => "it hangs, or the machine is so busy that it takes `cias doctor --patient`"
                .to_owned(),
        };
        self.probe
            .result(node, Some(vec![self.probe.failure(&reason)]))
    }
}

/// The problems among the `results` of just now, and among the monitor's for the other probes.
fn with_tracked_problems(root: &Sysroot, me: &str, mut results: Vec<ProbeResult>) -> Vec<Problem> {
    let published = crate::read_fresh(root);
    let is_monitored = published.is_ok();
    let mut problems = Vec::new();
    if let Err(error) = &published {
        problems.push(Problem::new(PromiseState::Warning, "collector", error.to_string()).on(me));
    }

    let mut published = published.unwrap_or_default();
    published.results.retain(|result| {
        PROBES
            .iter()
            .any(|it| it.name == result.probe && it.in_report == InReport::AsTracked)
    });
    results.extend(published.results);

    for (_, problem) in problems_in(&results) {
        let mut problem = problem.clone();
        problem.is_mailed |= is_monitored;
        // The node that asks must still see what makes a fix unsafe.
        if !problem.kind.forbids_database_fixes() {
            acknowledged::apply(&published.acknowledged, [&mut problem]);
        }
        problems.push(problem);
    }
    problems
}

impl NodeReport {
    pub(crate) fn examine_this_node(node: &Node, pace: Pace, extent: Extent) -> Result<Self> {
        let root = &node.root;
        let _muted = logging::mute();
        let runner = quiet_runner();
        let system = &System::new(root.clone(), &runner);
        let deadline = Instant::now() + pace.checks_timeout();
        let node = ProbedNode::read(root, node.site.clone(), pace)?;
        let me = &node.identity.name;

        let (with_quorum, at_once): (Vec<_>, Vec<_>) = PROBES
            .iter()
            .filter(|probe| extent.includes(probe))
            .partition(|probe| probe.needs_quorum);
        let start = |probe| ProbeRun::start(&node, probe);
        let mut running: Vec<_> = at_once.into_iter().map(start).collect();

        let guests = RunningGuests::read(root);
        let (members, members_error) = match read_members(system, pace) {
            Ok(members) => (members, None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        let has_corosync_ended = members.is_some() && daemon::has_exited(root);
        let (pmxcfs, false_quorum) = match &members {
            Some(members) => PmxcfsState::of(root, members, || {
                liveness::prove_without_hanging(system, pace.response_timeout())
            }),
            // Not `Down`, whose fix replaces the database.
            None if members_error.is_some() => (PmxcfsState::Unconnected, Some(NotLive::Hangs)),
            None => (PmxcfsState::Down, None),
        };
        if pmxcfs == PmxcfsState::Quorate {
            running.extend(with_quorum.into_iter().map(start));
        }

        let results = running
            .into_iter()
            .filter_map(|run| run.finish(&node, deadline));
        let (findings, remarks): (Vec<_>, Vec<_>) =
            with_tracked_problems(root, me, results.collect())
                .into_iter()
                // Like a node that does not answer, this one may have a history of its own.
                .chain(
                    members_error.map(|message| Problem::of_node(FindingKind::Silent, me, message)),
                )
                .partition(|problem| problem.state.needs_attention());

        let corosync_key = std::fs::read(root.path(cluster::of(root).key_file)).unwrap_or_default();
        Ok(Self {
            revision: super::PROTOCOL_REVISION,
            findings,
            remarks,
            is_setting_up: node.is_setting_up,
            pve_version: Hardware::read(root).pve_version,
            online: members.unwrap_or_default().online_nodes(),
            corosync_key_checksum: hex::encode(Sha256::digest(corosync_key)),
            conf_version: cluster::conf::read_local(root).version,
            hears_master: members::hears_master(root),
            rebuilder: root.read_trimmed(REBUILDING_MARKER),
            time: read_clock(system)?,
            guests,
            site: SiteChecksums::of(&node.site)?,
            pmxcfs,
            false_quorum,
            has_corosync_ended,
            is_master: node.is_master,
        })
    }
}

/// `None` if pmxcfs is down. An error if it answers, but `.members` cannot be read in time.
fn read_members(system: &System, pace: Pace) -> Result<Option<Members>> {
    let timeout = pace.response_timeout();
    if !pmxcfs::is_responsive(system, timeout) {
        return Ok(None);
    }

    let root = system.root.clone();
    cias_host::wait::within(timeout, move || {
        Members::read_unless_down(&root, timeout / 2)
    })
    .with_context(|| format!("reading {} hangs: restart pmxcfs", pmxcfs::MEMBERS_FILE))?
}

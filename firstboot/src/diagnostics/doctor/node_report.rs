//! A node examines itself. Since anything may hang, each check has its own thread, and all share
//! one deadline.

use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{hosts, interfaces, logging, parallel};
use cias_platform::cluster::liveness::NotLive;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{self, daemon, liveness};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::LEDGER_DIR;
use cias_platform::programs::quiet_runner;
use cias_site::{NodeIdentity, Site};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::finding::{Finding, FindingKind};
use super::guests::{self, RunningGuests};
use super::site_file::SiteChecksums;
use super::{configuration, failover, network, platform, promises, storage};
use crate::cluster::{address_conflict, probe};
use crate::master::elector::view::ElectorView;
use crate::services::keepalived::BRIDGE;
use crate::services::keepalived::hidden_vip::HIDDEN_VIP_INTERFACE;
use crate::state::journal;
use crate::state::pause::REBUILDING_MARKER;
use crate::state::role::is_voting;
use crate::state::waits::WaitRecord;
use crate::status::health::probes::ProbedNode;

/// How long the doctor waits for what does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Pace {
    /// The administrator wants the answer in five seconds.
    Quick,
    /// A fix or a mail follows, so a busy node must not be taken for a broken one.
    Patient,
}

impl Pace {
    fn scale(self, milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds) * if self == Self::Quick { 1 } else { 5 }
    }

    /// For a file system or a server.
    pub(crate) fn response_timeout(self) -> Duration {
        self.scale(2000)
    }

    /// For all checks of a node.
    fn checks_timeout(self) -> Duration {
        self.scale(2600)
    }

    /// For another node's report.
    pub(crate) fn report_timeout(self) -> Duration {
        self.scale(4500)
    }
}

/// The state of a node's `/etc/pve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PmxcfsState {
    /// pmxcfs does not run, or hangs.
    Down,
    /// The database lacks the cluster's files.
    Empty,
    /// pmxcfs has the cluster's files, and accepts writes outside of any cluster.
    Alone,
    /// pmxcfs accepts no writes, because it does not reach corosync or the other nodes' pmxcfs.
    Unconnected,
    /// pmxcfs is read-only for lack of votes.
    Outvoted,
    /// All is well.
    Quorate,
}

/// What a node has found out about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The node's Unix time when the report was complete.
    pub(crate) time: i64,
    pub(crate) pmxcfs: PmxcfsState,
    /// Why pmxcfs accepts no writes although it claims to have quorum. Version 0.1 does not test
    /// that.
    #[serde(default)]
    pub(crate) false_quorum: Option<NotLive>,
    /// corosync has ended while pmxcfs kept running.
    #[serde(default, rename = "has_cman_ended")]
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
    /// The guests that run on the node. Version 0.1 does not report them.
    #[serde(default)]
    pub(crate) guests: Option<RunningGuests>,
    /// The node's settings. Versions up to 0.2.0 do not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) site: Option<SiteChecksums>,
    /// What the node can tell without the others.
    pub(crate) findings: Vec<Finding>,
    /// The problems that are pending or acknowledged. Versions up to 0.2.0 have no probes.
    #[serde(default)]
    pub(crate) remarks: Option<Vec<Finding>>,
    /// The node's steps are running, so that much is expected to be missing.
    #[serde(default)]
    pub(crate) is_setting_up: bool,
}

/// What every check knows about this node.
#[derive(Clone)]
pub struct CheckContext {
    pub site: Site,
    pub identity: NodeIdentity,
    pub is_master: bool,
    pub(crate) pace: Pace,
}

impl CheckContext {
    pub fn finding(&self, kind: FindingKind, message: impl Into<String>) -> Finding {
        Finding::new(kind, &self.identity.name, message)
    }
}

pub type Check = fn(&System, &CheckContext) -> Result<Vec<Finding>>;

/// This machine's clock, read by the program that also sets it.
pub(crate) fn read_clock(system: &System) -> Result<i64> {
    let output = system.runner.run(&Command::new("date").arg("+%s"))?.stdout;
    output
        .trim()
        .parse()
        .with_context(|| format!("`date +%s` printed {output:?}, which is not a number"))
}

/// A check that is running in its own thread.
struct RunningCheck {
    /// What is examined, such as "the disks".
    subject: &'static str,
    result: Receiver<Result<Vec<Finding>>>,
}

impl RunningCheck {
    fn start(root: &Sysroot, node: &CheckContext, subject: &'static str, check: Check) -> Self {
        let (sender, result) = channel();
        let root = root.clone();
        let node = node.clone();
        std::thread::spawn(move || {
            let _muted = logging::mute();
            let findings = check(&System::new(root, &quiet_runner()), &node);
            // After the deadline nobody receives this any more.
            let _ = sender.send(findings);
        });
        Self { subject, result }
    }

    /// Waits for the findings. A check that fails or misses the deadline is itself a finding.
    fn finish(self, node: &CheckContext, deadline: Instant) -> Vec<Finding> {
        let subject = self.subject;
        let message = match self
            .result
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            Ok(Ok(findings)) => return findings,
            Ok(Err(error)) => format!("{subject} could not be examined: {error:#}"),
            Err(_) => format!(
                "{subject} could not be examined in time: something hangs, or the machine is so busy that it takes `cias doctor --patient`"
            ),
        };
        vec![node.finding(FindingKind::Slow, message)]
    }
}

impl NodeReport {
    pub(crate) fn examine_this_node(
        root: &Sysroot,
        site: &Site,
        pace: Pace,
        tries_multicast: bool,
    ) -> Result<Self> {
        let _muted = logging::mute();
        let runner = quiet_runner();
        let system = &System::new(root.clone(), &runner);
        let deadline = Instant::now() + pace.checks_timeout();
        let probed = ProbedNode::read(root, site.clone().into())?;
        let is_master = probed.is_master;
        let node = CheckContext {
            site: site.clone(),
            identity: journal::read_identity(root)?,
            is_master,
            pace,
        };

        let mut checks: Vec<(_, Check)> = vec![
            ("the setup", check_setup),
            ("the addresses", check_address_conflicts),
            ("the host name", check_host_name),
            ("the guests' VLANs", network::check_guest_vlans),
            ("the MTU", network::check_mtu),
            ("the frozen guests", guests::check_frozen_guests),
            ("the site's maintenance", failover::check_site_maintenance),
        ];
        checks.push(("the recovery bundles", super::recovery::check_bundles));
        checks.extend(platform::PLATFORM_CHECKS);
        checks.extend(storage::STORAGE_CHECKS);
        checks.push(("the promises", promises::check));
        if tries_multicast {
            checks.push(("multicast", check_multicast));
        }
        let start = |(subject, check)| RunningCheck::start(root, &node, subject, check);
        let mut running: Vec<_> = checks.into_iter().map(start).collect();

        let guests = RunningGuests::read(root);
        let (members, members_error) = match read_members(system, pace) {
            Ok(members) => (members, None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        let has_corosync_ended = members.is_some() && daemon::has_exited(root);
        let (pmxcfs, false_quorum) = match &members {
            Some(members) => pmxcfs_state(system, members, has_corosync_ended, pace),
            // Not `Down`, whose fix replaces the database.
            None if members_error.is_some() => (PmxcfsState::Unconnected, Some(NotLive::Hangs)),
            None => (PmxcfsState::Down, None),
        };
        if pmxcfs == PmxcfsState::Quorate {
            running.extend(configuration::CONFIGURATION_CHECKS.map(start));
            if !site.hooks.is_empty() {
                running.push(start(("the hooks", super::hooks::check)));
            }
        }

        let findings = running
            .into_iter()
            .flat_map(|check| check.finish(&node, deadline))
            // Like a node that does not answer, this one may have a history of its own.
            .chain(members_error.map(|message| node.finding(FindingKind::Silent, message)))
            .collect();
        let (findings, remarks) = promises::merge_duplicates(findings)
            .into_iter()
            .partition(Finding::needs_attention);

        let corosync_key =
            std::fs::read(root.path(cluster::of(root).key_file())).unwrap_or_default();
        let hears_master = if is_voting(root) {
            Some(ElectorView::read_fresh(root).is_some_and(|view| view.leader().is_some()))
        } else {
            None
        };
        Ok(Self {
            findings,
            remarks: Some(remarks),
            is_setting_up: probed.is_setting_up,
            online: members.unwrap_or_default().online_nodes(),
            corosync_key_checksum: format!("{:x}", Sha256::digest(corosync_key)),
            conf_version: cluster::conf::read_local(root).version,
            hears_master,
            rebuilder: root.read_trimmed(REBUILDING_MARKER),
            time: read_clock(system)?,
            guests: Some(guests),
            site: Some(SiteChecksums::of(site)?),
            pmxcfs,
            false_quorum,
            has_corosync_ended,
            is_master,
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

/// The state of a pmxcfs that answers, and what speaks against the quorum that it claims.
fn pmxcfs_state(
    system: &System,
    members: &Members,
    has_corosync_ended: bool,
    pace: Pace,
) -> (PmxcfsState, Option<NotLive>) {
    if !system.root.exists(LEDGER_DIR) {
        return (PmxcfsState::Empty, None);
    }

    if members.cluster.is_none() {
        if pmxcfs::claims_writable(&system.root) {
            return (PmxcfsState::Alone, None);
        }
        return (PmxcfsState::Unconnected, None);
    }

    match liveness::prove_without_hanging(system, pace.response_timeout()) {
        Ok(()) => (PmxcfsState::Quorate, None),
        Err(NotLive::ReadOnly) if has_corosync_ended => (PmxcfsState::Unconnected, None),
        Err(NotLive::ReadOnly) => (PmxcfsState::Outvoted, None),
        Err(reason) => (PmxcfsState::Unconnected, Some(reason)),
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn check_setup(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let finding = |sentence| Finding {
        is_mailed: true,
        ..node.finding(FindingKind::Slow, sentence)
    };
    Ok(Vec::from_iter(
        WaitRecord::read(&system.root).overdue.map(finding),
    ))
}

/// Sends an ARP request for each of this node's addresses: whoever answers uses it, too.
fn check_address_conflicts(_: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let own: Vec<_> = interfaces::local_addresses()
        .into_iter()
        .filter(|own| own.interface.starts_with(BRIDGE) || own.interface == HIDDEN_VIP_INTERFACE)
        .collect();
    let holders = parallel::parallel_map(&own, 8, |own| {
        address_conflict::find_holder_quickly(own.address)
    });

    let mut findings = Vec::new();
    for (own, holder) in own.iter().zip(holders) {
        let Some(holder) = holder? else {
            continue;
        };
        let address = own.address;
        let message = format!(
            "the machine with the MAC address {holder} answers for its address {address}, and gets some of its packets: give that machine another address, or unplug it"
        );
        findings.push(node.finding(FindingKind::Stranger, message));
    }
    Ok(findings)
}

fn check_host_name(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let root = &system.root;
    let NodeIdentity { name, address, .. } = &node.identity;
    let names = [
        root.read_text("/etc/hostname")?,
        root.read_text("/proc/sys/kernel/hostname")?,
    ];
    let is_correct = hosts::require_entry(root, name, *address).is_ok()
        && names
            .iter()
            .all(|host_name| host_name.trim().split('.').next() == Some(name));
    if is_correct {
        return Ok(Vec::new());
    }

    let message = format!(
        "its host name is not {name}, or /etc/hosts does not lead from that to {address}: pmxcfs will not start; the remedy also writes the network's files again"
    );
    Ok(vec![
        node.finding(FindingKind::HostName, message)
            .with_remedy("cias run --stage identity --again"),
    ])
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn check_multicast(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let Some(group) = cluster::of(&system.root).multicast_group(&node.site.site.cluster_name)
    else {
        return Ok(Vec::new());
    };
    // The probe's port is taken while this node enrols another one, or runs a doctor itself.
    let Ok(outcome) = probe::probe_within(
        &node.site.secrets.key,
        group,
        node.identity.address,
        node.pace.response_timeout(),
    ) else {
        return Ok(Vec::new());
    };
    if outcome.passes() {
        return Ok(Vec::new());
    }

    let message = format!(
        "multicast to {group} does not pass between it and the node that asks, without which it drops out of the cluster: give the switch an IGMP querier, or switch its IGMP snooping off"
    );
    let mut finding = node.finding(FindingKind::Multicast, message);
    // A bridge that snoops also forgets the group if the network has no IGMP querier.
    let snooping = format!("/sys/class/net/{BRIDGE}/bridge/multicast_snooping");
    if system
        .root
        .read_trimmed(&snooping)
        .is_some_and(|value| value == "1")
    {
        finding
            .message
            .push_str("; the remedy switches off that of its own bridge, until its next boot");
        finding = finding.with_remedy(format!("echo 0 >{snooping}"));
    }
    Ok(vec![finding])
}

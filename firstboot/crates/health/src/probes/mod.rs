//! The table of all probes. docs/dev/health.md says how to add one.

mod alarms;
mod backup_storages;
pub(crate) mod backups;
mod bonds;
mod calendar;
mod ceph;
mod certificates;
pub(crate) mod comparison;
pub(crate) mod configuration;
mod crashes;
pub mod damage;
pub(crate) mod disks;
mod down_guests;
pub(crate) mod drive_cache;
mod gateway;
mod guest_storages;
mod guests;
mod host;
mod jobs;
mod lan;
pub(crate) mod members;
mod mixed_bond;
mod moosefs_version;
mod networks;
mod platform;
mod qdevice;
pub(crate) mod quorum;
mod recovery;
mod redundancy;
mod replication;
mod scrub;
mod services;
mod slow_storage;
mod smart;
pub(crate) mod space;
mod sshd;
pub mod storage;
mod storage_access;
mod survival;
pub(crate) mod unfinished;
mod updates;
mod write;
mod zfs;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_site::Site;
use cias_state::journal;
use cias_state::node::Node;
use cias_state::role::MasterRole;
use cias_status_page::problem::{
    CEPH_SETUP_PROBLEM, FindingKind, NO_MASTER_PROBLEM, NO_QUORUM_PROBLEM, RECOVERY_PROBLEM,
};
use cias_status_page::promises::Promise::{
    self, Alarms, Backups, Certificates, Cluster, Disks, Gateway, Redundancy, Space, Writes,
};
use cias_status_page::promises::{COPIES_PROBLEM, ProbeResult, Problem, PromiseState};
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::{detect, diskless};
use cias_storage::recovery::hold;
use serde::{Deserialize, Serialize};

use crate::status::{NodeStatus, OverallState};
use crate::tracker::CONFIRMATION_TIME;

pub(crate) const WRITE_PROBE: &str = cias_status_page::problem::WRITE_PROBLEM;
pub(crate) const MULTICAST_PROBE: &str = "multicast";

#[rustfmt::skip]
pub(crate) static PROBES: &[Probe] = &[
    Probe::new(Writes, WRITE_PROBE, 15, stateful::<write::SyncedWrite>),
    Probe::new(Writes, "waiting-guests", 5, stateful::<guests::WaitingGuests>),
    Probe::new(Writes, "lost-mounts", 20, || Box::new(guests::check_lost_mounts)).certain(),
    // By then, `pvesm` was asked a second time.
    Probe::new(Writes, guest_storages::STORAGES_PROBE, 5, || Box::new(guest_storages::check_active)).with_quorum().confirmed_after(45),
    Probe::new(Disks, "chunkserver", 10, || Box::new(disks::ask_chunkserver)).instant(),
    Probe::new(Disks, "file-systems", 15, || Box::new(disks::check_file_systems)).instant(),
    Probe::new(Disks, "mounts", 10, || Box::new(disks::check_mounted)),
    Probe::new(Disks, "smart", 40, || Box::new(smart::check)).certain(),
    Probe::new(Disks, "zfs-pools", 20, || Box::new(zfs::check_pools)).instant(),
    Probe::new(Disks, "esp", 30, || Box::new(zfs::check_esps)).instant().confirmed_after(180),
    Probe::new(Disks, "slow-disks", 15, stateful::<slow_storage::SlowDisks>).certain(),
    Probe::new(Writes, "packet-loss", 5, stateful::<slow_storage::PacketLoss>).certain(),
    Probe::new(Space, "space", 15, || Box::new(space::check_file_systems)).instant(),
    Probe::new(Space, "thin-pools", 30, || Box::new(space::check_thin_pools)).certain(),
    Probe::new(Space, "zfs-space", 30, || Box::new(space::check_zfs_pools)).instant(),
    Probe::new(Space, "storage-spaces", 10, || Box::new(guest_storages::check_own_space)).with_quorum(),
    Probe::new(Space, "site-storage-spaces", 10, || Box::new(guest_storages::check_common_space)).of_site().with_quorum(),
    Probe::new(Space, "moosefs", 10, stateful::<space::MooseFsSpace>).of_site(),
    Probe::new(Cluster, ceph::CEPH_PROBE, 15, stateful::<ceph::CephHealth>).of_site().confirmed_after(45),
    Probe::new(Writes, "ceph-writes", 5, || Box::new(ceph::CephShare(Writes))).of_site().confirmed_after(45),
    Probe::new(Writes, cias_storage::ceph::health::ACCESS_PROBE, 20, || Box::new(ceph::check_writes)).on_other_nodes().confirmed_after(45),
    // By then, the Master has reported a Ceph that answers nobody.
    Probe::new(Writes, ceph::CUT_OFF_PROBE, 5, stateful::<ceph::CutOffFromCeph>).confirmed_after(420),
    Probe::new(Disks, "ceph-disks", 5, || Box::new(ceph::CephShare(Disks))).of_site().confirmed_after(45),
    Probe::new(Space, "ceph-space", 5, || Box::new(ceph::CephShare(Space))).of_site(),
    Probe::new(Redundancy, "ceph-redundancy", 5, || Box::new(ceph::CephShare(Redundancy))).of_site().confirmed_after(45),
    Probe::new(Redundancy, CEPH_SETUP_PROBLEM, 3, || Box::new(ceph::check_setup)).instant().with_quorum(),
    Probe::new(Redundancy, "votes", 10, stateful::<redundancy::Votes>).of_site(),
    Probe::new(Redundancy, qdevice::QDEVICE_PROBE, 10, || Box::new(qdevice::check)).of_site(),
    Probe::new(Redundancy, COPIES_PROBLEM, 10, stateful::<redundancy::Copies>).of_site(),
    Probe::new(Redundancy, "survival", 10, stateful::<survival::Survival>).of_site().certain(),
    // A new job is overdue until its first run, which begins within a minute.
    Probe::new(Redundancy, "replication-jobs", 15, || Box::new(replication::check)).with_quorum().confirmed_after(120),
    Probe::new(Redundancy, "networks", 15, || Box::new(networks::check)),
    Probe::new(Redundancy, "bond-links", 10, || Box::new(bonds::check)),
    Probe::new(Cluster, "crashed-guests", 15, stateful::<crashes::CrashedGuests>),
    Probe::new(Cluster, "down-guests", 10, || Box::new(down_guests::check_own)).with_quorum().confirmed_after(300),
    Probe::new(Cluster, "lost-guests", 10, || Box::new(down_guests::check_lost_nodes)).of_site().with_quorum().confirmed_after(300),
    Probe::new(Cluster, services::SERVICES_PROBE, 20, || Box::new(services::check)),
    Probe::new(Gateway, "gateway", 10, stateful::<gateway::GatewayService>).of_site(),
    Probe::new(Backups, "backups", 10, stateful::<backups::Backups>),
    Probe::new(Backups, "backup-storages", 20, || Box::new(backup_storages::check_own)),
    Probe::new(Backups, "site-backup-storages", 20, || Box::new(backup_storages::check_common)).of_site(),
    Probe::new(Certificates, "certificates", 15, || Box::new(certificates::check_node)).certain(),
    Probe::new(Certificates, "site-certificates", 20, stateful::<certificates::SiteCertificates>).of_site(),
    Probe::new(Alarms, "alarms", 10, stateful::<alarms::Queues>),

    Probe::new(Cluster, "members", 4, || members::with_grace(members::check_reachable)).of_view().certain(),
    Probe::new(Cluster, NO_QUORUM_PROBLEM, 5, || members::with_grace(quorum::check)).compared().certain(),
    Probe::new(Cluster, NO_MASTER_PROBLEM, 5, || members::with_grace(members::check_master)).compared().certain(),
    Probe::new(Cluster, jobs::JOB_PROBLEM, 30, || Box::new(jobs::check)).instant(),
    Probe::new(Cluster, "witness", 10, || Box::new(members::check_witness)).of_site(),
    Probe::new(Cluster, "frozen", 5, || Box::new(guests::check_frozen)).instant(),
    Probe::new(Cluster, RECOVERY_PROBLEM, 20, || Box::new(recovery::check_hold)).instant(),
    Probe::new(Cluster, unfinished::MAINTENANCE_PROBLEM, 5, || Box::new(unfinished::check_maintenance)).of_site(),
    Probe::new(Cluster, unfinished::SITE_MAINTENANCE_PROBLEM, 5, || Box::new(unfinished::check_site_maintenance)).of_site().instant(),
    Probe::routine(comparison::COMPARISON_PROBE, 5, stateful::<comparison::Comparison>).of_site().compared(),
    Probe::routine(damage::MISSING_CHUNKS_PROBLEM, 20, || Box::new(storage::check_chunks)).of_site().confirmed_after(20),
    Probe::routine(comparison::OWN_COMPARISON_PROBE, 10, stateful::<comparison::WithoutMaster>).compared(),
    Probe::routine("stranger", 300, || Box::new(host::check_address_conflicts)),
    Probe::routine("guest-filter", 30, || Box::new(networks::check_guest_filter)),
    Probe::routine("host-name", 60, || Box::new(host::check_host_name)),
    Probe::routine("sshd", 300, || Box::new(sshd::check)),
    Probe::routine("vlan", 60, || Box::new(lan::check_guest_vlans)),
    Probe::routine("mtu", 60, || Box::new(lan::check_mtu)),
    Probe::routine("settings", 15, || Box::new(lan::check_pending_change)),
    Probe::routine("bundle", 60, || Box::new(recovery::check_bundles)),
    Probe::routine("release", 300, || Box::new(platform::check_release)),
    Probe::routine("service", 60, || Box::new(platform::check_failed_services)),
    Probe::routine("bond-mode", 60, || Box::new(platform::check_bond)),
    Probe::routine("bond-speed", 300, || Box::new(bonds::check_speeds)),
    Probe::routine("mixed-bond", 300, || Box::new(mixed_bond::check_mixed_bond)),
    Probe::routine("packages", 60, || Box::new(storage::check_packages)),
    Probe::routine("moosefs-version", 300, || Box::new(moosefs_version::check_version)).confirmed_after(300),
    Probe::routine("barriers", 300, || Box::new(storage::check_barriers)),
    Probe::routine("disk-driver", 300, || Box::new(storage::check_drivers)),
    Probe::routine("mount", 60, || Box::new(storage::check_nas_mounts)),
    Probe::routine("old-mount", 300, || Box::new(storage::check_old_mount)).confirmed_after(300),
    Probe::routine("metalogger", 60, || Box::new(storage::check_metalogger)),
    Probe::routine("rival-chunks", 60, || Box::new(storage::check_kept_out_chunkserver)),
    Probe::routine("firewall", 60, || Box::new(platform::check_firewall)).with_quorum(),
    Probe::routine("cluster-conf", 60, || Box::new(configuration::check_cluster_conf)).with_quorum(),
    Probe::routine("half-joined", 60, || Box::new(configuration::check_half_joined)).of_site().with_quorum().confirmed_after(600),
    Probe::routine("migration-network", 300, || Box::new(lan::check_migration_network)).with_quorum(),
    Probe::routine("ha-disarmed", 60, || Box::new(configuration::check_ha_is_armed)).with_quorum(),
    Probe::routine("site-ha-disarmed", 60, || Box::new(configuration::check_site_ha_is_armed)).of_site().with_quorum(),
    Probe::routine("ha-error", 60, || Box::new(configuration::check_ha_resources)).with_quorum(),
    Probe::routine("credentials", 300, || Box::new(configuration::check_credentials)).with_quorum(),
    Probe::routine("cron", 30, || Box::new(configuration::check_backup_schedule)).with_quorum(),
    Probe::routine("lock", 300, || Box::new(configuration::check_stale_locks)).with_quorum(),
    Probe::routine("update", 60, || Box::new(unfinished::check_update)).of_site().with_quorum(),
    Probe::routine("unfinished", 15, || Box::new(unfinished::check_commands)).with_quorum(),
    Probe::routine(scrub::SCRUB_PROBE, 10, || Box::new(scrub::check)).of_site().with_quorum().certain(),
    Probe::routine("drive-cache", 300, || Box::new(drive_cache::check_drive_cache)).with_quorum(),
    Probe::routine("set-aside", 300, || Box::new(unfinished::check_set_aside_disks)).with_quorum(),
    Probe::routine("hook", 60, || Box::new(unfinished::check_hooks)).with_quorum(),
    Probe::routine("template", 30, || Box::new(unfinished::check_templates)).with_quorum().certain(),
    Probe::routine("pending-updates", 60, || Box::new(updates::check)).certain(),
    Probe::on_request("setup", || Box::new(host::check_setup)),
    Probe::on_request("system-ext3", || Box::new(disks::check_system_ext3)),
    Probe::on_request("moosefs-mount", || Box::new(storage::check_moosefs_mount)),
    Probe::on_request(MULTICAST_PROBE, || Box::new(host::check_multicast)),
];

/// Only the node on which `cias doctor` is typed runs this probe.
pub(crate) static STORAGE_ACCESS_PROBE: Probe =
    Probe::on_request("open-storage", || Box::new(storage_access::check)).of_site();

/// The problems that a run has found; `None` if the site has nothing for the probe to check.
pub(crate) type Outcome = Option<Vec<Problem>>;

/// The code of a probe, with whatever it remembers between runs.
pub(crate) trait Check {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome>;

    /// The ids of the problems that the last run could not look for, as of a guest that is off, or
    /// that another node has mailed. This node mails neither their beginning nor their end.
    fn skipped_ids(&self) -> Vec<String> {
        Vec::new()
    }
}

impl<F: Fn(&System, &ProbedNode) -> T, T: IntoOutcome> Check for F {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        self(system, node).into_outcome()
    }
}

/// What the function of a probe may return: an [`Outcome`] if a site may have nothing to check, and
/// otherwise just its problems, or its only one. A probe that can fail wraps that in a `Result`.
pub(crate) trait IntoOutcome {
    fn into_outcome(self) -> Result<Outcome>;
}

impl IntoOutcome for Outcome {
    fn into_outcome(self) -> Result<Outcome> {
        Ok(self)
    }
}

impl IntoOutcome for Vec<Problem> {
    fn into_outcome(self) -> Result<Outcome> {
        Ok(Some(self))
    }
}

/// Here `None` says that all is well.
impl IntoOutcome for Option<Problem> {
    fn into_outcome(self) -> Result<Outcome> {
        Vec::from_iter(self).into_outcome()
    }
}

impl<T: IntoOutcome> IntoOutcome for Result<T> {
    fn into_outcome(self) -> Result<Outcome> {
        self?.into_outcome()
    }
}

fn stateful<C: Check + Default + 'static>() -> Box<dyn Check> {
    Box::<C>::default()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each node probes itself.
    #[default]
    Node,
    /// The Master probes for all.
    Site,
}

/// Where the monitor runs a probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schedule {
    InScope,
    /// Not under `--root`, because the probe may use the machine's network and daemons.
    OnRealMachine,
    /// Each node runs this probe of the site for its own page.
    OnEveryNode,
    /// Each node but the Master runs this probe of the site for its own status, and mails nothing.
    OnOtherNodes,
    Never,
}

/// What a node's report to the doctor has of a probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InReport {
    AsTracked,
    /// One quick run tells all. It happens on every node, whatever the scope.
    RunAgain,
    /// The doctor's comparison of the reports finds the problem, with a better remedy.
    Nothing,
}

/// How long a probe waits for what does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pace {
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
    pub(crate) fn checks_timeout(self) -> Duration {
        self.scale(2600)
    }

    /// For another node's report.
    pub(crate) fn report_timeout(self) -> Duration {
        self.scale(4500)
    }
}

pub(crate) struct Probe {
    pub(crate) promise: Promise,
    /// Also the id of the problem that the probe cannot tell.
    pub(crate) name: &'static str,
    pub(crate) interval: Duration,
    pub(crate) scope: Scope,
    pub(crate) schedule: Schedule,
    pub(crate) in_report: InReport,
    /// How long a problem must be seen before it counts.
    pub(crate) confirmation_time: Duration,
    /// The probe reads `/etc/pve`, whose files may be old without quorum.
    pub(crate) needs_quorum: bool,
    pub(crate) create: fn() -> Box<dyn Check>,
}

impl Probe {
    const fn new(
        promise: Promise,
        name: &'static str,
        interval_seconds: u64,
        create: fn() -> Box<dyn Check>,
    ) -> Self {
        Self {
            promise,
            name,
            interval: Duration::from_secs(interval_seconds),
            scope: Scope::Node,
            confirmation_time: CONFIRMATION_TIME,
            schedule: Schedule::InScope,
            in_report: InReport::AsTracked,
            needs_quorum: false,
            create,
        }
    }

    /// A probe of something that operations disturb for a while, and that is seldom wrong otherwise.
    const fn routine(
        name: &'static str,
        interval_seconds: u64,
        create: fn() -> Box<dyn Check>,
    ) -> Self {
        let mut probe = Self::new(Cluster, name, interval_seconds, create);
        probe.schedule = Schedule::OnRealMachine;
        probe.instant().confirmed_after(60)
    }

    /// A probe that only the doctor runs.
    const fn on_request(name: &'static str, create: fn() -> Box<dyn Check>) -> Self {
        let mut probe = Self::new(Cluster, name, 0, create);
        probe.schedule = Schedule::Never;
        probe.instant()
    }

    const fn of_site(mut self) -> Self {
        self.scope = Scope::Site;
        self
    }

    const fn of_view(mut self) -> Self {
        self.schedule = Schedule::OnEveryNode;
        self.of_site().compared()
    }

    const fn on_other_nodes(mut self) -> Self {
        self.schedule = Schedule::OnOtherNodes;
        self.of_site().compared()
    }

    const fn compared(mut self) -> Self {
        self.in_report = InReport::Nothing;
        self
    }

    const fn with_quorum(mut self) -> Self {
        self.needs_quorum = true;
        self
    }

    const fn confirmed_after(mut self, seconds: u64) -> Self {
        self.confirmation_time = Duration::from_secs(seconds);
        self
    }

    /// What the probe finds does not pass by itself, so it counts at once.
    const fn certain(self) -> Self {
        self.confirmed_after(0)
    }

    const fn instant(mut self) -> Self {
        self.in_report = InReport::RunAgain;
        self.certain()
    }

    /// The problem of a run that has failed or hangs.
    pub(crate) fn failure(&self, reason: &str) -> Problem {
        if self.name == WRITE_PROBE {
            return write::failure(reason);
        }
        if self.name == NO_QUORUM_PROBLEM {
            return quorum::no_quorum(&format!("its /etc/pve does not answer: {reason}"));
        }
        let message = format!("the probe \"{}\" has no result: {reason}", self.name);
        Problem::new(PromiseState::Unknown, self.name, message)
    }

    /// Makes the ids of the `outcome` unique in the cluster.
    pub(crate) fn result(&self, node: &ProbedNode, outcome: Outcome) -> Option<ProbeResult> {
        let mut problems = Vec::new();
        for mut problem in outcome? {
            if problem.kind == FindingKind::Promise {
                problem.kind = kind_of(self.promise, &problem);
            }
            problems.push(match self.scope {
                _ if !problem.node.is_empty() => problem,
                Scope::Node => problem.on(&node.identity.name),
                Scope::Site => problem.reported_by(&node.identity.name),
            });
        }
        Some(ProbeResult {
            promise: self.promise,
            probe: self.name.to_owned(),
            problems,
        })
    }
}

/// The kind of a problem that names none. `DiskFull` withholds fixes that write to the system disk.
fn kind_of(promise: Promise, problem: &Problem) -> FindingKind {
    match (promise, problem.state) {
        (Cluster, PromiseState::Unknown) => FindingKind::Slow,
        (_, PromiseState::Unknown) => FindingKind::Promise,
        (Space, PromiseState::Failed) if problem.name() == "space" => FindingKind::DiskFull,
        (Disks | Space, _) => FindingKind::Disk,
        _ if problem.id == COPIES_PROBLEM => FindingKind::Chunks,
        _ => FindingKind::Promise,
    }
}

/// This node, with what a round of probes must agree on.
#[derive(Clone)]
pub struct ProbedNode {
    pub(crate) node: Node,
    /// What [`Node::is_master`] said when the round began.
    pub is_master: bool,
    /// The node's steps have neither ended nor failed.
    pub(crate) is_setting_up: bool,
    pub(crate) pace: Pace,
}

impl Deref for ProbedNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl ProbedNode {
    pub fn read(root: &Sysroot, site: Arc<Site>, pace: Pace) -> Result<Self> {
        let journal = journal::read(root)?.unwrap_or_default();
        let state = NodeStatus::from_journal(&journal, false).state;
        let identity = journal
            .identity
            .map_or_else(|| journal::read_identity(root), Ok)?;
        Ok(Self {
            node: Node::new(root, site, identity),
            pace,
            is_master: MasterRole::of(root, journal.role).is_master(),
            is_setting_up: !matches!(state, OverallState::Done | OverallState::Failed),
        })
    }

    pub(crate) fn probes(&self, scope: Scope) -> bool {
        scope == Scope::Node || self.is_master
    }
}

/// Keeps a client between runs, because finding the dialect parses dpkg's whole database.
#[derive(Default)]
struct CachedMetadataClient(Option<MetadataClient>);

impl CachedMetadataClient {
    /// Asks the metadata server; `None` in a site without shared storage.
    fn query<T>(
        &mut self,
        root: &Sysroot,
        node: &ProbedNode,
        query: impl FnOnce(&MetadataClient) -> Result<T>,
    ) -> Result<Option<T>> {
        let site = &node.site;
        if !node.storage().has_moosefs() {
            return Ok(None);
        }
        let server = match self.0.take() {
            Some(server) => server,
            None if detect::installed_dialect(root)?.is_none() => return Ok(None),
            None if diskless::is_diskless(root) => return Ok(None),
            None => MetadataClient::at_vip(root, site)?,
        };
        let answer = query(&server)
            .map_err(|error| hold::explanation(root, site).map_or(error, anyhow::Error::msg))?;
        // The steps may yet find that the cluster is diskless.
        self.0 = (!node.is_setting_up).then_some(server);
        Ok(Some(answer))
    }
}

fn failed(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Failed, id, message)
}

fn warning(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Warning, id, message)
}

fn pending(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Pending, id, message)
}

/// One problem for all `sentences`, if there are any.
fn joined(kind: FindingKind, id: &str, sentences: &[String]) -> Option<Problem> {
    (!sentences.is_empty()).then(|| Problem::of_kind(kind, id, sentences.join("; ")))
}

/// The state and the id of each problem.
#[cfg(test)]
fn summary(outcome: impl IntoOutcome) -> String {
    let problems = outcome.into_outcome().unwrap().unwrap_or_default();
    let describe = |it: &Problem| format!("{} {}", it.state.as_str(), it.id);
    problems.iter().map(describe).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
pub(crate) fn example_node() -> ProbedNode {
    let node = Node::example(cias_site::testing::example_site());
    ProbedNode {
        node: node.named("a", std::net::Ipv4Addr::LOCALHOST),
        is_master: true,
        is_setting_up: false,
        pace: Pace::Patient,
    }
}

//! The schema of `/status.json`, from which the page, the metrics and the terminal view are made.
//!
//! Fields and the values of enumerations may be added within a version. Times are Unix times, in
//! seconds unless the name ends with `_ms`. `docs/reference/status.schema.json` describes it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::promises::{Promise, PromiseState};

/// Raised when a field is removed or changes its meaning.
pub const SNAPSHOT_SCHEMA: u32 = 1;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub schema: u32,
    pub time: u64,
    pub cluster: String,
    /// The node that has made this snapshot.
    pub served_by: String,
    /// Whether all but the verdict and the nodes' states is left out, for lack of the token.
    #[serde(default)]
    pub is_verdict_only: bool,
    /// Whether there is a `ceph`, or would be with the token. Scripts wait for it.
    #[serde(default)]
    pub has_ceph_pool: bool,
    pub health: Health,
    #[serde(default)]
    pub promises: Vec<PromiseStatus>,
    /// The most serious first.
    pub findings: Vec<Finding>,
    pub nodes: Vec<Node>,
    pub election: Election,
    /// `None` until a Master has reported on `MooseFS`.
    pub storage: Option<Storage>,
    /// `None` until a Master has reported on Ceph.
    pub ceph: Option<CephStorage>,
    pub guests: Vec<Guest>,
    /// The newest first.
    pub events: Vec<Event>,
    pub links: Vec<Link>,
    pub sources: Sources,
}

/// How much attention something needs, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Neither good nor bad, such as a stopped guest.
    Off,
    Ok,
    /// Work is in progress, and nobody needs to step in.
    Busy,
    Warning,
    Error,
}

/// The answer to "is everything fine?".
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Health {
    pub level: Level,
    pub summary: String,
    /// Whether a problem outside the promises is too new to count. Beside a finding, `summary` does
    /// not say so.
    #[serde(default)]
    pub is_cluster_pending: bool,
    /// Whether some node cannot use the storage that CIAS sets up, or is not known to.
    /// ONLY-FOR-0.5.0: the `Option`, because its nodes do not say.
    #[serde(default)]
    pub awaits_shared_storage: Option<bool>,
}

/// Whether the whole site keeps a promise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PromiseStatus {
    pub name: Promise,
    pub title: String,
    pub state: PromiseState,
    pub level: Level,
    /// What is pending, acknowledged or not reported. The other problems are findings.
    pub notes: Vec<String>,
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What `cias doctor --acknowledge` takes; `None` unless a probe has found this.
    pub id: Option<String>,
    pub level: Level,
    /// Such as `no-master` or `chunks`.
    pub kind: String,
    /// The node on which the command is to be run.
    pub node: String,
    pub message: String,
    pub command: Option<String>,
}

/// A node, or a server that is on its way into the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The host name; before a server has one, its MAC address.
    pub name: String,
    pub address: Option<Ipv4Addr>,
    pub state: NodeState,
    pub level: Level,
    pub is_member: bool,
    pub is_master: bool,
    pub version: Option<String>,
    /// `None` once the node is set up.
    pub setup: Option<Setup>,
    pub guest_count: usize,
    pub disks: Vec<Disk>,
    /// `None` while the node does not report.
    pub load: Option<NodeLoad>,
    /// `None` while the node does not report, and on Proxmox VE 3.2.
    pub updates: Option<NodeUpdates>,
}

/// What `cias update` would do on a node, by the package lists that the node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUpdates {
    /// Includes the `security_packages`.
    pub packages: usize,
    pub security_packages: usize,
    /// When the oldest of those was first seen.
    pub security_since: Option<u64>,
    /// Why more may be pending.
    pub unknown_reason: Option<String>,
    /// `None` if the node needs no reboot.
    pub reboot_reason: Option<String>,
}

impl fmt::Display for NodeUpdates {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.packages, &self.unknown_reason) {
            (0, None) => write!(out, "none")?,
            (0, Some(_)) => write!(out, "unknown")?,
            (count, None) => write!(out, "{count} pending")?,
            (count, Some(_)) => write!(out, "at least {count} pending")?,
        }
        if self.security_packages > 0 {
            write!(out, ", {} for security", self.security_packages)?;
        }
        if self.reboot_reason.is_some() {
            write!(out, "; needs a reboot")?;
        }
        Ok(())
    }
}

/// How much of a node's memory and processors is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    pub memory_bytes: u64,
    /// Includes the page cache.
    pub memory_free_bytes: u64,
    pub processors: usize,
    /// Of all processors together, since the reading before.
    pub processor_percent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Online,
    Installing,
    Joining,
    /// A member that runs its steps again, as after a boot.
    Starting,
    /// A step has failed, or the server has stopped.
    Failed,
    Maintenance,
    Unreachable,
    /// The server was given an address, has not joined, and is not heard.
    Absent,
}

impl NodeState {
    pub(crate) const ALL: [Self; 8] = [
        Self::Online,
        Self::Installing,
        Self::Joining,
        Self::Starting,
        Self::Failed,
        Self::Maintenance,
        Self::Unreachable,
        Self::Absent,
    ];

    pub(crate) fn level(self) -> Level {
        match self {
            Self::Online => Level::Ok,
            Self::Installing | Self::Joining | Self::Starting => Level::Busy,
            Self::Failed | Self::Unreachable => Level::Error,
            Self::Maintenance | Self::Absent => Level::Off,
        }
    }
}

/// How far a server has got with its installation or its steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// `install`, `identity` or `provision`.
    pub stage: String,
    pub step: Option<SetupStep>,
    /// What the server waits for, or why it has failed.
    pub reason: Option<String>,
    pub has_failed: bool,
}

impl Setup {
    /// The stage in which Proxmox's installer runs.
    pub const INSTALL_STAGE: &'static str = "install";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupStep {
    /// Counted from 1.
    pub number: usize,
    pub count: usize,
    pub name: String,
}

/// A file system on a node's system disk or on a data disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub mount_point: String,
    pub state: DiskState,
    pub size_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskState {
    Mounted,
    /// As after errors.
    ReadOnly,
    Missing,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// Until the nodes vote, the founder is the Master.
    pub is_voting: bool,
    pub master: Option<String>,
    /// The node that has won the votes and does not serve yet.
    pub taking_over: Option<String>,
    pub vip: Option<Ipv4Addr>,
    pub term: u64,
    pub voters: usize,
    pub voters_heard: usize,
    pub witness: Option<Witness>,
    /// Whether Proxmox VE's cluster has quorum; `None` if that is not known.
    pub has_quorum: Option<bool>,
    /// What would keep a failover from working, as `cias status` says it.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub address: Ipv4Addr,
    pub is_heard: bool,
    pub has_vote: bool,
}

/// `MooseFS`, as its metadata server sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// Of the connected chunkservers together. Each copy of a chunk takes its own space.
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// How much more data fits, with all its copies.
    pub usable_bytes: Option<u64>,
    pub chunkservers: usize,
    pub chunkservers_connected: usize,
    /// Chunks with too few copies, including those with none.
    pub undergoal_chunks: u64,
    pub missing_chunks: u64,
}

/// Ceph, as its manager sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CephStorage {
    /// Of all OSDs together. Each copy takes its own space.
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// How much more data fits, with all its copies.
    pub usable_bytes: u64,
    pub osds: usize,
    pub osds_up: usize,
    /// Placement groups that lack a copy, or are on the move.
    pub unclean_groups: u64,
    pub pools: Vec<CephPool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CephPool {
    pub name: String,
    /// The failure of any one of these may block the pool.
    pub needed_nodes: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Guest {
    pub id: u32,
    pub name: String,
    pub kind: GuestType,
    pub node: String,
    #[serde(default)]
    pub state: GuestState,
    /// When the newest finished archive was written; `None` if none is known.
    pub last_backup: Option<u64>,
    /// What becomes of the guest without its node.
    #[serde(default)]
    pub failover: GuestSurvival,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestType {
    #[default]
    Vm,
    Container,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestState {
    Running,
    Stopped,
    /// Paused by fencing.
    Frozen,
    /// The guest's node does not say.
    #[default]
    Unknown,
}

impl GuestState {
    pub(crate) const ALL: [Self; 4] = [Self::Running, Self::Stopped, Self::Frozen, Self::Unknown];

    pub(crate) fn level(self) -> Level {
        match self {
            Self::Running => Level::Ok,
            Self::Stopped => Level::Off,
            Self::Frozen => Level::Error,
            Self::Unknown => Level::Warning,
        }
    }
}

/// Whether a guest would survive the loss of its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestSurvival {
    pub outcome: FailoverOutcome,
    /// Why the guest would not simply restart.
    pub cause: Option<String>,
    /// What the administrator can change.
    pub remedy: Option<String>,
    /// Whether another node has the memory for the guest; `None` if something else decides.
    pub has_room: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverOutcome {
    Restarts,
    NeedsRestore,
    MayStayDown,
    StaysDown,
    /// The guest does not run.
    StaysOff,
    /// No Master has answered lately.
    #[default]
    #[serde(other)]
    Unknown,
}

impl FailoverOutcome {
    /// The rest of a sentence that begins with one guest or several.
    pub fn prediction(self) -> &'static str {
        match self {
            Self::Restarts => "would restart",
            Self::NeedsRestore => "would need a restore",
            Self::MayStayDown => "might stay down",
            Self::StaysDown => "would stay down",
            Self::StaysOff => "would stay off",
            Self::Unknown => "might or might not restart",
        }
    }
}

/// An entry of the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Unique in the cluster, and usable as a file name.
    pub id: String,
    /// A takeover's event gets a new revision with each step.
    pub revision: usize,
    pub time_ms: u64,
    pub level: Level,
    pub title: String,
    pub details: Vec<String>,
    pub steps: Vec<EventStep>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventStep {
    pub time_ms: u64,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub label: String,
    pub url: String,
}

/// How old each part of the snapshot is. A part that was never read is `None`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sources {
    pub election: Option<Freshness>,
    pub nodes: Option<Freshness>,
    pub guests: Option<Freshness>,
    pub storage: Option<Freshness>,
    pub ceph: Option<Freshness>,
    pub backups: Option<Freshness>,
    pub doctor: Option<Freshness>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freshness {
    pub age_seconds: u64,
    pub is_stale: bool,
}

#[cfg(test)]
mod tests;

//! A problem: the one kind of result that all health checks have.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::format::json_name;
use crate::promises::PromiseState;

/// `unreachable:NODE` is the id of a node that is off or cut off.
pub const UNREACHABLE_PROBLEM: &str = "unreachable";
pub const NO_MASTER_PROBLEM: &str = "no-master";
pub const NO_QUORUM_PROBLEM: &str = "no-quorum";
/// A server waits for `cias recover`.
pub const RECOVERY_PROBLEM: &str = "recovery";
/// Something is missing of the Ceph that CIAS sets up.
pub const CEPH_SETUP_PROBLEM: &str = "ceph-setup";
/// `stale@NODE` is the id of that node's page showing old data.
pub const STALE_PROBLEM: &str = "stale";
/// A node's synced write to `MooseFS` fails, or is not tried.
pub const WRITE_PROBLEM: &str = "write";
/// A node cannot tell which storages are active.
pub const STORAGES_PROBLEM: &str = "storages";

/// The id of the problem that a node cannot use the storage `name`.
pub fn storage_problem_id(name: &str) -> String {
    format!("storage:{name}")
}

/// Whether the problem `id` keeps a node from using the storage that CIAS sets up. Scripts wait for
/// these alone, because the promise `writes` also covers guests, and the storages of others.
pub fn concerns_shared_storage(id: &str) -> bool {
    let on_any_node = id.split('@').next().unwrap_or_default();
    let storages = ["a_mfs", "guests", "cephfs"].map(storage_problem_id);
    [WRITE_PROBLEM, "ceph-writes", "ceph-access"].contains(&on_any_node)
        || storages.iter().any(|it| it == on_any_node)
}

/// Nothing stays pending for longer.
pub const OVERDUE_AGE: Duration = Duration::from_hours(12);

/// One thing that is not simply ok. A record of release 0.3.0 has only the first four fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// `NAME[:SUBJECT][@NODE]`. It stays the same while the problem lasts.
    pub id: String,
    pub state: PromiseState,
    /// The cause, and the remedy if that is no command. Only people read this.
    pub message: String,
    /// What repairs or explains the problem.
    pub command: Option<String>,
    /// Where the command is to be run. A probe leaves this empty for its own node.
    pub node: String,
    pub kind: FindingKind,
    /// For how long the tracker has seen the problem.
    pub age_seconds: u64,
    /// The id of the problem from which this one follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<String>,
    #[serde(skip)]
    pub fix: Option<Fix>,
    /// In a node's report: that node sees to the alert.
    #[serde(skip)]
    pub is_mailed: bool,
}

impl Problem {
    pub fn new(state: PromiseState, id: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            state,
            message: message.into(),
            ..Self::default()
        }
    }

    /// A problem in the usual state of its `kind`.
    pub fn of_kind(kind: FindingKind, id: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            kind,
            ..Self::new(kind.state(), id, message)
        }
    }

    /// A problem of `node` that is named after its `kind`.
    pub fn of_node(kind: FindingKind, node: &str, message: impl Into<String>) -> Self {
        Self::of_kind(kind, kind.name(), message).on(node)
    }

    /// Makes this a problem of `node`, which becomes part of the id.
    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self {
            id: format!("{}@{node}", self.id),
            ..self.reported_by(node)
        }
    }

    /// Leaves the id alone, for a problem of the whole site.
    #[must_use]
    pub fn reported_by(self, node: &str) -> Self {
        Self {
            node: node.to_owned(),
            ..self
        }
    }

    #[must_use]
    pub fn with_state(self, state: PromiseState) -> Self {
        Self { state, ..self }
    }

    #[must_use]
    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self {
            command: Some(command.into()),
            ..self
        }
    }

    #[must_use]
    pub fn with_fix(self, fix: Fix) -> Self {
        Self {
            fix: Some(fix),
            ..self.with_command("cias doctor --fix")
        }
    }

    #[must_use]
    pub fn with_cause(self, id: &str) -> Self {
        Self {
            caused_by: Some(id.to_owned()),
            ..self
        }
    }

    pub fn name(&self) -> &str {
        name_in(&self.id)
    }

    pub fn is_overdue(&self) -> bool {
        self.age_seconds >= OVERDUE_AGE.as_secs()
    }
}

/// An id without its subject and node.
pub fn name_in(id: &str) -> &str {
    id.split([':', '@']).next().unwrap_or_default()
}

/// The `kind` in the JSON of the doctor and the page. Findings are sorted by it, causes before their
/// effects. Earlier releases cannot read a new kind, so a new problem gets only a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    RunsTwice,
    DiskFull,
    Stranger,
    HostName,
    Multicast,
    Firewall,
    Rebuilding,
    TwoHistories,
    PmxcfsDown,
    ClusterConf,
    ClusterKey,
    OutdatedConf,
    PmxcfsBehind,
    NoMaster,
    NoQuorum,
    Silent,
    Frozen,
    NoVote,
    HalfJoined,
    Service,
    Credentials,
    Network,
    Clock,
    Cron,
    Lock,
    MetadataServer,
    Disk,
    Mount,
    Metalogger,
    RivalChunks,
    Chunks,
    SetAside,
    SiteMaintenance,
    SiteFile,
    Release,
    Hook,
    /// Any other problem.
    #[default]
    Promise,
    Slow,
}

impl FindingKind {
    /// As in JSON.
    pub fn name(self) -> String {
        json_name(self)
    }

    /// A failure is what stops guests or a node now, or destroys data.
    fn state(self) -> PromiseState {
        match self {
            Self::RunsTwice
            | Self::DiskFull
            | Self::TwoHistories
            | Self::PmxcfsDown
            | Self::NoMaster
            | Self::NoQuorum
            | Self::Silent
            | Self::Frozen
            | Self::MetadataServer => PromiseState::Failed,
            _ => PromiseState::Warning,
        }
    }

    /// A node that cannot reach the others, or whose disk is full, would give up its own database for
    /// a fix, and get no other.
    pub fn forbids_database_fixes(self) -> bool {
        self <= Self::Multicast
    }
}

/// A repair that one node makes on itself when `cias doctor --fix` asks for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fix {
    Restart,
    #[serde(rename = "start-cman")]
    StartCorosync,
    RestartCorosync,
    EndSplit,
    RestartOrFetchFrom(String),
    FetchFrom(String),
    FetchConfFrom(String),
    ClusterConf,
    Credentials,
    Cron,
    Unlock(u32),
    Metalogger,
    WriteThrough(u32),
}

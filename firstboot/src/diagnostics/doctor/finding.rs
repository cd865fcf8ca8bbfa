//! One thing that is wrong.

use serde::{Deserialize, Serialize};

use super::fix::Fix;

/// What a finding is about, causes before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    RunsTwice,
    DiskFull,
    Stranger,
    HostName,
    Multicast,
    Rebuilding,
    TwoHistories,
    PmxcfsDown,
    ClusterConf,
    ClusterKey,
    PmxcfsBehind,
    NoMaster,
    NoQuorum,
    Silent,
    Frozen,
    NoVote,
    HalfJoined,
    Credentials,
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
    Slow,
}

impl Kind {
    /// The nearest kind that a doctor of release 0.1.0 can read.
    pub fn in_first_release(self) -> Self {
        match self {
            Self::DiskFull | Self::SetAside => Self::Disk,
            Self::RunsTwice | Self::Frozen | Self::NoVote | Self::SiteMaintenance => Self::NoMaster,
            Self::RivalChunks => Self::Chunks,
            known => known,
        }
    }
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub(super) kind: Kind,
    /// The node on which the cure is run.
    pub node: String,
    /// What is wrong, and what that means.
    pub found: String,
    /// The command that mends it; none where it takes hands.
    pub cure: Option<String>,
    /// What `--fix` does about it.
    pub(super) fix: Option<Fix>,
}

impl Finding {
    pub(super) fn new(kind: Kind, node: &str, found: impl Into<String>) -> Self {
        Self {
            kind,
            node: node.to_owned(),
            found: found.into(),
            cure: None,
            fix: None,
        }
    }

    pub(super) fn cured_by(self, command: impl Into<String>) -> Self {
        Self {
            cure: Some(command.into()),
            ..self
        }
    }

    pub(super) fn fixed_by(self, fix: Fix) -> Self {
        Self {
            fix: Some(fix),
            ..self.cured_by("cias doctor --fix")
        }
    }

    /// The same without a cure.
    pub(super) fn uncured(self) -> Self {
        Self {
            cure: None,
            fix: None,
            ..self
        }
    }

    /// For people.
    pub fn lines(&self) -> Vec<String> {
        let does = self
            .fix
            .as_ref()
            .map(|fix| format!("   # {}", fix.sentence()))
            .unwrap_or_default();
        let cure = self
            .cure
            .iter()
            .map(|cure| format!("    run there: {cure}{does}"));
        [format!("{}: {}", self.node, self.found)]
            .into_iter()
            .chain(cure)
            .map(|line| crate::host::text::line(&line))
            .collect()
    }
}

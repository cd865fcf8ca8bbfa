//! A finding: one thing that is wrong, with its remedy.

use serde::{Deserialize, Serialize};

use super::fix::Fix;

/// What a finding is about. The order matters: findings are sorted by it, causes before their
/// effects.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub(super) kind: Kind,
    /// The node on which the remedy is to be run.
    pub node: String,
    /// What is wrong, and what that means.
    pub found: String,
    /// The command that repairs it. `None` if no command can.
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

    pub(super) fn uncured(self) -> Self {
        Self {
            cure: None,
            fix: None,
            ..self
        }
    }

    /// The finding as it is printed and mailed.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {}", self.node, self.found)];
        if let Some(remedy) = &self.cure {
            lines.push(match &self.fix {
                Some(fix) => format!("    run there: {remedy}   # {}", fix.sentence()),
                None => format!("    run there: {remedy}"),
            });
        }
        // The text may come from another node.
        lines
            .iter()
            .map(|line| crate::host::text::line(line))
            .collect()
    }
}

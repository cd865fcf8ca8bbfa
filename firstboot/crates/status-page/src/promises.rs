//! What a site promises, and what the probes of those promises report (docs/concepts/health.md).
//! The doctor, `cias status`, the page, the metrics and the mails are all made from these results.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use crate::problem::Problem;
use crate::snapshot::Level;

/// The id of the problem that chunks have too few copies.
pub const COPIES_PROBLEM: &str = "copies";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Promise {
    Writes,
    Disks,
    Space,
    Redundancy,
    Gateway,
    Backups,
    Certificates,
    Alarms,
    /// The daemons, files and settings on which all promises rest. This is not in [`Self::ALL`], and
    /// shows only in findings.
    Cluster,
}

impl Promise {
    pub const ALL: [Self; 8] = [
        Self::Writes,
        Self::Disks,
        Self::Space,
        Self::Redundancy,
        Self::Gateway,
        Self::Backups,
        Self::Certificates,
        Self::Alarms,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Disks => "disks",
            Self::Space => "space",
            Self::Redundancy => "redundancy",
            Self::Gateway => "gateway",
            Self::Backups => "backups",
            Self::Certificates => "certificates",
            Self::Alarms => "alarms",
            Self::Cluster => "cluster",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Writes => "Shared storage takes writes",
            Self::Disks => "Each disk works",
            Self::Space => "There is free space",
            Self::Redundancy => "The site survives losing a node",
            Self::Gateway => "The gateway serves",
            Self::Backups => "No backup was missed",
            Self::Certificates => "Certificates are valid",
            Self::Alarms => "Alarms arrive",
            Self::Cluster => "The cluster is in order",
        }
    }

    /// The worst state among this promise's `results`.
    pub fn state_in(self, results: &[ProbeResult]) -> PromiseState {
        let own = results.iter().filter(|result| result.promise == self);
        own.map(ProbeResult::state).max().unwrap_or_default()
    }
}

/// From best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PromiseState {
    /// The site does not make this promise, as when it has no gateway VM.
    #[default]
    Unused,
    Ok,
    /// A warning that the administrator accepts.
    Acknowledged,
    /// Something is being set up, or a problem is too new to count.
    Pending,
    Unknown,
    Warning,
    Failed,
}

impl PromiseState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::Ok => "ok",
            Self::Acknowledged => "acknowledged",
            Self::Pending => "pending",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }

    pub(crate) fn level(self) -> Level {
        match self {
            Self::Unused | Self::Acknowledged => Level::Off,
            Self::Ok => Level::Ok,
            Self::Pending => Level::Busy,
            Self::Unknown | Self::Warning => Level::Warning,
            Self::Failed => Level::Error,
        }
    }

    pub fn needs_attention(self) -> bool {
        self >= Self::Unknown
    }

    pub fn can_be_acknowledged(self) -> bool {
        matches!(self, Self::Unknown | Self::Warning)
    }
}

/// What one probe has found. A probe with nothing to check has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResult {
    pub promise: Promise,
    pub probe: String,
    pub problems: Vec<Problem>,
}

impl ProbeResult {
    fn state(&self) -> PromiseState {
        let states = self.problems.iter().map(|problem| problem.state);
        states.max().unwrap_or(PromiseState::Ok)
    }
}

/// The results of one node's probes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HealthReading {
    pub results: Vec<ProbeResult>,
    /// What this node sees of the others, for its own page, which must work without a Master.
    #[serde(default)]
    pub view: Vec<Problem>,
    /// The results include the probes of the whole site, which only the Master runs.
    pub covers_site: bool,
    /// The ids of the warnings that the administrator accepts.
    pub acknowledged: BTreeSet<String>,
}

/// Each problem with its promise. Of two probes that see the same one, the worse counts, or else the
/// first.
pub fn problems_in(results: &[ProbeResult]) -> Vec<(Promise, &Problem)> {
    let mut indexes = BTreeMap::new();
    let mut problems: Vec<(Promise, &Problem)> = Vec::new();
    for result in results {
        for problem in &result.problems {
            let index = *indexes.entry(&problem.id).or_insert(problems.len());
            if index == problems.len() {
                problems.push((result.promise, problem));
            } else if problems[index].1.state < problem.state {
                problems[index] = (result.promise, problem);
            }
        }
    }
    problems
}

//! The agent's status. Anybody may read it in `/run/cias/agent.json`, because it holds no secret.

use std::io::ErrorKind;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use serde::{Deserialize, Serialize};

pub const AGENT_STATUS_FILE: &str = "/run/cias/agent.json";
pub const RUN_DIR: &str = "/run/cias";
const SCHEMA_VERSION: u32 = 1;

/// While a step runs, this file says in one sentence what it waits for; the step removes it.
pub const WAITING_FOR_FILE: &str = "/run/cias/waits-for";

/// This file exists once a Master has confirmed, in this boot, that this node's identity is still
/// valid.
pub const IDENTITY_CONFIRMED_MARKER: &str = "/run/cias/place-confirmed";

/// Exists while the agent cannot load the firewall rules for guests, and says why.
pub const GUEST_FILTER_FAILURE: &str = "/run/cias/guest-filter-failure";

/// What the agent publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeStatus {
    /// Version of this file's layout.
    pub schema: u32,
    /// Version of the program.
    pub version: String,
    pub pid: u32,
    /// When the process started. Together with `pid` this identifies it, since pids are used again.
    pub started: String,
    /// This server's id in election frames.
    pub id: String,
    /// As in docs/dev/joining.md: `listening` to `stopped`.
    pub phase: String,
    /// `founder`, `node` or `waiting`.
    pub role: String,
    /// 0 to 100, or 101 for a pinned founder.
    pub priority: u8,
    /// The interface on which the agent sends and receives.
    #[serde(rename = "port")]
    pub interface: Option<String>,
    /// Why the agent uses no interface, or waits for it to pass frames.
    #[serde(rename = "silent")]
    pub silence_reason: Option<String>,
    /// Does the interface have a link?
    pub carrier: bool,
    /// Until when the switch port may block, in seconds since the boot. 0 once a frame has come
    /// through, and `None` without a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "deaf_until")]
    pub blocked_until: Option<u64>,
    /// The Master or founder that is there now.
    pub leader: Option<HeardLeader>,
    /// How many other servers of the site the agent hears.
    #[serde(rename = "heard")]
    pub peers_heard: usize,
    /// Why a Master last refused an identity, and when it is asked again; `None` once it gave one.
    pub refused: Option<String>,
    /// Other founders or Masters that the agent has heard.
    pub rivals: Vec<String>,
    /// Why this lone founder does not join another cluster of its site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge_obstacle: Option<String>,
    /// Which other server or missing Master only an administrator can deal with, and how.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standoff: Option<String>,
    /// Another machine uses this one's id.
    #[serde(rename = "twin")]
    pub has_duplicate_id: bool,
    /// If no server may create a cluster: why this one may not.
    #[serde(rename = "hopeless")]
    pub founder_obstacles: Vec<String>,
    /// Why this machine has stopped.
    pub stopped: Option<String>,
    /// Why this node's state in the cluster is unknown.
    #[serde(rename = "cluster")]
    pub cluster_problem: Option<String>,
    /// A machine outside this site that sends VRRP messages with the site's number.
    #[serde(rename = "vrrp")]
    pub foreign_vrrp: Option<String>,
    /// What became of `cias run`, in one sentence.
    #[serde(rename = "run")]
    pub run_outcome: Option<String>,
    /// Whether `run_outcome` reports a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_succeeded: Option<bool>,
    /// Frames that were received and dropped.
    pub dropped: DroppedFrames,
}

/// The Master or founder that this machine hears.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeardLeader {
    /// The leader's id in election frames.
    pub id: String,
    pub priority: u8,
    pub phase: String,
}

/// How many frames were dropped, and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedFrames {
    /// Not a frame of this protocol, or truncated.
    pub malformed: u64,
    /// Another site's.
    pub foreign: u64,
    /// Marked as this site's, but with a wrong signature.
    pub forged: u64,
    /// Of a protocol version that is not supported.
    pub version: u64,
    /// Frames that answer nothing we just sent: replayed, or late.
    pub stale: u64,
    /// Own frames that came back.
    pub own: u64,
    /// Sent by another machine with this one's id.
    #[serde(rename = "twins")]
    pub duplicate_id: u64,
}

impl DroppedFrames {
    fn total(&self) -> u64 {
        self.malformed
            + self.foreign
            + self.forged
            + self.version
            + self.stale
            + self.own
            + self.duplicate_id
    }
}

/// The agent's status, and whether it still runs.
#[derive(Clone, Debug, Serialize)]
pub struct AgentStatus {
    /// The agent's process exists.
    pub running: bool,
    /// What the agent published last.
    #[serde(flatten)]
    pub published: RuntimeStatus,
}

impl RuntimeStatus {
    /// The status of this process, with nothing reported yet.
    pub fn of_this_process() -> Self {
        let pid = std::process::id();
        Self {
            schema: SCHEMA_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid,
            started: process_start_time(pid).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Publishes this status.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        files::write_json(&root.path(AGENT_STATUS_FILE), self, 0o644)
    }

    pub fn set_run_outcome(&mut self, sentence: String, is_success: bool) {
        self.run_outcome = Some(sentence);
        self.run_succeeded = Some(is_success);
    }

    pub fn clear_run_outcome(&mut self) {
        self.run_outcome = None;
        self.run_succeeded = None;
    }

    /// What became of `cias run`, unless it has succeeded.
    fn unsuccessful_run(&self) -> Option<&String> {
        let outcome = self.run_outcome.as_ref()?;
        // ONLY-FOR-0.5.0: the guess, because its agent does not say.
        let is_success = self
            .run_succeeded
            .unwrap_or_else(|| outcome.starts_with("this node is "));
        (!is_success).then_some(outcome)
    }

    /// What the agent does and hears, as a line of `cias status`.
    pub fn activity_line(&self) -> String {
        let interface = match &self.interface {
            Some(name) if self.carrier => format!(" on {name}"),
            Some(name) => format!(" on {name} without a link"),
            None => String::new(),
        };
        format!(
            "agent: {} ({}, priority {}){interface}, hears {} other servers of the site",
            self.phase, self.role, self.priority, self.peers_heard
        )
    }

    /// The lines that only `cias status --verbose` shows.
    pub fn detail_lines(&self) -> Vec<String> {
        let mut lines = vec![format!("agent: dropped {} frames", self.dropped.total())];
        if let Some(leader) = &self.leader {
            lines.push(format!(
                "agent: follows server {} ({}, priority {})",
                leader.id, leader.phase, leader.priority
            ));
        }
        lines
    }

    /// One sentence for each problem of the bootstrap election.
    pub fn election_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(reason) = &self.refused {
            problems.push(format!("a Master refused this server: {reason}"));
        }
        for id in &self.rivals {
            problems.push(format!("another founder or Master is there: {id}"));
        }
        problems.extend(self.merge_obstacle.clone());
        problems.extend(self.standoff.clone());
        for reason in &self.founder_obstacles {
            problems.push(format!("no server here may create a cluster: {reason}"));
        }
        if self.has_duplicate_id {
            problems.push("another machine claims to be this one".to_owned());
        }
        problems
    }
}

/// When a process started, in ticks since the boot; `None` if there is no such process. Source:
/// proc(5), field 22 of `stat`.
pub(crate) fn process_start_time(pid: u32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name, which comes first, may contain blanks and brackets.
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.split_whitespace().nth(19).map(ToOwned::to_owned)
}

/// Reads what the agent published; `None` if it has not run since the boot.
pub fn read(root: &Sysroot) -> Result<Option<AgentStatus>> {
    let bytes = match std::fs::read(root.path(AGENT_STATUS_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.with_context(|| format!("reading {AGENT_STATUS_FILE}"))?,
    };

    let published: RuntimeStatus =
        serde_json::from_slice(&bytes).with_context(|| format!("reading {AGENT_STATUS_FILE}"))?;
    if published.schema != SCHEMA_VERSION {
        return Err(ErrorClass::BadInput.error(format!(
            "{AGENT_STATUS_FILE}: schema: found {}, wanted {SCHEMA_VERSION}: another version's agent wrote it, use that version of cias-firstboot",
            published.schema
        )));
    }

    let running =
        process_start_time(published.pid).is_some_and(|started| started == published.started);
    Ok(Some(AgentStatus { running, published }))
}

impl AgentStatus {
    /// A line of `cias status` for each problem that the agent has reported.
    pub fn problem_lines(&self) -> Vec<String> {
        let status = &self.published;
        if !self.running {
            return vec![format!(
                "agent: not running; process {} is gone, and its last state ({}) is in {AGENT_STATUS_FILE}",
                status.pid, status.phase
            )];
        }

        let election_problems = status.election_problems();
        status
            .silence_reason
            .iter()
            .chain(&status.cluster_problem)
            .chain(&status.foreign_vrrp)
            .chain(&election_problems)
            .chain(status.unsuccessful_run())
            .map(|sentence| format!("agent: {sentence}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_status_is_stale_if_its_process_is_gone_even_if_the_pid_is_reused() {
        let tree = Tree::from_text("/run/cias/\n");
        assert!(read(&tree.root()).unwrap().is_none());
        let mine = RuntimeStatus {
            phase: "candidate".into(),
            ..RuntimeStatus::of_this_process()
        };
        for (published, running) in [
            (mine.clone(), true),
            (
                RuntimeStatus {
                    started: "1".into(),
                    ..mine.clone()
                },
                false,
            ),
            (RuntimeStatus { pid: 0, ..mine }, false),
        ] {
            published.write(&tree.root()).unwrap();
            let agent = read(&tree.root()).unwrap().unwrap();
            assert_eq!(agent.running, running);
            assert_eq!(
                agent
                    .problem_lines()
                    .concat()
                    .contains("not running; process"),
                !running,
                "{agent:?}"
            );
        }
    }

    #[test]
    fn only_an_unsuccessful_run_is_a_problem() {
        for (sentence, run_succeeded, is_problem) in [
            ("all is well", Some(true), false),
            ("this node is broken", Some(false), true),
            // ONLY-FOR-0.5.0: its agent does not say.
            ("this node is a.example.com with 10.0.0.1", None, false),
            ("`cias run` waits: no Master", None, true),
        ] {
            let status = RuntimeStatus {
                run_outcome: Some(sentence.into()),
                run_succeeded,
                ..RuntimeStatus::default()
            };
            assert_eq!(
                status.unsuccessful_run().is_some(),
                is_problem,
                "{sentence}"
            );
        }
    }

    #[test]
    fn the_text_shows_every_problem() {
        let published = RuntimeStatus {
            phase: "candidate".into(),
            role: "waiting".into(),
            interface: Some("bond0".into()),
            silence_reason: Some("why silent".into()),
            foreign_vrrp: Some("has our number".into()),
            leader: Some(HeardLeader {
                id: "ab".into(),
                priority: 9,
                phase: "serving".into(),
            }),
            refused: Some("full".into()),
            rivals: vec!["cd".into()],
            has_duplicate_id: true,
            founder_obstacles: vec!["the memory is 4.2 GB".into()],
            run_outcome: Some("it ran".into()),
            dropped: DroppedFrames {
                forged: 2,
                duplicate_id: 1,
                ..DroppedFrames::default()
            },
            ..RuntimeStatus::default()
        };
        let mut lines = vec![published.activity_line()];
        lines.extend(published.detail_lines());
        let agent = AgentStatus {
            running: true,
            published,
        };
        lines.extend(agent.problem_lines());
        let text = lines.join("\n");
        for part in [
            "candidate (waiting, priority 0) on bond0 without a link, hears 0",
            "dropped 3 frames",
            "follows server ab (serving, priority 9)",
            "why silent",
            "has our number",
            "refused this server: full",
            "is there: cd",
            "claims to be this one",
            "the memory is 4.2 GB",
            "it ran",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

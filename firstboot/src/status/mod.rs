//! The state of this node, from the journal; every user may read it.

pub mod banner;
pub mod votes;
pub mod web_urls;

use std::fmt;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use serde::Serialize;

use crate::cluster::nodes::{self, Row};
use crate::host::system::Sysroot;
use crate::host::text::{message, write_line};
use crate::master::guests::site_maintenance;
use crate::master::{transitions, verdict};
use crate::services::inventory::wan::{self, WanUrl};
use crate::state::journal::{self, Progress, Stage, State};
use crate::state::{agent, runtime};
use votes::Votes;

/// How far a node is.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// Version of this layout.
    pub schema: u32,
    /// Version of the program.
    pub version: &'static str,
    /// `founder`, `node`, `waiting` or `unsettled`.
    pub role: &'static str,
    /// Host name, once settled.
    pub name: Option<String>,
    /// Host name with the domain, once settled.
    pub fqdn: Option<String>,
    /// Address in the LAN, once settled.
    pub address: Option<Ipv4Addr>,
    /// All stages together.
    pub state: Overall,
    /// The stage that is not done.
    pub stage: Option<String>,
    /// The step of that stage that is not done.
    pub step: Option<At>,
    /// Why it failed or waits, in one sentence.
    pub error: Option<String>,
    /// Problems that stopped nothing.
    pub warnings: Vec<String>,
    /// What to do now; nothing if all is well.
    pub way_out: Option<String>,
    /// The stages, as the journal has them.
    pub stages: Vec<Stage>,
    /// Which network ports this node uses, and why not the others; noted when its identity was settled.
    pub ports: Option<String>,
    /// The Master's role address; `None` before keepalived ran.
    pub role_address: Option<RoleAddress>,
    /// The vote for the Master; `None` if no guard has run since the boot.
    pub votes: Option<Votes>,
    /// Whether `cias maintenance on --site` has suspended failover.
    pub site_maintenance: bool,
    /// What the agent published; `None` if it has not run since the boot.
    pub agent: Option<runtime::Agent>,
    /// All nodes of the cluster, as this node knows them.
    pub nodes: Vec<Row>,
    /// Why the nodes cannot be listed.
    pub nodes_hidden: Option<String>,
    /// The management pages of the nodes that are online; if none is, those that the site file promises.
    pub pages: Vec<String>,
    /// The addresses that an administrator can reach from the WAN.
    pub wan: Vec<WanUrl>,
}

/// How a machine that has stopped can go on.
pub fn out_of_a_stop() -> String {
    format!(
        "whoever has looked and wants this server to go on as it is removes {} and reboots",
        agent::FILE
    )
}

/// The Master's role address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RoleAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// This node has it now.
    pub here: bool,
    /// Why this founder may not have it; nothing if it may, and on other nodes.
    pub against: Option<String>,
}

/// All stages together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Overall {
    /// Not begun, or between two stages.
    Pending,
    /// At work now.
    Working,
    /// Begun, but nothing is at work now: the power failed, or somebody ended it.
    Interrupted,
    /// All done, perhaps with warnings.
    Done,
    /// A step failed.
    Failed,
    /// It cannot go on yet.
    Waiting,
    /// It does nothing until a person has looked at it.
    Stopped,
}

impl Overall {
    /// As in messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Working => "working",
            Self::Interrupted => "interrupted",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Waiting => "waiting",
            Self::Stopped => "STOPPED",
        }
    }
}

/// A step in a stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct At {
    /// From 1.
    pub number: usize,
    /// How many steps the stage has.
    pub of: usize,
    /// The step's name.
    pub name: String,
}

impl Status {
    /// The status of the node below `root`.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let status = Self::of(&journal::read(root)?.unwrap_or_default(), at_work(root));
        let meanwhile = root
            .attribute(runtime::MEANWHILE)
            .filter(|_| status.state == Overall::Working);
        let agent = runtime::read(root)?;
        let status = status.stopped(
            agent
                .as_ref()
                .and_then(|agent| agent.published.stopped.as_deref()),
        );
        let (mut nodes, nodes_hidden) = match nodes::read(root) {
            Ok(nodes) => (nodes, None),
            Err(error) => (Vec::new(), Some(format!("{error:#}"))),
        };
        let votes = Votes::read(root);
        let active = votes.as_ref().filter(|votes| votes.active);
        // The last word of a dead Master still says that it is one.
        for (row, votes) in nodes.iter_mut().filter_map(|row| Some((row, active?))) {
            nodes::role(votes.master.as_ref() == Some(&row.name)).clone_into(&mut row.role);
        }
        let is_founder = active.is_none() && status.role == journal::Role::Founder.word();
        // A user who may not read the verdict is told nothing about it.
        let against = || {
            verdict::read(root)
                .ok()
                .flatten()
                .filter(|_| is_founder)?
                .against()
        };
        let role_address = transitions::role_address(root).map(|(address, here)| RoleAddress {
            address,
            here,
            against: against(),
        });
        let pages = web_urls::read(
            root,
            &nodes,
            role_address.as_ref().map(|role| role.address),
            status.address,
        );
        Ok(Self {
            agent,
            votes,
            site_maintenance: site_maintenance::is_on(root),
            role_address,
            error: status.error.clone().or(meanwhile),
            pages,
            wan: wan::read(root),
            nodes,
            nodes_hidden,
            ..status
        })
    }

    /// The status that follows from a journal; `at_work` tells whether a process holds its lock.
    pub fn of(journal: &State, at_work: bool) -> Self {
        let open = [journal::IDENTITY, journal::PROVISION]
            .into_iter()
            .find(|name| {
                !journal
                    .stage(name)
                    .is_some_and(|stage| stage.progress.is_done())
            });
        let stage = open.and_then(|name| journal.stage(name));
        let overall = match (open, stage.map(|stage| stage.progress)) {
            (None, _) => Overall::Done,
            (_, Some(Progress::Failed)) => Overall::Failed,
            (_, Some(Progress::Waiting)) => Overall::Waiting,
            _ if at_work => Overall::Working,
            (_, Some(Progress::Working)) => Overall::Interrupted,
            _ => Overall::Pending,
        };
        let place = journal.place.as_ref();
        Self {
            schema: 1,
            version: env!("CARGO_PKG_VERSION"),
            role: journal.role.map_or("unsettled", journal::Role::word),
            name: place.map(|place| place.name.clone()),
            fqdn: place.map(|place| place.fqdn.clone()),
            address: place.map(|place| place.address),
            state: overall,
            stage: open.map(ToOwned::to_owned),
            step: stage.and_then(at),
            error: stage.and_then(|stage| stage.reason.clone()),
            warnings: warnings(journal),
            way_out: way_out(overall),
            stages: journal.stages.clone(),
            ports: journal.ports.clone(),
            role_address: None,
            votes: None,
            site_maintenance: false,
            agent: None,
            nodes: Vec::new(),
            nodes_hidden: None,
            pages: Vec::new(),
            wan: Vec::new(),
        }
    }

    /// The same status, but stopped if there is a `reason`.
    #[must_use]
    pub fn stopped(self, reason: Option<&str>) -> Self {
        let Some(reason) = reason else { return self };
        Self {
            state: Overall::Stopped,
            step: None,
            error: Some(reason.to_owned()),
            way_out: way_out(Overall::Stopped),
            ..self
        }
    }

    /// The first line of what a person reads.
    pub fn headline(&self) -> String {
        let name = self.fqdn.as_deref().unwrap_or("a node without a name");
        let address = self
            .address
            .map_or(String::new(), |address| format!(", {address}"));
        let step = self
            .step
            .as_ref()
            .filter(|_| self.state != Overall::Waiting)
            .map_or(String::new(), |at| {
                format!(
                    " at step {} of {} of {}",
                    at.number,
                    at.of,
                    self.stage.as_deref().unwrap_or("a stage")
                )
            });
        format!(
            "CIAS {}: {name} ({}{address}): {}{step}",
            self.version,
            self.role,
            self.state.word()
        )
    }
}

impl fmt::Display for Status {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_line(out, format_args!("{}", self.headline()))?;
        for stage in &self.stages {
            let done = stage
                .steps
                .iter()
                .filter(|step| step.progress.is_done())
                .count();
            let resumed = stage
                .resumed
                .as_ref()
                .map_or(String::new(), |resumed| format!(", {resumed}"));
            write_line(
                out,
                format_args!(
                    "{}: {done} of {} steps done{resumed}",
                    stage.name,
                    stage.steps.len()
                ),
            )?;
        }
        for warning in &self.warnings {
            write_line(out, format_args!("warning: {warning}"))?;
        }
        if let Some(error) = &self.error {
            writeln!(out, "reason: {}", message(error))?;
        }
        if let Some(way_out) = &self.way_out {
            write_line(out, format_args!("way out: {way_out}"))?;
        }
        if let Some(ports) = &self.ports {
            write_line(out, format_args!("network ports: {ports}"))?;
        }
        if let Some(RoleAddress {
            address,
            here,
            against,
        }) = &self.role_address
        {
            let here = if *here { "here" } else { "not here" };
            let against = against
                .as_ref()
                .map_or(String::new(), |reason| format!(": {reason}"));
            write_line(
                out,
                format_args!("the Master's address {address} is {here}{against}"),
            )?;
        }
        for line in self.votes.iter().flat_map(Votes::lines) {
            write_line(out, format_args!("{line}"))?;
        }
        if self.site_maintenance {
            writeln!(
                out,
                "the site is in maintenance: no guest is taken over until `cias maintenance off --site`"
            )?;
        }
        if let Some(agent) = &self.agent {
            write!(out, "{agent}")?;
        }
        if !self.nodes.is_empty() {
            write_line(out, format_args!("nodes of the cluster:"))?;
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |time| time.as_secs());
            nodes::show(&self.nodes, now, out)?;
        }
        if let Some(why) = &self.nodes_hidden {
            write_line(
                out,
                format_args!("nodes of the cluster: not to be seen: {why}"),
            )?;
        }
        let is_in_lan = |page: &&String| self.wan.iter().all(|wan| wan.url != **page);
        for page in self.pages.iter().filter(is_in_lan) {
            write_line(out, format_args!("{page}"))?;
        }
        for wan in &self.wan {
            write_line(out, format_args!("{wan}"))?;
        }
        Ok(())
    }
}

fn at(stage: &Stage) -> Option<At> {
    let index = stage
        .steps
        .iter()
        .position(|step| !step.progress.is_done())?;
    Some(At {
        number: index + 1,
        of: stage.steps.len(),
        name: stage.steps[index].name.clone(),
    })
}

fn warnings(state: &State) -> Vec<String> {
    state
        .stages
        .iter()
        .flat_map(|stage| &stage.steps)
        .flat_map(|step| step.warnings.clone())
        .collect()
}

fn way_out(overall: Overall) -> Option<String> {
    let sentence = match overall {
        Overall::Done | Overall::Working => return None,
        Overall::Failed => {
            "put right what the reason names, then `cias run` goes on there; all commands are in /var/log/cias/firstboot.log"
        }
        Overall::Waiting => {
            "the reason says what it waits for; `cias run` looks again, as every boot does"
        }
        Overall::Interrupted => "`cias run` goes on where it was interrupted, as every boot does",
        Overall::Pending => "`cias run` begins, as every boot does",
        Overall::Stopped => return Some(out_of_a_stop()),
    };
    Some(sentence.to_owned())
}

/// Does a process hold the journal's lock? This reads `/proc/locks`, because trying to lock could make a run
/// that begins just now find the lock taken.
pub(crate) fn at_work(root: &Sysroot) -> bool {
    let Ok(lock) = std::fs::metadata(root.path(journal::LOCK)) else {
        return false;
    };
    let major = nix::sys::stat::major(lock.dev());
    let minor = nix::sys::stat::minor(lock.dev());
    let wanted = format!("{major:02x}:{minor:02x}:{}", lock.ino());
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    locks
        .lines()
        .any(|line| line.contains("FLOCK") && line.split_whitespace().any(|word| word == wanted))
}

#[cfg(test)]
mod tests;

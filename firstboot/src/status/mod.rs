//! The state of this node, from the journal; every user may read it.

pub mod banner;
pub mod votes;
pub mod web_urls;

use std::fmt;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;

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

/// What `cias status` shows.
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
    /// Why that stage failed or waits, in one sentence.
    pub error: Option<String>,
    /// Problems that stopped nothing.
    pub warnings: Vec<String>,
    /// What the administrator should do now; `None` if all is well.
    pub way_out: Option<String>,
    /// The stages, as the journal has them.
    pub stages: Vec<Stage>,
    /// Which NICs this node uses, and why not the others; recorded when its identity was settled.
    pub ports: Option<String>,
    /// The Master's VIP; `None` before keepalived has run.
    pub role_address: Option<RoleAddress>,
    /// The Master election; `None` if the election daemon has not run since the boot.
    pub votes: Option<Votes>,
    /// Whether `cias maintenance on --site` has suspended failover.
    pub site_maintenance: bool,
    /// What the agent published; `None` if it has not run since the boot.
    pub agent: Option<runtime::Agent>,
    /// All nodes of the cluster, as this node knows them.
    pub nodes: Vec<Row>,
    /// Why the nodes cannot be listed.
    pub nodes_hidden: Option<String>,
    /// The web interfaces of the nodes that are online; if none is, those that follow from the site
    /// file.
    pub pages: Vec<String>,
    /// The addresses that an administrator can reach from the WAN.
    pub wan: Vec<WanUrl>,
}

/// Tells the administrator how a server that has stopped can continue.
pub fn out_of_a_stop() -> String {
    format!(
        "whoever has looked and wants this server to go on as it is removes {} and reboots",
        agent::FILE
    )
}

/// The state of the Master's VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RoleAddress {
    pub address: Ipv4Addr,
    /// This node holds the VIP now.
    pub here: bool,
    /// Why this founder may not hold the VIP; `None` if it may, and on other nodes.
    pub against: Option<String>,
}

/// The state of all stages together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Overall {
    /// Not begun, or between two stages.
    Pending,
    /// At work now.
    Working,
    /// Begun, but no process is working on it: the power failed, or somebody ended the run.
    Interrupted,
    /// All done, perhaps with warnings.
    Done,
    /// A step failed.
    Failed,
    /// The node cannot continue yet.
    Waiting,
    /// The node does nothing until an administrator steps in.
    Stopped,
}

impl Overall {
    /// The state's name in messages.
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

/// The step at which an unfinished stage stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct At {
    /// Counted from 1.
    pub number: usize,
    /// How many steps the stage has.
    pub of: usize,
    pub name: String,
}

impl Status {
    /// The status of the node below `root`.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let status = Self::of(&journal::read(root)?.unwrap_or_default(), at_work(root));
        let waiting_for = if status.state == Overall::Working {
            root.attribute(runtime::MEANWHILE)
        } else {
            None
        };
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
        let active_votes = votes.as_ref().filter(|votes| votes.active);
        if let Some(votes) = active_votes {
            // A dead Master's last status still claims the role, so the election decides.
            for row in &mut nodes {
                let is_master = votes.master.as_ref() == Some(&row.name);
                nodes::role(is_master).clone_into(&mut row.role);
            }
        }

        let is_founder = active_votes.is_none() && status.role == journal::Role::Founder.word();
        let role_address = RoleAddress::read(root, is_founder);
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
            error: status.error.clone().or(waiting_for),
            pages,
            wan: wan::read(root),
            nodes,
            nodes_hidden,
            ..status
        })
    }

    /// The status that follows from a journal. `is_running` tells whether a process holds the
    /// journal's lock.
    pub fn of(journal: &State, is_running: bool) -> Self {
        let unfinished = [journal::IDENTITY, journal::PROVISION]
            .into_iter()
            .find(|name| {
                !journal
                    .stage(name)
                    .is_some_and(|stage| stage.progress.is_done())
            });
        let stage = unfinished.and_then(|name| journal.stage(name));
        let overall = match (unfinished, stage.map(|stage| stage.progress)) {
            (None, _) => Overall::Done,
            (_, Some(Progress::Failed)) => Overall::Failed,
            (_, Some(Progress::Waiting)) => Overall::Waiting,
            _ if is_running => Overall::Working,
            (_, Some(Progress::Working)) => Overall::Interrupted,
            _ => Overall::Pending,
        };

        let identity = journal.place.as_ref();
        Self {
            schema: 1,
            version: env!("CARGO_PKG_VERSION"),
            role: journal.role.map_or("unsettled", journal::Role::word),
            name: identity.map(|identity| identity.name.clone()),
            fqdn: identity.map(|identity| identity.fqdn.clone()),
            address: identity.map(|identity| identity.address),
            state: overall,
            stage: unfinished.map(ToOwned::to_owned),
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

    /// Marks the status as stopped if there is a `reason`.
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

    /// The first line of `cias status` and of the banner.
    pub fn headline(&self) -> String {
        let name = self.fqdn.as_deref().unwrap_or("a node without a name");
        let address = self
            .address
            .map_or(String::new(), |address| format!(", {address}"));
        let step = match &self.step {
            Some(step) if self.state != Overall::Waiting => {
                let stage = self.stage.as_deref().unwrap_or("a stage");
                format!(" at step {} of {} of {stage}", step.number, step.of)
            }
            _ => String::new(),
        };

        format!(
            "CIAS {}: {name} ({}{address}): {}{step}",
            self.version,
            self.role,
            self.state.word()
        )
    }
}

impl RoleAddress {
    fn read(root: &Sysroot, is_founder: bool) -> Option<Self> {
        let (address, here) = transitions::role_address(root)?;
        // Only root may read the verdict. Other users see no objection.
        let against = if is_founder && let Ok(Some(verdict)) = verdict::read(root) {
            verdict.against()
        } else {
            None
        };
        Some(Self {
            address,
            here,
            against,
        })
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
            nodes::show(&self.nodes, cias_host::clock::unix_now(), out)?;
        }
        if let Some(why) = &self.nodes_hidden {
            write_line(
                out,
                format_args!("nodes of the cluster: not to be seen: {why}"),
            )?;
        }

        let is_lan_url = |page: &&String| self.wan.iter().all(|wan| wan.url != **page);
        for page in self.pages.iter().filter(is_lan_url) {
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

/// Does a process hold the journal's lock? This reads `/proc/locks`, because trying to lock could
/// make a run that begins just now find the lock taken.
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

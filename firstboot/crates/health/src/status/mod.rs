//! The state of this node, from the journal; every user may read it. `collector` and `page` are
//! the two processes of the status page, which shows the whole cluster.

mod announcement;
pub mod banner;
pub mod collector;
mod command_lines;
pub(crate) mod guests;
pub mod install_announcer;
pub mod page;
pub mod summary;
mod text;
pub mod votes;
pub(crate) mod web_urls;

use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use cias_cluster::bond::nic_record;
use cias_cluster::nodes::{self, NodeRow};
use cias_guests::takeover::site_maintenance;
use cias_host::system::Sysroot;
use cias_master::management_files::wan::{self, WanUrl};
use cias_master::{transitions, verdict};
use cias_site::installed;
use cias_state::agent::stop_remedy;
use cias_state::journal::{self, JournalState, StageRecord, WorkProgress};
use cias_state::runtime;
use cias_state::slow_step::{SlowStep, WaitRecord};
use cias_state::update::UpdateRecord;
use cias_status_page::problem::FindingKind;
use cias_status_page::promises::ProbeResult;
use cias_status_page::snapshot::NodeUpdates;
use cias_storage::moosefs::diskless::{DISKLESS_WARNING, is_diskless};
use serde::Serialize;

use self::votes::ElectionStatus;

/// What `cias status` shows.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeStatus {
    /// Version of this layout.
    pub(crate) schema: u32,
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
    pub state: OverallState,
    /// The stage that is not done.
    pub stage: Option<String>,
    /// The step of that stage that is not done.
    pub step: Option<CurrentStep>,
    /// Why that stage failed or waits, in one sentence.
    pub error: Option<String>,
    /// The step that takes longer than expected, and what it waits for.
    pub overdue: Option<String>,
    /// Problems that stopped nothing.
    pub warnings: Vec<String>,
    /// What the administrator should do now; `None` if all is well.
    #[serde(rename = "way_out")]
    pub remedy: Option<String>,
    /// The stages, as the journal has them.
    pub stages: Vec<StageRecord>,
    /// Which NICs this node uses, and why not the others; recorded when its identity was settled.
    #[serde(rename = "ports")]
    pub(crate) nic_summary: Option<String>,
    /// The Master's VIP; `None` before keepalived has run.
    #[serde(rename = "role_address")]
    pub vip: Option<VipStatus>,
    /// The Master election; `None` if the election daemon has not run since the boot.
    pub votes: Option<ElectionStatus>,
    /// Whether `cias maintenance on --site` has suspended failover.
    pub site_maintenance: bool,
    /// Why an unfinished `cias update` needs the administrator.
    pub(crate) update_problem: Option<String>,
    /// This node's pending updates; `None` on a platform that gets none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) updates: Option<NodeUpdates>,
    /// The results of this node's probes; `None` while it has no fresh ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) health: Option<Vec<ProbeResult>>,
    /// What the agent published; `None` if it has not run since the boot.
    pub agent: Option<runtime::AgentStatus>,
    /// All nodes of the cluster, as this node knows them.
    pub nodes: Vec<NodeRow>,
    /// Why the nodes cannot be listed.
    #[serde(rename = "nodes_hidden")]
    pub(crate) nodes_error: Option<String>,
    /// All guests of the cluster; `None` unless [`Self::with_guests`] has read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) guests: Option<Vec<guests::GuestRow>>,
    /// Why the guests cannot be listed, although the nodes can.
    #[serde(rename = "guests_hidden", skip_serializing_if = "Option::is_none")]
    pub(crate) guests_error: Option<String>,
    /// The URL of this node's status page; `None` if it serves none, or has no address.
    #[serde(rename = "status_page")]
    pub(crate) status_page_url: Option<String>,
    /// The web interfaces of the nodes that are online; if none is, those that follow from the site
    /// file.
    #[serde(rename = "pages")]
    pub(crate) web_urls: Vec<String>,
    /// The addresses that an administrator can reach from the WAN.
    #[serde(rename = "wan")]
    pub(crate) wan_urls: Vec<WanUrl>,
}

/// The state of the Master's VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VipStatus {
    pub address: Ipv4Addr,
    /// This node holds the VIP now.
    #[serde(rename = "here")]
    pub(crate) is_held_here: bool,
    /// Why this founder may not hold the VIP; `None` if it may, and on other nodes.
    #[serde(rename = "against")]
    pub(crate) objection: Option<String>,
}

/// The state of all stages together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OverallState {
    /// Not begun, or between two stages.
    #[default]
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

impl OverallState {
    /// The state's name in messages.
    pub(crate) fn as_str(self) -> &'static str {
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
pub struct CurrentStep {
    /// Counted from 1.
    pub number: usize,
    /// How many steps the stage has.
    #[serde(rename = "of")]
    pub step_count: usize,
    pub name: String,
}

impl NodeStatus {
    /// The status of the node below `root`.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let journal = journal::read(root)?.unwrap_or_default();
        let status = Self::from_journal(&journal, is_journal_locked(root));
        let waiting_for = waiting_reason(root, status.state);
        let agent = runtime::read(root)?;
        let stop_reason = agent
            .as_ref()
            .and_then(|agent| agent.published.stopped.as_deref());
        let mut status = status.with_stop_reason(stop_reason);

        if is_diskless(root) {
            status.warnings.push(DISKLESS_WARNING.to_owned());
        }

        let site_maintenance = site_maintenance::read(root);
        if let Err(error) = &site_maintenance {
            let warning = format!("failover may be suspended: {error:#}");
            status.warnings.push(warning);
        }

        let (mut nodes, nodes_error) = match nodes::read(root) {
            Ok(nodes) => (nodes, None),
            Err(error) => (Vec::new(), Some(format!("{error:#}"))),
        };
        // Whoever cannot list the nodes cannot read the update's record either.
        let update_problem = if nodes.is_empty() {
            None
        } else {
            read_update_problem(root)
        };
        let votes = ElectionStatus::read(root);
        let active_votes = votes.as_ref().filter(|votes| votes.active);
        if let Some(votes) = active_votes {
            apply_election(&mut nodes, votes);
        }

        let is_founder =
            active_votes.is_none() && status.role == journal::NodeRole::Founder.as_str();
        let vip = VipStatus::read(root, is_founder);
        // Only root can read the site file, and a broken one must not hide the status.
        let site = installed::load(root).ok();
        let vip_address = vip.as_ref().map(|vip| vip.address);
        let web_urls = web_urls::read(root, site.as_ref(), &nodes, vip_address, status.address);

        Ok(Self {
            agent,
            health: read_health(root, votes.as_ref()),
            votes,
            site_maintenance: site_maintenance.unwrap_or(false),
            update_problem,
            updates: crate::updates::read(root),
            vip,
            error: status.error.clone().or(waiting_for),
            overdue: WaitRecord::read(root).overdue,
            status_page_url: page::url(root, status.address),
            web_urls,
            wan_urls: wan::read_wan_urls(root, site.as_ref()),
            nodes,
            nodes_error,
            nic_summary: nic_record::complete_summary(root, status.nic_summary.as_deref()),
            ..status
        })
    }

    /// The status that follows from a journal. `is_running` tells whether a process holds the
    /// journal's lock.
    pub fn from_journal(journal: &JournalState, is_running: bool) -> Self {
        let unfinished = [journal::IDENTITY_STAGE, journal::PROVISION_STAGE]
            .into_iter()
            .find(|name| {
                !journal
                    .stage(name)
                    .is_some_and(|stage| stage.progress.is_done())
            });
        let stage = unfinished.and_then(|name| journal.stage(name));
        let overall = match (unfinished, stage.map(|stage| stage.progress)) {
            (None, _) => OverallState::Done,
            (_, Some(WorkProgress::Failed)) => OverallState::Failed,
            (_, Some(WorkProgress::Waiting)) => OverallState::Waiting,
            _ if is_running => OverallState::Working,
            (_, Some(WorkProgress::Working)) => OverallState::Interrupted,
            _ => OverallState::Pending,
        };

        let identity = journal.identity.as_ref();

        Self {
            schema: 1,
            version: env!("CARGO_PKG_VERSION"),
            role: journal.role.map_or("unsettled", journal::NodeRole::as_str),
            name: identity.map(|identity| identity.name.clone()),
            fqdn: identity.map(|identity| identity.fqdn.clone()),
            address: identity.map(|identity| identity.address),
            state: overall,
            stage: unfinished.map(ToOwned::to_owned),
            step: stage.and_then(current_step),
            error: stage.and_then(|stage| stage.reason.clone()),
            warnings: journal
                .stages
                .iter()
                .flat_map(|stage| &stage.steps)
                .flat_map(|step| step.warnings.clone())
                .collect(),
            remedy: remedy_for(overall),
            stages: journal.stages.clone(),
            nic_summary: journal.nic_summary.clone(),
            ..Self::default()
        }
    }

    /// Makes a link with the token of the page's URL, if this user may read the token. That is only
    /// for a person: the login banner, the JSON and a support bundle are passed on.
    #[must_use]
    pub fn with_page_token(mut self, root: &Sysroot) -> Self {
        if let Some(url) = &mut self.status_page_url
            && let Some(token) = cias_status_page::token::PageToken::of_this_node(root)
        {
            *url = token.link(url);
        }
        self
    }

    /// Adds the guests, which costs a read of each one's configuration.
    #[must_use]
    pub fn with_guests(mut self, root: &Sysroot) -> Self {
        // Whoever cannot list the nodes cannot read the guests either.
        if self.nodes.is_empty() {
            return self;
        }
        match guests::read(root) {
            Ok(guests) => self.guests = Some(guests),
            Err(error) => self.guests_error = Some(format!("{error:#}")),
        }
        self
    }

    /// Marks the status as stopped if there is a `reason`.
    #[must_use]
    pub(crate) fn with_stop_reason(self, reason: Option<&str>) -> Self {
        let Some(reason) = reason else { return self };
        Self {
            state: OverallState::Stopped,
            step: None,
            error: Some(reason.to_owned()),
            remedy: remedy_for(OverallState::Stopped),
            ..self
        }
    }

    /// This node's name and the state of its setup, for `cias status` and the banner.
    pub(crate) fn headline(&self) -> String {
        let name = self.fqdn.as_deref().unwrap_or("a node without a name");
        let address = self
            .address
            .map_or_default(|address| format!(", {address}"));
        let step = match &self.step {
            Some(step) if self.state != OverallState::Waiting => {
                let stage = self.stage.as_deref().unwrap_or("a stage");
                format!(" at step {} of {} of {stage}", step.number, step.step_count)
            }
            _ => String::new(),
        };

        format!(
            "CIAS {}: {name} ({}{address}): {}{step}",
            self.version,
            self.role,
            self.state.as_str()
        )
    }
}

impl VipStatus {
    fn read(root: &Sysroot, is_founder: bool) -> Option<Self> {
        let (address, is_held_here) = transitions::vip_status(root)?;
        // Only root may read the verdict. Other users see no objection.
        let objection = if is_founder && let Ok(Some(verdict)) = verdict::read(root) {
            verdict.refusal()
        } else {
            None
        };
        Some(Self {
            address,
            is_held_here,
            objection,
        })
    }
}

/// The probes' results are some seconds older than `votes`, so just after a takeover they still
/// miss the Master.
fn read_health(root: &Sysroot, votes: Option<&ElectionStatus>) -> Option<Vec<ProbeResult>> {
    let mut results = crate::read_fresh(root).ok()?.results;
    if votes.is_some_and(|votes| votes.master.is_some()) {
        for result in &mut results {
            result
                .problems
                .retain(|it| it.kind != FindingKind::NoMaster);
        }
    }
    Some(results)
}

fn read_update_problem(root: &Sysroot) -> Option<String> {
    match UpdateRecord::read(root) {
        Ok(None) => None,
        Ok(Some(record)) => Some(format!(
            "{}; `{}` resumes it",
            record.problem()?,
            record.command()
        )),
        Err(error) => Some(format!("the state of the update is unknown: {error:#}")),
    }
}

/// Corrects the list with what the election knows. A dead Master's last status still claims the
/// role, and corosync may count it as online until well after the takeover.
fn apply_election(rows: &mut [NodeRow], votes: &ElectionStatus) {
    for row in rows {
        let is_master = votes.master.as_ref() == Some(&row.name);
        nodes::role_name(is_master).clone_into(&mut row.role);
        row.online &= !votes.unreachable.contains(&row.machine);
    }
}

/// What a setup in `state` waits for, where the journal has no reason.
fn waiting_reason(root: &Sysroot, state: OverallState) -> Option<String> {
    match state {
        OverallState::Working => root
            .read_trimmed(runtime::WAITING_FOR_FILE)
            .or_else(|| Some(SlowStep::read(root)?.reason)),
        OverallState::Pending | OverallState::Interrupted => WaitRecord::read(root).reason,
        _ => None,
    }
}

fn current_step(stage: &StageRecord) -> Option<CurrentStep> {
    let index = stage
        .steps
        .iter()
        .position(|step| !step.progress.is_done())?;
    Some(CurrentStep {
        number: index + 1,
        step_count: stage.steps.len(),
        name: stage.steps[index].name.clone(),
    })
}

fn remedy_for(overall: OverallState) -> Option<String> {
    let sentence = match overall {
        OverallState::Done | OverallState::Working => return None,
        OverallState::Failed => {
            "fix the cause, then continue with `cias run`; the log is /var/log/cias/firstboot.log"
        }
        OverallState::Waiting => "wait, or fix the cause; `cias run` or a reboot checks again",
        OverallState::Interrupted => "resume the setup with `cias run`, or reboot",
        OverallState::Pending => "start the setup with `cias run`, or reboot",
        OverallState::Stopped => return Some(stop_remedy()),
    };
    Some(sentence.to_owned())
}

pub fn is_journal_locked(root: &Sysroot) -> bool {
    is_locked(root, journal::JOURNAL_LOCK_FILE)
}

/// Does a process hold the lock of this `file`? This reads `/proc/locks`, because trying to lock
/// could make a process that begins just now find the lock taken.
pub(crate) fn is_locked(root: &Sysroot, file: &str) -> bool {
    let Ok(lock) = std::fs::metadata(root.path(file)) else {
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

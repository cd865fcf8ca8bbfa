//! This server's progress, role and running guests. Until it has joined, it announces its progress.

use anyhow::Result;
use cias_cluster::last_cluster;
use cias_host::interfaces;
use cias_host::system::Sysroot;
use cias_machine::facts::ServerFacts;
use cias_platform::guests::{GuestKind, local};
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_state::agent::{AGENT_STATE_FILE, AgentState};
use cias_state::journal::{self, JournalState, PROVISION_STAGE};
use cias_state::role::MasterRole;
use cias_state::runtime::{self, RuntimeStatus};
use cias_status_page::announcement::Announcement;
use cias_status_page::readings::{NodeReading, Reading, ServerProgress};
use cias_status_page::snapshot::{Setup, SetupStep};

use super::load::LoadMeter;
use crate::status::{NodeStatus, OverallState, announcement, is_journal_locked, waiting_reason};

#[derive(Default)]
pub(super) struct ThisNode {
    lowest_mac: Option<String>,
    load: LoadMeter,
}

impl ThisNode {
    pub(super) fn collect(&mut self, root: &Sysroot, site: &Site) -> Result<()> {
        let journal = journal::read(root)?.unwrap_or_default();
        let mut progress = read_progress(root, &journal)?;
        if progress.name.is_empty() {
            progress.name = self.lowest_mac(root, site)?;
        }

        let guests = GuestKind::ALL.map(|kind| local::guests_with_processes(root, kind));
        let reading = NodeReading {
            progress: progress.clone(),
            is_master: MasterRole::of(root, journal.role).is_master(),
            running_guests: guests.into_iter().flatten().collect(),
            load: self.load.read(root),
            updates: crate::updates::read(root),
        };
        Reading::now(reading).publish(root)?;

        // The other nodes ask a member themselves.
        if progress.setup.is_some()
            && last_cluster::read(root).is_none()
            && let Ok(interface) = interfaces::lan_interface(root)
        {
            let announcement = Announcement::new(&self.lowest_mac(root, site)?, progress);
            announcement::broadcast(&announcement, site, interface)?;
        }
        Ok(())
    }

    fn lowest_mac(&mut self, root: &Sysroot, site: &Site) -> Result<String> {
        if let Some(mac) = &self.lowest_mac {
            return Ok(mac.clone());
        }
        let facts = ServerFacts::gather_with_rules(root, &quiet_runner(), &site.network.ports);
        let mac = announcement::lowest_mac(&facts)?;
        Ok(self.lowest_mac.insert(mac).clone())
    }
}

/// The name is empty until a Master or the election has given the server one.
fn read_progress(root: &Sysroot, journal: &JournalState) -> Result<ServerProgress> {
    let agent = runtime::read(root)?.map_or_default(|agent| agent.published);
    let status =
        NodeStatus::from_journal(journal, false).with_stop_reason(agent.stopped.as_deref());
    let mut progress = ServerProgress {
        name: status.name.clone().unwrap_or_default(),
        address: status.address,
        version: status.version.to_owned(),
        setup: None,
    };

    // The Master lists a server under its offered name before that is in the journal.
    if status.name.is_none()
        && let Some(offer) = root
            .read_json::<AgentState>(AGENT_STATE_FILE)
            .and_then(|it| it.offer)
    {
        progress.name = offer.name;
        progress.address = Some(offer.address);
    }

    if status.state != OverallState::Done {
        let state = NodeStatus::from_journal(journal, is_journal_locked(root)).state;
        let waiting_for = waiting_reason(root, state);
        progress.setup = Some(describe_setup(status, &agent, waiting_for));
    }
    Ok(progress)
}

fn describe_setup(status: NodeStatus, agent: &RuntimeStatus, waiting_for: Option<String>) -> Setup {
    let has_failed = matches!(status.state, OverallState::Failed | OverallState::Stopped);
    let mut reason = status.error.or(waiting_for);
    if status.name.is_none() && !has_failed {
        reason = describe_discovery(agent).or(reason);
    }

    Setup {
        stage: status.stage.unwrap_or_else(|| PROVISION_STAGE.to_owned()),
        step: status.step.map(|step| SetupStep {
            number: step.number,
            count: step.step_count,
            name: step.name,
        }),
        reason,
        has_failed,
    }
}

/// What a server without a name waits for, if its agent knows.
fn describe_discovery(agent: &RuntimeStatus) -> Option<String> {
    let problems = agent.election_problems();
    if !problems.is_empty() {
        return Some(problems.join("; "));
    }
    if agent.silence_reason.is_some() || agent.role != "waiting" {
        return agent.silence_reason.clone();
    }

    Some(match &agent.leader {
        Some(_) => "waits for the Master to give it a name and an address".to_owned(),
        None => {
            "listens for a Master, or for other servers with which to elect a founder".to_owned()
        }
    })
}

//! The table of all probes.

mod alarms;
mod backups;
mod calendar;
mod certificates;
mod disks;
mod gateway;
mod guests;
mod memory;
mod networks;
mod qdevice;
pub(crate) mod redundancy;
mod space;
mod write;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_site::{NodeIdentity, Site};
use cias_status_page::promises::Promise::{
    self, Alarms, Backups, Certificates, Disks, Gateway, Redundancy, Space, Writes,
};
use cias_status_page::promises::{COPIES_PROBLEM, ProbeResult, Problem, PromiseState};

use crate::services::moosefs::chunks::MetadataClient;
use crate::services::moosefs::{detect, diskless};
use crate::services::recovery::hold;
use crate::state::journal;
use crate::state::role::MasterRole;
use crate::status::{NodeStatus, OverallState};

pub(crate) const WRITE_PROBE: &str = "write";

#[rustfmt::skip]
pub(crate) static PROBES: [Probe; 20] = [
    Probe::new(Writes, WRITE_PROBE, 15, stateful::<write::SyncedWrite>),
    Probe::new(Writes, "waiting-guests", 5, stateful::<guests::WaitingGuests>),
    Probe::new(Writes, "lost-mounts", 20, || Box::new(guests::check_lost_mounts)).certain(),
    Probe::new(Disks, "chunkserver", 10, || Box::new(disks::ask_chunkserver)).instant(),
    Probe::new(Disks, "file-systems", 15, || Box::new(disks::check_file_systems)).instant(),
    Probe::new(Disks, "mounts", 10, || Box::new(disks::check_mounted)),
    Probe::new(Disks, "smart", 40, || Box::new(disks::ask_smart)).certain(),
    Probe::new(Space, "space", 15, || Box::new(space::check_file_systems)).instant(),
    Probe::new(Space, "thin-pools", 30, || Box::new(space::check_thin_pools)).certain(),
    Probe::new(Space, "moosefs", 10, stateful::<space::MooseFsSpace>).of_site(),
    Probe::new(Redundancy, "votes", 10, stateful::<redundancy::Votes>).of_site(),
    Probe::new(Redundancy, qdevice::QDEVICE_PROBE, 10, || Box::new(qdevice::check)).of_site(),
    Probe::new(Redundancy, COPIES_PROBLEM, 10, stateful::<redundancy::Copies>).of_site(),
    Probe::new(Redundancy, "memory", 20, || Box::new(memory::check)).of_site(),
    Probe::new(Redundancy, "networks", 15, || Box::new(networks::check)),
    Probe::new(Gateway, "gateway", 10, stateful::<gateway::GatewayService>).of_site(),
    Probe::new(Backups, "backups", 10, || Box::new(backups::check)),
    Probe::new(Certificates, "certificates", 15, || Box::new(certificates::check_node)).certain(),
    Probe::new(Certificates, "site-certificates", 20, stateful::<certificates::SiteCertificates>).of_site(),
    Probe::new(Alarms, "alarms", 10, stateful::<alarms::Queues>),
];

/// The problems that a run has found; `None` if the site has nothing for the probe to check.
pub(crate) type Outcome = Option<Vec<Problem>>;

/// The code of a probe, with whatever it remembers between runs.
pub(crate) trait Check {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome>;
}

impl<F: Fn(&System, &ProbedNode) -> Result<Outcome>> Check for F {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        self(system, node)
    }
}

fn stateful<C: Check + Default + 'static>() -> Box<dyn Check> {
    Box::<C>::default()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Each node probes itself.
    Node,
    /// The Master probes for all.
    Site,
}

pub(crate) struct Probe {
    promise: Promise,
    /// Also the id of the problem that the probe cannot tell.
    pub(crate) name: &'static str,
    pub(super) interval: Duration,
    pub(super) scope: Scope,
    /// What the probe finds does not pass by itself, so it counts at once.
    pub(super) is_certain: bool,
    /// One quick run tells all, so the doctor runs the probe itself.
    pub(crate) is_instant: bool,
    pub(crate) create: fn() -> Box<dyn Check>,
}

impl Probe {
    const fn new(
        promise: Promise,
        name: &'static str,
        interval_seconds: u64,
        create: fn() -> Box<dyn Check>,
    ) -> Self {
        Self {
            promise,
            name,
            interval: Duration::from_secs(interval_seconds),
            scope: Scope::Node,
            is_certain: false,
            is_instant: false,
            create,
        }
    }

    const fn of_site(mut self) -> Self {
        self.scope = Scope::Site;
        self
    }

    const fn certain(mut self) -> Self {
        self.is_certain = true;
        self
    }

    const fn instant(mut self) -> Self {
        self.is_instant = true;
        self.certain()
    }

    /// The problem of a run that has failed or hangs.
    pub(crate) fn failure(&self, reason: &str) -> Problem {
        if self.name == WRITE_PROBE {
            return write::failure(reason);
        }
        let message = format!("the probe \"{}\" has no result: {reason}", self.name);
        Problem::new(PromiseState::Unknown, self.name, message)
    }

    /// Makes the ids of the `outcome` unique in the cluster.
    pub(crate) fn result(&self, node: &ProbedNode, outcome: Outcome) -> Option<ProbeResult> {
        let mut problems = outcome?;
        if self.scope == Scope::Node {
            for problem in &mut problems {
                problem.id = format!("{}@{}", problem.id, node.identity.name);
            }
        }
        Some(ProbeResult {
            promise: self.promise,
            probe: self.name.to_owned(),
            problems,
        })
    }
}

/// What every probe knows about this node.
#[derive(Clone)]
pub(crate) struct ProbedNode {
    pub(super) site: Arc<Site>,
    pub(super) identity: NodeIdentity,
    pub(crate) is_master: bool,
    /// The node's steps have neither ended nor failed.
    pub(crate) is_setting_up: bool,
}

impl ProbedNode {
    pub(crate) fn read(root: &Sysroot, site: Arc<Site>) -> Result<Self> {
        let journal = journal::read(root)?.unwrap_or_default();
        let state = NodeStatus::from_journal(&journal, false).state;
        Ok(Self {
            site,
            is_master: MasterRole::of(root, journal.role).is_master(),
            is_setting_up: !matches!(state, OverallState::Done | OverallState::Failed),
            identity: journal
                .identity
                .map_or_else(|| journal::read_identity(root), Ok)?,
        })
    }

    pub(super) fn probes(&self, scope: Scope) -> bool {
        scope == Scope::Node || self.is_master
    }
}

/// Keeps a client between runs, because finding the dialect parses dpkg's whole database.
#[derive(Default)]
struct SharedStorage(Option<MetadataClient>);

impl SharedStorage {
    /// Asks the metadata server; `None` in a site without shared storage.
    fn query<T>(
        &mut self,
        root: &Sysroot,
        node: &ProbedNode,
        query: impl FnOnce(&MetadataClient) -> Result<T>,
    ) -> Result<Option<T>> {
        let site = &node.site;
        if detect::is_turned_off_in(root, site) {
            return Ok(None);
        }
        let server = match self.0.take() {
            Some(server) => server,
            None if detect::installed_dialect(root)?.is_none() => return Ok(None),
            None if diskless::is_diskless(root) => return Ok(None),
            None => MetadataClient::at_vip(root, site)?,
        };
        let answer = query(&server)
            .map_err(|error| hold::explanation(root, site).map_or(error, anyhow::Error::msg))?;
        // The steps may yet find that the cluster is diskless.
        self.0 = Some(server).filter(|_| !node.is_setting_up);
        Ok(Some(answer))
    }
}

fn failed(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Failed, id, message)
}

fn warning(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Warning, id, message)
}

fn pending(id: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem::new(PromiseState::Pending, id, message)
}

#[cfg(test)]
fn example_node() -> ProbedNode {
    ProbedNode {
        site: Arc::new(cias_site::testing::example_site()),
        identity: NodeIdentity {
            name: "a".to_owned(),
            fqdn: "a.example.com".to_owned(),
            address: std::net::Ipv4Addr::LOCALHOST,
        },
        is_master: true,
        is_setting_up: false,
    }
}

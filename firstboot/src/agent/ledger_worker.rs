//! The agent's work on `/etc/pve`, above all the address ledger. This work has a thread of its own,
//! because that file system may block, and a Master that falls silent is replaced.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::enrol::{self, late_confirmation, returning};
use cias_cluster::{address_conflict, ledger_store, lone_quorum, nodes};
use cias_election::founder::MachineId;
use cias_election::founder::frame::{IdentityOffer, IdentityRefusal, MAX_HOST_KEY_LENGTH};
use cias_election::founder::ledger::{ClaimStatus, Ledger, LedgerEntry, LedgerState};
use cias_election::founder::output::PendingRequest;
use cias_election::founder::refusal::{REJOIN_INVITATION, version_refusal};
use cias_host::files::NO_QUORUM_MESSAGE;
use cias_host::interfaces;
use cias_host::logging::{record_error, record_if_failed};
use cias_host::outcome::ErrorClass;
use cias_host::ssh_keys::PublicKeyLine;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_platform::cluster::members::{Members, RecentMembers};
use cias_platform::cluster::{self, conf_recovery, liveness};
use cias_platform::pmxcfs;
use cias_site::{HardwareId, NodeIdentity, Site};
use cias_state::role::MasterRole;
use cias_state::{journal, pause};

use super::address_pool::ProbedPool;

/// Further requests are dropped, and those servers ask again.
const MAX_PENDING_REQUESTS: usize = 4096;

/// Each attempt to start the enrolment service fills the log, and delays the answers to servers
/// that ask for an identity.
const ENROLMENT_RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long a device has to answer each probe for an address. All probes together must end well
/// before the request is too old to be answered.
const PROBE_REPLY_TIMEOUT: Duration = Duration::from_millis(300);

/// This node's membership of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    /// In no cluster, or in one without quorum.
    NoQuorum,
    /// A member with quorum.
    Member,
    /// The Master, with quorum and entered in the ledger.
    Serving,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkerReply {
    Membership(Membership),
    /// The membership could not be determined, for this reason.
    Unknown(String),
    /// The server that asked gets this identity, which is in the ledger already.
    Offer(IdentityOffer),
    /// The server with this hardware ID gets no identity.
    Refusal(IdentityRefusal, HardwareId),
}

enum WorkerRequest {
    CheckMembership,
    AssignIdentity(PendingRequest),
}

/// Why a server gets no identity.
struct Denial {
    reason: String,
    /// Asking again cannot help.
    is_final: bool,
}

impl Denial {
    fn temporary(reason: String) -> Self {
        Self {
            reason,
            is_final: false,
        }
    }

    fn permanent(reason: String) -> Self {
        Self {
            reason,
            is_final: true,
        }
    }
}

impl From<anyhow::Error> for Denial {
    fn from(error: anyhow::Error) -> Self {
        Self::temporary(format!("{error:#}"))
    }
}

/// The agent's end of the channels to and from the thread.
pub(crate) struct LedgerClient {
    requests: Sender<WorkerRequest>,
    replies: Receiver<WorkerReply>,
    pending_requests: usize,
    is_checking: bool,
}

pub(crate) struct LedgerWorker {
    pub(crate) root: Sysroot,
    pub(crate) site: Site,
    pub(crate) machine_id: MachineId,
    /// Divides all waits.
    pub(crate) time_scale: u32,
    /// This server's serial number, which the ledger shows to the administrator.
    pub(crate) serial: Option<String>,
    /// This server's version of Proxmox VE.
    pub(crate) release: String,
    /// Why the last attempt to start the enrolment service failed, and when.
    pub(crate) enrolment_failure: Mutex<Option<(String, Instant)>>,
    /// When this node last wrote its status for the other nodes, and whether as the Master.
    pub(crate) last_status_written: Mutex<Option<(Instant, bool)>>,
    pub(crate) recent_members: RecentMembers,
    /// Regains quorum when this founder is the only node.
    pub(crate) quorum_restorer: lone_quorum::LoneQuorumRestorer,
    /// Keeps the enrolment service running; replaced in tests.
    pub(crate) keep_enrolment_running: fn(&System, &Site, Ipv4Addr) -> Result<()>,
}

impl LedgerClient {
    /// Starts the thread. `wake` gets a byte for each answer.
    pub(crate) fn start(worker: LedgerWorker, mut wake: UnixStream) -> Self {
        let (requests, request_receiver) = channel::<WorkerRequest>();
        let (reply_sender, replies) = channel();
        std::thread::spawn(move || {
            while let Ok(first) = request_receiver.recv() {
                // All waiting requests share one change of the ledger.
                let batch: Vec<WorkerRequest> = std::iter::once(first)
                    .chain(request_receiver.try_iter())
                    .collect();
                for reply in worker.handle_batch(batch) {
                    if reply_sender.send(reply).is_err() {
                        return;
                    }
                }
                // If the socket is full, the loop has been woken already.
                let _ = wake.write(b"x");
            }
        });
        Self {
            requests,
            replies,
            pending_requests: 0,
            is_checking: false,
        }
    }

    /// Has the thread check this node's membership, unless it is doing so already.
    pub(crate) fn request_membership_check(&mut self) {
        if !self.is_checking {
            self.is_checking = self.requests.send(WorkerRequest::CheckMembership).is_ok();
        }
    }

    /// Passes a server's request for an identity to the thread.
    pub(crate) fn request_identity(&mut self, pending: PendingRequest) {
        if self.pending_requests < MAX_PENDING_REQUESTS
            && self
                .requests
                .send(WorkerRequest::AssignIdentity(pending))
                .is_ok()
        {
            self.pending_requests += 1;
        }
    }

    pub(crate) fn next_reply(&mut self) -> Option<WorkerReply> {
        let reply = self.replies.try_recv().ok()?;
        match reply {
            WorkerReply::Membership(_) | WorkerReply::Unknown(_) => self.is_checking = false,
            WorkerReply::Offer(_) | WorkerReply::Refusal(..) => self.pending_requests -= 1,
        }
        Some(reply)
    }
}

impl LedgerWorker {
    fn handle_batch(&self, batch: Vec<WorkerRequest>) -> Vec<WorkerReply> {
        let mut requests = Vec::new();
        let mut wants_membership = false;
        for request in batch {
            match request {
                WorkerRequest::CheckMembership => wants_membership = true,
                WorkerRequest::AssignIdentity(pending) => requests.push(pending),
            }
        }

        let membership = self.check_membership();
        let obstacle = match &membership {
            Ok(Membership::Serving) => None,
            Ok(Membership::Member) => Some("this node is not the Master".to_owned()),
            Ok(Membership::NoQuorum) => {
                let unmounted = pmxcfs::require_mounted(&self.root).err();
                Some(unmounted.map_or_else(
                    || NO_QUORUM_MESSAGE.to_owned(),
                    |error| format!("{error:#}"),
                ))
            }
            Err(error) => Some(format!("{error:#}")),
        };

        if matches!(membership, Ok(Membership::NoQuorum)) {
            // Without an answer, a node that has an identity keeps asking. After a refusal it would
            // wait ten minutes, and each boot of a site would raise an alarm.
            requests.retain(|pending| pending.request.held_address.is_none());
        }

        let mut replies = if requests.is_empty() {
            Vec::new()
        } else {
            self.answer_identity_requests(&requests, obstacle)
        };
        if wants_membership {
            replies.push(match membership {
                Ok(membership) => WorkerReply::Membership(membership),
                Err(error) => WorkerReply::Unknown(format!("{error:#}")),
            });
        }
        replies
    }

    /// Denies a new server whose version of Proxmox VE cannot join this Master. A node that has its
    /// identity keeps it during an upgrade.
    fn check_version(&self, pending: &PendingRequest) -> Result<(), Denial> {
        let request = &pending.request;
        let is_accepted = cluster::of(&self.root)
            .driver
            .accepts_version(&self.release, &request.release);
        if is_accepted || request.held_address.is_some() {
            return Ok(());
        }
        let reason = version_refusal(&request.release, &self.release);
        Err(Denial::temporary(reason))
    }

    /// Determines this node's membership. On the Master this also does its periodic duties: it
    /// enters itself into the ledger, confirms interrupted joins, repairs a torn configuration and
    /// keeps the enrolment service running.
    fn check_membership(&self) -> Result<Membership> {
        let state = journal::read(&self.root)?.unwrap_or_default();
        let (Some(role), Some(identity)) = (state.role, state.identity) else {
            return Ok(Membership::NoQuorum);
        };
        pause::ensure_not_paused(&self.root)?;
        let is_master = MasterRole::of(&self.root, Some(role)).is_master();
        if !is_master {
            self.with_system(enrol::service::stop)?;
        }

        let cluster = &self.site.site.cluster_name;
        // The Master gives out addresses on this answer, so it takes no old one.
        let members = if is_master {
            Members::read(&self.root)?
        } else {
            self.recent_members.read(&self.root, cluster)?
        };
        let members = members.unwrap_or_default();
        if !members.is_quorate_in(cluster) || !liveness::is_writable(&self.root) {
            if is_master {
                self.regain_quorum(cluster, &members, &identity);
            }
            return Ok(Membership::NoQuorum);
        }

        self.publish_status(&members.own_name, is_master);
        if !is_master {
            return Ok(Membership::Member);
        }

        let ledger = ledger_store::read(&self.root)?;
        let known = ledger
            .entries()
            .find(|entry| entry.identity.address == identity.address);
        match known {
            Some(entry)
                if entry.machine == self.machine_id && entry.state == LedgerState::Member => {}
            Some(entry)
                if entry.machine != self.machine_id || entry.state == LedgerState::Retired =>
            {
                return Err(ErrorClass::Refused.error(format!(
                    "the ledger has this founder's address {} as {} of machine {}, and this is machine {}: it does not serve until the administrator has checked",
                    identity.address,
                    entry.state.name(),
                    entry.machine,
                    self.machine_id
                )));
            }
            _ => self.enter_into_ledger(&identity)?,
        }

        record_if_failed(self.confirm_joined_nodes(&ledger));
        record_if_failed(self.with_system(conf_recovery::restore_conf_with_quorum));
        self.ensure_enrolment_runs(identity.address);
        Ok(Membership::Serving)
    }

    fn confirm_joined_nodes(&self, ledger: &Ledger) -> Result<()> {
        for name in late_confirmation::confirm_joined_nodes(&self.root, ledger)? {
            log::info!("agent: {name} has completed a join that was interrupted");
            let details = ["Its join was interrupted, and completed later.".to_owned()];
            let event = Event::joined(&self.site, &name, &details);
            self.with_system(|system| cias_notify::send_event(system, &self.site, event));
        }
        Ok(())
    }

    /// Writes what `cias status` on the other nodes shows about this one, unless that is still
    /// fresh.
    fn publish_status(&self, name: &str, is_master: bool) {
        let mut last = self
            .last_status_written
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|(at, was_master)| {
            was_master == is_master && at.elapsed() < nodes::PUBLISH_INTERVAL
        }) {
            return;
        }
        match nodes::publish_status(&self.root, name, is_master) {
            Ok(()) => *last = Some((Instant::now(), is_master)),
            Err(error) => record_error(&format!("{error:#}")),
        }
    }

    /// Keeps the enrolment service running. Without it nobody can join, but identities are still
    /// given out. A failure is logged only when its reason changes.
    fn ensure_enrolment_runs(&self, address: Ipv4Addr) {
        let mut last_failure = self
            .enrolment_failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if last_failure
            .as_ref()
            .is_some_and(|(_, failed_at)| failed_at.elapsed() < ENROLMENT_RETRY_DELAY)
        {
            return;
        }

        let Err(error) =
            self.with_system(|system| (self.keep_enrolment_running)(system, &self.site, address))
        else {
            *last_failure = None;
            return;
        };

        let message = format!("the service of the enrolment does not run: {error:#}");
        if last_failure
            .as_ref()
            .is_none_or(|(logged, _)| *logged != message)
        {
            log::warn!("agent: {message}");
        }
        *last_failure = Some((message, Instant::now()));
    }

    /// Regains quorum if this founder is the only node. A failed attempt is repeated at the next
    /// check.
    fn regain_quorum(&self, cluster: &str, members: &Members, identity: &NodeIdentity) {
        record_if_failed(self.with_system(|system| {
            self.quorum_restorer.restore_if_alone(
                system,
                cluster,
                members,
                self.machine_id,
                identity,
            )
        }));
    }

    fn with_system<T>(&self, work: impl FnOnce(&System) -> T) -> T {
        work(&System::new(
            self.root.clone(),
            &cias_platform::programs::runner(),
        ))
    }

    fn enter_into_ledger(&self, identity: &NodeIdentity) -> Result<()> {
        let entry = LedgerEntry {
            machine: self.machine_id,
            state: LedgerState::Member,
            identity: identity.clone(),
            serial: self.serial.clone(),
        };
        ledger_store::update(&self.root, |ledger| ledger.insert(entry))
    }

    /// Answers all requests with a single change of the ledger, or refuses them all for `obstacle`.
    fn answer_identity_requests(
        &self,
        requests: &[PendingRequest],
        obstacle: Option<String>,
    ) -> Vec<WorkerReply> {
        if let Some(obstacle) = obstacle {
            let reason = format!("the Master gives out no address now: {obstacle}");
            // A server of another platform must learn of that even from a Master without quorum.
            let deny = |pending: &PendingRequest| {
                let is_other_platform =
                    !cluster::is_same_series(&self.release, &pending.request.release);
                match self.check_version(pending) {
                    Err(denial) if is_other_platform => refuse(pending, denial),
                    _ => refuse(pending, Denial::temporary(reason.clone())),
                }
            };
            return requests.iter().map(deny).collect();
        }

        let decided = ledger_store::update(&self.root, |ledger| {
            let pool = self.probe_pool(ledger, requests)?;
            Ok(requests
                .iter()
                .map(|pending| self.assign_identity(ledger, &pool, pending))
                .collect::<Vec<_>>())
        })
        .and_then(|decisions| {
            let own_identity = journal::read(&self.root)?.and_then(|state| state.identity);
            Ok((decisions, own_identity))
        });
        let (decisions, master) = match decided {
            Ok((decisions, Some(own_identity))) => (decisions, own_identity.address),
            Ok((_, None)) => return refuse_all(requests, "the Master has no address itself"),
            Err(error) => {
                record_error(&format!("no address is given out: {error:#}"));
                return refuse_all(
                    requests,
                    &format!("the Master could not read the ledger: {error:#}"),
                );
            }
        };

        let host_key = host_key_for_offer(&self.root);
        let time = cias_host::clock::unix_now();
        requests
            .iter()
            .zip(decisions)
            .map(|(pending, decision)| match decision {
                Ok(identity) => WorkerReply::Offer(IdentityOffer {
                    to: pending.from,
                    echo: pending.nonce,
                    address: identity.address,
                    name: identity.name,
                    master,
                    host_key: host_key.clone(),
                    time,
                }),
                Err(denial) => refuse(pending, denial),
            })
            .collect()
    }

    fn probe_pool(&self, ledger: &Ledger, requests: &[PendingRequest]) -> Result<ProbedPool<'_>> {
        let new_servers: Vec<_> = requests
            .iter()
            .filter(|pending| pending.request.held_address.is_none())
            .filter(|pending| self.check_version(pending).is_ok())
            .map(|pending| (pending.from, &pending.request.hardware))
            .collect();
        ProbedPool::probe(&self.site, ledger, &new_servers, |addresses| {
            // The server probes its address too, before it takes it.
            let Ok(interface) = interfaces::lan_interface(&self.root) else {
                return Ok(address_conflict::AddressHolders::new());
            };
            address_conflict::find_holders(
                interface,
                addresses,
                PROBE_REPLY_TIMEOUT / self.time_scale,
            )
        })
    }

    /// Confirms the identity that a server holds already, or gives it a new one.
    fn assign_identity(
        &self,
        ledger: &mut Ledger,
        pool: &ProbedPool,
        pending: &PendingRequest,
    ) -> Result<NodeIdentity, Denial> {
        let request = &pending.request;
        if let Some(address) = request.held_address {
            return self.confirm_identity(ledger, pending.from, address);
        }

        self.check_version(pending)?;
        let hardware = &request.hardware;
        returning::offer_former_identity(&self.root, &self.site, ledger, pending.from, hardware)?;
        let (identity, _) = ledger.assign(pending.from, hardware, pool)?;
        Ok(identity)
    }

    fn confirm_identity(
        &self,
        ledger: &Ledger,
        server: MachineId,
        address: Ipv4Addr,
    ) -> Result<NodeIdentity, Denial> {
        let denial = match ledger.check_claim(server, address) {
            ClaimStatus::Valid(identity) => return Ok(identity.clone()),
            ClaimStatus::Retired if returning::is_allowed(&self.root, server)? => {
                Denial::permanent(format!(
                    "the node with {address} was removed: {REJOIN_INVITATION}"
                ))
            }
            ClaimStatus::Retired => Denial::permanent(format!(
                "{address} was taken from its node, which was removed from the cluster for good: reinstall this server, with \
                 {} on the kernel line, and it joins again",
                cias_platform::installer::of(cias_platform::Platform::of(&self.root))
                    .kernel_arg("reinstall")
            )),
            ClaimStatus::Other(machine) => Denial::temporary(format!(
                "the ledger has {address} as machine {machine}'s, and this is {server}: another NIC?"
            )),
            ClaimStatus::Unknown => {
                Denial::temporary(format!("the ledger does not know {address}"))
            }
        };
        Err(denial)
    }
}

fn refuse(pending: &PendingRequest, denial: Denial) -> WorkerReply {
    let refusal = IdentityRefusal {
        to: pending.from,
        echo: pending.nonce,
        is_final: denial.is_final,
        reason: denial.reason,
    };
    WorkerReply::Refusal(refusal, pending.request.hardware.clone())
}

fn refuse_all(requests: &[PendingRequest], reason: &str) -> Vec<WorkerReply> {
    requests
        .iter()
        .map(|pending| refuse(pending, Denial::temporary(reason.to_owned())))
        .collect()
}

/// The public SSH host key for an offer: type and key, without the comment. Proxmox VE shares the
/// RSA key (docs/dev/facts.md 11), and the ECDSA key is used if that is too long for a frame.
fn host_key_for_offer(root: &Sysroot) -> String {
    let read = |kind: &str| {
        let text = root.read_trimmed(&format!("/etc/ssh/ssh_host_{kind}_key.pub"))?;
        let key =
            PublicKeyLine::parse(&text).map(|key| format!("{} {}", key.kind, key.material))?;
        (key.len() <= MAX_HOST_KEY_LENGTH).then_some(key)
    };
    ["rsa", "ecdsa"]
        .into_iter()
        .find_map(read)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;

//! The agent's work on `/etc/pve`, above all the address ledger. It has a thread of its own,
//! because that file system may block, and a Master that falls silent is replaced.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::logging::record_error;
use cias_platform::cluster::liveness;
use cias_platform::pmxcfs;

use crate::cluster::enrol::returning;
use crate::cluster::members::Members;
use crate::cluster::{enrol, ledger_store, lone, nodes, torn};
use crate::election::MachineId;
use crate::election::frame::{MOST_KEY, Offer, Refusal};
use crate::election::ledger::{Entry, Held, Ledger, State};
use crate::election::output::Asking;
use crate::host::files::NO_QUORUM;
use crate::host::outcome::Class;
use crate::host::ssh_keys::Key;
use crate::host::system::{Sysroot, System};
use crate::site::{HardwareId, NodeAddress, Site};
use crate::state::role::Office;
use crate::state::{journal, pause};

/// Further requests are dropped, and those servers ask again.
const MOST: usize = 4096;

/// Each attempt to start the enrolment service fills the log, and delays the answers to servers
/// that ask for an identity.
const REST: Duration = Duration::from_secs(30);

/// This node's membership of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// In no cluster, or in one without quorum.
    Away,
    /// A member with quorum.
    Member,
    /// The Master, with quorum and entered in the ledger.
    Serving,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Stands(Standing),
    /// The membership could not be determined, for this reason.
    Unknown(String),
    /// The server that asked gets this identity, which is in the ledger already.
    Offer(Offer),
    /// The server with this hardware ID gets no identity.
    Refusal(Refusal, HardwareId),
}

enum Work {
    Look,
    Ask(Asking),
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

/// The agent's end of the channels to and from the thread.
pub struct Desk {
    work: Sender<Work>,
    answers: Receiver<Answer>,
    waiting: usize,
    looking: bool,
}

pub struct LedgerWorker {
    pub root: Sysroot,
    pub site: Site,
    pub me: MachineId,
    /// This server's serial number, which the ledger shows to the administrator.
    pub serial: Option<String>,
    /// This server's version of Proxmox VE.
    pub release: String,
    /// Why the last attempt to start the enrolment service failed, and when.
    pub trouble: Mutex<Option<(String, Instant)>>,
    /// When this node last wrote its status for the other nodes, and whether as the Master.
    pub word: Mutex<Option<(Instant, bool)>>,
    /// When this founder last tried to regain quorum as the only node.
    pub regained: lone::Regained,
    /// Keeps the enrolment service running; replaced in tests.
    pub keep: fn(&System, &Site, Ipv4Addr) -> Result<()>,
}

impl Desk {
    /// Starts the thread. `wake` gets a byte for each answer.
    pub fn open(worker: LedgerWorker, mut wake: UnixStream) -> Self {
        let (work, request_receiver) = channel::<Work>();
        let (reply_sender, answers) = channel();
        std::thread::spawn(move || {
            while let Ok(first) = request_receiver.recv() {
                // All waiting requests share one change of the ledger.
                let batch: Vec<Work> = std::iter::once(first)
                    .chain(request_receiver.try_iter())
                    .collect();
                for answer in worker.work(batch) {
                    if reply_sender.send(answer).is_err() {
                        return;
                    }
                }
                // If the socket is full, the loop has been woken already.
                let _ = wake.write(b"x");
            }
        });
        Self {
            work,
            answers,
            waiting: 0,
            looking: false,
        }
    }

    /// Has the thread check this node's membership, unless it is doing so already.
    pub fn look(&mut self) {
        if !self.looking {
            self.looking = self.work.send(Work::Look).is_ok();
        }
    }

    /// Passes a server's request for an identity to the thread.
    pub fn ask(&mut self, asking: Asking) {
        if self.waiting < MOST && self.work.send(Work::Ask(asking)).is_ok() {
            self.waiting += 1;
        }
    }

    pub fn answer(&mut self) -> Option<Answer> {
        let answer = self.answers.try_recv().ok()?;
        match answer {
            Answer::Stands(_) | Answer::Unknown(_) => self.looking = false,
            Answer::Offer(_) | Answer::Refusal(..) => self.waiting -= 1,
        }
        Some(answer)
    }
}

impl LedgerWorker {
    fn work(&self, batch: Vec<Work>) -> Vec<Answer> {
        let mut requests = Vec::new();
        let mut wants_membership = false;
        for work in batch {
            match work {
                Work::Look => wants_membership = true,
                Work::Ask(asking) => requests.push(asking),
            }
        }
        if !wants_membership && requests.is_empty() {
            return Vec::new();
        }

        let membership = self.stand();
        let obstacle = match &membership {
            Ok(Standing::Serving) => None,
            Ok(Standing::Member) => Some("this node is not the Master".to_owned()),
            Ok(Standing::Away) => {
                let unmounted = pmxcfs::needs_mounted(&self.root).err();
                Some(unmounted.map_or_else(|| NO_QUORUM.to_owned(), |error| format!("{error:#}")))
            }
            Err(error) => Some(format!("{error:#}")),
        };

        if matches!(membership, Ok(Standing::Away)) {
            // Without an answer, a node that has an identity keeps asking. After a refusal it would
            // wait ten minutes, and each boot of a site would raise an alarm.
            requests.retain(|asking| asking.request.holds.is_none());
        }

        let mut answers = if requests.is_empty() {
            Vec::new()
        } else {
            self.answer(&requests, obstacle)
        };
        if wants_membership {
            answers.push(match membership {
                Ok(membership) => Answer::Stands(membership),
                Err(error) => Answer::Unknown(format!("{error:#}")),
            });
        }
        answers
    }

    /// Determines this node's membership. On the Master this also does its periodic duties: it
    /// enters itself into the ledger, repairs a torn cluster.conf and keeps the enrolment service
    /// running.
    fn stand(&self) -> Result<Standing> {
        let state = journal::read(&self.root)?.unwrap_or_default();
        let (Some(role), Some(place)) = (state.role, state.place) else {
            return Ok(Standing::Away);
        };
        pause::check(&self.root)?;
        let is_master = Office::of(&self.root, Some(role)).is_master();
        if !is_master {
            self.with_system(enrol::service::end)?;
        }

        let members = Members::read(&self.root)?.unwrap_or_default();
        let cluster = &self.site.site.cluster_name;
        if !members.is_quorate_in(cluster) || !liveness::is_writable(&self.root) {
            if is_master {
                self.regain_quorum(cluster, &members, &place);
            }
            return Ok(Standing::Away);
        }

        self.leave_word(&members.name, is_master);
        if !is_master {
            return Ok(Standing::Member);
        }

        let ledger = ledger_store::read(&self.root)?;
        let known = ledger
            .entries()
            .find(|entry| entry.place.address == place.address);
        match known {
            Some(entry) if entry.machine == self.me && entry.state == State::Member => {}
            Some(entry) if entry.machine != self.me || entry.state == State::Retired => {
                return Err(Class::Refused.error(format!(
                    "the ledger has this founder's address {} as {} of machine {}, and this is machine {}: it does not serve until the administrator has checked",
                    place.address,
                    entry.state.name(),
                    entry.machine,
                    self.me
                )));
            }
            _ => self.enter(&place)?,
        }

        if let Err(error) = self.with_system(torn::undo) {
            record_error(&format!("{error:#}"));
        }
        self.keep_enrolment(place.address);
        Ok(Standing::Serving)
    }

    /// Writes what `cias status` on the other nodes shows about this one, unless that is still
    /// fresh.
    fn leave_word(&self, name: &str, is_master: bool) {
        let mut last = self.word.lock().unwrap_or_else(PoisonError::into_inner);
        if last
            .is_some_and(|(at, was_master)| was_master == is_master && at.elapsed() < nodes::EVERY)
        {
            return;
        }
        match nodes::leave_word(&self.root, name, is_master) {
            Ok(()) => *last = Some((Instant::now(), is_master)),
            Err(error) => record_error(&format!("{error:#}")),
        }
    }

    /// Keeps the enrolment service running. Without it nobody can join, but identities are still
    /// given out. A failure is logged only when its reason changes.
    fn keep_enrolment(&self, address: Ipv4Addr) {
        let mut last_failure = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        if last_failure
            .as_ref()
            .is_some_and(|(_, failed_at)| failed_at.elapsed() < REST)
        {
            return;
        }

        let Err(error) = self.with_system(|system| (self.keep)(system, &self.site, address)) else {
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
    fn regain_quorum(&self, cluster: &str, members: &Members, place: &NodeAddress) {
        let done =
            self.with_system(|system| self.regained.keep(system, cluster, members, self.me, place));
        if let Err(error) = done {
            record_error(&format!("{error:#}"));
        }
    }

    fn with_system<T>(&self, work: impl FnOnce(&System) -> T) -> T {
        work(&System::new(
            self.root.clone(),
            &cias_platform::programs::runner(),
        ))
    }

    fn enter(&self, place: &NodeAddress) -> Result<()> {
        let entry = Entry {
            machine: self.me,
            state: State::Member,
            place: place.clone(),
            serial: self.serial.clone(),
        };
        ledger_store::change(&self.root, |ledger| ledger.enter(entry))
    }

    /// Answers all requests with a single change of the ledger, or refuses them all for `obstacle`.
    fn answer(&self, requests: &[Asking], obstacle: Option<String>) -> Vec<Answer> {
        if let Some(obstacle) = obstacle {
            return refuse_all(
                requests,
                &format!("the Master gives out no address now: {obstacle}"),
            );
        }

        let decided = ledger_store::change(&self.root, |ledger| {
            Ok(requests
                .iter()
                .map(|asking| self.decide(ledger, asking))
                .collect::<Vec<_>>())
        })
        .and_then(|decisions| {
            let own_identity = journal::read(&self.root)?.and_then(|state| state.place);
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

        let host_key = host_key(&self.root);
        let time = cias_host::clock::unix_now();
        requests
            .iter()
            .zip(decisions)
            .map(|(asking, decision)| match decision {
                Ok(identity) => Answer::Offer(Offer {
                    to: asking.from,
                    echo: asking.nonce,
                    address: identity.address,
                    name: identity.name,
                    master,
                    host_key: host_key.clone(),
                    time,
                }),
                Err(denial) => refuse(asking, denial),
            })
            .collect()
    }

    /// Confirms the identity that a server holds already, or gives it a new one.
    fn decide(&self, ledger: &mut Ledger, asking: &Asking) -> Result<NodeAddress, Denial> {
        let request = &asking.request;
        if let Some(address) = request.holds {
            return self.confirm_identity(ledger, asking.from, address);
        }

        if request.release != self.release {
            return Err(Denial::temporary(format!(
                "this server has Proxmox VE {:?}, wanted {:?} as the Master has: install it from the same image",
                request.release, self.release
            )));
        }
        match ledger.grant(asking.from, &request.who, &self.site) {
            Ok((identity, _)) => Ok(identity),
            Err(error) => Err(Denial::temporary(format!("{error:#}"))),
        }
    }

    fn confirm_identity(
        &self,
        ledger: &Ledger,
        server: MachineId,
        address: Ipv4Addr,
    ) -> Result<NodeAddress, Denial> {
        let denial = match ledger.held(server, address) {
            Held::Stands(identity) => return Ok(identity.clone()),
            Held::Retired if returning::is_allowed(&self.root, server) => {
                Denial::permanent(format!(
                    "the node with {address} was removed: {}",
                    returning::INVITATION
                ))
            }
            Held::Retired => Denial::permanent(format!(
                "{address} was taken from its node, which was removed from the cluster for good: reinstall this server, with \
                 cias.reinstall on the kernel line, and it gets a new address"
            )),
            Held::Other(machine) => Denial::temporary(format!(
                "the ledger has {address} as machine {machine}'s, and this is {server}: another NIC?"
            )),
            Held::Unknown => Denial::temporary(format!("the ledger does not know {address}")),
        };
        Err(denial)
    }
}

fn refuse(asking: &Asking, denial: Denial) -> Answer {
    let refusal = Refusal {
        to: asking.from,
        echo: asking.nonce,
        is_final: denial.is_final,
        reason: denial.reason,
    };
    Answer::Refusal(refusal, asking.request.who.clone())
}

fn refuse_all(requests: &[Asking], reason: &str) -> Vec<Answer> {
    requests
        .iter()
        .map(|asking| refuse(asking, Denial::temporary(reason.to_owned())))
        .collect()
}

/// The public SSH host key for an offer: type and key, without the comment. Proxmox VE shares the
/// RSA key (docs/facts.md 11), and the ECDSA key is used if that is too long for a frame.
fn host_key(root: &Sysroot) -> String {
    let read = |kind: &str| {
        let text = root.attribute(&format!("/etc/ssh/ssh_host_{kind}_key.pub"))?;
        let key = Key::read(&text).map(|key| format!("{} {}", key.kind, key.material))?;
        (key.len() <= MOST_KEY).then_some(key)
    };
    ["rsa", "ecdsa"]
        .into_iter()
        .find_map(read)
        .unwrap_or_default()
}

#[cfg(test)]
#[path = "ledger_worker_tests.rs"]
mod tests;

//! The agent's work on the cluster's file system, in a thread of its own: a network file system may block,
//! and a Master that falls silent is replaced.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;

use crate::cluster::enrol::returning;
use crate::cluster::members::{self, Members};
use crate::cluster::{enrol, ledger_store, lone, nodes, torn};
use crate::election::MachineId;
use crate::election::frame::{MOST_KEY, Offer, Refusal};
use crate::election::ledger::{Entry, Held, Ledger, State};
use crate::election::output::Asking;
use crate::host::files::NO_QUORUM;
use crate::host::log::Log;
use crate::host::outcome::Class;
use crate::host::runner::Host;
use crate::host::ssh_keys::Key;
use crate::host::system::{Sysroot, System};
use crate::site::{HardwareId, NodeAddress, Site};
use crate::state::role::Office;
use crate::state::{journal, pause};

/// The most requests that may wait. Further ones are dropped, and those machines ask again.
const MOST: usize = 4096;

/// How long to wait before the enrolment service is started again after a failure: each try fills the log and
/// delays the answers to machines that ask for a place.
const REST: Duration = Duration::from_secs(30);

/// How this node stands in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// In no cluster, or in one without quorum.
    Away,
    /// A member with quorum.
    Member,
    /// The Master, with quorum and entered in the ledger.
    Serving,
}

/// What the thread reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// How this node stands.
    Stands(Standing),
    /// The standing could not be determined, for this reason.
    Unknown(String),
    /// The machine that asked gets this place, which is already in the ledger.
    Offer(Offer),
    /// The machine that asked, with this hardware ID, gets no place.
    Refusal(Refusal, HardwareId),
}

enum Work {
    Look,
    Ask(Asking),
}

/// The agent's end of the channels to and from the thread.
pub struct Desk {
    work: Sender<Work>,
    answers: Receiver<Answer>,
    waiting: usize,
    looking: bool,
}

/// What the thread needs.
pub struct LedgerWorker {
    /// Where files are.
    pub root: Sysroot,
    /// The site.
    pub site: Site,
    /// This machine.
    pub me: MachineId,
    /// Its serial number, for people.
    pub serial: Option<String>,
    /// Its version of Proxmox VE.
    pub release: String,
    /// The agent's log.
    pub log: Arc<Log>,
    /// Why the enrolment service did not run at the last try, and when that was.
    pub trouble: Mutex<Option<(String, Instant)>>,
    /// When this node last wrote its status for the other nodes, and whether as the Master.
    pub word: Mutex<Option<(Instant, bool)>>,
    /// When this founder last tried to regain the quorum as the only node.
    pub regained: lone::Regained,
    /// Keeps the enrolment service running; replaced in tests.
    pub keep: fn(&System, &Site, Ipv4Addr) -> Result<()>,
}

impl Desk {
    /// Starts the thread. `wake` gets a byte for each answer.
    pub fn open(worker: LedgerWorker, mut wake: UnixStream) -> Self {
        let (work, todo) = channel::<Work>();
        let (tell, answers) = channel();
        std::thread::spawn(move || {
            while let Ok(first) = todo.recv() {
                // All waiting requests share one change of the ledger.
                let all: Vec<Work> = std::iter::once(first).chain(todo.try_iter()).collect();
                for answer in worker.work(all) {
                    if tell.send(answer).is_err() {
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

    /// Has the thread check how this node stands, unless it is already doing so.
    pub fn look(&mut self) {
        if !self.looking {
            self.looking = self.work.send(Work::Look).is_ok();
        }
    }

    /// Passes a request on to the thread.
    pub fn ask(&mut self, asking: Asking) {
        if self.waiting < MOST && self.work.send(Work::Ask(asking)).is_ok() {
            self.waiting += 1;
        }
    }

    /// The next answer, if there is one.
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
    fn work(&self, all: Vec<Work>) -> Vec<Answer> {
        let mut asked = Vec::new();
        let mut looks = false;
        for work in all {
            match work {
                Work::Look => looks = true,
                Work::Ask(asking) => asked.push(asking),
            }
        }
        if !looks && asked.is_empty() {
            return Vec::new();
        }
        let standing = self.stand();
        let obstacle = match &standing {
            Ok(Standing::Serving) => None,
            Ok(Standing::Member) => Some("this node is not the Master".to_owned()),
            Ok(Standing::Away) => {
                let unmounted = members::needs_mounted(&self.root).err();
                Some(unmounted.map_or_else(|| NO_QUORUM.to_owned(), |error| format!("{error:#}")))
            }
            Err(error) => Some(format!("{error:#}")),
        };
        if matches!(standing, Ok(Standing::Away)) {
            // A node that has a place asks on until it gets an answer. After a refusal it would wait ten minutes, and
            // each boot of a site would raise an alarm.
            asked.retain(|asking| asking.request.holds.is_none());
        }
        let mut answers = if asked.is_empty() {
            Vec::new()
        } else {
            self.answer(&asked, obstacle)
        };
        if looks {
            answers.push(match standing {
                Ok(standing) => Answer::Stands(standing),
                Err(error) => Answer::Unknown(format!("{error:#}")),
            });
        }
        answers
    }

    /// How this node stands. The founder is entered in the ledger before it serves.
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
        if !members.is_quorate_in(cluster) || !members::is_writable(&self.root) {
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
                    "the ledger has this founder's address {} as {} of machine {}, and this is machine {}: it does not serve until a person has looked",
                    place.address,
                    entry.state.name(),
                    entry.machine,
                    self.me
                )));
            }
            _ => self.enter(&place)?,
        }
        if let Err(error) = self.with_system(torn::undo) {
            self.log.note(&format!("warning: {error:#}"));
        }
        self.keep_enrolment(place.address);
        Ok(Standing::Serving)
    }

    /// Writes what `cias status` shows about this node on the others, once every `nodes::EVERY`.
    fn leave_word(&self, name: &str, is_master: bool) {
        let mut last = self.word.lock().unwrap_or_else(PoisonError::into_inner);
        if last
            .is_some_and(|(at, was_master)| was_master == is_master && at.elapsed() < nodes::EVERY)
        {
            return;
        }
        match nodes::leave_word(&self.root, name, is_master) {
            Ok(()) => *last = Some((Instant::now(), is_master)),
            Err(error) => self.log.note(&format!("warning: {error:#}")),
        }
    }

    /// Keeps the enrolment service running. Without it nobody can join, but places are given all the same.
    /// The same reason is reported once.
    fn keep_enrolment(&self, address: Ipv4Addr) {
        let mut trouble = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        if trouble
            .as_ref()
            .is_some_and(|(_, tried)| tried.elapsed() < REST)
        {
            return;
        }
        let Err(error) = self.with_system(|system| (self.keep)(system, &self.site, address)) else {
            *trouble = None;
            return;
        };
        let sentence = format!("warning: the service of the enrolment does not run: {error:#}");
        if trouble.as_ref().is_none_or(|(told, _)| *told != sentence) {
            self.log.say(&format!("agent: {sentence}"));
        }
        *trouble = Some((sentence, Instant::now()));
    }

    /// Regains the quorum if this founder is the only node. The next check repeats a try that failed.
    fn regain_quorum(&self, cluster: &str, members: &Members, place: &NodeAddress) {
        let done =
            self.with_system(|system| self.regained.keep(system, cluster, members, self.me, place));
        if let Err(error) = done {
            self.log.note(&format!("warning: {error:#}"));
        }
    }

    fn with_system<T>(&self, what: impl FnOnce(&System) -> T) -> T {
        let host = Host::new(|line| self.log.note(line));
        what(&System {
            root: self.root.clone(),
            runner: &host,
            log: &self.log,
        })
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

    /// Answers all requests after one change of the ledger.
    fn answer(&self, asked: &[Asking], obstacle: Option<String>) -> Vec<Answer> {
        let refusal = |asking: &Asking, reason: String, is_final: bool| {
            let refusal = Refusal {
                to: asking.from,
                echo: asking.nonce,
                is_final,
                reason,
            };
            Answer::Refusal(refusal, asking.request.who.clone())
        };
        let no = |reason: &str| {
            asked
                .iter()
                .map(|asking| refusal(asking, reason.to_owned(), false))
                .collect()
        };
        if let Some(obstacle) = obstacle {
            return no(&format!("the Master gives no place now: {obstacle}"));
        }
        let decided = ledger_store::change(&self.root, |ledger| {
            Ok(asked
                .iter()
                .map(|asking| self.decide(ledger, asking))
                .collect::<Vec<_>>())
        });
        let (decided, key, master) = match decided.and_then(|decided| {
            let place = journal::read(&self.root)?.and_then(|state| state.place);
            Ok((
                decided,
                host_key(&self.root),
                place.map(|place| place.address),
            ))
        }) {
            Ok((decided, key, Some(master))) => (decided, key, master),
            Ok(_) => return no("the Master has no place itself"),
            Err(error) => {
                self.log.note(&format!("no place is given: {error:#}"));
                return no(&format!(
                    "the Master could not look into the ledger: {error:#}"
                ));
            }
        };
        let time = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |time| time.as_secs());
        asked
            .iter()
            .zip(decided)
            .map(|(asking, decided)| match decided {
                Ok(place) => Answer::Offer(Offer {
                    to: asking.from,
                    echo: asking.nonce,
                    address: place.address,
                    name: place.name,
                    master,
                    host_key: key.clone(),
                    time,
                }),
                Err((reason, is_final)) => refusal(asking, reason, is_final),
            })
            .collect()
    }

    /// The place for the machine that asks, or why it gets none and whether that is final.
    fn decide(&self, ledger: &mut Ledger, asking: &Asking) -> Result<NodeAddress, (String, bool)> {
        let request = &asking.request;
        if let Some(address) = request.holds {
            return match ledger.held(asking.from, address) {
                Held::Stands(place) => Ok(place.clone()),
                Held::Retired if returning::is_allowed(&self.root, asking.from) => Err((
                    format!(
                        "the node with {address} was removed: {}",
                        returning::INVITATION
                    ),
                    true,
                )),
                Held::Retired => Err((
                    format!(
                        "{address} was taken from its node, which was removed from the cluster for good: install this server anew, with \
                         cias.reinstall on the kernel line, and it gets a new place"
                    ),
                    true,
                )),
                Held::Other(machine) => Err((
                    format!(
                        "the ledger has {address} as machine {machine}'s, and this is {}: another network port?",
                        asking.from
                    ),
                    false,
                )),
                Held::Unknown => Err((format!("the ledger does not know {address}"), false)),
            };
        }
        if request.release != self.release {
            return Err((
                format!(
                    "this server has Proxmox VE {:?}, wanted {:?} as the Master has: install it from the same image",
                    request.release, self.release
                ),
                false,
            ));
        }
        ledger
            .grant(asking.from, &request.who, &self.site)
            .map(|(place, _)| place)
            .map_err(|error| (format!("{error:#}"), false))
    }
}

/// The public SSH host key that a node is told: type and key without the comment. Proxmox VE shares the RSA
/// key (docs/facts.md 11); ECDSA replaces one that is too long for a frame.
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

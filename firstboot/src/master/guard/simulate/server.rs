//! One simulated server: its disk, its kernel, and the election daemon or witness that runs on it.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;

use super::group::{Group, WITNESS, id, number};
use super::machine::{Body, Clock, Effect, SimulatedMachine};
use super::plan::Defect;
use super::world::{ClusterFiles, Corosync, GuestManager, Inbox, Keepalived, Metadata};
use crate::election::{MachineId, Nonce};
use crate::master::guard::lease::Admitted;
use crate::master::guard::platform::{Filter, Platform};
use crate::master::guard::process::Process;
use crate::master::guard::view::View;
use crate::master::guard::witness;
use crate::site::{NodeAddress, Site};
use crate::state::role::FRESH;
use cias_election::master::memory::Memory;
use cias_election::master::message::Reign;
use cias_election::master::roster::Roster;
use cias_election::master::seat::Seat;
use cias_election::master::state::SLOTS;
use cias_election::master::timing::Timing;
use cias_election::master::wire::Word;

/// The firewall and the watchdog. All times are on the machine's own clock.
#[derive(Default)]
pub(super) struct Kernel {
    stamps: [Option<Duration>; SLOTS],
    grants: [bool; SLOTS],
    pub admitted: Option<Admitted>,
    /// The nodes whose VRRP advertisements are dropped, and until when.
    ignored: (Vec<Ipv4Addr>, Duration),
    /// When the watchdog resets the machine, if it is armed.
    pub reset_at: Option<Duration>,
}

impl Kernel {
    pub fn apply(&mut self, change: Filter, clock: Duration, defect: Option<Defect>) {
        match change {
            Filter::Stamp(slot) => {
                self.grants[slot] = false;
                self.stamps[slot] = Some(clock);
            }
            Filter::Open(slot) => {
                self.grants[slot] = true;
                if defect == Some(Defect::TermFromAnswer) {
                    self.stamps[slot] = Some(clock);
                }
            }
            Filter::Close => self.grants.fill(false),
            Filter::Admit(admitted) => self.admitted = Some(admitted),
            Filter::IgnoreAdverts(nodes) => self.ignored = (nodes, clock + Timing::default().gate),
            _ => {}
        }
    }

    /// Are the metadata server's ports open? They are if some slot has a grant and a running timer.
    pub fn is_open(&self, clock: Duration, defect: Option<Defect>) -> bool {
        let lease = match defect {
            Some(Defect::NoLease) => Duration::MAX,
            Some(Defect::LongGate) => Duration::from_secs(10),
            _ => Timing::default().gate,
        };
        let is_running =
            |timer: Option<Duration>| timer.is_some_and(|at| clock.saturating_sub(at) < lease);
        (0..SLOTS).any(|slot| self.grants[slot] && is_running(self.stamps[slot]))
    }

    pub fn drops_adverts_of(&self, address: Ipv4Addr, clock: Duration) -> bool {
        clock < self.ignored.1 && self.ignored.0.contains(&address)
    }
}

/// What survives a power cut.
#[derive(Default)]
pub(super) struct Disk {
    pub votes: Option<Memory>,
    /// The terms of all histories that the local metadata descends from, the newest last.
    pub histories: Vec<Reign>,
    pub cluster_files: ClusterFiles,
    /// The nodes from which this one has taken guests as the Master.
    pub taken_from: Group,
    /// `cias switch` has chosen this node.
    pub is_manual: bool,
}

impl Disk {
    /// The term that began the history of the local metadata.
    pub fn history(&self) -> Reign {
        self.histories.last().copied().unwrap_or_default()
    }

    pub fn roster(&self) -> Option<&Roster> {
        self.votes.as_ref().map(|votes| &votes.roster)
    }
}

/// The real code that runs on a server.
pub(super) enum Daemon<'s> {
    Node(Box<Process<'s, SimulatedMachine>>),
    Witness(Box<Seat>),
}

/// What a power cut wipes out.
#[derive(Default)]
pub(super) struct Boot<'s> {
    pub is_on: bool,
    pub machine: SimulatedMachine,
    pub kernel: Kernel,
    pub daemon: Option<Daemon<'s>>,
    /// When init starts the daemon.
    pub respawn: Option<Duration>,
    pub next_look: Duration,
    pub inbox: Inbox,
    /// The last view that the daemon has published.
    pub view: Option<Rc<View>>,
    pub keepalived: Keepalived,
    pub metadata: Metadata,
    pub corosync: Corosync,
    pub guest_manager: GuestManager,
    /// When a clean shutdown ends the services, or has done so.
    pub shutdown: Option<Duration>,
    /// The server has voted for another node or been the Master since its boot.
    pub has_taken_part: bool,
}

pub(super) struct Server<'s> {
    pub number: usize,
    pub place: &'s NodeAddress,
    pub disk: Disk,
    pub boot: Boot<'s>,
}

impl<'s> Server<'s> {
    /// What the server's own clock shows.
    pub fn clock(&self, now: Duration) -> Duration {
        self.boot.machine.clock.read(now)
    }

    /// The daemon's view, unless it is stale.
    pub fn fresh_view(&self, now: Duration) -> Option<Rc<View>> {
        self.boot
            .view
            .clone()
            .filter(|view| self.clock(now).saturating_sub(view.at) < FRESH)
    }

    pub fn power_on(&mut self, now: Duration, rng: &mut fastrand::Rng) {
        self.boot.is_on = true;
        self.boot.machine.clock = Clock {
            booted: now,
            speed: rng.u32(990..=1010),
        };
        self.boot.machine.timeline.borrow_mut().rng = rng.fork();
        self.boot.respawn = Some(now);
    }

    /// Kills the daemon. Its queued effects never happen.
    pub fn kill_daemon(&mut self) {
        self.boot.daemon = None;
        self.boot.machine.has_watchdog = false;
        self.boot.machine.timeline.borrow_mut().effects.clear();
    }

    pub fn start_daemon(
        &mut self,
        site: &'s Site,
        now: Duration,
        defect: Option<Defect>,
    ) -> Result<()> {
        let machine = &mut self.boot.machine;
        machine.timeline.borrow_mut().now = now;
        self.boot.inbox = Inbox::new(now);
        self.boot.next_look = now;

        let mut rng = fastrand::Rng::with_seed(machine.draw().0);
        let nonces = Box::new(move || Nonce(rng.u64(..)));
        let mut started = machine.now();
        if defect == Some(Defect::ForgottenVote) {
            started = started.saturating_sub(Timing::default().vote);
        }

        let last = self.boot.view.as_deref().cloned();
        let serving_term = last.as_ref().and_then(|last| last.serves);
        let is_boot = last.is_none() && self.number != WITNESS;
        let votes = self.disk.votes.clone();
        let participant = Seat::new(
            id(self.number),
            votes,
            machine.disk(),
            serving_term,
            is_boot,
            nonces,
            started,
        );
        if self.number == WITNESS {
            self.boot.daemon = Some(Daemon::Witness(Box::new(participant)));
            return Ok(());
        }

        let mut process =
            Process::new(site, self.place, std::mem::take(machine), participant, last)?;
        std::mem::swap(machine, &mut process.platform);
        self.boot.daemon = Some(Daemon::Node(Box::new(process)));
        Ok(())
    }

    /// Lends the machine to the node's daemon for one call. Between calls, the stand-ins change the
    /// machine.
    pub fn call<T>(
        &mut self,
        call: impl FnOnce(&mut Process<'s, SimulatedMachine>) -> T,
    ) -> Option<T> {
        let Some(Daemon::Node(process)) = &mut self.boot.daemon else {
            return None;
        };
        std::mem::swap(&mut self.boot.machine, &mut process.platform);
        let result = call(process);
        std::mem::swap(&mut self.boot.machine, &mut process.platform);
        Some(result)
    }

    /// Hands a frame to the daemon. Returns whether a tick is due at once.
    pub fn hear(&mut self, from: MachineId, frame: Body) -> Result<bool> {
        if let Some(Daemon::Witness(participant)) = &mut self.boot.daemon {
            let machine = &self.boot.machine;
            let reply = match frame {
                Body::Letter(envelope) => Some(witness::answer(
                    participant,
                    from,
                    Rc::unwrap_or_clone(envelope),
                    machine.now(),
                )?),
                Body::Word(message) => match *message {
                    Word::Pulse(heartbeat, _) => {
                        witness::answer_heartbeat(participant, from, heartbeat, machine.now())
                    }
                    Word::GoOn(_) => None,
                },
                Body::Challenge(_) | Body::Proof(_) => None,
            };
            if let Some(reply) = reply {
                machine.add(Effect::Send(Some(from), Body::Letter(Rc::new(reply))));
            }
            return Ok(false);
        }

        let is_tick_due = self.call(|process| match frame {
            Body::Letter(envelope) => process.hear_letter(from, Rc::unwrap_or_clone(envelope)),
            Body::Word(message) => process
                .hear_word(from, Rc::unwrap_or_clone(message))
                .map(|()| false),
            Body::Challenge(_) | Body::Proof(_) => Ok(false),
        });
        is_tick_due.unwrap_or(Ok(false))
    }

    /// The server that this one last voted for.
    pub fn voted_for(&self) -> Option<usize> {
        self.disk.votes.as_ref()?.ballot.to.map(number)
    }
}

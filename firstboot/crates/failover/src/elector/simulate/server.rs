//! One simulated server: its disk, its kernel, and the election daemon or witness that runs on it.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::{MachineId, Nonce};
use cias_election::master::message::Term;
use cias_election::master::participant::Participant;
use cias_election::master::state::LEASE_SLOTS;
use cias_election::master::timing::ElectorTiming;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::votes_file::PersistentState;
use cias_election::master::wire::LeaseMessage;
use cias_site::{NodeIdentity, Site};
use cias_state::role::MAX_VIEW_AGE;

use super::group::{ServerSet, WITNESS_INDEX, machine_id, server_index};
use super::machine::{DaemonEffect, DriftingClock, SimulatedFrame, SimulatedMachine};
use super::plan::ElectorSeededDefect;
use super::world::{
    ClusterFiles, GuestManager, Inbox, SimulatedCorosync, SimulatedKeepalived,
    SimulatedMetadataServer,
};
use crate::elector::daemon::ElectionDaemon;
use crate::elector::environment::{DaemonEnvironment, FirewallChange};
use crate::elector::firewall::Admission;
use crate::elector::witness;

/// The firewall and the watchdog. All times are on the machine's own clock.
#[derive(Default)]
pub(super) struct SimulatedKernel {
    slot_timers: [Option<Duration>; LEASE_SLOTS],
    grants: [bool; LEASE_SLOTS],
    pub(crate) admitted: Option<Admission>,
    /// The nodes whose VRRP advertisements are dropped, and until when.
    ignored_adverts: (Vec<Ipv4Addr>, Duration),
    /// When the watchdog resets the machine, if it is armed.
    pub(crate) reset_at: Option<Duration>,
}

impl SimulatedKernel {
    pub(crate) fn apply(
        &mut self,
        change: FirewallChange,
        clock: Duration,
        defect: Option<ElectorSeededDefect>,
    ) {
        match change {
            FirewallChange::RestartSlot(slot) => {
                self.grants[slot] = false;
                self.slot_timers[slot] = Some(clock);
            }
            FirewallChange::GrantSlot(slot) => {
                self.grants[slot] = true;
                if defect == Some(ElectorSeededDefect::TermFromAnswer) {
                    self.slot_timers[slot] = Some(clock);
                }
            }
            FirewallChange::RevokeSlots => self.grants.fill(false),
            FirewallChange::Admit(admitted) => self.admitted = Some(admitted),
            FirewallChange::IgnoreAdverts(nodes) => {
                self.ignored_adverts = (nodes, clock + ElectorTiming::default().lease);
            }
            _ => {}
        }
    }

    /// Are the metadata server's ports open? They are if some slot has a grant and a running timer.
    pub(crate) fn is_open(&self, clock: Duration, defect: Option<ElectorSeededDefect>) -> bool {
        let lease = match defect {
            Some(ElectorSeededDefect::NoLease) => Duration::MAX,
            Some(ElectorSeededDefect::LongGate) => Duration::from_secs(10),
            _ => ElectorTiming::default().lease,
        };
        let is_running =
            |timer: Option<Duration>| timer.is_some_and(|at| clock.saturating_sub(at) < lease);
        (0..LEASE_SLOTS).any(|slot| self.grants[slot] && is_running(self.slot_timers[slot]))
    }

    pub(crate) fn drops_adverts_of(&self, address: Ipv4Addr, clock: Duration) -> bool {
        clock < self.ignored_adverts.1 && self.ignored_adverts.0.contains(&address)
    }
}

/// What survives a power cut.
#[derive(Default)]
pub(super) struct SimulatedDisk {
    pub(crate) votes: Option<PersistentState>,
    /// The terms of all histories that the local metadata descends from, the newest last.
    pub(crate) histories: Vec<Term>,
    pub(crate) cluster_files: ClusterFiles,
    /// The nodes from which this one has taken guests as the Master.
    pub(crate) taken_from: ServerSet,
    /// `cias switch` has chosen this node.
    pub(crate) is_manual: bool,
}

impl SimulatedDisk {
    /// The term that began the history of the local metadata.
    pub(crate) fn history(&self) -> Term {
        self.histories.last().copied().unwrap_or_default()
    }

    pub(crate) fn voter_set(&self) -> Option<&VoterSet> {
        self.votes.as_ref().map(|votes| &votes.voter_set)
    }
}

/// The real code that runs on a server.
pub(super) enum SimulatedDaemon<'s> {
    Node(Box<ElectionDaemon<'s, SimulatedMachine>>),
    Witness(Box<Participant>),
}

/// What a power cut wipes out.
#[derive(Default)]
pub(super) struct VolatileState<'s> {
    pub(crate) is_on: bool,
    pub(crate) machine: SimulatedMachine,
    pub(crate) kernel: SimulatedKernel,
    pub(crate) daemon: Option<SimulatedDaemon<'s>>,
    /// When init starts the daemon.
    pub(crate) respawn: Option<Duration>,
    pub(crate) next_tick: Duration,
    pub(crate) inbox: Inbox,
    /// The last view that the daemon has published.
    pub(crate) view: Option<Rc<ElectorView>>,
    pub(crate) keepalived: SimulatedKeepalived,
    pub(crate) metadata: SimulatedMetadataServer,
    pub(crate) corosync: SimulatedCorosync,
    pub(crate) guest_manager: GuestManager,
    /// When a clean shutdown ends the services, or has done so.
    pub(crate) shutdown: Option<Duration>,
    /// The server has voted for another node or been the Master since its boot.
    pub(crate) has_taken_part: bool,
}

pub(super) struct SimulatedServer<'s> {
    pub(crate) index: usize,
    pub(crate) identity: &'s NodeIdentity,
    pub(crate) disk: SimulatedDisk,
    pub(crate) boot: VolatileState<'s>,
}

impl<'s> SimulatedServer<'s> {
    /// What the server's own clock shows.
    pub(crate) fn clock(&self, now: Duration) -> Duration {
        self.boot.machine.clock.read(now)
    }

    /// The daemon's view, unless it is stale.
    pub(crate) fn fresh_view(&self, now: Duration) -> Option<Rc<ElectorView>> {
        self.boot
            .view
            .clone()
            .filter(|view| self.clock(now).saturating_sub(view.written_at) < MAX_VIEW_AGE)
    }

    pub(crate) fn power_on(&mut self, now: Duration, rng: &mut fastrand::Rng) {
        self.boot.is_on = true;
        self.boot.machine.clock = DriftingClock {
            booted: now,
            speed: rng.u32(990..=1010),
        };
        self.boot.machine.timeline.borrow_mut().rng = rng.fork();
        self.boot.respawn = Some(now);
    }

    /// Kills the daemon. Its queued effects never happen.
    pub(crate) fn kill_daemon(&mut self) {
        self.boot.daemon = None;
        self.boot.machine.has_watchdog = false;
        self.boot.machine.timeline.borrow_mut().effects.clear();
    }

    pub(crate) fn start_daemon(
        &mut self,
        site: &'s Site,
        now: Duration,
        defect: Option<ElectorSeededDefect>,
    ) -> Result<()> {
        let machine = &mut self.boot.machine;
        machine.timeline.borrow_mut().now = now;
        self.boot.inbox = Inbox::new(now);
        self.boot.next_tick = now;

        let mut rng = fastrand::Rng::with_seed(machine.next_nonce().0);
        let nonces = Box::new(move || Nonce(rng.u64(..)));
        let mut started = machine.now();
        if defect == Some(ElectorSeededDefect::ForgottenVote) {
            started = started.saturating_sub(ElectorTiming::default().vote_binding);
        }

        let last = self.boot.view.as_deref().cloned();
        let serving_term = last.as_ref().and_then(|last| last.serving_term);
        let is_boot = last.is_none() && self.index != WITNESS_INDEX;
        let votes = self.disk.votes.clone();
        let participant = Participant::new(
            machine_id(self.index),
            votes,
            machine.state_saver(),
            serving_term,
            is_boot,
            nonces,
            started,
        );
        if self.index == WITNESS_INDEX {
            self.boot.daemon = Some(SimulatedDaemon::Witness(Box::new(participant)));
            return Ok(());
        }

        let mut daemon = ElectionDaemon::new(
            site,
            self.identity,
            std::mem::take(machine),
            participant,
            last,
        )?;
        std::mem::swap(machine, &mut daemon.environment);
        self.boot.daemon = Some(SimulatedDaemon::Node(Box::new(daemon)));
        Ok(())
    }

    /// Lends the machine to the node's daemon for one call. Between calls, the stand-ins change the
    /// machine.
    pub(crate) fn with_daemon<T>(
        &mut self,
        call: impl FnOnce(&mut ElectionDaemon<'s, SimulatedMachine>) -> T,
    ) -> Option<T> {
        let Some(SimulatedDaemon::Node(daemon)) = &mut self.boot.daemon else {
            return None;
        };
        std::mem::swap(&mut self.boot.machine, &mut daemon.environment);
        let result = call(daemon);
        std::mem::swap(&mut self.boot.machine, &mut daemon.environment);
        Some(result)
    }

    /// Hands a frame to the daemon. Returns whether a tick is due at once.
    pub(crate) fn deliver(&mut self, from: MachineId, frame: SimulatedFrame) -> Result<bool> {
        if let Some(SimulatedDaemon::Witness(participant)) = &mut self.boot.daemon {
            let machine = &self.boot.machine;
            let reply = match frame {
                SimulatedFrame::Envelope(envelope) => Some(witness::answer_envelope(
                    participant,
                    from,
                    Rc::unwrap_or_clone(envelope),
                    machine.now(),
                )?),
                SimulatedFrame::Lease(message) => match *message {
                    LeaseMessage::Heartbeat(heartbeat, _) => {
                        witness::answer_heartbeat(participant, from, heartbeat, machine.now())
                    }
                    LeaseMessage::Grant(_) | LeaseMessage::FreeVote(_) => None,
                },
                SimulatedFrame::Challenge(_) | SimulatedFrame::Proof(_) => None,
            };
            if let Some(reply) = reply {
                machine.queue_effect(DaemonEffect::Send(
                    Some(from),
                    SimulatedFrame::Envelope(Rc::new(reply)),
                ));
            }
            return Ok(false);
        }

        let is_tick_due = self.with_daemon(|daemon| match frame {
            SimulatedFrame::Envelope(envelope) => {
                daemon.receive_envelope(from, Rc::unwrap_or_clone(envelope))
            }
            SimulatedFrame::Lease(message) => daemon
                .receive_lease_message(from, Rc::unwrap_or_clone(message))
                .map(|()| false),
            SimulatedFrame::Challenge(_) | SimulatedFrame::Proof(_) => Ok(false),
        });
        is_tick_due.unwrap_or(Ok(false))
    }

    /// The server that this one last voted for.
    pub(crate) fn voted_for(&self) -> Option<usize> {
        self.disk.votes.as_ref()?.ballot.voted_for.map(server_index)
    }
}

//! The simulated machine under an election daemon.
//!
//! A call into the simulated daemon returns at once, but the real daemon may stall between any two
//! of its effects. So each effect is queued with its time, a stall advances the daemon's clock, and
//! the simulation applies the effects when they are due. If the daemon is killed meanwhile, the
//! remaining effects never happen.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_election::founder::{MachineId, Nonce};
use cias_election::master::votes_file::{PersistentState, SaveState};
use cias_election::master::wire::{Envelope, LeaseMessage, ShutdownScope};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::elector::environment::{DaemonEnvironment, FirewallChange};

/// The uptime of a machine when its programs start.
const BOOT_TIME: Duration = Duration::from_secs(20);

/// In runs with stalls, one effect in this many comes after a stall.
const EFFECTS_PER_STALL: u16 = 1000;

#[derive(Clone)]
pub(super) enum SimulatedFrame {
    Envelope(Rc<Envelope>),
    Lease(Rc<LeaseMessage>),
    /// The receiver must echo this time, which stands in for a nonce.
    Challenge(Duration),
    Proof(Duration),
}

pub(super) enum DaemonEffect {
    Save(Box<PersistentState>),
    Publish(Rc<ElectorView>),
    Send(Option<MachineId>, SimulatedFrame),
    Firewall(FirewallChange),
    Signal(u32, Signal),
    FeedWatchdog,
    DisarmWatchdog,
}

/// What a daemon has done that has not taken effect yet. All times are the simulation's.
pub(super) struct Timeline {
    /// How far the daemon has got.
    pub(crate) now: Duration,
    pub(crate) effects: VecDeque<(Duration, DaemonEffect)>,
    pub(crate) longest_stall: Duration,
    /// How long the disk takes to flush its cache after a write.
    pub(crate) flush_time: Duration,
    /// The disk refuses writes.
    pub(crate) is_read_only: bool,
    pub(crate) rng: fastrand::Rng,
}

impl Default for Timeline {
    fn default() -> Self {
        let rng = fastrand::Rng::with_seed(0);
        Self {
            now: Duration::ZERO,
            effects: VecDeque::new(),
            longest_stall: Duration::ZERO,
            flush_time: Duration::ZERO,
            is_read_only: false,
            rng,
        }
    }
}

impl Timeline {
    pub(crate) fn add(&mut self, effect: DaemonEffect) {
        if !self.longest_stall.is_zero() && self.rng.u16(..EFFECTS_PER_STALL) == 0 {
            self.now += self.longest_stall.mul_f64(self.rng.f64());
        }
        self.effects.push_back((self.now, effect));
    }
}

/// A machine's monotonic clock.
#[derive(Clone, Copy, Default)]
pub(super) struct DriftingClock {
    /// When the machine's programs started, in the simulation's time.
    pub(crate) booted: Duration,
    /// How many milliseconds this clock counts in a second.
    pub(crate) speed: u32,
}

impl DriftingClock {
    /// What this clock shows at the simulation's time `now`.
    pub(crate) fn read(self, now: Duration) -> Duration {
        BOOT_TIME + now.saturating_sub(self.booted) * self.speed / 1000
    }
}

/// The state of a guest's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GuestState {
    Running,
    Frozen,
}

/// What the daemon can read from its machine. Each boot begins with a new one.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct SimulatedMachine {
    pub(crate) clock: DriftingClock,
    pub(crate) timeline: Rc<RefCell<Timeline>>,
    pub(crate) report: FailoverReport,
    /// The files by which commands ask the daemon for something.
    pub(crate) requests: BTreeSet<&'static str>,
    pub(crate) guests: BTreeMap<u32, GuestState>,
    pub(crate) has_vip: bool,
    pub(crate) shutdown: Option<ShutdownScope>,
    /// init has told the daemon to exit.
    pub(crate) is_ending: bool,
    /// The daemon that runs now has opened the watchdog.
    pub(crate) has_watchdog: bool,
    /// Proxmox VE owns the watchdog, and the daemon must freeze no guest.
    pub(crate) has_ha_manager: bool,
}

impl SimulatedMachine {
    /// Saves the daemon's state to the simulated disk. A write takes a few milliseconds, and a
    /// flush.
    pub(crate) fn state_saver(&self) -> SaveState {
        let timeline = self.timeline.clone();
        Box::new(move |state| {
            let mut timeline = timeline.borrow_mut();
            ensure!(!timeline.is_read_only, "the disk is read-only");

            let write_time = Duration::from_millis(timeline.rng.u64(5..50)) + timeline.flush_time;
            timeline.now += write_time;
            timeline.add(DaemonEffect::Save(Box::new(state.clone())));
            Ok(())
        })
    }

    pub(crate) fn queue_effect(&self, effect: DaemonEffect) {
        self.timeline.borrow_mut().add(effect);
    }
}

impl DaemonEnvironment for SimulatedMachine {
    fn now(&self) -> Duration {
        self.clock.read(self.timeline.borrow().now)
    }

    fn next_nonce(&mut self) -> Nonce {
        Nonce(self.timeline.borrow_mut().rng.u64(..))
    }

    fn must_exit(&self) -> bool {
        self.is_ending
    }

    fn failover_report(&self) -> FailoverReport {
        self.report.clone()
    }

    fn publish(&mut self, view: &ElectorView) -> Result<()> {
        self.queue_effect(DaemonEffect::Publish(Rc::new(view.clone())));
        Ok(())
    }

    fn take_request(&mut self, file: &str) -> Result<bool> {
        Ok(self.requests.remove(file))
    }

    fn shutdown_scope(&self) -> Option<ShutdownScope> {
        self.shutdown
    }

    fn has_vip(&self) -> Result<bool> {
        Ok(self.has_vip)
    }

    fn send_envelope(&mut self, to: Option<MachineId>, envelope: Envelope) -> Result<()> {
        self.queue_effect(DaemonEffect::Send(
            to,
            SimulatedFrame::Envelope(Rc::new(envelope)),
        ));
        Ok(())
    }

    fn send_lease_message(&mut self, to: Option<MachineId>, message: LeaseMessage) -> Result<()> {
        self.queue_effect(DaemonEffect::Send(
            to,
            SimulatedFrame::Lease(Rc::new(message)),
        ));
        Ok(())
    }

    fn change_firewall(&mut self, change: FirewallChange) -> Result<()> {
        self.queue_effect(DaemonEffect::Firewall(change));
        Ok(())
    }

    fn fences_guests(&self) -> bool {
        !self.has_ha_manager
    }

    /// A guest's process id is its guest id.
    fn running_guests(&self) -> BTreeMap<u32, Pid> {
        self.guests
            .keys()
            .map(|guest| (*guest, Pid::from_raw(guest.cast_signed())))
            .collect()
    }

    fn signal(&mut self, process: Pid, signal: Signal) {
        self.queue_effect(DaemonEffect::Signal(
            process.as_raw().cast_unsigned(),
            signal,
        ));
    }

    fn arm_watchdog(&mut self) -> Result<()> {
        self.has_watchdog = true;
        self.feed_watchdog()
    }

    fn feed_watchdog(&mut self) -> Result<()> {
        if self.has_watchdog {
            self.queue_effect(DaemonEffect::FeedWatchdog);
        }
        Ok(())
    }

    fn disarm_watchdog(&mut self) -> Result<()> {
        if self.has_watchdog {
            self.has_watchdog = false;
            self.queue_effect(DaemonEffect::DisarmWatchdog);
        }
        Ok(())
    }
}

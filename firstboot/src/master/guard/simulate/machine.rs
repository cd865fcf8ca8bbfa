//! The simulated machine under an election daemon.
//!
//! A call of the daemon returns at once, but the real one may stall between any two things that it does. So each
//! effect is queued with its time, a stall moves the daemon's clock on, and the world applies the effects when
//! they are due. A daemon that is killed meanwhile never has the remaining ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::election::{MachineId, Nonce};
use crate::master::guard::platform::{Filter, Platform};
use crate::master::guard::view::{Report, View};
use cias_election::master::memory::Memory;
use cias_election::master::memory::SaveMemory;
use cias_election::master::wire::{Halt, Letter, Word};

/// How long a machine has run when its programs start.
const BOOT_TIME: Duration = Duration::from_secs(20);

/// One effect in so many comes after a stall, in runs that have stalls.
const EFFECTS_PER_STALL: u16 = 1000;

/// What one frame says.
#[derive(Clone)]
pub(super) enum Body {
    Letter(Rc<Letter>),
    Word(Rc<Word>),
    /// The receiver is to repeat this time.
    Challenge(Duration),
    Proof(Duration),
}

/// Something that a daemon does.
pub(super) enum Effect {
    Save(Box<Memory>),
    Publish(Rc<View>),
    Send(Option<MachineId>, Body),
    Filter(Filter),
    Signal(u32, Signal),
    FeedWatchdog,
    DisarmWatchdog,
}

/// What a daemon has done and the world has not yet seen. All times are the world's.
pub(super) struct Timeline {
    /// How far the daemon has got.
    pub now: Duration,
    pub effects: VecDeque<(Duration, Effect)>,
    pub longest_stall: Duration,
    /// The disk refuses writes.
    pub is_read_only: bool,
    pub rng: fastrand::Rng,
}

impl Default for Timeline {
    fn default() -> Self {
        let rng = fastrand::Rng::with_seed(0);
        Self {
            now: Duration::ZERO,
            effects: VecDeque::new(),
            longest_stall: Duration::ZERO,
            is_read_only: false,
            rng,
        }
    }
}

impl Timeline {
    pub fn add(&mut self, effect: Effect) {
        if !self.longest_stall.is_zero() && self.rng.u16(..EFFECTS_PER_STALL) == 0 {
            self.now += self.longest_stall.mul_f64(self.rng.f64());
        }
        self.effects.push_back((self.now, effect));
    }
}

/// A machine's monotonic clock.
#[derive(Clone, Copy, Default)]
pub(super) struct Clock {
    /// When the machine's programs started, in the world's time.
    pub booted: Duration,
    /// How many milliseconds it counts in a second.
    pub speed: u32,
}

impl Clock {
    /// What it shows at the world's time `now`.
    pub fn read(self, now: Duration) -> Duration {
        BOOT_TIME + now.saturating_sub(self.booted) * self.speed / 1000
    }
}

/// The state of a guest's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GuestState {
    Running,
    Frozen,
}

/// What the daemon can read of its machine. A boot begins with a new one.
#[derive(Default)]
pub(super) struct SimulatedMachine {
    pub clock: Clock,
    pub timeline: Rc<RefCell<Timeline>>,
    pub report: Report,
    /// The files by which commands ask the daemon for something.
    pub requests: BTreeSet<&'static str>,
    pub guests: BTreeMap<u32, GuestState>,
    pub has_vip: bool,
    pub halt: Option<Halt>,
    /// init has told the daemon to end.
    pub is_ending: bool,
    /// The daemon that runs now has opened the watchdog.
    pub has_watchdog: bool,
}

impl SimulatedMachine {
    /// The daemon's way to its disk. A write takes some milliseconds.
    pub fn disk(&self) -> SaveMemory {
        let timeline = self.timeline.clone();
        Box::new(move |memory| {
            let mut timeline = timeline.borrow_mut();
            ensure!(!timeline.is_read_only, "the disk is read-only");

            let took = Duration::from_millis(timeline.rng.u64(5..50));
            timeline.now += took;
            timeline.add(Effect::Save(Box::new(memory.clone())));
            Ok(())
        })
    }

    pub fn add(&self, effect: Effect) {
        self.timeline.borrow_mut().add(effect);
    }
}

impl Platform for SimulatedMachine {
    fn now(&self) -> Duration {
        self.clock.read(self.timeline.borrow().now)
    }

    fn draw(&mut self) -> Nonce {
        Nonce(self.timeline.borrow_mut().rng.u64(..))
    }

    fn is_outdated(&self) -> bool {
        self.is_ending
    }

    fn report(&self) -> Report {
        self.report.clone()
    }

    fn publish(&mut self, view: &View) -> Result<()> {
        self.add(Effect::Publish(Rc::new(view.clone())));
        Ok(())
    }

    fn take_request(&mut self, file: &str) -> Result<bool> {
        Ok(self.requests.remove(file))
    }

    fn halt(&self) -> Option<Halt> {
        self.halt
    }

    fn has_vip(&self) -> Result<bool> {
        Ok(self.has_vip)
    }

    fn send_letter(&mut self, to: Option<MachineId>, letter: Letter) -> Result<()> {
        self.add(Effect::Send(to, Body::Letter(Rc::new(letter))));
        Ok(())
    }

    fn send_word(&mut self, to: Option<MachineId>, word: Word) -> Result<()> {
        self.add(Effect::Send(to, Body::Word(Rc::new(word))));
        Ok(())
    }

    fn filter(&mut self, change: Filter) -> Result<()> {
        self.add(Effect::Filter(change));
        Ok(())
    }

    /// A guest's process has the guest's number.
    fn running_guests(&self) -> BTreeMap<u32, Pid> {
        self.guests
            .keys()
            .map(|guest| (*guest, Pid::from_raw(guest.cast_signed())))
            .collect()
    }

    fn signal(&mut self, process: Pid, signal: Signal) {
        self.add(Effect::Signal(process.as_raw().cast_unsigned(), signal));
    }

    fn arm_watchdog(&mut self) -> Result<()> {
        self.has_watchdog = true;
        self.feed_watchdog()
    }

    fn feed_watchdog(&mut self) -> Result<()> {
        if self.has_watchdog {
            self.add(Effect::FeedWatchdog);
        }
        Ok(())
    }

    fn disarm_watchdog(&mut self) -> Result<()> {
        if self.has_watchdog {
            self.has_watchdog = false;
            self.add(Effect::DisarmWatchdog);
        }
        Ok(())
    }
}

//! One simulated node: its guard, and what stands for kernel, disk, keepalived and metadata server.

use std::collections::VecDeque;
use std::time::Duration;

use super::plan::Defect;
use crate::election::{MachineId, Nonce};
use crate::master::guard::message::{Ballot, Message, Reign};
use crate::master::guard::state::{Guard, Output, SLOTS, Start};
use crate::master::guard::timing::Timing;
use crate::master::guard::voters::Voters;

/// The kernel's lease: a slot lets clients in if it has the word and a young stamp.
#[derive(Default)]
pub(super) struct Kernel {
    pub stamps: [Option<Duration>; SLOTS],
    pub words: [bool; SLOTS],
}

impl Kernel {
    /// Do the ports answer at this time of the node's own clock?
    pub fn is_open(&self, clock: Duration, defect: Option<Defect>) -> bool {
        let term = match defect {
            Some(Defect::NoLease) => Duration::MAX,
            Some(Defect::LongGate) => Duration::from_secs(6),
            _ => Timing::default().gate,
        };
        let is_young = |stamp: &Option<Duration>| stamp.is_some_and(|at| clock.saturating_sub(at) < term);
        self.stamps.iter().zip(self.words).any(|(stamp, word)| word && is_young(stamp))
    }
}

/// A metadata server that runs.
#[derive(Clone, Copy)]
pub(super) struct Server {
    /// The reign of its metadata.
    pub reign: Reign,
    /// Clients get in.
    pub is_admitted: bool,
}

/// keepalived, with the role's address.
pub(super) struct Vrrp {
    /// Since when it runs; `None` while it is stopped.
    pub runs: Option<Duration>,
    pub has_address: bool,
    /// When it last heard another holder.
    pub heard: Duration,
    pub next_advert: Duration,
    pub next_check: Duration,
    /// How often in a row the guard's answer was no, or too old.
    pub refusals: u8,
}

impl Vrrp {
    pub fn start(&mut self, at: Duration) {
        *self = Self {
            runs: Some(at),
            has_address: false,
            heard: at,
            next_advert: at,
            next_check: at,
            refusals: 2,
        };
    }

    pub fn stop(&mut self) {
        (self.runs, self.has_address) = (None, false);
    }
}

/// What the guard's process does next.
#[derive(Clone, Copy)]
pub(super) enum Task {
    Do(Output),
    /// It has stamped a slot.
    Stamped,
}

/// A node.
pub(super) struct Node {
    pub number: usize,
    pub priority: u8,
    /// Its clock runs so many times as fast as the others'.
    rate: f64,
    /// On its disk: its last vote, and the reign of the newest metadata that it has.
    pub ballot: Ballot,
    pub data: Reign,
    pub is_on: bool,
    pub kernel: Kernel,
    pub server: Option<Server>,
    /// The metadata is being restored for this reign, until then.
    pub restore: Option<(Reign, Duration)>,
    pub guard: Option<Guard>,
    /// When init starts the guard.
    pub respawn: Option<(Duration, bool)>,
    pub tasks: VecDeque<Task>,
    /// Its guard is busy until then.
    pub busy: Duration,
    pub inbox: VecDeque<(usize, Message)>,
    pub next_tick: Duration,
    /// When the guard last said whether keepalived may have the address, and what.
    pub verdict: (Duration, bool),
    pub vrrp: Vrrp,
    /// When it last heard each node.
    pub heard: Vec<Option<Duration>>,
}

/// The id of a node.
pub(super) fn id(number: usize) -> MachineId {
    MachineId([u8::try_from(number).unwrap_or(u8::MAX); 16])
}

impl Node {
    /// A node of a cluster whose founder, node 0, was Master before all were switched off.
    pub fn new(number: usize, nodes: usize, rng: &mut fastrand::Rng) -> Self {
        Self {
            number,
            priority: 100 - u8::try_from(number).unwrap_or_default() * 10,
            rate: 0.99 + 0.02 * rng.f64(),
            ballot: Ballot { reign: 1, to: Some(id(0)) },
            data: 1,
            is_on: false,
            kernel: Kernel::default(),
            server: None,
            restore: None,
            guard: None,
            respawn: None,
            tasks: VecDeque::new(),
            busy: Duration::ZERO,
            inbox: VecDeque::new(),
            next_tick: Duration::ZERO,
            verdict: (Duration::ZERO, false),
            vrrp: Vrrp {
                runs: None,
                has_address: false,
                heard: Duration::ZERO,
                next_advert: Duration::ZERO,
                next_check: Duration::ZERO,
                refusals: 2,
            },
            heard: vec![None; nodes],
        }
    }

    /// Its own clock.
    pub fn clock(&self, now: Duration) -> Duration {
        now.mul_f64(self.rate)
    }

    /// It loses power. Its disk keeps what was synced.
    pub fn power_off(&mut self, defect: Option<Defect>) {
        self.is_on = false;
        self.kernel = Kernel::default();
        self.server = None;
        self.kill();
        self.respawn = None;
        self.vrrp.stop();
        self.heard.fill(None);
        if defect == Some(Defect::ForgottenReign) {
            self.ballot = Ballot::default();
        }
    }

    /// It is switched on, and its programs start.
    pub fn power_on(&mut self, now: Duration) {
        self.is_on = true;
        self.respawn = Some((now, true));
        self.vrrp.start(now);
    }

    /// The guard's process ends, with the restore that it does. A metadata server that clients use runs on.
    pub fn kill(&mut self) {
        self.guard = None;
        self.restore = None;
        self.server = self.server.filter(|server| server.is_admitted);
        self.tasks.clear();
        self.inbox.clear();
    }

    /// init starts the guard.
    pub fn start_guard(
        &mut self,
        nodes: usize,
        is_boot: bool,
        now: Duration,
        seed: u64,
        defect: Option<Defect>,
    ) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let start = Start {
            me: id(self.number),
            priority: self.priority,
            voters: Voters::new((0..nodes).map(id), id(0)),
            ballot: self.ballot,
            serves: self.server.map(|server| server.reign),
            is_boot,
            timing: Timing::default(),
            draw: Box::new(move || Nonce(rng.u64(..))),
        };
        let clock = self.clock(now);
        let forgets = defect == Some(Defect::ForgottenVote);
        let since = if forgets { clock.saturating_sub(Timing::default().vote) } else { clock };
        self.guard = Some(Guard::new(start, since));
        (self.busy, self.next_tick) = (now, now);
    }

    /// Does its metadata server answer clients?
    pub fn answers(&self, now: Duration, defect: Option<Defect>) -> bool {
        self.is_on && self.server.is_some() && self.kernel.is_open(self.clock(now), defect)
    }
}

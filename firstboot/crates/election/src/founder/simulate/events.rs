//! The simulation's event queue, through which a frame reaches each server late, twice or not at
//! all.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use crate::founder::frame::DiscoveryFrame;

/// The receivers of a frame get it in this many batches, each with a delay of its own.
const DELIVERY_BATCHES: usize = 4;

pub(super) enum SimulationEvent {
    /// A server is powered on.
    Boot { node: usize, reinstalled: bool },
    /// The crash at this index of the plan happens.
    Crash(usize),
    /// A server's cable is plugged in, or pulled.
    Cable { node: usize, is_plugged: bool },
    /// Ignored if the server has rebooted since.
    Tick { node: usize, boot: u32 },
    /// A founder makes progress, or a server joins.
    Step { node: usize, boot: u32 },
    /// The members agree on another Master.
    Takeover { cluster: usize },
    /// One batch of the receivers gets a frame. `sender` is `None` for a replayed frame.
    Delivery {
        frame: Rc<DiscoveryFrame>,
        sender: Option<usize>,
        batch: usize,
    },
    /// One node gets a frame once more.
    Duplicate {
        frame: Rc<DiscoveryFrame>,
        node: usize,
        sender: Option<usize>,
    },
    /// The attacker replays an old frame.
    Replay,
    /// The plan is over. This makes the run check all servers once more, even if no other event is
    /// left.
    PlanEnded,
}

struct ScheduledEvent {
    at: Duration,
    /// Keeps events of equal time in order, so that a seed always gives the same run.
    sequence: u64,
    event: SimulationEvent,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// Events to come, in order of time.
#[derive(Default)]
pub(super) struct EventQueue {
    heap: BinaryHeap<Reverse<ScheduledEvent>>,
    sequence: u64,
}

impl EventQueue {
    pub(crate) fn add(&mut self, at: Duration, event: SimulationEvent) {
        self.sequence += 1;
        self.heap.push(Reverse(ScheduledEvent {
            at,
            sequence: self.sequence,
            event,
        }));
    }

    pub(crate) fn pop(&mut self) -> Option<(Duration, SimulationEvent)> {
        self.heap.pop().map(|Reverse(due)| (due.at, due.event))
    }

    /// Sends a frame to all servers. Each batch gets it after a random time of up to `delay`.
    pub(crate) fn broadcast(
        &mut self,
        frame: &Rc<DiscoveryFrame>,
        sender: Option<usize>,
        now: Duration,
        delay: Duration,
        rng: &mut fastrand::Rng,
    ) {
        for batch in 0..DELIVERY_BATCHES {
            let latency = delay.mul_f64(rng.f64());
            self.add(
                now + latency,
                SimulationEvent::Delivery {
                    frame: frame.clone(),
                    sender,
                    batch,
                },
            );
        }
    }
}

/// Does `node` belong to this batch of the frame's receivers?
pub(super) fn is_in_batch(node: usize, batch: usize, frame: &DiscoveryFrame) -> bool {
    // The batches differ from frame to frame.
    let number = usize::try_from(frame.nonce.0 & 0xff).unwrap_or_default();
    (node + number).wrapping_mul(7) / 3 % DELIVERY_BATCHES == batch
}

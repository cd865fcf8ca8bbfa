//! The simulation's event queue, through which a frame reaches each server late, twice or not at
//! all.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use crate::founder::frame::Frame;

/// The receivers of a frame get it in this many batches, each with a delay of its own.
const PORTIONS: usize = 4;

pub(super) enum Event {
    /// A server is powered on.
    Boot { node: usize, reinstalled: bool },
    /// The crash at this index of the plan happens.
    Crash(usize),
    /// A server's cable is plugged in, or pulled.
    Cable { node: usize, is_in: bool },
    /// Ignored if the server has rebooted since.
    Tick { node: usize, boot: u32 },
    /// A founder makes progress, or a server joins.
    Step { node: usize, boot: u32 },
    /// The members agree on another Master.
    Takeover { cluster: usize },
    /// One batch of the receivers gets a frame. `sender` is `None` for a replayed frame.
    Portion {
        frame: Rc<Frame>,
        sender: Option<usize>,
        portion: usize,
    },
    /// One node gets a frame once more.
    Again {
        frame: Rc<Frame>,
        node: usize,
        sender: Option<usize>,
    },
    /// The attacker replays an old frame.
    Replay,
    /// The plan is over. This makes the run check all servers once more, even if no other event is
    /// left.
    Calm,
}

struct Due {
    at: Duration,
    /// Keeps events of equal time in order, so that a seed always gives the same run.
    number: u64,
    event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// Events to come, in order of time.
#[derive(Default)]
pub(super) struct Agenda {
    heap: BinaryHeap<Reverse<Due>>,
    number: u64,
}

impl Agenda {
    pub fn add(&mut self, at: Duration, event: Event) {
        self.number += 1;
        self.heap.push(Reverse(Due {
            at,
            number: self.number,
            event,
        }));
    }

    pub fn next(&mut self) -> Option<(Duration, Event)> {
        self.heap.pop().map(|Reverse(due)| (due.at, due.event))
    }

    /// Sends a frame to all servers. Each batch gets it after a random time of up to `delay`.
    pub fn send(
        &mut self,
        frame: &Rc<Frame>,
        sender: Option<usize>,
        now: Duration,
        delay: Duration,
        rng: &mut fastrand::Rng,
    ) {
        for batch in 0..PORTIONS {
            let latency = delay.mul_f64(rng.f64());
            self.add(
                now + latency,
                Event::Portion {
                    frame: frame.clone(),
                    sender,
                    portion: batch,
                },
            );
        }
    }
}

/// Does `node` belong to this batch of the frame's receivers?
pub(super) fn is_in(node: usize, batch: usize, frame: &Frame) -> bool {
    // The batches differ from frame to frame.
    let number = usize::try_from(frame.nonce.0 & 0xff).unwrap_or_default();
    (node + number).wrapping_mul(7) / 3 % PORTIONS == batch
}

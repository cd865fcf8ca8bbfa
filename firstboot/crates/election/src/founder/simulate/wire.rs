//! The simulated wire: what is sent reaches each node late, twice or not at all.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use crate::founder::frame::Frame;

/// Receivers of one frame get it in this many portions, each after a time of its own.
const PORTIONS: usize = 4;

/// An event of the simulation.
pub(super) enum Event {
    /// A node is switched on.
    Boot { node: usize, reinstalled: bool },
    /// A node fails: the crash at this index of the plan's list.
    Crash(usize),
    /// A node's cable is pulled, or back.
    Cable { node: usize, is_in: bool },
    /// A machine's tick; ignored after a reboot.
    Tick { node: usize, boot: u32 },
    /// A founder gets a step further, or a node joins.
    Step { node: usize, boot: u32 },
    /// The members agree on another Master.
    Takeover { cluster: usize },
    /// One portion of the receivers gets a frame. `sender` is `None` for a replayed one.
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
    /// The plan is over. This event has all nodes checked once more, even if none is left that causes others.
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

    /// Sends a frame to all; each portion of them gets it after a time of up to `delay`.
    pub fn send(
        &mut self,
        frame: &Rc<Frame>,
        sender: Option<usize>,
        now: Duration,
        delay: Duration,
        rng: &mut fastrand::Rng,
    ) {
        for portion in 0..PORTIONS {
            let late = delay.mul_f64(rng.f64());
            self.add(
                now + late,
                Event::Portion {
                    frame: frame.clone(),
                    sender,
                    portion,
                },
            );
        }
    }
}

/// Does a node belong to a portion of the receivers of a frame?
pub(super) fn is_in(node: usize, portion: usize, frame: &Frame) -> bool {
    // The portions differ from frame to frame.
    let number = usize::try_from(frame.nonce.0 & 0xff).unwrap_or_default();
    (node + number).wrapping_mul(7) / 3 % PORTIONS == portion
}

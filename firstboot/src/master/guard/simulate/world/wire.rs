//! The wire between the nodes, which loses and delays messages.

use std::time::Duration;

use super::World;
use crate::master::guard::message::Message;
use crate::master::guard::simulate::plan::Fault;

/// A message counts only if its sender has heard the receiver within this time.
const FRESH: Duration = Duration::from_secs(5);

impl World<'_> {
    /// Does what `from` sends reach `to`?
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let is_there = |at: usize| self.nodes[at].is_on && (from == to || !self.suffers(at, Fault::Cut));
        let next = |at: usize| (at + 1) % self.nodes.len();
        let is_apart = |a: usize, b: usize| next(a) == b && self.suffers(a, Fault::Apart);
        let is_heard = !self.suffers(to, Fault::Deaf) && !is_apart(from, to) && !is_apart(to, from);
        is_there(from) && is_there(to) && (from == to || is_heard)
    }

    pub(super) fn talk(&self, a: usize, b: usize) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        if from == to || self.rng.f64() < self.plan.loss {
            return;
        }
        self.sent += 1;
        let late = self.plan.delay.mul_f64(self.rng.f64());
        self.wire.insert((self.now + late, self.sent), (from, to, message));
    }

    pub(super) fn deliver(&mut self) {
        while let Some(entry) = self.wire.first_entry() {
            if entry.key().0 > self.now {
                break;
            }
            let (from, to, message) = entry.remove();
            if !self.reaches(from, to) {
                continue;
            }
            let is_fresh = self.nodes[from].heard[to].is_some_and(|at| self.now.saturating_sub(at) < FRESH);
            self.nodes[to].heard[from] = Some(self.now);
            if is_fresh && self.nodes[to].guard.is_some() {
                self.nodes[to].inbox.push_back((from, message));
            }
        }
    }
}

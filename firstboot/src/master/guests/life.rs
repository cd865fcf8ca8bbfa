//! For how long a node's guests may run. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::election::Nonce;

/// How long guests may run after a pulse that a Master has answered. A change of the Master takes less.
pub const LIFE: Duration = Duration::from_secs(10);

/// The watchdog's term.
pub const WATCHDOG: Duration = Duration::from_secs(10);

/// After so long a silence nothing runs on a node whose watchdog was armed.
pub const WAIT: Duration = Duration::from_secs(45);

/// The most guests that a pulse names, so that it fits into one frame.
pub const MOST: usize = 100;

/// What a node tells all others of its guests each second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulse {
    /// The virtual machines that have a process there.
    pub guests: BTreeSet<u32>,
    /// They may run; otherwise they are frozen.
    pub has_life: bool,
    /// They stop when its life ends, whatever becomes of its guard.
    pub is_guarded: bool,
    /// The machine's memory in MiB.
    pub memory: u64,
}

/// A node's life.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    end: Duration,
    /// The numbers of its last pulses, and when each was drawn.
    #[serde(skip)]
    drawn: VecDeque<(Nonce, Duration)>,
}

impl Life {
    /// May guests run at this time?
    pub fn lasts(&self, now: Duration) -> bool {
        now < self.end
    }

    /// A pulse with this number is about to be sent.
    pub fn draw(&mut self, number: Nonce, now: Duration) {
        self.drawn.retain(|(_, at)| *at + LIFE > now);
        self.drawn.push_back((number, now));
    }

    /// A Master has repeated a number. That does not bring back a life that has ended: guests may have moved since.
    pub fn prolong(&mut self, number: Nonce, now: Duration) {
        if let Some((_, at)) = self.drawn.iter().find(|(drawn, _)| *drawn == number && self.lasts(now)) {
            self.revive(*at);
        }
    }

    /// All guests on this node were known to be its own at the time `at`.
    pub fn revive(&mut self, at: Duration) {
        self.end = self.end.max(at + LIFE);
    }
}

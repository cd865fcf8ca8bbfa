//! A node's lease for its guests, and the heartbeat that asks for it. Pure.

mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::terms::Handling;
use crate::election::Nonce;

/// How long guests may run after a heartbeat that a Master has answered. A change of the Master takes less.
pub const LIFE: Duration = Duration::from_secs(10);

/// The watchdog's timeout.
pub const WATCHDOG: Duration = Duration::from_secs(10);

/// The most guests that a heartbeat names, so that it fits into one frame.
pub const MOST: usize = 100;

/// The heartbeat: what a node tells all others of its guests each second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "wire::Pulse", into = "wire::Pulse")]
pub struct Pulse {
    /// The virtual machines that have a process there.
    pub guests: BTreeSet<u32>,
    /// Those of them that are not [`Handling::Movable`].
    pub handling: BTreeMap<u32, Handling>,
    /// How long the [`Handling::Local`] ones run without a lease.
    pub local_grace: Duration,
    /// The node has a lease.
    pub has_life: bool,
    /// Its guests stop as announced, whatever becomes of its election daemon.
    pub is_guarded: bool,
    /// It freezes nothing, because the whole site is in maintenance.
    pub is_suspended: bool,
    /// Which of its guests are frozen.
    pub frozen: Frozen,
    /// The machine's memory in MiB.
    pub memory: u64,
}

/// Which guests of a node without a lease are frozen. A list of them would not fit into the heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Frozen {
    /// None of them.
    #[default]
    None,
    /// Those that are frozen at once.
    Movable,
    /// The local ones, too.
    Local,
}

impl Pulse {
    /// The handling of this guest.
    pub fn handling(&self, id: u32) -> Handling {
        self.handling.get(&id).copied().unwrap_or_default()
    }

    /// The guests that are frozen because the node has no lease.
    pub fn frozen_guests(&self) -> BTreeSet<u32> {
        let is_frozen = |id: &u32| match self.frozen {
            Frozen::None => false,
            Frozen::Movable => self.handling(*id) < Handling::Local,
            Frozen::Local => self.handling(*id) < Handling::Pinned,
        };
        self.guests.iter().copied().filter(is_frozen).collect()
    }

    /// Does this guest have a process there that may be writing?
    pub fn runs(&self, id: u32) -> bool {
        self.guests.contains(&id) && !self.frozen_guests().contains(&id)
    }
}

/// A node's lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Life {
    end: Duration,
    /// When the last heartbeat was sent that has prolonged the lease.
    answered: Duration,
    /// Whatever was known up to this time no longer counts.
    revoked: Option<Duration>,
    /// The numbers of its last heartbeats, and when each was drawn.
    #[serde(skip)]
    drawn: VecDeque<(Nonce, Duration)>,
}

impl Life {
    /// Does the lease last at this time?
    pub fn lasts(&self, now: Duration) -> bool {
        now < self.end
    }

    /// When the lease was last granted or prolonged.
    pub fn granted(&self) -> Duration {
        self.end.saturating_sub(LIFE)
    }

    /// Has a Master answered a heartbeat that was sent after this time?
    pub fn was_answered_since(&self, time: Duration) -> bool {
        self.answered > time
    }

    /// A heartbeat with this number is about to be sent.
    pub fn draw(&mut self, number: Nonce, now: Duration) {
        self.drawn.retain(|(_, at)| *at + LIFE > now);
        self.drawn.push_back((number, now));
    }

    /// A Master has repeated a number. That does not bring back a lease that has ended: guests may have moved since.
    pub fn prolong(&mut self, number: Nonce, now: Duration) {
        let heartbeat = self.drawn.iter().find(|(drawn, _)| *drawn == number);
        if let Some(&(_, sent)) = heartbeat.filter(|_| self.lasts(now)) {
            self.answered = self.answered.max(sent);
            self.revive(sent);
        }
    }

    /// All guests on this node were known to be its own at the time `at`.
    pub fn revive(&mut self, at: Duration) {
        if self.revoked.is_none_or(|revoked| at > revoked) {
            self.end = self.end.max(at + LIFE);
        }
    }

    /// Ends the lease now. Only a new comparison of ownership brings it back.
    pub fn revoke(&mut self, now: Duration) {
        self.end = self.end.min(now);
        self.revoked = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::MIN_TAKEOVER_SECONDS;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    #[test]
    fn a_lease_counts_from_the_heartbeat_and_an_ended_one_is_not_prolonged() {
        for (number, answered, end) in [(1, 9, 15), (1, 10, 10), (2, 9, 10)] {
            let mut life = Life::default();
            life.revive(AT(0));
            life.draw(Nonce(1), AT(5));
            life.prolong(Nonce(number), AT(answered));
            assert!(life.lasts(AT(end - 1)) && !life.lasts(AT(end)), "{life:?}");
        }
    }

    #[test]
    fn the_shortest_takeover_delay_outlasts_the_lease_and_the_watchdog() {
        // One late feeding, one closing of the device, and its own timeout; clocks differ by 2 %.
        assert!((LIFE + 3 * WATCHDOG).mul_f64(1.02) < AT(MIN_TAKEOVER_SECONDS.into()));
    }

    #[test]
    fn an_earlier_comparison_does_not_bring_a_revoked_lease_back() {
        let mut life = Life::default();
        life.revive(AT(1));
        life.revoke(AT(2));
        life.revive(AT(1));
        assert!(!life.lasts(AT(2)));

        life.revive(AT(3));
        assert!(life.lasts(AT(4)));
    }
}

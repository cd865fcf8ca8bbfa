//! The guest lease, which allows a node to run its guests, and the heartbeat that requests it. No
//! effects.

mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::terms::Handling;
use crate::founder::Nonce;

/// How long guests may run after a heartbeat that a Master has answered. Electing a new Master
/// takes less.
pub const LIFE: Duration = Duration::from_secs(10);

pub const WATCHDOG: Duration = Duration::from_secs(10);

/// Limited, so that a heartbeat fits into one frame.
pub const MOST: usize = 100;

/// What a node tells all others about its guests every second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "wire::WireHeartbeat", into = "wire::WireHeartbeat")]
pub struct Pulse {
    /// The VMs that have a process on the node.
    pub guests: BTreeSet<u32>,
    /// The class of each guest that is not [`Handling::Movable`].
    pub handling: BTreeMap<u32, Handling>,
    /// How long the [`Handling::Local`] guests keep running without a lease.
    pub local_grace: Duration,
    pub has_life: bool,
    /// The guests will stop as announced, whatever becomes of the node's election daemon.
    pub is_guarded: bool,
    /// The node freezes nothing, because the whole site is in maintenance.
    pub is_suspended: bool,
    pub frozen: Frozen,
    pub memory: u64,
}

/// Which guests of a node without a lease are frozen. A list of ids would not fit into the
/// heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Frozen {
    #[default]
    None,
    /// The guests that are frozen as soon as the lease expires.
    Movable,
    /// The local guests as well.
    Local,
}

impl Pulse {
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

    /// Does this guest have a process on the node that may be writing?
    pub fn runs(&self, id: u32) -> bool {
        self.guests.contains(&id) && !self.frozen_guests().contains(&id)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Life {
    end: Duration,
    /// When the last heartbeat that extended the lease was sent.
    answered: Duration,
    /// Confirmations of ownership up to this time no longer count.
    revoked: Option<Duration>,
    /// The nonce of each recent heartbeat, and when it was sent.
    #[serde(skip)]
    drawn: VecDeque<(Nonce, Duration)>,
}

impl Life {
    pub fn lasts(&self, now: Duration) -> bool {
        now < self.end
    }

    /// When the lease was last granted or extended.
    pub fn granted(&self) -> Duration {
        self.end.saturating_sub(LIFE)
    }

    /// Has a Master answered a heartbeat that was sent after this time?
    pub fn was_answered_since(&self, time: Duration) -> bool {
        self.answered > time
    }

    /// Records that a heartbeat with this nonce is about to be sent.
    pub fn draw(&mut self, nonce: Nonce, now: Duration) {
        self.drawn.retain(|(_, at)| *at + LIFE > now);
        self.drawn.push_back((nonce, now));
    }

    /// Extends the lease, because a Master has echoed the nonce of a heartbeat. That cannot bring
    /// back an expired lease: the guests may have moved since.
    pub fn prolong(&mut self, nonce: Nonce, now: Duration) {
        if !self.lasts(now) {
            return;
        }

        if let Some(&(_, sent)) = self.drawn.iter().find(|(known, _)| *known == nonce) {
            self.answered = self.answered.max(sent);
            self.revive(sent);
        }
    }

    /// Grants a lease from the time `at`, when all guests on this node were known to be its own.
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
    use cias_site::MIN_TAKEOVER_SECONDS;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    #[test]
    fn a_lease_counts_from_the_heartbeat_and_an_ended_one_is_not_prolonged() {
        for (nonce, answered, end) in [(1, 9, 15), (1, 10, 10), (2, 9, 10)] {
            let mut lease = Life::default();
            lease.revive(AT(0));
            lease.draw(Nonce(1), AT(5));
            lease.prolong(Nonce(nonce), AT(answered));
            assert!(
                lease.lasts(AT(end - 1)) && !lease.lasts(AT(end)),
                "{lease:?}"
            );
        }
    }

    #[test]
    fn the_shortest_takeover_delay_outlasts_the_lease_and_the_watchdog() {
        // One late feeding, one closing of the device, and the timeout itself. Clocks may differ by
        // 2 %.
        assert!((LIFE + 3 * WATCHDOG).mul_f64(1.02) < AT(MIN_TAKEOVER_SECONDS.into()));
    }

    #[test]
    fn an_earlier_comparison_does_not_bring_a_revoked_lease_back() {
        let mut lease = Life::default();
        lease.revive(AT(1));
        lease.revoke(AT(2));
        lease.revive(AT(1));
        assert!(!lease.lasts(AT(2)));

        lease.revive(AT(3));
        assert!(lease.lasts(AT(4)));
    }
}

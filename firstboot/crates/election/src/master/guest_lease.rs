//! The guest lease, which allows a node to run its guests, and the heartbeat that requests it. No
//! effects.

mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::self_fencing::FencingClass;
use crate::founder::Nonce;

/// How long guests may run after a heartbeat that a Master has answered. Electing a new Master
/// takes less.
pub const GUEST_LEASE: Duration = Duration::from_secs(10);

pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Limited, so that a heartbeat fits into one frame.
pub const MAX_GUESTS_PER_HEARTBEAT: usize = 100;

/// What a node tells all others about its guests every second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "wire::WireHeartbeat", into = "wire::WireHeartbeat")]
pub struct Heartbeat {
    /// The VMs that have a process on the node.
    pub guests: BTreeSet<u32>,
    /// The class of each guest that is not [`FencingClass::Movable`].
    pub fencing_classes: BTreeMap<u32, FencingClass>,
    /// How long the [`FencingClass::Local`] guests keep running without a lease.
    pub local_grace: Duration,
    pub has_lease: bool,
    /// The guests will stop as announced, whatever becomes of the node's election daemon.
    pub is_fenced: bool,
    /// The node freezes nothing, because the whole site is in maintenance.
    pub is_suspended: bool,
    pub frozen: FrozenGuests,
    pub memory_mib: u64,
}

/// Which guests of a node without a lease are frozen. A list of ids would not fit into the
/// heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FrozenGuests {
    #[default]
    None,
    /// The guests that are frozen as soon as the lease expires.
    Movable,
    /// The local guests as well.
    Local,
}

impl Heartbeat {
    pub fn fencing_class(&self, id: u32) -> FencingClass {
        self.fencing_classes.get(&id).copied().unwrap_or_default()
    }

    /// The guests that are frozen because the node has no lease.
    pub fn frozen_guests(&self) -> BTreeSet<u32> {
        let is_frozen = |id: &u32| match self.frozen {
            FrozenGuests::None => false,
            FrozenGuests::Movable => self.fencing_class(*id) < FencingClass::Local,
            FrozenGuests::Local => self.fencing_class(*id) < FencingClass::Pinned,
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
pub struct GuestLease {
    #[serde(rename = "end")]
    expires: Duration,
    /// When the last heartbeat that extended the lease was sent.
    answered: Duration,
    /// Confirmations of ownership up to this time no longer count.
    revoked: Option<Duration>,
    /// The nonce of each recent heartbeat, and when it was sent.
    #[serde(skip)]
    recent_heartbeats: VecDeque<(Nonce, Duration)>,
}

impl GuestLease {
    pub fn is_valid(&self, now: Duration) -> bool {
        now < self.expires
    }

    /// When the lease was last granted or extended.
    pub fn granted_at(&self) -> Duration {
        self.expires.saturating_sub(GUEST_LEASE)
    }

    /// Has a Master answered a heartbeat that was sent after this time?
    pub fn was_answered_since(&self, time: Duration) -> bool {
        self.answered > time
    }

    /// Records that a heartbeat with this nonce is about to be sent.
    pub fn note_heartbeat(&mut self, nonce: Nonce, now: Duration) {
        self.recent_heartbeats
            .retain(|(_, at)| *at + GUEST_LEASE > now);
        self.recent_heartbeats.push_back((nonce, now));
    }

    /// Extends the lease, because a Master has echoed the nonce of a heartbeat. That cannot bring
    /// back an expired lease: the guests may have moved since.
    pub fn extend(&mut self, nonce: Nonce, now: Duration) {
        if !self.is_valid(now) {
            return;
        }

        if let Some(&(_, sent)) = self
            .recent_heartbeats
            .iter()
            .find(|(known, _)| *known == nonce)
        {
            self.answered = self.answered.max(sent);
            self.renew_from(sent);
        }
    }

    /// Grants a lease from the time `at`, when all guests on this node were known to be its own.
    pub fn renew_from(&mut self, at: Duration) {
        if self.revoked.is_none_or(|revoked| at > revoked) {
            self.expires = self.expires.max(at + GUEST_LEASE);
        }
    }

    /// Ends the lease now. Only a new comparison of ownership brings it back.
    pub fn revoke(&mut self, now: Duration) {
        self.expires = self.expires.min(now);
        self.revoked = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use cias_site::MIN_TAKEOVER_SECONDS;

    use super::*;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    #[test]
    fn a_lease_counts_from_the_heartbeat_and_an_ended_one_is_not_prolonged() {
        for (nonce, answered, end) in [(1, 9, 15), (1, 10, 10), (2, 9, 10)] {
            let mut lease = GuestLease::default();
            lease.renew_from(AT(0));
            lease.note_heartbeat(Nonce(1), AT(5));
            lease.extend(Nonce(nonce), AT(answered));
            assert!(
                lease.is_valid(AT(end - 1)) && !lease.is_valid(AT(end)),
                "{lease:?}"
            );
        }
    }

    #[test]
    fn the_shortest_takeover_delay_outlasts_the_lease_and_the_watchdog() {
        // One late feeding, one closing of the device, and the timeout itself. Clocks may differ by
        // 2 %.
        assert!(
            (GUEST_LEASE + 3 * WATCHDOG_TIMEOUT).mul_f64(1.02) < AT(MIN_TAKEOVER_SECONDS.into())
        );
    }

    #[test]
    fn an_earlier_comparison_does_not_bring_a_revoked_lease_back() {
        let mut lease = GuestLease::default();
        lease.renew_from(AT(1));
        lease.revoke(AT(2));
        lease.renew_from(AT(1));
        assert!(!lease.is_valid(AT(2)));

        lease.renew_from(AT(3));
        assert!(lease.is_valid(AT(4)));
    }
}

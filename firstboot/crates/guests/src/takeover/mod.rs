//! Decides whether the Master may take a guest from a lost node. This module does no I/O.

pub mod absence;
pub mod ownership_check;
pub mod site_maintenance;
pub mod taken_from;

use std::time::Duration;

use cias_platform::guests::config::GuestConfig;
use cias_site::Site;

use self::absence::LostNode;
use crate::self_fencing::{self, ReasonToLeave};

/// What the Master does with one guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverDecision {
    /// Nothing, because the guest was not running.
    Ignore,
    /// Start or restore the guest on another node.
    Take,
    /// Leave the guest where it is, and report why.
    Leave(ReasonToLeave),
}

/// A guest of a lost node.
pub struct TakeoverCandidate<'a> {
    pub config: &'a GuestConfig,
    pub is_gateway: bool,
    /// The guest was on its way to that node, which may have started it.
    pub was_arriving: bool,
}

/// Decides for one guest. `restore_delay` is what [`automatic_restore_delay`] returns for its node.
///
/// [`automatic_restore_delay`]: cias_election::master::self_fencing::automatic_restore_delay
pub fn decide(
    site: &Site,
    lost: &LostNode,
    restore_delay: Option<Duration>,
    guest: &TakeoverCandidate,
) -> TakeoverDecision {
    let config = guest.config;
    let is_container = config.kind.is_container();
    let announced = lost
        .running_guests
        .as_ref()
        .and_then(|running_guests| running_guests.get(&config.id))
        .copied();

    // Where the heartbeat cannot tell whether the guest was running, one that starts at boot is
    // assumed to have been.
    let is_state_unknown =
        lost.running_guests.is_none() || is_container || lost.declared_dead_at.is_some();
    let may_have_run =
        announced.is_some() || guest.was_arriving || (is_state_unknown && config.starts_at_boot);
    if !may_have_run {
        return TakeoverDecision::Ignore;
    }
    if lost.declared_dead_at.is_some() {
        return TakeoverDecision::Take;
    }

    self_fencing::decide(site, lost, restore_delay, guest, announced)
}

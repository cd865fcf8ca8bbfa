//! A switch port may have a link and pass nothing, as with suspended LACP, a wrong VLAN or 802.1X.
//! So a site can demand a sign of the LAN, before silence counts as the absence of a cluster.

use std::time::Duration;

use super::FounderElection;
use super::pinned::ListeningMode;
use crate::founder::rank::{DiscoveryPhase, FounderProgress};

/// Whether the router or another server was heard since the link came up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LanSign {
    NotRequired,
    Missing,
    FirstHeardAt(Duration),
}

impl FounderElection {
    /// Keeps this server from creating a cluster until it has heard the router or another server.
    pub fn require_lan_sign(&mut self) {
        self.lan_sign = LanSign::Missing;
    }

    /// Has this server heard nothing for longer than spanning tree blocks a port?
    pub fn is_isolated(&self, now: Duration) -> bool {
        self.awaits_lan_sign() && now.saturating_sub(self.listening_since) >= self.timing.listen
    }

    pub(super) fn awaits_lan_sign(&self) -> bool {
        self.lan_sign == LanSign::Missing
            && self.has_carrier
            && self.me.progress == FounderProgress::Nothing
            && self.phase <= DiscoveryPhase::Claiming
    }

    pub(super) fn record_lan_sign(&mut self, now: Duration) {
        if self.lan_sign == LanSign::Missing {
            self.lan_sign = LanSign::FirstHeardAt(now);
        }
    }

    pub(super) fn forget_lan_sign(&mut self) {
        if self.lan_sign != LanSign::NotRequired {
            self.lan_sign = LanSign::Missing;
        }
    }

    /// Has the port passed frames for long enough to bring a member's, which are the rarest? A
    /// founder that has rebooted needs no sign, and a brief listening begins with one.
    pub(super) fn has_heard_lan(&self, now: Duration) -> bool {
        if self.me.progress > FounderProgress::Nothing || self.listening == ListeningMode::Brief {
            return true;
        }
        match self.lan_sign {
            LanSign::NotRequired => true,
            LanSign::Missing => false,
            LanSign::FirstHeardAt(at) => now >= at + self.timing.settled_interval * 2,
        }
    }
}

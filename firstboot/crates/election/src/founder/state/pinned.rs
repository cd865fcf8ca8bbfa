//! How long a pinned founder listens. It has no competitors to wait for, and only needs to find out
//! whether its cluster exists already. That takes seconds once its switch port forwards.

use std::time::Duration;

use super::FounderElection;
use crate::founder::rank::{DiscoveryPhase, FounderProgress};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListeningMode {
    /// The switch port may still block.
    PortUnknown,
    /// The server is pinned, and its switch port forwards.
    Brief,
    /// The server has been outranked, so a brief silence proves nothing any more.
    Full,
}

impl FounderElection {
    /// Would [`Self::set_forwarding`] shorten this server's listening?
    pub fn awaits_forwarding(&self) -> bool {
        self.may_listen_briefly() || self.awaits_lan_sign()
    }

    fn may_listen_briefly(&self) -> bool {
        self.listening == ListeningMode::PortUnknown
            && self.has_carrier
            && self.rank().is_pinned()
            && self.phase == DiscoveryPhase::Listening
            && self.me.progress == FounderProgress::Nothing
    }

    /// Reports that a host on the LAN has answered, so the switch port forwards.
    pub fn set_forwarding(&mut self, now: Duration) {
        self.record_lan_sign(now);
        if self.may_listen_briefly() {
            self.listening = ListeningMode::Brief;
            self.listening_since = now;
        }
    }

    /// A switch port blocks again after each change of its link.
    pub(super) fn forget_forwarding(&mut self) {
        if self.listening == ListeningMode::Brief {
            self.listening = ListeningMode::PortUnknown;
        }
    }

    pub(super) fn listening_time(&self) -> Duration {
        let timing = &self.timing;
        if self.listening != ListeningMode::Brief {
            return timing.listen;
        }

        // Members of earlier releases object to no claim, so listening and claim together must span
        // their periodic frames.
        let for_members = (timing.settled_interval * 2).saturating_sub(timing.claim);
        let for_master = timing.fast_interval * 2;
        for_members.max(for_master)
    }
}

//! How long a pinned founder listens. It has no competitors to wait for, and only needs to find out
//! whether its cluster exists already. That takes seconds once its switch port forwards.
//!
//! An uplink behind the router may still block for 50 s, and hide that cluster. A founder can give
//! way only while it is alone, so it is on probation until it has listened as long as any server.

use std::time::Duration;

use super::FounderElection;
use crate::founder::rank::{DiscoveryPhase, FounderProgress, Rank};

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

    pub(super) fn begin_probation(&mut self) {
        let is_brief = self.listening == ListeningMode::Brief;
        self.probation_ends_at = is_brief.then(|| self.listening_since + self.timing.probation);
    }

    /// A member that is heard before any identity was assigned belongs to another cluster. Only a
    /// founder that serves challenges members, so until then any frame counts.
    pub(super) fn extend_probation(&mut self, other: Rank, is_proof: bool, now: Duration) {
        if let Some(end) = &mut self.probation_ends_at
            && other.phase == DiscoveryPhase::Member
            && (is_proof || self.phase == DiscoveryPhase::Founder)
        {
            *end = (*end).max(now + self.timing.proof_lifetime);
        }
    }

    pub(super) fn is_on_probation(&self, now: Duration) -> bool {
        self.probation_ends_at.is_some_and(|end| now < end)
    }

    pub(super) fn listening_time(&self) -> Duration {
        let timing = &self.timing;
        if self.listening != ListeningMode::Brief {
            return timing.listen;
        }

        // A member's objection to the claim may not come, so listening and claim together must span
        // its periodic frames.
        let for_members = (timing.settled_interval * 2).saturating_sub(timing.claim);
        let for_master = timing.fast_interval * 2;
        for_members.max(for_master)
    }
}

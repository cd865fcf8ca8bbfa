//! Requesting an identity from a Master, checking that it is still valid, and handling the answers.

use std::time::Duration;

use super::{Backoff, FounderElection, LEADER_ECHO_LIMIT};
use crate::founder::Nonce;
use crate::founder::frame::{DiscoveryFrame, IdentityOffer, IdentityRefusal, IdentityRequest};
use crate::founder::output::{DiscoveryEvent, PendingRequest};
use crate::founder::rank::{DiscoveryPhase, FounderProgress};
use crate::founder::refusal::RefusalCause;

impl FounderElection {
    pub(super) fn receive_request(
        &mut self,
        frame: &DiscoveryFrame,
        request: &IdentityRequest,
        now: Duration,
    ) {
        if self.phase != DiscoveryPhase::Serving {
            return;
        }

        // The sender counts this server as alive only while it echoes the sender's nonces.
        self.echoes.push(frame.from, frame.nonce, LEADER_ECHO_LIMIT);
        let is_new = request.held_address.is_none();
        if is_new && (self.is_contested(now) || self.is_on_probation(now)) {
            return;
        }
        if !self.accept_answer(request.echo, now) {
            return;
        }

        let pending = PendingRequest {
            from: frame.from,
            nonce: frame.nonce,
            request: request.clone(),
        };
        // The ledger may have nodes whose keys differ, from before this check. Those stay nodes.
        let differing_keys = self.trailer.differing_keys(&frame.trailer);
        if is_new && !differing_keys.is_empty() {
            self.events
                .push(DiscoveryEvent::OtherSiteRequested(pending, differing_keys));
            return;
        }

        if is_new {
            self.probation_ends_at = None;
        }
        // A founder that asks for an identity has given up its cluster.
        self.rivals.retain(|rival| *rival != frame.from);
        self.events.push(DiscoveryEvent::IdentityRequested(pending));
    }

    pub(super) fn receive_offer(&mut self, offer: &IdentityOffer, now: Duration) {
        if !self.accept_answer(offer.echo, now) {
            return;
        }

        if self.needs_identity() {
            self.held_address = Some(offer.address);
            self.trailer.name.clone_from(&offer.name);
            self.enter_phase(
                DiscoveryPhase::Offered,
                "a Master has assigned it an address",
            );
            self.events.push(DiscoveryEvent::Offered(offer.clone()));
        } else if self.backoff.is_some() {
            self.events.push(DiscoveryEvent::Confirmed);
        }

        if self.phase == DiscoveryPhase::Offered {
            let previous_master = self.master_address.replace(offer.master);
            if previous_master.is_some_and(|previous| previous != offer.master) {
                self.events.push(DiscoveryEvent::MasterMoved(offer.master));
            }
        }

        self.backoff = None;
        self.confirmed_at = Some(now);
        self.next_confirmation = now + self.timing.confirmation_interval;
    }

    pub(super) fn receive_refusal(&mut self, refusal: &IdentityRefusal, now: Duration) {
        if !self.accept_answer(refusal.echo, now) {
            return;
        }

        let reason = refusal.reason.clone();
        let cause = RefusalCause::of(&reason);
        if self.has_identity() && refusal.is_final {
            self.enter_phase(
                DiscoveryPhase::Stopped,
                "the Master has retired its address",
            );
            self.events.push(DiscoveryEvent::Retired(reason, cause));
        } else if self.needs_identity() {
            let last = self
                .backoff
                .filter(|_| cause != RefusalCause::AddressInUse)
                .map_or(self.timing.refusal_backoff / 2, |backoff| backoff.pause);
            let pause = (last * 2).min(self.timing.max_refusal_backoff);
            self.backoff = Some(Backoff {
                until: now + pause,
                pause,
            });
            self.events
                .push(DiscoveryEvent::Refused(reason, cause, pause));
        } else {
            let pause = self.timing.confirmation_interval;
            self.next_confirmation = now + pause;
            if self.has_identity() {
                self.backoff = Some(Backoff {
                    until: self.next_confirmation,
                    pause,
                });
                self.events
                    .push(DiscoveryEvent::Refused(reason, cause, pause));
            }
        }
    }

    /// Has a Master assigned or confirmed this server's identity since the agent started?
    pub fn is_confirmed(&self) -> bool {
        self.confirmed_at.is_some()
    }

    /// Reports the address of a founder whose nodes have begun to vote. From now on it can be
    /// removed like any other node.
    pub fn set_held_address(&mut self, address: std::net::Ipv4Addr) {
        self.held_address = Some(address);
    }

    /// Asks the Master at the next opportunity whether the identity is still valid.
    pub fn recheck_identity(&mut self, now: Duration) {
        self.next_confirmation = now;
    }

    /// Returns whether `echo` is the nonce of a recent frame, and counts the frame as stale if
    /// not.
    fn accept_answer(&mut self, echo: Nonce, now: Duration) -> bool {
        let is_answer = self
            .sent_nonces
            .contains_any(&[echo], now, self.timing.nonce_lifetime);
        self.counters.stale += u64::from(!is_answer);
        is_answer
    }

    /// Does this server have something to ask a Master, and may it do so now?
    pub(super) fn may_send_request(&self, now: Duration) -> bool {
        let wants_identity =
            self.needs_identity() && self.backoff.is_none_or(|backoff| now >= backoff.until);
        let wants_confirmation = self.has_identity() && now >= self.next_confirmation;
        (wants_identity || wants_confirmation)
            && self
                .last_request
                .is_none_or(|asked| now >= asked + self.timing.request_interval)
    }

    fn has_identity(&self) -> bool {
        matches!(self.phase, DiscoveryPhase::Offered | DiscoveryPhase::Member)
            && self.held_address.is_some()
    }

    pub(super) fn needs_identity(&self) -> bool {
        matches!(
            self.phase,
            DiscoveryPhase::Listening | DiscoveryPhase::Candidate | DiscoveryPhase::Claiming
        ) && self.me.progress == FounderProgress::Nothing
            && !self.is_setup_stopping
    }
}

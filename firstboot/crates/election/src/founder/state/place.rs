//! Requesting an identity from a Master, checking that it is still valid, and handling the answers.

use std::time::Duration;

use super::{Backoff, ElectionState, MANY};
use crate::founder::Nonce;
use crate::founder::frame::{Frame, Offer, Refusal, Request};
use crate::founder::output::{Asking, Output};
use crate::founder::rank::{Phase, Progress};

impl ElectionState {
    pub(super) fn hear_request(
        &mut self,
        frame: &Frame,
        request: &Request,
        now: Duration,
        events: &mut Vec<Output>,
    ) {
        if self.phase != Phase::Serving {
            return;
        }

        // The sender counts this server as alive only while it echoes the sender's nonces.
        self.echoes.heard(frame.from, frame.nonce, MANY);
        if self.asked.proves(&[request.echo], now, self.timing.fresh) {
            events.push(Output::Asked(Asking {
                from: frame.from,
                nonce: frame.nonce,
                request: request.clone(),
            }));
        } else {
            self.counters.stale += 1;
        }
    }

    pub(super) fn hear_offer(&mut self, offer: &Offer, now: Duration, events: &mut Vec<Output>) {
        if !self.is_answer(offer.echo, now) {
            return;
        }

        if self.wants_a_place() {
            self.holds = Some(offer.address);
            self.enter(
                Phase::Offered,
                "a Master has assigned it an address",
                events,
            );
            events.push(Output::Offered(offer.clone()));
        } else if self.refused.is_some() {
            events.push(Output::Confirmed);
        }

        if self.phase == Phase::Offered {
            let previous_master = self.joins.replace(offer.master);
            if previous_master.is_some_and(|previous| previous != offer.master) {
                events.push(Output::MasterMoved(offer.master));
            }
        }

        self.refused = None;
        self.confirmed = Some(now);
        self.confirm = now + self.timing.confirmed;
    }

    pub(super) fn hear_refusal(
        &mut self,
        refusal: &Refusal,
        now: Duration,
        events: &mut Vec<Output>,
    ) {
        if !self.is_answer(refusal.echo, now) {
            return;
        }

        if self.has_a_place() && refusal.is_final {
            self.enter(Phase::Stopped, "the Master has retired its address", events);
            events.push(Output::Retired(refusal.reason.clone()));
        } else if self.wants_a_place() {
            let last = self
                .refused
                .map_or(self.timing.refused / 2, |backoff| backoff.pause);
            let pause = (last * 2).min(self.timing.refused_most);
            self.refused = Some(Backoff {
                until: now + pause,
                pause,
            });
            events.push(Output::Refused(refusal.reason.clone(), pause));
        } else {
            let pause = self.timing.confirmed;
            self.confirm = now + pause;
            if self.has_a_place() {
                self.refused = Some(Backoff {
                    until: self.confirm,
                    pause,
                });
                events.push(Output::Refused(refusal.reason.clone(), pause));
            }
        }
    }

    /// Has a Master assigned or confirmed this server's identity since the agent started?
    pub fn is_confirmed(&self) -> bool {
        self.confirmed.is_some()
    }

    /// Reports the address of a founder whose nodes have begun to vote. From now on it can be
    /// removed like any other node.
    pub fn set_held(&mut self, address: std::net::Ipv4Addr) {
        self.holds = Some(address);
    }

    /// Asks the Master at the next opportunity whether the identity is still valid.
    pub fn doubt_place(&mut self, now: Duration) {
        self.confirm = now;
    }

    /// Returns whether `echo` is the nonce of a recent request, and counts the frame as stale if
    /// not.
    fn is_answer(&mut self, echo: Nonce, now: Duration) -> bool {
        let is_answer = self.asked.proves(&[echo], now, self.timing.fresh);
        self.counters.stale += u64::from(!is_answer);
        is_answer
    }

    /// Does this server have something to ask a Master, and may it do so now?
    pub(super) fn may_ask(&self, now: Duration) -> bool {
        let wants_identity =
            self.wants_a_place() && self.refused.is_none_or(|backoff| now >= backoff.until);
        let wants_confirmation = self.has_a_place() && now >= self.confirm;
        (wants_identity || wants_confirmation)
            && self
                .asked_at
                .is_none_or(|asked| now >= asked + self.timing.asked)
    }

    fn has_a_place(&self) -> bool {
        matches!(self.phase, Phase::Offered | Phase::Member) && self.holds.is_some()
    }

    pub(super) fn wants_a_place(&self) -> bool {
        matches!(
            self.phase,
            Phase::Listening | Phase::Candidate | Phase::Claiming
        ) && self.me.progress == Progress::Nothing
            && !self.in_doubt
    }
}

//! Which frames a server sends, and how often.

use std::time::Duration;

use super::ElectionState;
use crate::founder::Nonce;
use crate::founder::frame::{Body, Frame, Hello, MOST_ASKED, MOST_ECHOES, Request};
use crate::founder::rank::Phase;

impl ElectionState {
    /// A request if a Master is there to answer it, otherwise a hello.
    pub(super) fn speak(&mut self, now: Duration) -> Frame {
        if self.may_ask(now)
            && let Some(echo) = self.number_of_master(now)
        {
            self.asked_at = Some(now);
            let hardware = self.me.who.clone();
            let release = self.me.release.clone();
            return self.frame(
                Body::Request(Request {
                    echo,
                    who: hardware,
                    release,
                    holds: self.holds,
                }),
                now,
            );
        }

        let rank = self.rank();
        let challenged = match self.best(now) {
            // Keep challenging the best peer, or its proof would expire and it would count as gone.
            Some(best) => vec![best.rank.id],
            None => self.peers.ask(&rank, MOST_ASKED, now, &self.timing),
        };
        let echoes = self.echoes.take(MOST_ECHOES);
        self.frame(
            Body::Hello(Hello {
                rank,
                echoes,
                asks: challenged,
            }),
            now,
        )
    }

    /// The Master's nonce, if it is recent enough for the Master to accept. If not, a hello goes
    /// out instead, and the Master's answer brings a new one.
    fn number_of_master(&self, now: Duration) -> Option<Nonce> {
        let master = self.master(now)?;
        let is_fresh = master
            .proved
            .is_some_and(|proved| now.saturating_sub(proved) <= self.timing.fresh / 2);
        is_fresh.then_some(master.nonce)
    }

    pub(super) fn frame(&mut self, body: Body, now: Duration) -> Frame {
        let nonce = (self.draw)();
        self.asked.sent(nonce, now, self.timing.fresh);
        Frame {
            from: self.me.id,
            nonce,
            body,
        }
    }

    pub(super) fn slow(&self) -> Duration {
        let (minimum, per_peer) = match self.phase {
            Phase::Offered | Phase::Member | Phase::Stopped => {
                (self.timing.settled, self.timing.settled_per_peer)
            }
            _ => (self.timing.slow, self.timing.slow_per_peer),
        };
        minimum.max(per_peer.saturating_mul(u32::try_from(self.peers.count()).unwrap_or(u32::MAX)))
    }

    pub(super) fn pause(&self, now: Duration) -> Duration {
        if !self.echoes.is_empty() {
            return self.timing.answer;
        }

        let is_leading = matches!(
            self.phase,
            Phase::Claiming | Phase::Founder | Phase::Serving
        );
        let is_searching =
            matches!(self.phase, Phase::Listening | Phase::Candidate) && self.best(now).is_none();

        if is_leading || (is_searching && (self.me.may_found || self.has_unproved_peer(now))) {
            self.timing.fast
        } else {
            self.slow()
        }
    }
}

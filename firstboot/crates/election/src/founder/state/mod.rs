//! The state machine of the founder's election. It uses no socket, clock or file: frames and the
//! time come in, and events come out.
//!
//! ```text
//!              nobody better for `listen`          unopposed for `claim`
//!  Listening ────────────────────────► Claiming ────────────────────────► Founder ──► Serving
//!      │  ▲                              │                                   │
//!      ▼  │ nobody better for `listen`   ▼ somebody better                  ▼ another founder outranks it
//!  Candidate ◄───────────────────────────┘                     Candidate (nothing lost) or Stopped
//!      │ a Master's offer
//!      ▼
//!   Offered ──► Member ──► (the Master's election decides) Serving
//! ```
//!
//! A server that was heard but has not yet proved that it is alive keeps others from becoming the
//! founder until its time to answer is over.

mod place;
mod speak;

use std::net::Ipv4Addr;
use std::time::Duration;

use super::frame::{Body, Frame, Hello, Offer, Refusal, VERSION};
use super::freshness::{Asked, ToEcho};
use super::output::{Counters, Output};
use super::peers::{Peer, Peers};
use super::rank::{Phase, Progress, Rank};
use super::timing::{Timing, between};
use super::{Draw, MachineId};
use cias_site::HardwareId;

/// The most nonces queued for echoing while a better server is there.
const FEW: usize = 16;

/// The most nonces queued otherwise, when many servers may be waiting for a proof.
const MANY: usize = 2048;

/// What a server knows about itself.
#[derive(Clone, Debug)]
pub struct Me {
    pub id: MachineId,
    pub may_found: bool,
    /// 0 to 100, or 101 if the server is pinned as the founder.
    pub priority: u8,
    /// How far the server has got as a founder, before a restart too.
    pub progress: Progress,
    pub who: HardwareId,
    /// The version of Proxmox VE.
    pub release: String,
}

/// After a refusal, the server waits before it asks again.
#[derive(Clone, Copy)]
struct Backoff {
    until: Duration,
    pause: Duration,
}

/// One server's part in the founder's election.
pub struct ElectionState {
    me: Me,
    timing: Timing,
    draw: Draw,
    jitter: fastrand::Rng,
    phase: Phase,
    phase_reason: &'static str,
    carrier: bool,
    /// Restarts whenever the link comes up or goes down.
    since: Duration,
    /// Since when no better server has been there.
    alone: Option<Duration>,
    follows: bool,
    claimed: Duration,
    /// Until when a founder that has fallen silent is waited for, because it may be rebooting.
    awaited: Duration,
    peers: Peers,
    asked: Asked,
    echoes: ToEcho,
    next: Duration,
    /// The address that a Master has assigned to this server.
    holds: Option<Ipv4Addr>,
    /// The address of the Master that this server is to join.
    joins: Option<Ipv4Addr>,
    asked_at: Option<Duration>,
    /// When to ask a Master again whether the address is still valid.
    confirm: Duration,
    /// When a Master last said that it is.
    confirmed: Option<Duration>,
    refused: Option<Backoff>,
    rivals: Vec<MachineId>,
    /// This server has yielded, but the setup that it began as the founder may still be running.
    in_doubt: bool,
    counters: Counters,
}

impl ElectionState {
    /// Starts listening at `now`, without carrier. `seed` spreads the frames in time, and is no
    /// secret.
    pub fn new(me: Me, timing: Timing, nonces: Draw, seed: u64, now: Duration) -> Self {
        let mut jitter = fastrand::Rng::with_seed(seed);
        let next = now + between(&mut jitter, Duration::ZERO, timing.fast * 2);
        Self {
            me,
            timing,
            draw: nonces,
            jitter,
            phase: Phase::Listening,
            phase_reason: "it has just started",
            carrier: false,
            since: now,
            alone: None,
            follows: false,
            claimed: now,
            awaited: now,
            peers: Peers::default(),
            asked: Asked::default(),
            echoes: ToEcho::default(),
            next,
            holds: None,
            joins: None,
            asked_at: None,
            confirm: now,
            confirmed: None,
            refused: None,
            rivals: Vec::new(),
            in_doubt: false,
            counters: Counters::default(),
        }
    }

    /// Why the phase last changed, for the log.
    pub fn phase_reason(&self) -> &'static str {
        self.phase_reason
    }

    pub fn rank(&self) -> Rank {
        let me = &self.me;
        Rank {
            phase: self.phase,
            progress: me.progress,
            may_found: me.may_found,
            priority: me.priority,
            id: me.id,
        }
    }

    /// When [`ElectionState::tick`] is due.
    pub fn due(&self) -> Duration {
        self.next
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// About how many other servers of the site were heard.
    pub fn heard(&self) -> usize {
        self.peers.count()
    }

    /// The Master or founder that is there now, if any.
    pub fn leader(&self, now: Duration) -> Option<Rank> {
        self.best(now)
            .map(|peer| peer.rank)
            .filter(Rank::is_founder)
    }

    /// This server has listened long enough and may not create a cluster, and no server is there
    /// that may.
    pub fn is_hopeless(&self, now: Duration) -> bool {
        self.phase == Phase::Candidate
            && !self.me.may_found
            && self.has_listened(now)
            && self.best(now).is_none()
            && !self.has_unproved_peer(now)
    }

    /// Has a better server been heard that has yet to prove that it is alive?
    fn has_unproved_peer(&self, now: Duration) -> bool {
        self.peers
            .unproved(&self.rank(), now, &self.timing)
            .next()
            .is_some()
    }

    /// Reports that the link came up or went down. Without a link, silence means nothing.
    pub fn set_carrier(&mut self, has_carrier: bool, now: Duration) {
        if has_carrier != self.carrier {
            self.carrier = has_carrier;
            self.since = now;
            self.alone = None;
        }
    }

    /// Reports how far the creation of the cluster has got, after that was saved to disk.
    pub fn set_progress(&mut self, progress: Progress) {
        self.me.progress = progress;
    }

    /// Reports whether an abandoned setup as the founder is still running. Until it has ended and
    /// its progress is known, this server neither claims the founder's role nor requests an
    /// identity.
    pub fn set_in_doubt(&mut self, is_stopping: bool) {
        self.in_doubt = is_stopping;
    }

    /// Reports this node's role in its own cluster: the Master if it `serves`, otherwise a member.
    pub fn set_member(&mut self, serves: bool, now: Duration) -> Vec<Output> {
        let mut events = Vec::new();
        if serves {
            self.enter(
                Phase::Serving,
                "it is the Master of its cluster",
                &mut events,
            );
        } else {
            self.enter(
                Phase::Member,
                "it belongs to a cluster, and is not its Master",
                &mut events,
            );
        }
        self.next = now;
        events
    }

    /// Restores, after a restart, the address that a Master has assigned.
    pub fn set_offered(&mut self, address: Ipv4Addr) {
        self.phase = Phase::Offered;
        self.holds = Some(address);
    }

    /// Restores, after a restart, the address of the Master that assigned the identity.
    pub fn set_master(&mut self, master: Ipv4Addr) {
        self.joins = Some(master);
    }

    /// Restores, after a restart, that this server has stopped.
    pub fn set_stopped(&mut self) {
        self.phase = Phase::Stopped;
    }

    /// Handles timeouts, and sends a frame if one is due.
    pub fn tick(&mut self, now: Duration) -> Vec<Output> {
        let mut events = Vec::new();
        self.conclude(now, &mut events);
        if now >= self.next {
            let frame = self.speak(now);
            events.push(Output::Send(frame));
            let pause = self.pause(now);
            self.next = now + between(&mut self.jitter, pause * 3 / 4, pause * 5 / 4);
        }
        events
    }

    /// Handles a frame whose signature was verified.
    pub fn receive(&mut self, frame: &Frame, now: Duration) -> Vec<Output> {
        let mut events = Vec::new();
        if frame.from == self.me.id {
            self.hear_self(frame, now, &mut events);
            return events;
        }

        match &frame.body {
            Body::Hello(hello) => self.hear(frame, hello, now, &mut events),
            Body::Request(request) => self.hear_request(frame, request, now, &mut events),
            Body::Offer(offer) if offer.to == self.me.id => {
                self.hear_offer(offer, now, &mut events);
            }
            Body::Refusal(refusal) if refusal.to == self.me.id => {
                self.hear_refusal(refusal, now, &mut events);
            }
            Body::Offer(_) | Body::Refusal(_) | Body::Versions(_) => {}
        }
        events
    }

    /// Builds the frame that assigns an identity.
    pub fn offer(&mut self, offer: Offer, now: Duration) -> Frame {
        self.frame(Body::Offer(offer), now)
    }

    /// Builds the frame that refuses an identity.
    pub fn refuse(&mut self, refusal: Refusal, now: Duration) -> Frame {
        self.frame(Body::Refusal(refusal), now)
    }

    /// Handles a frame with this server's own id. It is either reflected, replayed, or from another
    /// server with the same id. Only the last kind echoes this server's recent nonces.
    fn hear_self(&mut self, frame: &Frame, now: Duration, events: &mut Vec<Output>) {
        if self.asked.is_own(frame.nonce) {
            self.counters.own += 1;
            return;
        }

        let Body::Hello(hello) = &frame.body else {
            self.counters.stale += 1;
            return;
        };

        self.echoes.heard(frame.from, frame.nonce, MANY);
        if self.asked.proves(&hello.echoes, now, self.timing.fresh) {
            self.counters.twins += 1;
            if self.counters.twins == 1 {
                events.push(Output::Twin);
            }
        } else {
            self.counters.stale += 1;
        }
    }

    /// Builds the frame that tells a neighbour with another protocol version which one is supported
    /// here.
    pub fn versions(&mut self, now: Duration) -> Frame {
        self.frame(Body::Versions(VERSION), now)
    }

    fn hear(&mut self, frame: &Frame, hello: &Hello, now: Duration, events: &mut Vec<Output>) {
        let own_rank = self.rank();
        let their_rank = hello.rank;
        let is_proof = self.asked.proves(&hello.echoes, now, self.timing.fresh);
        let is_relevant = their_rank.is_before(&own_rank) || their_rank.is_founder();
        self.peers
            .heard(their_rank, frame.nonce, is_proof, is_relevant, now);

        // Only two kinds of servers need a proof from this one: those that must yield to it, and
        // other founders, even one for which it has stopped.
        let is_rival =
            their_rank.is_founder() && (own_rank.is_founder() || own_rank.phase == Phase::Stopped);
        if own_rank.is_before(&their_rank) || is_rival {
            let limit = if self.follows { FEW } else { MANY };
            self.echoes.heard(frame.from, frame.nonce, limit);
            if hello.asks.contains(&self.me.id) {
                let soon =
                    now + between(&mut self.jitter, self.timing.answer, self.timing.answer * 2);
                self.next = self.next.min(soon);
            }
        }

        if is_proof && their_rank.is_founder() {
            // A founder that has begun nothing was elected to replace the awaited one, which ends
            // that wait.
            let pause = if their_rank.progress > Progress::Nothing {
                self.timing.returns
            } else {
                Duration::ZERO
            };
            self.awaited = now + pause;
        }

        if is_proof && is_relevant {
            self.conclude(now, events);
        }

        if is_proof && their_rank.phase == Phase::Stopped && own_rank.is_founder() {
            self.tell_rival(their_rank.id, events);
        }
        if is_proof && their_rank.phase == Phase::Serving && self.may_ask(now) {
            // Ask while the Master's nonce is fresh, but at a random time, because many hear the
            // same frame.
            let limit = self.timing.fresh / 5;
            self.next = self
                .next
                .min(now + between(&mut self.jitter, Duration::ZERO, limit));
        }
    }

    /// Has the link been up long enough, even for a switch port that passes nothing at first?
    fn has_listened(&self, now: Duration) -> bool {
        self.carrier && now.saturating_sub(self.since) >= self.timing.listen
    }

    fn best(&self, now: Duration) -> Option<&Peer> {
        self.peers.best(&self.rank(), now, &self.timing)
    }

    fn master(&self, now: Duration) -> Option<&Peer> {
        self.best(now)
            .filter(|peer| peer.rank.phase == Phase::Serving)
    }

    fn conclude(&mut self, now: Duration, events: &mut Vec<Output>) {
        self.peers.expire(now, &self.timing);
        self.tell_rivals(now, events);

        // Both are taken before this server yields, which lowers its rank.
        let best = self.best(now).map(|peer| peer.rank);
        let has_unproved_peer = self.has_unproved_peer(now);
        self.follows = best.is_some();
        if let Some(best) = best {
            self.yield_to(best, events);
        }

        let is_undecided = matches!(
            self.phase,
            Phase::Listening | Phase::Candidate | Phase::Claiming
        );
        if !is_undecided || !self.carrier || self.in_doubt {
            return;
        }

        if best.is_none() && !has_unproved_peer {
            self.advance_unopposed(now, events);
        } else if self.phase == Phase::Listening && self.has_listened(now) {
            self.enter(
                Phase::Candidate,
                "it has heard a server that outranks it",
                events,
            );
        }
    }

    /// Gives up whatever this server was about to do as the founder, because `better` outranks it.
    fn yield_to(&mut self, better: Rank, events: &mut Vec<Output>) {
        self.alone = None;
        let has_begun = self.me.progress > Progress::Nothing;

        if has_begun && better.is_founder() && self.phase != Phase::Member {
            self.stop_for(better.id, events);
        } else if self.phase == Phase::Founder {
            self.in_doubt = true;
            self.enter(Phase::Candidate, "another founder outranks it", events);
            events.push(Output::Yielded(better.id));
        } else if self.phase == Phase::Claiming {
            self.enter(
                Phase::Candidate,
                "a server that outranks it opposes its claim",
                events,
            );
        }
    }

    /// Moves towards the founder's role while no better server is heard.
    fn advance_unopposed(&mut self, now: Duration, events: &mut Vec<Output>) {
        if now < self.awaited && self.me.progress == Progress::Nothing {
            return;
        }
        let unopposed_for = now.saturating_sub(*self.alone.get_or_insert(now));

        // This holds a claim back too: if the link was lost after it, the switch may pass no
        // objections for a while.
        if !self.has_listened(now) {
            return;
        }

        match self.phase {
            Phase::Claiming if now.saturating_sub(self.claimed) >= self.timing.claim => {
                self.enter(Phase::Founder, "nobody has opposed its claim", events);
                events.push(Output::Elected);
            }
            Phase::Listening | Phase::Candidate if unopposed_for >= self.timing.listen => {
                if self.me.may_found {
                    self.claimed = now;
                    self.enter(
                        Phase::Claiming,
                        "it has heard no server that outranks it",
                        events,
                    );
                } else {
                    self.enter(Phase::Candidate, "it may not create a cluster", events);
                }
            }
            _ => {}
        }
    }

    fn stop_for(&mut self, other: MachineId, events: &mut Vec<Output>) {
        if !matches!(self.phase, Phase::Stopped | Phase::Offered) {
            self.enter(
                Phase::Stopped,
                "it has begun to create a cluster, and another founder outranks it",
                events,
            );
            events.push(Output::Stopped(other));
        }
    }

    fn tell_rivals(&mut self, now: Duration, events: &mut Vec<Output>) {
        if !self.rank().is_founder() {
            return;
        }
        let founders = self
            .peers
            .alive(now, &self.timing)
            .filter(|peer| peer.rank.is_founder());
        for id in founders.map(|peer| peer.rank.id).collect::<Vec<_>>() {
            self.tell_rival(id, events);
        }
    }

    fn tell_rival(&mut self, id: MachineId, events: &mut Vec<Output>) {
        if !self.rivals.contains(&id) {
            self.rivals.push(id);
            events.push(Output::Rival(id));
        }
    }

    fn enter(&mut self, phase: Phase, reason: &'static str, events: &mut Vec<Output>) {
        if phase != self.phase {
            self.phase = phase;
            self.phase_reason = reason;
            events.push(Output::Phase(phase));
        }
    }
}

#[cfg(test)]
mod tests;

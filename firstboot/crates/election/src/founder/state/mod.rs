//! The state machine of discovery and election. It uses no socket, clock or file: frames and the time come
//! in, outputs come out.
//!
//! ```text
//!              nobody better for `listen`          unopposed for `claim`
//!  Listening ────────────────────────► Claiming ────────────────────────► Founder ──► Serving
//!      │  ▲                              │                                   │
//!      ▼  │ nobody better for `listen`   ▼ somebody better                  ▼ another one goes before us
//!  Candidate ◄───────────────────────────┘                     Candidate (nothing lost) or Stopped
//!      │ a Master's offer
//!      ▼
//!   Offered ──► Member ──► (the guard decides) Serving
//! ```
//!
//! A machine that was heard but has not yet proved that it is alive keeps others from founding until its time
//! to answer is over.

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

/// Most nonces queued to be echoed while a better machine is there.
const FEW: usize = 16;

/// Most nonces queued otherwise, as many machines may then wait for a proof.
const MANY: usize = 2048;

/// What the machine knows of itself.
#[derive(Clone, Debug)]
pub struct Me {
    /// Its id on the wire.
    pub id: MachineId,
    /// May it found a cluster?
    pub may_found: bool,
    /// 0 to 100, or 101 if it is pinned.
    pub priority: u8,
    /// How far it got as a founder, also before a restart.
    pub progress: Progress,
    /// NICs and serial number.
    pub who: HardwareId,
    /// Version of Proxmox VE.
    pub release: String,
}

/// One machine's part in discovery and election.
pub struct ElectionState {
    me: Me,
    timing: Timing,
    draw: Draw,
    jitter: fastrand::Rng,
    phase: Phase,
    carrier: bool,
    /// When it began to listen. This restarts when the link comes up or goes down.
    since: Duration,
    /// Since when no better machine is there.
    alone: Option<Duration>,
    /// `conclude` last found a better machine.
    follows: bool,
    claimed: Duration,
    /// Until when a silent founder is waited for, because it may be rebooting.
    awaited: Duration,
    peers: Peers,
    asked: Asked,
    echoes: ToEcho,
    next: Duration,
    /// The address that a Master gave it.
    holds: Option<Ipv4Addr>,
    /// The address of the Master that it is to join.
    joins: Option<Ipv4Addr>,
    /// When it last asked a Master.
    asked_at: Option<Duration>,
    /// When to ask a Master again whether its address is still valid.
    confirm: Duration,
    /// When a Master last said so.
    confirmed: Option<Duration>,
    refused: Option<(Duration, Duration)>,
    rivals: Vec<MachineId>,
    /// Something that it began as founder may still be running.
    in_doubt: bool,
    counters: Counters,
}

impl ElectionState {
    /// A machine that starts to listen now, without carrier. `seed` spreads frames in time; it is no secret.
    pub fn new(me: Me, timing: Timing, draw: Draw, seed: u64, now: Duration) -> Self {
        let mut jitter = fastrand::Rng::with_seed(seed);
        let next = now + between(&mut jitter, Duration::ZERO, timing.fast * 2);
        Self {
            me,
            timing,
            draw,
            jitter,
            phase: Phase::Listening,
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

    /// Its current rank.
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

    /// How many frames were not believed.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// About how many other machines of the site were heard.
    pub fn heard(&self) -> usize {
        self.peers.count()
    }

    /// The Master or founder that is there now, if any.
    pub fn leader(&self, now: Duration) -> Option<Rank> {
        self.best(now)
            .map(|peer| peer.rank)
            .filter(Rank::is_founder)
    }

    /// It has listened long enough, it may not found, and nobody is there who may.
    pub fn is_hopeless(&self, now: Duration) -> bool {
        let rank = self.rank();
        self.phase == Phase::Candidate
            && !rank.may_found
            && self.has_listened(now)
            && self.best(now).is_none()
            && self
                .peers
                .unproved(&rank, now, &self.timing)
                .next()
                .is_none()
    }

    /// Reports that the link came up or went down. Without a link, silence means nothing.
    pub fn set_carrier(&mut self, carrier: bool, now: Duration) {
        if carrier != self.carrier {
            (self.carrier, self.since, self.alone) = (carrier, now, None);
        }
    }

    /// Reports how far the founding got, after that was saved to the disk.
    pub fn set_progress(&mut self, progress: Progress) {
        self.me.progress = progress;
    }

    /// Reports whether abandoned work as founder still runs. Until it has ended and its progress is known,
    /// this machine neither claims nor asks for a place.
    pub fn set_in_doubt(&mut self, in_doubt: bool) {
        self.in_doubt = in_doubt;
    }

    /// Reports this node's role in its own cluster: Master if it `serves`, else member.
    pub fn set_member(&mut self, serves: bool, now: Duration) -> Vec<Output> {
        let mut out = Vec::new();
        self.enter(
            if serves {
                Phase::Serving
            } else {
                Phase::Member
            },
            &mut out,
        );
        self.next = now;
        out
    }

    /// Restores, after a restart, the address that a Master gave it.
    pub fn set_offered(&mut self, holds: Ipv4Addr) {
        self.phase = Phase::Offered;
        self.holds = Some(holds);
    }

    /// Restores, after a restart, the address of the Master that gave it its place.
    pub fn set_master(&mut self, master: Ipv4Addr) {
        self.joins = Some(master);
    }

    /// Restores, after a restart, that it has stopped.
    pub fn set_stopped(&mut self) {
        self.phase = Phase::Stopped;
    }

    /// Sends what is due, and draws conclusions from silence.
    pub fn tick(&mut self, now: Duration) -> Vec<Output> {
        let mut out = Vec::new();
        self.conclude(now, &mut out);
        if now >= self.next {
            let frame = self.speak(now);
            out.push(Output::Send(frame));
            let pause = self.pause(now);
            self.next = now + between(&mut self.jitter, pause * 3 / 4, pause * 5 / 4);
        }
        out
    }

    /// Takes in a frame whose signature was verified.
    pub fn receive(&mut self, frame: &Frame, now: Duration) -> Vec<Output> {
        let mut out = Vec::new();
        if frame.from == self.me.id {
            self.hear_self(frame, now, &mut out);
            return out;
        }
        match &frame.body {
            Body::Hello(hello) => self.hear(frame, hello, now, &mut out),
            Body::Request(request) => self.hear_request(frame, request, now, &mut out),
            Body::Offer(offer) if offer.to == self.me.id => self.hear_offer(offer, now, &mut out),
            Body::Refusal(refusal) if refusal.to == self.me.id => {
                self.hear_refusal(refusal, now, &mut out)
            }
            Body::Offer(_) | Body::Refusal(_) | Body::Versions(_) => {}
        }
        out
    }

    /// The frame that gives a place.
    pub fn offer(&mut self, offer: Offer, now: Duration) -> Frame {
        self.frame(Body::Offer(offer), now)
    }

    /// The frame that refuses a place.
    pub fn refuse(&mut self, refusal: Refusal, now: Duration) -> Frame {
        self.frame(Body::Refusal(refusal), now)
    }

    /// Handles a frame with our own id: one of ours that came back, a replayed one, or one of another machine
    /// with the same id. Only the latter echoes our recent nonces.
    fn hear_self(&mut self, frame: &Frame, now: Duration, out: &mut Vec<Output>) {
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
                out.push(Output::Twin);
            }
        } else {
            self.counters.stale += 1;
        }
    }

    /// The frame that tells a neighbour of another protocol version which one is supported here.
    pub fn versions(&mut self, now: Duration) -> Frame {
        self.frame(Body::Versions(VERSION), now)
    }

    fn hear(&mut self, frame: &Frame, hello: &Hello, now: Duration, out: &mut Vec<Output>) {
        let mine = self.rank();
        let theirs = hello.rank;
        let is_proof = self.asked.proves(&hello.echoes, now, self.timing.fresh);
        let counts = theirs.is_before(&mine) || theirs.is_founder();
        self.peers.heard(theirs, frame.nonce, is_proof, counts, now);
        // Only machines that step back for us need a proof of us, and other founders, even if we stopped for
        // one.
        let meets = theirs.is_founder() && (mine.is_founder() || mine.phase == Phase::Stopped);
        if mine.is_before(&theirs) || meets {
            let most = if self.follows { FEW } else { MANY };
            self.echoes.heard(frame.from, frame.nonce, most);
            if hello.asks.contains(&self.me.id) {
                let soon =
                    now + between(&mut self.jitter, self.timing.answer, self.timing.answer * 2);
                self.next = self.next.min(soon);
            }
        }
        if is_proof && theirs.is_founder() {
            // A founder that has begun nothing was elected in place of the one awaited, so that wait ends.
            let pause = if theirs.progress > Progress::Nothing {
                self.timing.returns
            } else {
                Duration::ZERO
            };
            self.awaited = now + pause;
        }
        if is_proof && counts {
            self.conclude(now, out);
        }
        if is_proof && theirs.phase == Phase::Stopped && mine.is_founder() {
            self.tell_rival(theirs.id, out);
        }
        if is_proof && theirs.phase == Phase::Serving && self.may_ask(now) {
            // Ask soon, while the Master's nonce is fresh, but at a random time, as many hear the same frame.
            let most = self.timing.fresh / 5;
            self.next = self
                .next
                .min(now + between(&mut self.jitter, Duration::ZERO, most));
        }
    }

    /// Has the link been up long enough for a switch port that passes nothing at first?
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

    fn conclude(&mut self, now: Duration, out: &mut Vec<Output>) {
        self.peers.expire(now, &self.timing);
        let mine = self.rank();
        self.tell_rivals(now, out);
        let best = self.best(now).map(|peer| peer.rank);
        self.follows = best.is_some();
        if let Some(best) = best {
            self.alone = None;
            if self.me.progress > Progress::Nothing
                && best.is_founder()
                && self.phase != Phase::Member
            {
                self.stop_for(best.id, out);
            } else if self.phase == Phase::Founder {
                self.in_doubt = true;
                self.enter(Phase::Candidate, out);
                out.push(Output::Yielded(best.id));
            } else if self.phase == Phase::Claiming {
                self.enter(Phase::Candidate, out);
            }
        }
        if !matches!(
            self.phase,
            Phase::Listening | Phase::Candidate | Phase::Claiming
        ) || !self.carrier
            || self.in_doubt
        {
            return;
        }
        let has_listened = self.has_listened(now);
        if best.is_some()
            || self
                .peers
                .unproved(&mine, now, &self.timing)
                .next()
                .is_some()
        {
            if self.phase == Phase::Listening && has_listened {
                self.enter(Phase::Candidate, out);
            }
            return;
        }
        if now < self.awaited && mine.progress == Progress::Nothing {
            return;
        }
        let alone = now.saturating_sub(*self.alone.get_or_insert(now));
        match self.phase {
            // If the link was lost after the claim, the switch may pass no objections for a while.
            Phase::Claiming
                if has_listened && now.saturating_sub(self.claimed) >= self.timing.claim =>
            {
                self.enter(Phase::Founder, out);
                out.push(Output::Elected);
            }
            Phase::Listening | Phase::Candidate if has_listened && alone >= self.timing.listen => {
                if mine.may_found {
                    self.claimed = now;
                    self.enter(Phase::Claiming, out);
                } else {
                    self.enter(Phase::Candidate, out);
                }
            }
            _ => {}
        }
    }

    fn stop_for(&mut self, other: MachineId, out: &mut Vec<Output>) {
        if !matches!(self.phase, Phase::Stopped | Phase::Offered) {
            self.enter(Phase::Stopped, out);
            out.push(Output::Stopped(other));
        }
    }

    fn tell_rivals(&mut self, now: Duration, out: &mut Vec<Output>) {
        if !self.rank().is_founder() {
            return;
        }
        let there = self
            .peers
            .alive(now, &self.timing)
            .filter(|peer| peer.rank.is_founder());
        for id in there.map(|peer| peer.rank.id).collect::<Vec<_>>() {
            self.tell_rival(id, out);
        }
    }

    fn tell_rival(&mut self, id: MachineId, out: &mut Vec<Output>) {
        if !self.rivals.contains(&id) {
            self.rivals.push(id);
            out.push(Output::Rival(id));
        }
    }

    fn enter(&mut self, phase: Phase, out: &mut Vec<Output>) {
        if phase != self.phase {
            self.phase = phase;
            out.push(Output::Phase(phase));
        }
    }
}

#[cfg(test)]
mod tests;

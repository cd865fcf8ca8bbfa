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

mod identity;
mod lan_sign;
mod lone;
mod pinned;
mod send;
mod standoff;

use std::net::Ipv4Addr;
use std::time::Duration;

use cias_site::HardwareId;

use self::lan_sign::LanSign;
use self::lone::LoneFounder;
use self::pinned::ListeningMode;
use super::frame::{
    DiscoveryFrame, FrameBody, Hello, IdentityOffer, IdentityRefusal, PROTOCOL_VERSION,
};
use super::freshness::{EchoQueue, SentNonces};
use super::output::{DiscoveryEvent, IgnoredFrames};
use super::peers::{DiscoveredPeer, PeerTable};
use super::rank::{DiscoveryPhase, FounderProgress, Rank};
use super::timing::{DiscoveryTiming, random_between};
use super::trailer::FrameTrailer;
use super::{MachineId, NonceSource};

/// The most nonces queued for echoing while a better server is there.
const FOLLOWER_ECHO_LIMIT: usize = 16;

/// The most nonces queued otherwise, when many servers may be waiting for a proof.
const LEADER_ECHO_LIMIT: usize = 2048;

/// What a server knows about itself.
#[derive(Clone, Debug)]
pub struct OwnProfile {
    pub id: MachineId,
    pub may_create_cluster: bool,
    /// 0 to 100, or 101 if the server is pinned as the founder.
    pub priority: u8,
    /// How far the server has got as a founder, before a restart too.
    pub progress: FounderProgress,
    pub hardware: HardwareId,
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
pub struct FounderElection {
    me: OwnProfile,
    trailer: FrameTrailer,
    timing: DiscoveryTiming,
    nonces: NonceSource,
    jitter: fastrand::Rng,
    phase: DiscoveryPhase,
    phase_reason: &'static str,
    has_carrier: bool,
    /// Restarts whenever the link comes up or goes down.
    listening_since: Duration,
    listening: ListeningMode,
    /// Until when a founder that has listened briefly assigns no identity. `None` for any other
    /// server, and once it has been asked for one after that time.
    probation_ends_at: Option<Duration>,
    lan_sign: LanSign,
    /// `None` once another server has joined this one's cluster.
    lone: Option<LoneFounder>,
    /// Since when no better server has been there.
    unopposed_since: Option<Duration>,
    is_outranked: bool,
    claimed_at: Duration,
    /// Until when a founder that has fallen silent is waited for, because it may be rebooting.
    founder_awaited_until: Duration,
    peers: PeerTable,
    sent_nonces: SentNonces,
    echoes: EchoQueue,
    next_frame: Duration,
    /// The address that a Master has assigned to this server.
    held_address: Option<Ipv4Addr>,
    /// The address of the Master that this server is to join.
    master_address: Option<Ipv4Addr>,
    last_request: Option<Duration>,
    /// When to ask a Master again whether the address is still valid.
    next_confirmation: Duration,
    /// When a Master last said that it is.
    confirmed_at: Option<Duration>,
    backoff: Option<Backoff>,
    rivals: Vec<MachineId>,
    /// This server has yielded, but the setup that it began as the founder may still be running.
    is_setup_stopping: bool,
    counters: IgnoredFrames,
    /// Collected during one public call, which takes and returns them. Empty between calls.
    events: Vec<DiscoveryEvent>,
}

impl FounderElection {
    /// Starts listening at `now`, without carrier. `seed` spreads the frames in time, and is no
    /// secret.
    pub fn new(
        me: OwnProfile,
        timing: DiscoveryTiming,
        nonces: NonceSource,
        seed: u64,
        now: Duration,
    ) -> Self {
        let mut jitter = fastrand::Rng::with_seed(seed);
        let next = now + random_between(&mut jitter, Duration::ZERO, timing.fast_interval * 2);
        Self {
            me,
            trailer: FrameTrailer::default(),
            timing,
            nonces,
            jitter,
            phase: DiscoveryPhase::Listening,
            phase_reason: "it has just started",
            has_carrier: false,
            listening_since: now,
            listening: ListeningMode::PortUnknown,
            probation_ends_at: None,
            lan_sign: LanSign::NotRequired,
            lone: None,
            unopposed_since: None,
            is_outranked: false,
            claimed_at: now,
            founder_awaited_until: now,
            peers: PeerTable::default(),
            sent_nonces: SentNonces::default(),
            echoes: EchoQueue::default(),
            next_frame: next,
            held_address: None,
            master_address: None,
            last_request: None,
            next_confirmation: now,
            confirmed_at: None,
            backoff: None,
            rivals: Vec::new(),
            is_setup_stopping: false,
            counters: IgnoredFrames::default(),
            events: Vec::new(),
        }
    }

    /// Sets what this server's frames say about it. Without that, it takes any site for its own.
    pub fn set_trailer(&mut self, trailer: FrameTrailer) {
        self.trailer = trailer;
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
            may_create_cluster: me.may_create_cluster,
            priority: me.priority,
            id: me.id,
        }
    }

    /// When [`FounderElection::tick`] is due.
    pub fn next_tick(&self) -> Duration {
        self.next_frame
    }

    pub fn counters(&self) -> IgnoredFrames {
        self.counters
    }

    /// About how many other servers of the site were heard.
    pub fn peer_count(&self) -> usize {
        self.peers.count()
    }

    /// The Master or founder that is there now, if any.
    pub fn leader(&self, now: Duration) -> Option<Rank> {
        self.best_peer(now)
            .map(|peer| peer.rank)
            .filter(Rank::is_founder)
    }

    /// This server has listened long enough and may not create a cluster, and no server is there
    /// that may.
    pub fn has_no_possible_founder(&self, now: Duration) -> bool {
        self.phase == DiscoveryPhase::Candidate
            && !self.me.may_create_cluster
            && self.has_listened(now)
            && self.best_peer(now).is_none()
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
        if has_carrier != self.has_carrier {
            self.has_carrier = has_carrier;
            self.listening_since = now;
            self.forget_forwarding();
            self.forget_lan_sign();
            self.unopposed_since = None;
        }
    }

    /// Reports how far the creation of the cluster has got, after that was saved to disk.
    pub fn set_progress(&mut self, progress: FounderProgress) {
        self.me.progress = progress;
    }

    /// Reports that this server must not create a cluster, because it knows of one that it cannot
    /// join.
    pub fn forbid_cluster_creation(&mut self) {
        self.me.may_create_cluster = false;
    }

    /// Reports whether an abandoned setup as the founder is still running. Until it has ended and
    /// its progress is known, this server neither claims the founder's role nor requests an
    /// identity.
    pub fn set_setup_stopping(&mut self, is_stopping: bool) {
        self.is_setup_stopping = is_stopping;
    }

    /// Reports this node's role in its own cluster: the Master if it `serves`, otherwise a member.
    pub fn set_member(&mut self, serves: bool, now: Duration) -> Vec<DiscoveryEvent> {
        if serves {
            self.enter_phase(DiscoveryPhase::Serving, "it is the Master of its cluster");
        } else {
            self.enter_phase(
                DiscoveryPhase::Member,
                "it belongs to a cluster, and is not its Master",
            );
        }
        self.next_frame = now;
        self.take_events()
    }

    /// Restores, after a restart, the address that a Master has assigned.
    pub fn set_offered(&mut self, address: Ipv4Addr) {
        self.phase = DiscoveryPhase::Offered;
        self.held_address = Some(address);
    }

    /// Restores, after a restart, the address of the Master that assigned the identity.
    pub fn set_master(&mut self, master: Ipv4Addr) {
        self.master_address = Some(master);
    }

    /// Reports that this server has stopped, now or before a restart.
    pub fn set_stopped(&mut self) {
        self.phase = DiscoveryPhase::Stopped;
    }

    /// Handles timeouts, and sends a frame if one is due.
    pub fn tick(&mut self, now: Duration) -> Vec<DiscoveryEvent> {
        self.update_phase(now);
        if now >= self.next_frame {
            let frame = self.next_periodic_frame(now);
            self.events.push(DiscoveryEvent::Send(frame));
            let pause = self.frame_interval(now);
            self.next_frame = now + random_between(&mut self.jitter, pause * 3 / 4, pause * 5 / 4);
        }
        self.take_events()
    }

    /// Handles a frame whose signature was verified.
    pub fn receive(&mut self, frame: &DiscoveryFrame, now: Duration) -> Vec<DiscoveryEvent> {
        if frame.from == self.me.id {
            self.receive_own_id(frame, now);
            return self.take_events();
        }

        self.record_lan_sign(now);
        match &frame.body {
            FrameBody::Hello(hello) => self.receive_hello(frame, hello, now),
            FrameBody::Request(request) => self.receive_request(frame, request, now),
            FrameBody::Offer(offer) if offer.to == self.me.id => {
                self.receive_offer(offer, now);
            }
            FrameBody::Refusal(refusal) if refusal.to == self.me.id => {
                self.receive_refusal(refusal, now);
            }
            FrameBody::Offer(_) | FrameBody::Refusal(_) | FrameBody::Versions(_) => {}
        }
        self.take_events()
    }

    /// Builds the frame that assigns an identity.
    pub fn offer(&mut self, offer: IdentityOffer, now: Duration) -> DiscoveryFrame {
        self.new_frame(FrameBody::Offer(offer), now)
    }

    /// Builds the frame that refuses an identity.
    pub fn refuse(&mut self, refusal: IdentityRefusal, now: Duration) -> DiscoveryFrame {
        self.new_frame(FrameBody::Refusal(refusal), now)
    }

    /// Handles a frame with this server's own id. It is either reflected, replayed, or from another
    /// server with the same id. Only the last kind echoes this server's recent nonces.
    fn receive_own_id(&mut self, frame: &DiscoveryFrame, now: Duration) {
        if self.sent_nonces.is_own(frame.nonce) {
            self.counters.own += 1;
            return;
        }

        let FrameBody::Hello(hello) = &frame.body else {
            self.counters.stale += 1;
            return;
        };

        self.echoes.push(frame.from, frame.nonce, LEADER_ECHO_LIMIT);
        if self
            .sent_nonces
            .contains_any(&hello.echoes, now, self.timing.nonce_lifetime)
        {
            self.counters.duplicate_id += 1;
            if self.counters.duplicate_id == 1 {
                self.events.push(DiscoveryEvent::DuplicateId);
            }
        } else {
            self.counters.stale += 1;
        }
    }

    /// Builds the frame that tells a neighbour with another protocol version which one is supported
    /// here.
    pub fn versions(&mut self, now: Duration) -> DiscoveryFrame {
        self.new_frame(FrameBody::Versions(PROTOCOL_VERSION), now)
    }

    fn receive_hello(&mut self, frame: &DiscoveryFrame, hello: &Hello, now: Duration) {
        let own_rank = self.rank();
        let their_rank = hello.rank;
        let is_proof =
            self.sent_nonces
                .contains_any(&hello.echoes, now, self.timing.nonce_lifetime);
        let is_relevant = their_rank.outranks(&own_rank) || their_rank.is_founder();
        let differing_keys = self.trailer.differing_keys(&frame.trailer);
        if differing_keys.is_empty() {
            self.record_foreign_member(their_rank, is_proof, now);
            self.extend_probation(their_rank, is_proof, now);
        }
        self.peers.record_frame(
            their_rank,
            frame,
            differing_keys,
            is_proof,
            is_relevant,
            now,
        );

        // Only three kinds of servers need a proof from this one: those that must yield to it, other
        // founders, even one for which it has stopped, and a lone founder that challenges a member.
        let is_member = own_rank.phase == DiscoveryPhase::Member;
        let is_challenged = hello.challenged.contains(&self.me.id);
        let is_rival = their_rank.is_founder()
            && (own_rank.is_founder() || own_rank.phase == DiscoveryPhase::Stopped);
        if own_rank.outranks(&their_rank) || is_rival || (is_member && is_challenged) {
            let limit = if self.is_outranked {
                FOLLOWER_ECHO_LIMIT
            } else {
                LEADER_ECHO_LIMIT
            };
            self.echoes.push(frame.from, frame.nonce, limit);
            // A pinned founder has listened too briefly to be sure of hearing a member's rare frames.
            let must_object =
                their_rank.is_pinned() && their_rank.phase == DiscoveryPhase::Claiming;
            if is_challenged || must_object {
                let soon = now
                    + random_between(
                        &mut self.jitter,
                        self.timing.answer_delay,
                        self.timing.answer_delay * 2,
                    );
                self.next_frame = self.next_frame.min(soon);
            }
        }

        if is_proof && their_rank.is_founder() {
            // A founder that has begun nothing was elected to replace the awaited one, which ends
            // that wait.
            let pause = if their_rank.progress > FounderProgress::Nothing {
                self.timing.wait_for_founder
            } else {
                Duration::ZERO
            };
            self.founder_awaited_until = now + pause;
        }

        if is_proof && is_relevant {
            self.update_phase(now);
        }

        if is_proof && their_rank.phase == DiscoveryPhase::Stopped && own_rank.is_founder() {
            self.report_rival(their_rank.id);
        }
        if is_proof && their_rank.phase == DiscoveryPhase::Serving && self.may_send_request(now) {
            // Ask while the Master's nonce is fresh, but at a random time, because many hear the
            // same frame.
            let limit = self.timing.nonce_lifetime / 5;
            self.next_frame = self
                .next_frame
                .min(now + random_between(&mut self.jitter, Duration::ZERO, limit));
        }
    }

    /// Has the link been up long enough, even for a switch port that passes nothing at first?
    fn has_listened(&self, now: Duration) -> bool {
        self.has_carrier
            && now.saturating_sub(self.listening_since) >= self.listening_time()
            && self.has_heard_lan(now)
    }

    fn best_peer(&self, now: Duration) -> Option<&DiscoveredPeer> {
        self.peers.best(&self.rank(), now, &self.timing)
    }

    fn master(&self, now: Duration) -> Option<&DiscoveredPeer> {
        self.best_peer(now)
            .filter(|peer| peer.rank.phase == DiscoveryPhase::Serving)
    }

    fn update_phase(&mut self, now: Duration) {
        self.peers.expire(now, &self.timing);
        self.report_rivals(now);
        self.follow_other_master(now);

        // Both are taken before this server yields, which lowers its rank.
        let best = self
            .best_peer(now)
            .map(|peer| (peer.rank, peer.is_of_same_site()));
        let has_unproved_peer = self.has_unproved_peer(now);
        self.is_outranked = best.is_some();
        if let Some((better, is_of_same_site)) = best {
            self.yield_to(better, is_of_same_site);
        }

        // The next Master may have no reason to refuse this server.
        if self.needs_identity()
            && best.is_none_or(|(rank, _)| rank.phase != DiscoveryPhase::Serving)
        {
            self.backoff = None;
        }

        let is_undecided = matches!(
            self.phase,
            DiscoveryPhase::Listening | DiscoveryPhase::Candidate | DiscoveryPhase::Claiming
        );
        if !is_undecided || !self.has_carrier || self.is_setup_stopping {
            return;
        }

        if best.is_none() && !has_unproved_peer {
            self.advance_unopposed(now);
        } else if self.phase == DiscoveryPhase::Listening && self.has_listened(now) {
            self.enter_phase(
                DiscoveryPhase::Candidate,
                "it has heard a server that outranks it",
            );
        }
    }

    /// Gives up whatever this server was about to do as the founder, because `better` outranks it.
    fn yield_to(&mut self, better: Rank, is_of_same_site: bool) {
        self.unopposed_since = None;
        self.listening = ListeningMode::Full;
        let has_begun = self.me.progress > FounderProgress::Nothing;

        // A pinned server that has met its cluster waits for that, however long it is silent. So
        // does a server with an edited site file: its cluster might have the same addresses, and
        // would never merge with the other one.
        let is_node = matches!(
            better.phase,
            DiscoveryPhase::Member | DiscoveryPhase::Serving
        );
        if is_node && !has_begun && (self.rank().is_pinned() || !is_of_same_site) {
            self.forbid_cluster_creation();
        }

        if has_begun && better.is_founder() && self.phase != DiscoveryPhase::Member {
            self.stop_for(better.id);
        } else if self.phase == DiscoveryPhase::Founder {
            self.is_setup_stopping = true;
            self.enter_phase(DiscoveryPhase::Candidate, "another founder outranks it");
            self.events.push(DiscoveryEvent::Yielded(better.id));
        } else if self.phase == DiscoveryPhase::Claiming {
            self.enter_phase(
                DiscoveryPhase::Candidate,
                "a server that outranks it opposes its claim",
            );
        }
    }

    /// Moves towards the founder's role while no better server is heard.
    fn advance_unopposed(&mut self, now: Duration) {
        if now < self.founder_awaited_until && self.me.progress == FounderProgress::Nothing {
            return;
        }
        let unopposed_for = now.saturating_sub(*self.unopposed_since.get_or_insert(now));

        // This holds a claim back too: if the link was lost after it, the switch may pass no
        // objections for a while.
        if !self.has_listened(now) {
            return;
        }

        match self.phase {
            DiscoveryPhase::Claiming
                if now.saturating_sub(self.claimed_at) >= self.timing.claim =>
            {
                self.enter_phase(DiscoveryPhase::Founder, "nobody has opposed its claim");
                self.begin_probation();
                self.events.push(DiscoveryEvent::Elected);
            }
            DiscoveryPhase::Listening | DiscoveryPhase::Candidate
                if unopposed_for >= self.listening_time() =>
            {
                if self.me.may_create_cluster {
                    self.claimed_at = now;
                    self.enter_phase(
                        DiscoveryPhase::Claiming,
                        "it has heard no server that outranks it",
                    );
                } else {
                    self.enter_phase(DiscoveryPhase::Candidate, "it may not create a cluster");
                }
            }
            _ => {}
        }
    }

    fn stop_for(&mut self, other: MachineId) {
        if !matches!(
            self.phase,
            DiscoveryPhase::Stopped | DiscoveryPhase::Offered
        ) {
            self.enter_phase(
                DiscoveryPhase::Stopped,
                "it has begun to create a cluster, and another founder outranks it",
            );
            self.events.push(DiscoveryEvent::Stopped(other));
        }
    }

    fn report_rivals(&mut self, now: Duration) {
        if !self.rank().is_founder() {
            return;
        }
        let founders = self
            .peers
            .alive(now, &self.timing)
            .filter(|peer| peer.rank.is_founder());
        for id in founders.map(|peer| peer.rank.id).collect::<Vec<_>>() {
            self.report_rival(id);
        }
    }

    fn report_rival(&mut self, id: MachineId) {
        if !self.rivals.contains(&id) {
            self.rivals.push(id);
            self.events.push(DiscoveryEvent::Rival(id));
        }
    }

    fn take_events(&mut self) -> Vec<DiscoveryEvent> {
        std::mem::take(&mut self.events)
    }

    fn enter_phase(&mut self, phase: DiscoveryPhase, reason: &'static str) {
        if phase != self.phase {
            self.phase = phase;
            self.phase_reason = reason;
            self.events.push(DiscoveryEvent::PhaseChanged(phase));
        }
    }
}

#[cfg(test)]
mod tests;

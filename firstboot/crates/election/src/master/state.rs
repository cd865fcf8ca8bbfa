//! The state machine that elects the Master.
//!
//! ```text
//!          gets the VIP              a majority votes               the metadata is restored
//!   Voter ──────────────► Candidate ──────────────────► TakingOver ─────────────────────────► Master
//!     ▲                       │   its metadata server still runs ──────────────────────────────► │
//!     ├── no majority or VIP ◄┘                                                no majority for 3 s ▼
//!     └── a majority is back, or another node was Master since ◄──────────────────────── LeaseExpired
//! ```
//!
//! The Master's lease is enforced by its own firewall, in two slots. Each slot has a timer and a
//! grant, and clients get in while some slot has both a grant and a timer younger than
//! [`ElectorTiming::lease`].
//!
//! Before each vote request the elector clears one slot's grant and restarts its timer. It grants
//! that slot once a majority has voted, and uses the other slot for the next request. The timer
//! thus starts before any vote is given, so the lease ends before those votes are free again: a
//! daemon that stalls cannot extend the lease, and one that hangs closes the ports.

mod decision;
mod prevote;
mod vote;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::decision::ElectionDecision;
use self::prevote::PreVote;
use super::message::{Ballot, ElectionMessage, Term, VoteRequest};
use super::timing::ElectorTiming;
use super::voters::VoteWeights;
use crate::founder::{MachineId, Nonce, NonceSource};

/// The number of lease slots in the firewall.
pub const LEASE_SLOTS: usize = 2;

const HELLO_INTERVAL: Duration = Duration::from_secs(1);

/// A node's role in the election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ElectorPhase {
    /// Only answers the requests of others.
    #[default]
    Voter,
    /// Has the VIP and requests votes.
    Candidate,
    /// Has a majority and is restoring the metadata. Clients are not admitted yet.
    #[serde(rename = "taker")]
    TakingOver,
    /// Serves clients.
    Master,
    /// Was the Master and lost its majority, so its firewall has closed the ports. Requests
    /// pre-votes.
    #[serde(rename = "lapsed")]
    LeaseExpired,
}

/// Something that the caller must do. It executes the actions in order, and stops at the first
/// failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectorAction {
    /// Clear this slot's grant and restart its timer, then call [`Elector::on_slot_restarted`].
    RestartSlot(usize),
    /// Write the ballot to disk, and flush it.
    SaveBallot(Ballot),
    Broadcast(ElectionMessage),
    Reply(MachineId, ElectionMessage),
    /// Grant this lease slot: the firewall admits clients until the slot's timer expires.
    GrantSlot(usize),
    /// Clear the grants of both slots, which closes the ports at once.
    RevokeSlots,
    /// Restore the newest metadata among the nodes that voted, then call
    /// [`Elector::on_metadata_restored`].
    TakeOver(Term),
    AdmitClients(Term),
    /// Stop the metadata server and set its files aside, because another node's are newer.
    StopMetadataServer,
    /// Release the VIP by stopping keepalived until [`ElectorAction::StartKeepalived`].
    StopKeepalived,
    StartKeepalived,
    /// Release the VIP by stopping keepalived for [`ElectorTiming::pause_after_campaign`].
    PauseKeepalived,
}

/// What an elector knows when it starts.
pub struct ElectorSetup {
    pub me: MachineId,
    /// This node's priority in keepalived.
    pub priority: u8,
    pub voters: VoteWeights,
    /// The last vote, as found on disk.
    pub ballot: Ballot,
    /// The term of the running metadata server, if an earlier daemon of this boot admitted clients
    /// to it.
    pub serving_term: Option<Term>,
    /// The whole machine has just started, not only the daemon, so the node waits for the last
    /// Master.
    pub is_boot: bool,
    pub timing: ElectorTiming,
    pub nonces: NonceSource,
}

/// A vote request that may still be answered.
struct VoteRound {
    nonce: Nonce,
    slot: usize,
    term: Term,
    /// Read just after the slot's timer was restarted.
    started: Duration,
    votes: BTreeSet<MachineId>,
    is_won: bool,
}

/// A voter's answer that it has already voted in a term at least as late as this node's.
#[derive(Clone, Copy)]
struct LaterTerm {
    term: Term,
    reported_at: Duration,
}

/// A period in which a voter was heard without a gap.
struct Contact {
    since: Duration,
    last: Duration,
}

/// One node's state machine. Takes messages and the time, and returns actions.
pub struct Elector {
    setup: ElectorSetup,
    started: Duration,
    ballot: Ballot,
    /// Before this time, the vote must not go to anybody but the node in `ballot`.
    vote_bound_until: Duration,
    phase: ElectorPhase,
    phase_since: Duration,
    vip_lost_at: Option<Duration>,
    /// The term of the metadata with which the local metadata server runs.
    serving_term: Option<Term>,
    /// The term for which this node campaigns, which may be ahead of the ballot's.
    campaign_term: Option<Term>,
    /// The highest term in which any node is known to have voted.
    highest_term: Term,
    /// The latest term that another node is known to have won, and that node.
    winner: Ballot,
    pre_vote: Option<PreVote>,
    /// The open vote requests, at most one for each slot.
    rounds: Vec<VoteRound>,
    /// The slot that was granted last.
    granted_slot: usize,
    /// The first such answer since this node last won a round or changed its vote.
    later_term: Option<LaterTerm>,
    /// Until when the firewall keeps the ports open.
    lease_expires: Duration,
    next_request: Duration,
    next_hello: Duration,
    /// Until when this candidate sends no requests, to let one with a higher priority win.
    yields_until: Duration,
    contacts: BTreeMap<MachineId, Contact>,
    /// For the log only. The election never depends on these two.
    decisions: Vec<ElectionDecision>,
    last_refusals: BTreeMap<MachineId, ElectionDecision>,
}

impl Elector {
    /// A new elector does not know when it last voted, so it binds its vote as if that were `now`.
    pub fn new(setup: ElectorSetup, now: Duration) -> Self {
        Self {
            started: now,
            ballot: setup.ballot,
            vote_bound_until: now + setup.timing.vote_binding,
            phase: ElectorPhase::Voter,
            phase_since: now,
            vip_lost_at: None,
            serving_term: setup.serving_term,
            campaign_term: None,
            highest_term: 0,
            winner: Ballot::default(),
            pre_vote: None,
            rounds: Vec::new(),
            granted_slot: 0,
            later_term: None,
            lease_expires: now,
            next_request: now,
            next_hello: now,
            yields_until: now,
            contacts: BTreeMap::new(),
            decisions: Vec::new(),
            last_refusals: BTreeMap::new(),
            setup,
        }
    }

    pub fn phase(&self) -> ElectorPhase {
        self.phase
    }

    pub fn timing(&self) -> ElectorTiming {
        self.setup.timing
    }

    /// Does this node have a majority at the time `now`? If so, no other node can have one.
    pub fn holds_lease(&self, now: Duration) -> bool {
        matches!(self.phase, ElectorPhase::TakingOver | ElectorPhase::Master)
            && now < self.lease_expires
    }

    /// This node's last vote.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The term of the metadata with which the local metadata server runs.
    pub fn serving_term(&self) -> Option<Term> {
        self.serving_term
    }

    pub fn set_priority(&mut self, priority: u8) {
        self.setup.priority = priority;
    }

    /// Replaces the voters. Answers to earlier requests no longer count.
    pub(crate) fn set_voters(&mut self, voters: VoteWeights) {
        self.setup.voters = voters;
        self.rounds.clear();
    }

    /// Is this the Master, and has a majority of the current voters voted for it since they were
    /// set?
    pub(crate) fn may_change_voters(&self) -> bool {
        self.phase == ElectorPhase::Master && self.is_voter_set_confirmed()
    }

    /// Has a majority of the current voters voted for this node since they were set? Each of them
    /// has that set on disk.
    pub fn is_voter_set_confirmed(&self) -> bool {
        self.rounds.iter().any(|round| round.is_won)
    }

    /// Was the lease renewed by a request of the last tick, so that most of it is left?
    pub(crate) fn has_fresh_lease(&self, now: Duration) -> bool {
        let timing = self.setup.timing;
        let renewed_at = self.lease_expires.saturating_sub(timing.lease);
        now.saturating_sub(renewed_at) < timing.request_interval * 3 / 2
    }

    /// Adopts `ballot` without an election: on the founder when voting begins, and for
    /// `cias promote --alone`.
    pub fn force_ballot(&mut self, ballot: Ballot, serving_term: Option<Term>) {
        self.ballot = ballot;
        self.serving_term = serving_term;
    }

    /// Ends this node's term for good. The ports are closed first, so the voters need not wait for
    /// their votes to expire. `reason` is for the log.
    pub fn resign(&mut self, reason: &'static str, now: Duration) -> Vec<ElectorAction> {
        let mut actions = vec![ElectorAction::RevokeSlots];
        self.stop_serving(reason, now, &mut actions);
        self.enter_phase(ElectorPhase::Voter, reason, now);
        self.rounds.clear();

        if self.ballot.voted_for == Some(self.setup.me) {
            self.lease_expires = now;
            self.vote_bound_until = now;
            actions.push(ElectorAction::Broadcast(ElectionMessage::Resign(
                self.ballot.term,
            )));
        }
        actions
    }

    /// May keepalived give this node the VIP? It may if the node could become the Master.
    pub fn may_have_vip(&self, now: Duration) -> bool {
        let timing = &self.setup.timing;
        let was_master = self.ballot.voted_for == Some(self.setup.me);
        let waits_for_last_master =
            self.setup.is_boot && now.saturating_sub(self.started) < timing.wait_for_last_master;

        match self.phase {
            ElectorPhase::LeaseExpired => false,
            ElectorPhase::Candidate | ElectorPhase::TakingOver | ElectorPhase::Master => true,
            ElectorPhase::Voter if was_master => self.has_heard_majority_for(Duration::ZERO, now),
            ElectorPhase::Voter => {
                self.has_heard_majority_for(timing.min_majority_contact, now)
                    && !waits_for_last_master
            }
        }
    }

    /// Has a majority, this node included, been reachable for the whole of the last `period`?
    fn has_heard_majority_for(&self, period: Duration, now: Duration) -> bool {
        let mut reachable = BTreeSet::from([self.setup.me]);
        for (voter, contact) in &self.contacts {
            let is_reachable = now.saturating_sub(contact.last) < self.setup.timing.peer_timeout;
            if is_reachable && now.saturating_sub(contact.since) >= period {
                reachable.insert(*voter);
            }
        }
        self.setup.voters.is_majority(&reachable)
    }

    /// Handles timeouts and changes of the VIP, and sends what is due. `has_vip` must be false if
    /// the node has the VIP but must not campaign.
    pub fn tick(&mut self, now: Duration, has_vip: bool) -> Vec<ElectorAction> {
        let mut actions = Vec::new();
        self.update_phase(now, has_vip, &mut actions);
        self.abandon_lost_term(now, &mut actions);

        if now >= self.next_hello {
            self.next_hello = now + HELLO_INTERVAL;
            actions.push(ElectorAction::Broadcast(ElectionMessage::Hello));
        }
        if now >= self.next_request && self.may_request_votes(now) {
            self.send_request(now, &mut actions);
        }
        actions
    }

    fn update_phase(&mut self, now: Duration, has_vip: bool, actions: &mut Vec<ElectorAction>) {
        const VIP_LOST: &str = "it has lost the VIP, or may no longer lead";
        const LEASE_EXPIRED: &str = "no majority has renewed its lease";

        let timing = self.setup.timing;
        self.vip_lost_at = if has_vip {
            None
        } else {
            self.vip_lost_at.or(Some(now))
        };
        let is_vip_gone = self
            .vip_lost_at
            .is_some_and(|lost_at| now.saturating_sub(lost_at) >= timing.vip_grace);
        let is_lease_expired = now >= self.lease_expires;

        match self.phase {
            ElectorPhase::Voter if has_vip => {
                self.enter_phase(
                    ElectorPhase::Candidate,
                    "keepalived has given it the VIP",
                    now,
                );
            }
            ElectorPhase::Candidate if !has_vip => {
                self.enter_phase(ElectorPhase::Voter, VIP_LOST, now);
            }
            ElectorPhase::Candidate
                if now.saturating_sub(self.phase_since) >= timing.campaign_timeout =>
            {
                actions.push(ElectorAction::PauseKeepalived);
                self.enter_phase(
                    ElectorPhase::Voter,
                    "its campaign has found no majority",
                    now,
                );
            }
            ElectorPhase::TakingOver if is_lease_expired || is_vip_gone => {
                let reason = if is_lease_expired {
                    LEASE_EXPIRED
                } else {
                    VIP_LOST
                };
                actions.push(ElectorAction::RevokeSlots);
                self.stop_serving(reason, now, actions);
            }
            ElectorPhase::Master if is_lease_expired => {
                actions.push(ElectorAction::StopKeepalived);
                self.enter_phase(ElectorPhase::LeaseExpired, LEASE_EXPIRED, now);
            }
            // The metadata server keeps running behind closed ports, in case the VIP comes back.
            ElectorPhase::Master if is_vip_gone => {
                actions.extend([ElectorAction::RevokeSlots, ElectorAction::StartKeepalived]);
                self.enter_phase(ElectorPhase::Voter, VIP_LOST, now);
            }
            _ => {}
        }
    }

    /// The slot for the next vote request. The granted slot keeps the ports open meanwhile.
    fn other_slot(&self) -> usize {
        (self.granted_slot + 1) % LEASE_SLOTS
    }

    /// Votes for this node and requests the others' votes, after the caller has executed
    /// [`ElectorAction::RestartSlot`]. `now` must be read after that, so that this node's own vote
    /// outlasts the lease too.
    pub fn on_slot_restarted(&mut self, now: Duration) -> Vec<ElectorAction> {
        let mut actions = Vec::new();
        let me = self.setup.me;
        let term = self.choose_term();
        self.cast_vote(me, term, "it campaigns itself", now, &mut actions);

        let nonce = (self.setup.nonces)();
        self.rounds.push(VoteRound {
            nonce,
            slot: self.other_slot(),
            term,
            started: now,
            votes: BTreeSet::from([me]),
            is_won: false,
        });
        let request = VoteRequest {
            term,
            nonce,
            priority: self.setup.priority,
        };
        actions.push(ElectorAction::Broadcast(ElectionMessage::RequestVote(
            request,
        )));

        // This node may be a majority by itself.
        self.count_votes(nonce, now, &mut actions);
        actions
    }

    /// Chooses the term for the next vote request.
    ///
    /// While the metadata server of its own term still runs, the node keeps that term, and nothing
    /// needs restoring. Otherwise it takes a new one, because two histories must never share a
    /// term.
    fn choose_term(&mut self) -> Term {
        let ballot_term = self.ballot.term;
        let voted_for_itself = self.ballot.voted_for == Some(self.setup.me);
        if voted_for_itself && self.serving_term == Some(ballot_term) {
            return ballot_term;
        }

        let term = match self.campaign_term {
            Some(term) if term > ballot_term || (voted_for_itself && term == ballot_term) => term,
            _ => ballot_term.max(self.highest_term) + 1,
        };
        self.campaign_term = Some(term);
        term
    }

    /// Reports that the metadata server runs with the restored metadata, and that the chunkservers
    /// have connected. `copies` are the nodes that have the new history.
    ///
    /// Clients are admitted only when every possible majority includes a node with that history.
    /// The next Master then finds it, whatever fails.
    pub fn on_metadata_restored(
        &mut self,
        term: Term,
        copies: &BTreeSet<MachineId>,
        now: Duration,
    ) -> Vec<ElectorAction> {
        if self.phase != ElectorPhase::TakingOver
            || self.ballot.term != term
            || now >= self.lease_expires
        {
            return Vec::new();
        }

        self.serving_term = Some(term);
        if self.setup.voters.is_majority_without(self.setup.me, copies) {
            return Vec::new();
        }

        self.campaign_term = None;
        self.enter_phase(
            ElectorPhase::Master,
            "the metadata is restored, and every majority knows of it",
            now,
        );
        vec![ElectorAction::AdmitClients(term)]
    }

    /// Notes that a voter has refused because it has voted in `term`. That changes nothing yet: the
    /// answers of a majority may still arrive.
    fn note_later_term(&mut self, term: Term, now: Duration) {
        if term >= self.ballot.term
            && self.phase != ElectorPhase::Voter
            && self.later_term.is_none()
        {
            self.later_term = Some(LaterTerm {
                term,
                reported_at: now,
            });
        }
    }

    /// Gives up a term that a voter has moved past and no majority supports, and picks a later one.
    fn abandon_lost_term(&mut self, now: Duration, actions: &mut Vec<ElectorAction>) {
        let Some(later) = self.later_term else { return };
        let patience = self.setup.timing.request_interval * 2;
        if now < self.lease_expires || now.saturating_sub(later.reported_at) < patience {
            return;
        }

        self.later_term = None;
        self.stop_serving("a voter has moved on to a later term", now, actions);
        // A delayed answer must not win the term that was given up.
        self.rounds.clear();
        self.campaign_term = Some(later.term.max(self.ballot.term).max(self.highest_term) + 1);
    }

    /// Stops the metadata server or the restore, and becomes a voter. A candidate stays a
    /// candidate.
    fn stop_serving(
        &mut self,
        reason: &'static str,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        let was_serving = self.serving_term.take().is_some();
        if was_serving || self.phase == ElectorPhase::TakingOver {
            actions.push(ElectorAction::StopMetadataServer);
        }

        let keeps_phase = matches!(self.phase, ElectorPhase::Voter | ElectorPhase::Candidate);
        if was_serving && keeps_phase {
            let term = self.ballot.term;
            self.record(ElectionDecision::TermEnded { term, reason });
        }
        if self.phase == ElectorPhase::LeaseExpired {
            actions.push(ElectorAction::StartKeepalived);
        }
        if self.phase != ElectorPhase::Candidate {
            self.enter_phase(ElectorPhase::Voter, reason, now);
        }
    }

    fn enter_phase(&mut self, phase: ElectorPhase, reason: &'static str, now: Duration) {
        if phase != self.phase {
            self.record(ElectionDecision::PhaseChanged {
                from: self.phase,
                to: phase,
                term: self.ballot.term,
                reason,
            });
        }

        self.phase = phase;
        self.phase_since = now;
        self.pre_vote = None;
        if phase == ElectorPhase::Candidate {
            self.campaign_term = None;
            self.next_request = now;
        }
    }
}

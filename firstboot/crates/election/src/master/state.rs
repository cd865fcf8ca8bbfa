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
//! [`Timing::gate`].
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

pub use self::decision::Decision;
use self::prevote::PreVote;
use super::message::{Ask, Ballot, Message, Reign};
use super::timing::Timing;
use super::voters::Voters;
use crate::founder::{Draw, MachineId, Nonce};

/// The number of lease slots in the firewall.
pub const SLOTS: usize = 2;

const HELLO_INTERVAL: Duration = Duration::from_secs(1);

/// A node's role in the election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Only answers the requests of others.
    #[default]
    Voter,
    /// Has the VIP and requests votes.
    Candidate,
    /// Has a majority and is restoring the metadata. Clients are not admitted yet.
    Taker,
    /// Serves clients.
    Master,
    /// Was the Master and lost its majority, so its firewall has closed the ports. Requests
    /// pre-votes.
    Lapsed,
}

/// Something that the caller must do. It executes the actions in order, and stops at the first
/// failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Clear this slot's grant and restart its timer, then call [`Guard::stamped`].
    Stamp(usize),
    /// Write the ballot to disk, and flush it.
    Save(Ballot),
    Tell(Message),
    Answer(MachineId, Message),
    /// Grant this lease slot: the firewall admits clients until the slot's timer expires.
    Open(usize),
    /// Clear the grants of both slots, which closes the ports at once.
    Close,
    /// Restore the newest metadata among the nodes that voted, then call [`Guard::restored`].
    TakeOver(Reign),
    Admit(Reign),
    /// Stop the metadata server and set its files aside, because another node's are newer.
    End,
    /// Release the VIP by stopping keepalived until [`Output::StartAddress`].
    StopAddress,
    StartAddress,
    /// Release the VIP by stopping keepalived for [`Timing::candidate_rest`].
    RestAddress,
}

/// What an elector knows when it starts.
pub struct Start {
    pub me: MachineId,
    /// This node's priority in keepalived.
    pub priority: u8,
    pub voters: Voters,
    /// The last vote, as found on disk.
    pub ballot: Ballot,
    /// The term of the running metadata server, if an earlier daemon of this boot admitted clients
    /// to it.
    pub serves: Option<Reign>,
    /// The whole machine has just started, not only the daemon, so the node waits for the last
    /// Master.
    pub is_boot: bool,
    pub timing: Timing,
    pub draw: Draw,
}

/// A vote request that may still be answered.
struct Round {
    number: Nonce,
    slot: usize,
    reign: Reign,
    /// Read just after the slot's timer was restarted.
    stamped: Duration,
    votes: BTreeSet<MachineId>,
    is_won: bool,
}

/// A voter's answer that it has already voted in a term at least as late as this node's.
#[derive(Clone, Copy)]
struct LaterTerm {
    term: Reign,
    reported_at: Duration,
}

/// A period in which a voter was heard without a gap.
struct Contact {
    since: Duration,
    last: Duration,
}

/// One node's state machine. Takes messages and the time, and returns actions.
pub struct Guard {
    start: Start,
    started: Duration,
    ballot: Ballot,
    /// Before this time, the vote must not go to anybody but the node in `ballot`.
    bound: Duration,
    phase: Phase,
    since: Duration,
    homeless: Option<Duration>,
    /// The term of the metadata with which the local metadata server runs.
    serves: Option<Reign>,
    /// The term for which this node campaigns, which may be ahead of the ballot's.
    campaign: Option<Reign>,
    /// The highest term in which any node is known to have voted.
    highest_term: Reign,
    /// The latest term that another node is known to have won, and that node.
    winner: Ballot,
    pre_vote: Option<PreVote>,
    /// The open vote requests, at most one for each slot.
    rounds: Vec<Round>,
    /// The slot that was granted last.
    open_slot: usize,
    /// The first such answer since this node last won a round or changed its vote.
    late: Option<LaterTerm>,
    /// Until when the firewall keeps the ports open.
    open: Duration,
    next_ask: Duration,
    next_hello: Duration,
    /// Until when this candidate sends no requests, to let one with a higher priority win.
    pauses: Duration,
    heard: BTreeMap<MachineId, Contact>,
    /// For the log only. The election never depends on these two.
    decisions: Vec<Decision>,
    last_refusals: BTreeMap<MachineId, Decision>,
}

impl Guard {
    /// A new elector does not know when it last voted, so it binds its vote as if that were `now`.
    pub fn new(setup: Start, now: Duration) -> Self {
        Self {
            started: now,
            ballot: setup.ballot,
            bound: now + setup.timing.vote,
            phase: Phase::Voter,
            since: now,
            homeless: None,
            serves: setup.serves,
            campaign: None,
            highest_term: 0,
            winner: Ballot::default(),
            pre_vote: None,
            rounds: Vec::new(),
            open_slot: 0,
            late: None,
            open: now,
            next_ask: now,
            next_hello: now,
            pauses: now,
            heard: BTreeMap::new(),
            decisions: Vec::new(),
            last_refusals: BTreeMap::new(),
            start: setup,
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn timing(&self) -> Timing {
        self.start.timing
    }

    /// Does this node have a majority at the time `now`? If so, no other node can have one.
    pub fn leads(&self, now: Duration) -> bool {
        matches!(self.phase, Phase::Taker | Phase::Master) && now < self.open
    }

    /// This node's last vote.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The term of the metadata with which the local metadata server runs.
    pub fn serves(&self) -> Option<Reign> {
        self.serves
    }

    pub fn set_priority(&mut self, priority: u8) {
        self.start.priority = priority;
    }

    /// Replaces the voters. Answers to earlier requests no longer count.
    pub fn set_voters(&mut self, voters: Voters) {
        self.start.voters = voters;
        self.rounds.clear();
    }

    /// Is this the Master, and has a majority of the current voters voted for it since they were
    /// set?
    pub fn may_change_voters(&self) -> bool {
        self.phase == Phase::Master && self.rounds.iter().any(|round| round.is_won)
    }

    /// Adopts `ballot` without an election: on the founder when voting begins, and for
    /// `cias promote --alone`.
    pub fn begin_at(&mut self, ballot: Ballot, serving_term: Option<Reign>) {
        self.ballot = ballot;
        self.serves = serving_term;
    }

    /// Ends this node's term for good. The ports are closed first, so the voters need not wait for
    /// their votes to expire. `reason` is for the log.
    pub fn resign(&mut self, reason: &'static str, now: Duration) -> Vec<Output> {
        let mut actions = vec![Output::Close];
        self.end(reason, now, &mut actions);
        self.enter(Phase::Voter, reason, now);
        self.rounds.clear();

        if self.ballot.to == Some(self.start.me) {
            self.open = now;
            self.bound = now;
            actions.push(Output::Tell(Message::Resign(self.ballot.reign)));
        }
        actions
    }

    /// May keepalived give this node the VIP? It may if the node could become the Master.
    pub fn may_have_address(&self, now: Duration) -> bool {
        let timing = &self.start.timing;
        let was_master = self.ballot.to == Some(self.start.me);
        let waits_for_last_master =
            self.start.is_boot && now.saturating_sub(self.started) < timing.returns;

        match self.phase {
            Phase::Lapsed => false,
            Phase::Candidate | Phase::Taker | Phase::Master => true,
            Phase::Voter if was_master => self.has_heard_majority_for(Duration::ZERO, now),
            Phase::Voter => {
                self.has_heard_majority_for(timing.steady, now) && !waits_for_last_master
            }
        }
    }

    /// Has a majority, this node included, been reachable for the whole of the last `period`?
    fn has_heard_majority_for(&self, period: Duration, now: Duration) -> bool {
        let mut reachable = BTreeSet::from([self.start.me]);
        for (voter, contact) in &self.heard {
            let is_reachable = now.saturating_sub(contact.last) < self.start.timing.silent;
            if is_reachable && now.saturating_sub(contact.since) >= period {
                reachable.insert(*voter);
            }
        }
        self.start.voters.is_majority(&reachable)
    }

    /// Handles timeouts and changes of the VIP, and sends what is due. `has_vip` must be false if
    /// the node has the VIP but must not campaign.
    pub fn tick(&mut self, now: Duration, has_vip: bool) -> Vec<Output> {
        let mut actions = Vec::new();
        self.update_phase(now, has_vip, &mut actions);
        self.give_up(now, &mut actions);

        if now >= self.next_hello {
            self.next_hello = now + HELLO_INTERVAL;
            actions.push(Output::Tell(Message::Hello));
        }
        if now >= self.next_ask && self.may_request_votes(now) {
            self.send_request(now, &mut actions);
        }
        actions
    }

    fn update_phase(&mut self, now: Duration, has_vip: bool, actions: &mut Vec<Output>) {
        const VIP_LOST: &str = "it has lost the VIP, or may no longer lead";
        const LEASE_EXPIRED: &str = "no majority has renewed its lease";

        let timing = self.start.timing;
        self.homeless = if has_vip {
            None
        } else {
            self.homeless.or(Some(now))
        };
        let is_vip_gone = self
            .homeless
            .is_some_and(|lost_at| now.saturating_sub(lost_at) >= timing.homeless);
        let is_lease_expired = now >= self.open;

        match self.phase {
            Phase::Voter if has_vip => {
                self.enter(Phase::Candidate, "keepalived has given it the VIP", now);
            }
            Phase::Candidate if !has_vip => self.enter(Phase::Voter, VIP_LOST, now),
            Phase::Candidate if now.saturating_sub(self.since) >= timing.candidate => {
                actions.push(Output::RestAddress);
                self.enter(Phase::Voter, "its campaign has found no majority", now);
            }
            Phase::Taker if is_lease_expired || is_vip_gone => {
                let reason = if is_lease_expired {
                    LEASE_EXPIRED
                } else {
                    VIP_LOST
                };
                actions.push(Output::Close);
                self.end(reason, now, actions);
            }
            Phase::Master if is_lease_expired => {
                actions.push(Output::StopAddress);
                self.enter(Phase::Lapsed, LEASE_EXPIRED, now);
            }
            // The metadata server keeps running behind closed ports, in case the VIP comes back.
            Phase::Master if is_vip_gone => {
                actions.extend([Output::Close, Output::StartAddress]);
                self.enter(Phase::Voter, VIP_LOST, now);
            }
            _ => {}
        }
    }

    /// The slot for the next vote request. The granted slot keeps the ports open meanwhile.
    fn other_slot(&self) -> usize {
        (self.open_slot + 1) % SLOTS
    }

    /// Votes for this node and requests the others' votes, after the caller has executed
    /// [`Output::Stamp`]. `now` must be read after that, so that this node's own vote outlasts the
    /// lease too.
    pub fn stamped(&mut self, now: Duration) -> Vec<Output> {
        let mut actions = Vec::new();
        let me = self.start.me;
        let term = self.wanted();
        self.vote(me, term, "it campaigns itself", now, &mut actions);

        let nonce = (self.start.draw)();
        self.rounds.push(Round {
            number: nonce,
            slot: self.other_slot(),
            reign: term,
            stamped: now,
            votes: BTreeSet::from([me]),
            is_won: false,
        });
        let request = Ask {
            reign: term,
            round: nonce,
            priority: self.start.priority,
        };
        actions.push(Output::Tell(Message::Ask(request)));

        // This node may be a majority by itself.
        self.count(nonce, now, &mut actions);
        actions
    }

    /// Chooses the term for the next vote request.
    ///
    /// While the metadata server of its own term still runs, the node keeps that term, and nothing
    /// needs restoring. Otherwise it takes a new one, because two histories must never share a
    /// term.
    fn wanted(&mut self) -> Reign {
        let ballot_term = self.ballot.reign;
        let voted_for_itself = self.ballot.to == Some(self.start.me);
        if voted_for_itself && self.serves == Some(ballot_term) {
            return ballot_term;
        }

        let term = match self.campaign {
            Some(term) if term > ballot_term || (voted_for_itself && term == ballot_term) => term,
            _ => ballot_term.max(self.highest_term) + 1,
        };
        self.campaign = Some(term);
        term
    }

    /// Reports that the metadata server runs with the restored metadata, and that the chunkservers
    /// have connected. `copies` are the nodes that have the new history.
    ///
    /// Clients are admitted only when every possible majority includes a node with that history.
    /// The next Master then finds it, whatever fails.
    pub fn restored(
        &mut self,
        term: Reign,
        copies: &BTreeSet<MachineId>,
        now: Duration,
    ) -> Vec<Output> {
        if self.phase != Phase::Taker || self.ballot.reign != term || now >= self.open {
            return Vec::new();
        }

        self.serves = Some(term);
        if self.start.voters.is_majority_without(self.start.me, copies) {
            return Vec::new();
        }

        self.campaign = None;
        self.enter(
            Phase::Master,
            "the metadata is restored, and every majority knows of it",
            now,
        );
        vec![Output::Admit(term)]
    }

    /// Notes that a voter has refused because it has voted in `term`. That changes nothing yet: the
    /// answers of a majority may still arrive.
    fn is_late(&mut self, term: Reign, now: Duration) {
        if term >= self.ballot.reign && self.phase != Phase::Voter && self.late.is_none() {
            self.late = Some(LaterTerm {
                term,
                reported_at: now,
            });
        }
    }

    /// Gives up a term that a voter has moved past and no majority supports, and picks a later one.
    fn give_up(&mut self, now: Duration, actions: &mut Vec<Output>) {
        let Some(later) = self.late else { return };
        let patience = self.start.timing.ask * 2;
        if now < self.open || now.saturating_sub(later.reported_at) < patience {
            return;
        }

        self.late = None;
        self.end("a voter has moved on to a later term", now, actions);
        // A delayed answer must not win the term that was given up.
        self.rounds.clear();
        self.campaign = Some(later.term.max(self.ballot.reign).max(self.highest_term) + 1);
    }

    /// Stops the metadata server or the restore, and becomes a voter. A candidate stays a
    /// candidate.
    fn end(&mut self, reason: &'static str, now: Duration, actions: &mut Vec<Output>) {
        let was_serving = self.serves.take().is_some();
        if was_serving || self.phase == Phase::Taker {
            actions.push(Output::End);
        }
        if self.phase == Phase::Lapsed {
            actions.push(Output::StartAddress);
        }
        if self.phase != Phase::Candidate {
            self.enter(Phase::Voter, reason, now);
        }
    }

    fn enter(&mut self, phase: Phase, reason: &'static str, now: Duration) {
        if phase != self.phase {
            self.record(Decision::PhaseChanged {
                from: self.phase,
                to: phase,
                term: self.ballot.reign,
                reason,
            });
        }

        self.phase = phase;
        self.since = now;
        self.pre_vote = None;
        if phase == Phase::Candidate {
            self.campaign = None;
            self.next_ask = now;
        }
    }
}

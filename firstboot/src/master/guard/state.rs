//! The state machine of the guard.
//!
//! ```text
//!          the role's address comes           a majority votes              the metadata is restored
//!   Voter ──────────────────────► Candidate ────────────────────► Taker ─────────────────────────► Master
//!     ▲                               │   its metadata server still runs ──────────────────────────► │ ▲
//!     ├──── no majority, no address ◄─┘                                                              ▼ │
//!     └──── a majority is back, or another node was Master since ◄──────────────────────────────  Lapsed
//! ```
//!
//! The kernel holds the lease, in two slots. Before each question the guard takes a slot's word back and
//! stamps it, and with a majority it gives the word; the next question uses the other slot. The kernel lets
//! clients in as long as a slot has both: the word, and a stamp younger than [`Timing::gate`]. So a guard that
//! stalls opens nothing, and one that hangs closes the ports.

mod prevote;
mod vote;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::prevote::PreVote;
use super::message::{Ask, Ballot, Message, Reign};
use super::timing::Timing;
use super::voters::Voters;
use crate::election::{Draw, MachineId, Nonce};

/// The kernel's two slots.
pub const SLOTS: usize = 2;

/// What a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// It votes.
    #[default]
    Voter,
    /// It has the role's address and asks for votes.
    Candidate,
    /// It has a majority and restores the metadata. Clients do not get in.
    Taker,
    /// It serves.
    Master,
    /// It lost its majority: its kernel has closed the ports. It asks for pre-votes.
    Lapsed,
}

/// Something to do. The caller does it in this order, and stops at the first failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Take this slot's word back and stamp it, then call [`Guard::stamped`].
    Stamp(usize),
    /// Put this onto the disk, past its cache.
    Save(Ballot),
    /// Send this to all.
    Tell(Message),
    /// Send this to one node.
    Answer(MachineId, Message),
    /// Give this slot's word.
    Open(usize),
    /// Take the words of both slots back.
    Close,
    /// Restore the newest metadata of the nodes that voted, then call [`Guard::restored`].
    TakeOver(Reign),
    /// Let clients in.
    Admit(Reign),
    /// End the metadata server, and set its files aside: another node's are newer.
    End,
    /// Let go of the role's address: keepalived ends until [`Output::StartAddress`].
    StopAddress,
    /// Have keepalived run.
    StartAddress,
    /// The same after [`Timing::candidate_rest`].
    RestAddress,
}

/// Who it is, and what it knows when it starts.
pub struct Start {
    /// This machine.
    pub me: MachineId,
    /// keepalived's priority.
    pub priority: u8,
    /// All voters.
    pub voters: Voters,
    /// What its disk has.
    pub ballot: Ballot,
    /// The reign with whose metadata its metadata server runs, if an earlier guard let clients in.
    pub serves: Option<Reign>,
    /// The machine has just started, and not only this program: the last Master is waited for.
    pub is_boot: bool,
    /// The terms.
    pub timing: Timing,
    /// Draws the numbers of the questions.
    pub draw: Draw,
}

/// A question that may still be answered.
struct Round {
    number: Nonce,
    slot: usize,
    reign: Reign,
    stamped: Duration,
    votes: BTreeSet<MachineId>,
    is_won: bool,
}

/// One node's guard.
pub struct Guard {
    start: Start,
    started: Duration,
    ballot: Ballot,
    /// Until when its vote stays where it is.
    bound: Duration,
    phase: Phase,
    /// Since when.
    since: Duration,
    /// Since when it has been without the role's address.
    homeless: Option<Duration>,
    /// The reign of the metadata with which its metadata server runs.
    serves: Option<Reign>,
    /// The reign for which it asks, if that is not the ballot's.
    campaign: Option<Reign>,
    /// The highest term in which any node is known to have voted.
    highest_term: Reign,
    /// The latest term that another node is known to have won, and that node.
    winner: Ballot,
    /// The pre-vote that it waits for.
    pre_vote: Option<PreVote>,
    /// The questions that were stamped in the two slots.
    rounds: Vec<Round>,
    /// The slot that last got the word.
    open_slot: usize,
    /// The first voter that has voted in a later reign, and when it said so.
    late: Option<(Reign, Duration)>,
    /// Until when the kernel keeps the ports open.
    open: Duration,
    next_ask: Duration,
    next_hello: Duration,
    /// Until when it lets a node with a higher priority ask.
    pauses: Duration,
    /// Since when each voter has been heard without a gap, and when last.
    heard: BTreeMap<MachineId, (Duration, Duration)>,
}

impl Guard {
    /// A guard that starts now. It keeps its vote as if it had just given it, as it does not know when it did.
    pub fn new(start: Start, now: Duration) -> Self {
        Self {
            started: now,
            ballot: start.ballot,
            bound: now + start.timing.vote,
            phase: Phase::Voter,
            since: now,
            homeless: None,
            serves: start.serves,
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
            start,
        }
    }

    /// What it is.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Has it a majority at the time `now`, so that no other node can have one?
    pub fn leads(&self, now: Duration) -> bool {
        matches!(self.phase, Phase::Taker | Phase::Master) && now < self.open
    }

    /// Its last vote.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The reign of the metadata with which its metadata server runs.
    pub fn serves(&self) -> Option<Reign> {
        self.serves
    }

    /// keepalived has another priority now.
    pub fn set_priority(&mut self, priority: u8) {
        self.start.priority = priority;
    }

    /// Goes on with other voters. Answers to earlier questions no longer count.
    pub fn set_voters(&mut self, voters: Voters) {
        self.start.voters = voters;
        self.rounds.clear();
    }

    /// Is this the Master, and has a majority of the present voters voted for it since they were set?
    pub fn may_change_voters(&self) -> bool {
        self.phase == Phase::Master && self.rounds.iter().any(|round| round.is_won)
    }

    /// Takes this vote as its last one: on the founder when the nodes begin to vote, or by a person's word.
    pub fn begin_at(&mut self, ballot: Ballot, serves: Option<Reign>) {
        (self.ballot, self.serves) = (ballot, serves);
    }

    /// Ends its reign for good. The ports are closed first, so that the votes need not run out.
    pub fn resign(&mut self, now: Duration) -> Vec<Output> {
        let mut out = vec![Output::Close];
        self.end(now, &mut out);
        self.enter(Phase::Voter, now);
        self.rounds.clear();
        if self.ballot.to == Some(self.start.me) {
            (self.open, self.bound) = (now, now);
            out.push(Output::Tell(Message::Resign(self.ballot.reign)));
        }
        out
    }

    /// May keepalived give this node the role's address? That is so if it could become Master.
    pub fn may_have_address(&self, now: Duration) -> bool {
        let Timing {
            steady,
            silent,
            returns,
            ..
        } = self.start.timing;
        let was_master = self.ballot.to == Some(self.start.me);
        let hears = |for_so_long: Duration| {
            let steady = self.heard.iter().filter(|(_, (since, last))| {
                now.saturating_sub(*last) < silent && now.saturating_sub(*since) >= for_so_long
            });
            let mut voters: BTreeSet<MachineId> = steady.map(|(id, _)| *id).collect();
            voters.insert(self.start.me);
            self.start.voters.is_majority(&voters)
        };
        match self.phase {
            Phase::Lapsed => false,
            Phase::Candidate | Phase::Taker | Phase::Master => true,
            Phase::Voter if was_master => hears(Duration::ZERO),
            Phase::Voter => {
                hears(steady)
                    && (!self.start.is_boot || now.saturating_sub(self.started) >= returns)
            }
        }
    }

    /// Looks at the time and at keepalived. Due every tenth of a second.
    pub fn tick(&mut self, now: Duration, has_address: bool) -> Vec<Output> {
        let mut out = Vec::new();
        let Timing {
            candidate,
            homeless,
            ..
        } = self.start.timing;
        self.homeless = if has_address {
            None
        } else {
            self.homeless.or(Some(now))
        };
        let is_homeless = self
            .homeless
            .is_some_and(|since| now.saturating_sub(since) >= homeless);
        match self.phase {
            Phase::Voter if has_address => self.enter(Phase::Candidate, now),
            Phase::Candidate if !has_address => self.enter(Phase::Voter, now),
            Phase::Candidate if now.saturating_sub(self.since) >= candidate => {
                out.push(Output::RestAddress);
                self.enter(Phase::Voter, now);
            }
            Phase::Taker if now >= self.open || is_homeless => {
                out.push(Output::Close);
                self.end(now, &mut out);
            }
            Phase::Master if now >= self.open => {
                out.push(Output::StopAddress);
                self.enter(Phase::Lapsed, now);
            }
            // Its metadata server runs on behind closed ports, in case the address comes back.
            Phase::Master if is_homeless => {
                out.extend([Output::Close, Output::StartAddress]);
                self.enter(Phase::Voter, now);
            }
            _ => {}
        }
        self.give_up(now, &mut out);
        if now >= self.next_hello {
            self.next_hello = now + Duration::from_secs(1);
            out.push(Output::Tell(Message::Hello));
        }
        if now >= self.next_ask && self.may_request_votes(now) {
            self.send_request(now, &mut out);
        }
        out
    }

    /// The slot for the next question. The other one keeps the ports open meanwhile.
    fn other_slot(&self) -> usize {
        (self.open_slot + 1) % SLOTS
    }

    /// The slot was stamped: votes for itself and asks the others. `now` is read after the stamp, so that its
    /// own vote outlasts the kernel's term, too.
    pub fn stamped(&mut self, now: Duration) -> Vec<Output> {
        let mut out = Vec::new();
        let me = self.start.me;
        let reign = self.wanted();
        self.vote(
            Ballot {
                reign,
                to: Some(me),
            },
            now,
            &mut out,
        );
        let number = (self.start.draw)();
        let votes = BTreeSet::from([me]);
        let slot = self.other_slot();
        self.rounds.push(Round {
            number,
            slot,
            reign,
            stamped: now,
            votes,
            is_won: false,
        });
        out.push(Output::Tell(Message::Ask(Ask {
            reign,
            round: number,
            priority: self.start.priority,
        })));
        self.count(number, now, &mut out);
        out
    }

    /// The reign for which it asks: the present one if its metadata server still runs, so that nothing is
    /// restored; otherwise a new one, because two histories must not have the same number.
    fn wanted(&mut self) -> Reign {
        let Ballot { reign, to } = self.ballot;
        let is_own = to == Some(self.start.me);
        if is_own && self.serves == Some(reign) {
            return reign;
        }
        let asked = self
            .campaign
            .filter(|asked| *asked > reign || is_own && *asked == reign);
        *self
            .campaign
            .insert(asked.unwrap_or(reign.max(self.highest_term) + 1))
    }

    /// The metadata server runs with the restored metadata, the chunkservers are in, and the nodes `copies`
    /// have the new metadata. Clients get in once no majority is left without it: the next Master then finds
    /// it whatever fails.
    pub fn restored(
        &mut self,
        reign: Reign,
        copies: &BTreeSet<MachineId>,
        now: Duration,
    ) -> Vec<Output> {
        if self.phase != Phase::Taker || self.ballot.reign != reign || now >= self.open {
            return Vec::new();
        }
        self.serves = Some(reign);
        if self.start.voters.is_majority_without(self.start.me, copies) {
            return Vec::new();
        }
        self.campaign = None;
        self.enter(Phase::Master, now);
        vec![Output::Admit(reign)]
    }

    /// A voter has voted in this reign since. One voter that wanted another Master changes nothing as long as
    /// a majority votes for this one, whose answers may still come.
    fn is_late(&mut self, reign: Reign, now: Duration) {
        if reign >= self.ballot.reign && self.phase != Phase::Voter && self.late.is_none() {
            self.late = Some((reign, now));
        }
    }

    /// Gives up the reign for which it asks in vain, and asks for a later one.
    fn give_up(&mut self, now: Duration, out: &mut Vec<Output>) {
        let patience = self.start.timing.ask * 2;
        let is_due = |(_, since): &mut (Reign, Duration)| {
            now >= self.open && now.saturating_sub(*since) >= patience
        };
        if let Some((reign, _)) = self.late.take_if(is_due) {
            self.end(now, out);
            // A late answer must not win the term that was given up.
            self.rounds.clear();
            self.campaign = Some(reign.max(self.ballot.reign).max(self.highest_term) + 1);
        }
    }

    /// Ends its metadata server, or the restore, and is a voter again; a candidate remains one.
    fn end(&mut self, now: Duration, out: &mut Vec<Output>) {
        if self.serves.take().is_some() || self.phase == Phase::Taker {
            out.push(Output::End);
        }
        if self.phase == Phase::Lapsed {
            out.push(Output::StartAddress);
        }
        if self.phase != Phase::Candidate {
            self.enter(Phase::Voter, now);
        }
    }

    fn enter(&mut self, phase: Phase, now: Duration) {
        (self.phase, self.since) = (phase, now);
        self.pre_vote = None;
        if phase == Phase::Candidate {
            (self.campaign, self.next_ask) = (None, now);
        }
    }
}

//! A deliberately frozen copy of the state machine of release ca2d6a9, without its comments and
//! without the methods that no test calls.
//!
//! The tests of mixed clusters run it against the current code, as happens during an upgrade. Do
//! not fix, tidy or extend its logic: it must keep behaving like the nodes in the field. Only the
//! names of the types and public methods follow the product, so that the tests can drive both
//! alike.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::founder::{MachineId, Nonce};
use crate::master::message::{Ask, Ballot, Message, Reign};
use crate::master::state::{Output, Phase, SLOTS, Start};
use crate::master::timing::Timing;

struct Round {
    number: Nonce,
    slot: usize,
    reign: Reign,
    stamped: Duration,
    votes: BTreeSet<MachineId>,
    is_won: bool,
}

pub struct Guard {
    start: Start,
    started: Duration,
    ballot: Ballot,
    bound: Duration,
    phase: Phase,
    since: Duration,
    homeless: Option<Duration>,
    serves: Option<Reign>,
    campaign: Option<Reign>,
    rounds: Vec<Round>,
    open_slot: usize,
    late: Option<(Reign, Duration)>,
    open: Duration,
    next_ask: Duration,
    next_hello: Duration,
    pauses: Duration,
    heard: BTreeMap<MachineId, (Duration, Duration)>,
}

impl Guard {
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

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn leads(&self, now: Duration) -> bool {
        matches!(self.phase, Phase::Taker | Phase::Master) && now < self.open
    }

    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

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

    pub fn tick(&mut self, now: Duration, has_address: bool) -> Vec<Output> {
        let mut out = Vec::new();
        let Timing {
            ask,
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
        let is_free = now >= self.bound || self.ballot.to == Some(self.start.me);
        if self.phase != Phase::Voter && now >= self.next_ask && now >= self.pauses && is_free {
            self.next_ask = now + ask;
            let slot = self.other_slot();
            self.rounds.retain(|round| round.slot != slot);
            out.push(Output::Stamp(slot));
        }
        out
    }

    fn other_slot(&self) -> usize {
        (self.open_slot + 1) % SLOTS
    }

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
        let (votes, slot) = (BTreeSet::from([me]), self.other_slot());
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

    fn wanted(&mut self) -> Reign {
        let Ballot { reign, to } = self.ballot;
        let is_own = to == Some(self.start.me);
        if is_own && self.serves == Some(reign) {
            return reign;
        }
        let asked = self
            .campaign
            .filter(|asked| *asked > reign || is_own && *asked == reign);
        *self.campaign.insert(asked.unwrap_or(reign + 1))
    }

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

    fn is_late(&mut self, reign: Reign, now: Duration) {
        if reign >= self.ballot.reign && self.phase != Phase::Voter && self.late.is_none() {
            self.late = Some((reign, now));
        }
    }

    fn give_up(&mut self, now: Duration, out: &mut Vec<Output>) {
        let patience = self.start.timing.ask * 2;
        let is_due = |(_, since): &mut (Reign, Duration)| {
            now >= self.open && now.saturating_sub(*since) >= patience
        };
        if let Some((reign, _)) = self.late.take_if(is_due) {
            self.end(now, out);
            self.campaign = Some(reign.max(self.ballot.reign) + 1);
        }
    }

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
        if phase == Phase::Candidate {
            (self.campaign, self.next_ask) = (None, now);
        }
    }

    pub fn hear(&mut self, from: MachineId, message: Message, now: Duration) -> Vec<Output> {
        let mut out = Vec::new();
        if from == self.start.me || !self.start.voters.has(from) {
            return out;
        }
        let silent = self.start.timing.silent;
        let heard = self.heard.entry(from).or_insert((now, now));
        if now.saturating_sub(heard.1) >= silent {
            heard.0 = now;
        }
        heard.1 = now;
        match message {
            Message::Resign(reign)
                if self.ballot
                    == (Ballot {
                        reign,
                        to: Some(from),
                    }) =>
            {
                self.bound = now;
            }
            Message::Hello | Message::Resign(_) => {}
            Message::Ask(ask) => self.answer(from, ask, now, &mut out),
            Message::Vote { reign, round } => {
                if let Some(found) = self
                    .rounds
                    .iter_mut()
                    .find(|found| found.number == round && found.reign == reign)
                {
                    found.votes.insert(from);
                    self.count(round, now, &mut out);
                }
            }
            Message::Later(reign) => self.is_late(reign, now),
        }
        out
    }

    fn answer(&mut self, from: MachineId, ask: Ask, now: Duration, out: &mut Vec<Output>) {
        let is_higher = (ask.priority, from) > (self.start.priority, self.start.me);
        if self.phase == Phase::Candidate && is_higher {
            self.pauses = now + self.start.timing.vote;
        }
        let Ballot { reign, to } = self.ballot;
        if ask.reign < reign || ask.reign == reign && to != Some(from) {
            out.push(Output::Answer(from, Message::Later(reign)));
            return;
        }
        if now < self.bound && to != Some(from) {
            return;
        }
        self.end(now, out);
        self.campaign = None;
        self.start.is_boot = false;
        self.vote(
            Ballot {
                reign: ask.reign,
                to: Some(from),
            },
            now,
            out,
        );
        out.push(Output::Answer(
            from,
            Message::Vote {
                reign: ask.reign,
                round: ask.round,
            },
        ));
    }

    fn vote(&mut self, ballot: Ballot, now: Duration, out: &mut Vec<Output>) {
        if self.ballot != ballot {
            self.ballot = ballot;
            self.rounds.clear();
            self.late = None;
            out.push(Output::Save(ballot));
        }
        self.bound = now + self.start.timing.vote;
    }

    fn count(&mut self, number: Nonce, now: Duration, out: &mut Vec<Output>) {
        let Timing { gate, .. } = self.start.timing;
        let voters = &self.start.voters;
        let won = self
            .rounds
            .iter_mut()
            .find(|round| round.number == number && !round.is_won);
        let Some(round) = won.filter(|round| voters.is_majority(&round.votes)) else {
            return;
        };
        round.is_won = true;
        self.late = None;
        self.campaign = Some(round.reign);
        let (slot, reign, until) = (round.slot, round.reign, round.stamped + gate);
        if until <= now {
            return;
        }
        match self.phase {
            Phase::Voter => {}
            Phase::Lapsed => {
                out.push(Output::StartAddress);
                self.enter(Phase::Voter, now);
            }
            Phase::Candidate => {
                (self.open, self.open_slot) = (until, slot);
                out.push(Output::Open(slot));
                if self.serves == Some(reign) {
                    self.enter(Phase::Master, now);
                    out.push(Output::Admit(reign));
                } else {
                    self.enter(Phase::Taker, now);
                    out.push(Output::TakeOver(reign));
                }
            }
            Phase::Taker | Phase::Master => {
                (self.open, self.open_slot) = (until, slot);
                out.push(Output::Open(slot));
            }
        }
    }
}

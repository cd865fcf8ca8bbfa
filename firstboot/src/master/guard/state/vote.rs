//! How the guard answers questions, and counts the answers to its own.

use std::time::Duration;

use super::{Guard, Output, Phase};
use crate::election::{MachineId, Nonce};
use crate::host::failpoint::is_left_out;
use crate::master::guard::message::{Ask, Ballot, Message, NO_TERM};
use crate::master::guard::timing::Timing;

impl Guard {
    /// Takes in the phase and the last vote of another node, which need not be a voter.
    pub fn observe(&mut self, from: MachineId, phase: Phase, ballot: Ballot) {
        let has_won = matches!(phase, Phase::Taker | Phase::Master) && ballot.to == Some(from);
        let is_new_winner = has_won && ballot.reign > self.winner.reign;
        let is_news = is_new_winner || ballot.reign > self.highest_term;
        if !is_news || is_left_out("pre-vote") {
            return;
        }

        self.highest_term = self.highest_term.max(ballot.reign);
        if is_new_winner {
            self.winner = ballot;
        }
    }

    /// Has its vote been with nobody, not even itself, for so long?
    pub fn has_been_free_for(&self, time: Duration, now: Duration) -> bool {
        now >= self.bound + time
    }

    /// Takes in a message that was proved to be new.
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
            _ if self.grants_pre_vote(message) => self.count_pre_vote(from, now, &mut out),
            Message::Resign(reign)
                if self.ballot
                    == (Ballot {
                        reign,
                        to: Some(from),
                    }) =>
            {
                self.bound = now
            }
            Message::Hello | Message::Resign(_) => {}
            Message::Ask(ask) if ask.reign == NO_TERM => {
                self.answer_pre_vote(from, ask, now, &mut out)
            }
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

    /// Of two candidates the one with the lower priority gives way.
    pub(super) fn gives_way_to(&self, from: MachineId, ask: Ask) -> bool {
        (ask.priority, from) > (self.start.priority, self.start.me)
    }

    fn answer(&mut self, from: MachineId, ask: Ask, now: Duration, out: &mut Vec<Output>) {
        if self.phase == Phase::Candidate && self.gives_way_to(from, ask) {
            self.pauses = now + self.start.timing.vote;
        }
        let Ballot { reign, to } = self.ballot;
        let wanted = Ballot {
            reign: ask.reign,
            to: Some(from),
        };
        // A term has only one winner, so those that voted for a loser may follow the winner in the same term.
        let follows_winner = ask.reign == reign && wanted == self.winner;
        if self.ballot.excludes(wanted) && !follows_winner {
            out.push(Output::Answer(from, Message::Later(reign)));
            return;
        }
        if now < self.bound && to != Some(from) {
            return;
        }
        // Its own reign is over. Its vote was free, so its kernel has closed the ports before.
        self.end(now, out);
        self.campaign = None;
        self.start.is_boot = false;
        self.vote(wanted, now, out);
        out.push(Output::Answer(
            from,
            Message::Vote {
                reign: ask.reign,
                round: ask.round,
            },
        ));
    }

    /// Gives its vote. The disk has it before anybody hears of it. Late answers to questions for another reign
    /// are worth nothing then.
    pub(super) fn vote(&mut self, ballot: Ballot, now: Duration, out: &mut Vec<Output>) {
        if self.ballot != ballot {
            self.ballot = ballot;
            self.rounds.clear();
            self.late = None;
            out.push(Output::Save(ballot));
        }
        self.bound = now + self.start.timing.vote;
    }

    /// Counts the votes of a question.
    pub(super) fn count(&mut self, number: Nonce, now: Duration, out: &mut Vec<Output>) {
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
        // It may have been about to give this reign up.
        self.late = None;
        self.campaign = Some(round.reign);
        let slot = round.slot;
        let reign = round.reign;
        let until = round.stamped + gate;
        if until <= now {
            return;
        }
        match self.phase {
            Phase::Voter => {}
            Phase::Lapsed => {
                // Nobody was Master since. The address comes back first, then it serves on.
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

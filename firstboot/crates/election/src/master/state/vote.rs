//! How the elector answers vote requests, and counts the answers to its own.

use std::time::Duration;

use super::{Contact, Decision, Guard, Output, Phase};
use crate::founder::{MachineId, Nonce};
use crate::master::message::{Ask, Ballot, Message, NO_TERM, Reign};
use cias_host::failpoint::{Precaution, is_left_out};

impl Guard {
    /// Learns from the phase and the last vote of another node, which need not be a voter.
    pub fn observe(&mut self, from: MachineId, phase: Phase, ballot: Ballot) {
        let has_won = matches!(phase, Phase::Taker | Phase::Master) && ballot.to == Some(from);
        let is_new_winner = has_won && ballot.reign > self.winner.reign;
        let is_news = is_new_winner || ballot.reign > self.highest_term;
        if !is_news || is_left_out(Precaution::PreVote) {
            return;
        }

        self.highest_term = self.highest_term.max(ballot.reign);
        if is_new_winner {
            self.winner = ballot;
        }
    }

    /// Has this node's vote been bound to nobody, not even to itself, for the last `period`?
    pub fn has_been_free_for(&self, period: Duration, now: Duration) -> bool {
        now >= self.bound + period
    }

    /// Handles a message. The caller has made sure that it is not a replay.
    pub fn hear(&mut self, from: MachineId, message: Message, now: Duration) -> Vec<Output> {
        let mut actions = Vec::new();
        if from == self.start.me || !self.start.voters.has(from) {
            return actions;
        }

        self.note_contact(from, now);
        if self.grants_pre_vote(message) {
            self.count_pre_vote(from, now, &mut actions);
            return actions;
        }

        match message {
            Message::Hello => {}
            Message::Resign(term) => {
                let resigned = Ballot {
                    reign: term,
                    to: Some(from),
                };
                if self.ballot == resigned {
                    self.bound = now;
                }
            }
            Message::Ask(request) if request.reign == NO_TERM => {
                self.answer_pre_vote(from, request, now, &mut actions);
            }
            Message::Ask(request) => self.answer(from, request, now, &mut actions),
            Message::Vote {
                reign: term,
                round: nonce,
            } => {
                let round = self
                    .rounds
                    .iter_mut()
                    .find(|round| round.number == nonce && round.reign == term);
                if let Some(round) = round {
                    round.votes.insert(from);
                    self.count(nonce, now, &mut actions);
                }
            }
            Message::Later(term) => self.is_late(term, now),
        }
        actions
    }

    fn note_contact(&mut self, voter: MachineId, now: Duration) {
        let contact = self.heard.entry(voter).or_insert(Contact {
            since: now,
            last: now,
        });
        if now.saturating_sub(contact.last) >= self.start.timing.silent {
            contact.since = now;
        }
        contact.last = now;
    }

    /// Of two candidates, the one with the lower priority gives way. The machine id breaks a tie.
    pub(super) fn gives_way_to(&self, from: MachineId, request: Ask) -> bool {
        (request.priority, from) > (self.start.priority, self.start.me)
    }

    fn answer(&mut self, from: MachineId, request: Ask, now: Duration, actions: &mut Vec<Output>) {
        if self.phase == Phase::Candidate && self.gives_way_to(from, request) {
            self.pauses = now + self.start.timing.vote;
        }

        let term = request.reign;
        let requested = Ballot {
            reign: term,
            to: Some(from),
        };
        // A term has only one winner, so whoever voted for a loser may follow the winner in the
        // same term.
        let follows_winner = term == self.ballot.reign && requested == self.winner;
        if self.ballot.excludes(requested) && !follows_winner {
            self.record_refusal(
                from,
                term,
                "this voter has already voted in that term or a later one",
            );
            actions.push(Output::Answer(from, Message::Later(self.ballot.reign)));
            return;
        }
        if now < self.bound && self.ballot.to != Some(from) {
            self.record_refusal(from, term, "the vote is still bound");
            return;
        }

        // If this node had a term of its own, that is over. Its vote was free, so its firewall has
        // already closed the ports.
        self.end("it votes for another node", now, actions);
        self.campaign = None;
        self.start.is_boot = false;

        let reason = if follows_winner {
            "that node has won the term"
        } else {
            "the vote was not bound to another node"
        };
        self.vote(from, term, reason, now, actions);
        actions.push(Output::Answer(
            from,
            Message::Vote {
                reign: term,
                round: request.round,
            },
        ));
    }

    /// Binds this node's vote to `candidate`. A changed ballot is saved before anybody hears of it,
    /// and voids this node's own open requests.
    pub(super) fn vote(
        &mut self,
        candidate: MachineId,
        term: Reign,
        reason: &'static str,
        now: Duration,
        actions: &mut Vec<Output>,
    ) {
        let ballot = Ballot {
            reign: term,
            to: Some(candidate),
        };
        if self.ballot != ballot {
            self.ballot = ballot;
            self.rounds.clear();
            self.late = None;
            actions.push(Output::Save(ballot));

            self.last_refusals.clear();
            self.record(Decision::VoteGranted {
                candidate,
                term,
                reason,
            });
        }
        self.bound = now + self.start.timing.vote;
    }

    /// Counts the votes for the request with this nonce, and acts when they first reach a majority.
    pub(super) fn count(&mut self, nonce: Nonce, now: Duration, actions: &mut Vec<Output>) {
        let Some(round) = self
            .rounds
            .iter_mut()
            .find(|round| round.number == nonce && !round.is_won)
        else {
            return;
        };
        if !self.start.voters.is_majority(&round.votes) {
            return;
        }

        round.is_won = true;
        let slot = round.slot;
        let term = round.reign;
        let lease_expires = round.stamped + self.start.timing.gate;

        // This node may have been about to give the term up.
        self.late = None;
        self.campaign = Some(term);
        if lease_expires <= now {
            return;
        }

        match self.phase {
            Phase::Voter => {}
            Phase::Lapsed => {
                // Nobody else was the Master meanwhile. The node serves again once it has the VIP
                // back.
                actions.push(Output::StartAddress);
                self.enter(
                    Phase::Voter,
                    "its majority is back, so it waits for the VIP",
                    now,
                );
            }
            Phase::Candidate => {
                self.extend_lease(slot, lease_expires, actions);
                if self.serves == Some(term) {
                    self.enter(
                        Phase::Master,
                        "a majority has voted for it, and its metadata server still runs",
                        now,
                    );
                    actions.push(Output::Admit(term));
                } else {
                    self.enter(Phase::Taker, "a majority has voted for it", now);
                    actions.push(Output::TakeOver(term));
                }
            }
            Phase::Taker | Phase::Master => self.extend_lease(slot, lease_expires, actions),
        }
    }

    fn extend_lease(&mut self, slot: usize, expires: Duration, actions: &mut Vec<Output>) {
        self.open = expires;
        self.open_slot = slot;
        actions.push(Output::Open(slot));
    }
}

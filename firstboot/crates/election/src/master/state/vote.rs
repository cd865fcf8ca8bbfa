//! How the elector answers vote requests, and counts the answers to its own.

use std::time::Duration;

use cias_host::failpoint::{Precaution, is_left_out};

use super::{Contact, ElectionDecision, Elector, ElectorAction, ElectorPhase};
use crate::founder::{MachineId, Nonce};
use crate::master::message::{Ballot, ElectionMessage, NO_TERM, Term, VoteRequest};

impl Elector {
    /// Learns from the phase and the last vote of another node, which need not be a voter.
    pub fn observe(&mut self, from: MachineId, phase: ElectorPhase, ballot: Ballot) {
        let has_won = matches!(phase, ElectorPhase::TakingOver | ElectorPhase::Master)
            && ballot.voted_for == Some(from);
        let is_new_winner = has_won && ballot.term > self.winner.term;
        let is_news = is_new_winner || ballot.term > self.highest_term;
        if !is_news || is_left_out(Precaution::PreVote) {
            return;
        }

        self.highest_term = self.highest_term.max(ballot.term);
        if is_new_winner {
            self.winner = ballot;
        }
    }

    /// For how long this node's vote has been bound to nobody, not even to itself; `None` while it
    /// is bound.
    pub(crate) fn vote_free_for(&self, now: Duration) -> Option<Duration> {
        now.checked_sub(self.vote_bound_until)
    }

    /// Handles a message. The caller has made sure that it is not a replay.
    pub fn receive(
        &mut self,
        from: MachineId,
        message: ElectionMessage,
        now: Duration,
    ) -> Vec<ElectorAction> {
        let mut actions = Vec::new();
        if from == self.setup.me || !self.setup.voters.contains(from) {
            return actions;
        }

        self.note_contact(from, now);
        if self.grants_pre_vote(message) {
            self.count_pre_vote(from, now, &mut actions);
            return actions;
        }

        match message {
            ElectionMessage::Hello => {}
            ElectionMessage::Resign(term) => {
                let resigned = Ballot {
                    term,
                    voted_for: Some(from),
                };
                if self.ballot == resigned {
                    self.vote_bound_until = now;
                }
            }
            ElectionMessage::RequestVote(request) if request.term == NO_TERM => {
                self.answer_pre_vote(from, request, now, &mut actions);
            }
            ElectionMessage::RequestVote(request) => {
                self.answer_vote_request(from, request, now, &mut actions);
            }
            ElectionMessage::Vote { term, nonce } => {
                let round = self
                    .rounds
                    .iter_mut()
                    .find(|round| round.nonce == nonce && round.term == term);
                if let Some(round) = round {
                    round.votes.insert(from);
                    self.count_votes(nonce, now, &mut actions);
                }
            }
            ElectionMessage::LaterTerm(term) => self.note_later_term(term, now),
        }
        actions
    }

    fn note_contact(&mut self, voter: MachineId, now: Duration) {
        let contact = self.contacts.entry(voter).or_insert(Contact {
            since: now,
            last: now,
        });
        if now.saturating_sub(contact.last) >= self.setup.timing.peer_timeout {
            contact.since = now;
        }
        contact.last = now;
    }

    /// Of two candidates, the one with the lower priority gives way. The machine id breaks a tie.
    pub(super) fn gives_way_to(&self, from: MachineId, request: VoteRequest) -> bool {
        (request.priority, from) > (self.setup.priority, self.setup.me)
    }

    fn answer_vote_request(
        &mut self,
        from: MachineId,
        request: VoteRequest,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        if self.phase == ElectorPhase::Candidate && self.gives_way_to(from, request) {
            self.yields_until = now + self.setup.timing.vote_binding;
        }

        let term = request.term;
        let requested = Ballot {
            term,
            voted_for: Some(from),
        };
        // A term has only one winner, so whoever voted for a loser may follow the winner in the
        // same term.
        let follows_winner = term == self.ballot.term && requested == self.winner;
        if self.ballot.excludes(requested) && !follows_winner {
            self.record_refusal(
                from,
                term,
                "this voter has already voted in that term or a later one",
            );
            actions.push(ElectorAction::Reply(
                from,
                ElectionMessage::LaterTerm(self.ballot.term),
            ));
            return;
        }
        if now < self.vote_bound_until && self.ballot.voted_for != Some(from) {
            self.record_refusal(from, term, "the vote is still bound");
            return;
        }

        // If this node had a term of its own, that is over. Its vote was free, so its firewall has
        // already closed the ports.
        self.stop_serving("it votes for another node", now, actions);
        self.campaign_term = None;
        self.setup.is_boot = false;

        let reason = if follows_winner {
            "that node has won the term"
        } else {
            "the vote was not bound to another node"
        };
        self.cast_vote(from, term, reason, now, actions);
        actions.push(ElectorAction::Reply(
            from,
            ElectionMessage::Vote {
                term,
                nonce: request.nonce,
            },
        ));
    }

    /// Binds this node's vote to `candidate`. A changed ballot is saved before anybody hears of it,
    /// and voids this node's own open requests.
    pub(super) fn cast_vote(
        &mut self,
        candidate: MachineId,
        term: Term,
        reason: &'static str,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        let ballot = Ballot {
            term,
            voted_for: Some(candidate),
        };
        if self.ballot != ballot {
            self.ballot = ballot;
            self.rounds.clear();
            self.later_term = None;
            actions.push(ElectorAction::SaveBallot(ballot));

            self.last_refusals.clear();
            self.record(ElectionDecision::VoteGranted {
                candidate,
                term,
                reason,
            });
        }
        self.vote_bound_until = now + self.setup.timing.vote_binding;
    }

    /// Counts the votes for the request with this nonce, and acts when they first reach a majority.
    pub(super) fn count_votes(
        &mut self,
        nonce: Nonce,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        let Some(round) = self
            .rounds
            .iter_mut()
            .find(|round| round.nonce == nonce && !round.is_won)
        else {
            return;
        };
        if !self.setup.voters.is_majority(&round.votes) {
            return;
        }

        round.is_won = true;
        let slot = round.slot;
        let term = round.term;
        let lease_expires = round.started + self.setup.timing.lease;

        // This node may have been about to give the term up.
        self.later_term = None;
        self.campaign_term = Some(term);
        if lease_expires <= now {
            return;
        }

        match self.phase {
            ElectorPhase::Voter => {}
            ElectorPhase::LeaseExpired => {
                // Nobody else was the Master meanwhile. The node serves again once it has the VIP
                // back.
                actions.push(ElectorAction::StartKeepalived);
                self.enter_phase(
                    ElectorPhase::Voter,
                    "its majority is back, so it waits for the VIP",
                    now,
                );
            }
            ElectorPhase::Candidate => {
                self.extend_lease(slot, lease_expires, actions);
                if self.serving_term == Some(term) {
                    self.enter_phase(
                        ElectorPhase::Master,
                        "a majority has voted for it, and its metadata server still runs",
                        now,
                    );
                    actions.push(ElectorAction::AdmitClients(term));
                } else {
                    self.enter_phase(ElectorPhase::TakingOver, "a majority has voted for it", now);
                    actions.push(ElectorAction::TakeOver(term));
                }
            }
            ElectorPhase::TakingOver | ElectorPhase::Master => {
                self.extend_lease(slot, lease_expires, actions);
            }
        }
    }

    fn extend_lease(&mut self, slot: usize, expires: Duration, actions: &mut Vec<ElectorAction>) {
        self.lease_expires = expires;
        self.granted_slot = slot;
        actions.push(ElectorAction::GrantSlot(slot));
    }
}

//! Pre-vote and check-quorum: a node without a majority first asks whether it would get one.
//!
//! A pre-vote binds no voter and changes no term. So a Master that can send but not receive holds
//! no votes once its lease has expired, and a node that is cut off returns in the term that it
//! left.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Guard, Output, Phase};
use crate::founder::{MachineId, Nonce};
use crate::master::message::{Ask, Message, NO_TERM};
use cias_host::failpoint::{Precaution, is_left_out};

/// A pre-vote that has no majority yet.
pub(super) struct PreVote {
    round: Nonce,
    /// When each voter last granted it.
    granted: BTreeMap<MachineId, Duration>,
}

impl Guard {
    /// Is this node in a phase that requests votes, and is its own vote available to it?
    pub(super) fn may_request_votes(&self, now: Duration) -> bool {
        let has_own_vote = now >= self.bound || self.ballot.to == Some(self.start.me);
        self.phase != Phase::Voter && now >= self.pauses && has_own_vote
    }

    /// Sends the next request: for votes while this node has a majority, otherwise for pre-votes.
    pub(super) fn send_request(&mut self, now: Duration, actions: &mut Vec<Output>) {
        let needs_pre_vote = match self.phase {
            Phase::Candidate => !is_left_out(Precaution::PreVote),
            Phase::Lapsed => !is_left_out(Precaution::CheckQuorum),
            Phase::Voter | Phase::Taker | Phase::Master => false,
        };
        let is_majority_alone = self.start.voters.is_majority_alone(self.start.me);
        if !needs_pre_vote || is_majority_alone {
            self.request_votes(now, actions);
            return;
        }

        let draw = &mut self.start.draw;
        let pre_vote = self.pre_vote.get_or_insert_with(|| PreVote {
            round: draw(),
            granted: BTreeMap::new(),
        });
        // Candidates give way to a higher priority. A former Master that hears nobody must not
        // cause that.
        let priority = if self.phase == Phase::Lapsed {
            0
        } else {
            self.start.priority
        };
        actions.push(Output::Tell(Message::Ask(Ask {
            reign: NO_TERM,
            round: pre_vote.round,
            priority,
        })));
        self.next_ask = now + self.start.timing.ask;
    }

    fn request_votes(&mut self, now: Duration, actions: &mut Vec<Output>) {
        self.pre_vote = None;
        self.next_ask = now + self.start.timing.ask;

        let slot = self.other_slot();
        self.rounds.retain(|round| round.slot != slot);
        actions.push(Output::Stamp(slot));
    }

    /// Grants a pre-vote if the sender would get this node's vote.
    pub(super) fn answer_pre_vote(
        &mut self,
        from: MachineId,
        request: Ask,
        now: Duration,
        actions: &mut Vec<Output>,
    ) {
        let is_bound = now < self.bound;
        if is_bound && self.ballot.to != Some(from) {
            self.record_refusal(from, NO_TERM, "the vote is still bound");
            return;
        }
        // Two candidates that granted each other's pre-votes would split the vote.
        if !is_bound && self.phase == Phase::Candidate && !self.gives_way_to(from, request) {
            self.record_refusal(from, NO_TERM, "this node is the better candidate");
            return;
        }

        let grant = Message::Vote {
            reign: NO_TERM,
            round: request.round,
        };
        actions.push(Output::Answer(from, grant));
    }

    /// Does this message grant the open pre-vote?
    ///
    /// A voter of a release without pre-votes answers one with [`Message::Later`], like any request
    /// for an earlier term. That at least shows that the voter hears this node.
    pub(super) fn grants_pre_vote(&self, message: Message) -> bool {
        let Some(pre_vote) = &self.pre_vote else {
            return false;
        };
        match message {
            Message::Later(_) => true,
            Message::Vote {
                reign: NO_TERM,
                round,
            } => round == pre_vote.round,
            _ => false,
        }
    }

    /// Counts a voter's pre-vote. With a majority the real request follows at once.
    pub(super) fn count_pre_vote(
        &mut self,
        from: MachineId,
        now: Duration,
        actions: &mut Vec<Output>,
    ) {
        let Some(pre_vote) = &mut self.pre_vote else {
            return;
        };

        let valid_for = self.start.timing.ask * 2;
        pre_vote.granted.insert(from, now);
        pre_vote
            .granted
            .retain(|_, at| now.saturating_sub(*at) < valid_for);

        let supporters = pre_vote
            .granted
            .keys()
            .copied()
            .chain([self.start.me])
            .collect();
        if self.start.voters.is_majority(&supporters) && self.may_request_votes(now) {
            self.request_votes(now, actions);
        }
    }
}

//! Pre-vote and check-quorum: a node without a majority first asks whether it would get one.
//!
//! A pre-vote binds no voter and changes no term. So a Master that can send but not receive holds
//! no votes once its lease has expired, and a node that is cut off returns in the term that it
//! left.

use std::collections::BTreeMap;
use std::time::Duration;

use cias_host::failpoint::{Precaution, is_left_out};

use super::{Elector, ElectorAction, ElectorPhase};
use crate::founder::{MachineId, Nonce};
use crate::master::message::{ElectionMessage, NO_TERM, VoteRequest};

/// A pre-vote that has no majority yet.
pub(super) struct PreVote {
    nonce: Nonce,
    /// When each voter last granted it.
    granted: BTreeMap<MachineId, Duration>,
}

impl Elector {
    /// Is this node in a phase that requests votes, and is its own vote available to it?
    pub(super) fn may_request_votes(&self, now: Duration) -> bool {
        let has_own_vote =
            now >= self.vote_bound_until || self.ballot.voted_for == Some(self.setup.me);
        self.phase != ElectorPhase::Voter && now >= self.yields_until && has_own_vote
    }

    /// Sends the next request: for votes while this node has a majority, otherwise for pre-votes.
    pub(super) fn send_request(&mut self, now: Duration, actions: &mut Vec<ElectorAction>) {
        let needs_pre_vote = match self.phase {
            ElectorPhase::Candidate => !is_left_out(Precaution::PreVote),
            ElectorPhase::LeaseExpired => !is_left_out(Precaution::CheckQuorum),
            ElectorPhase::Voter | ElectorPhase::TakingOver | ElectorPhase::Master => false,
        };
        let is_majority_alone = self.setup.voters.is_majority_alone(self.setup.me);
        if !needs_pre_vote || is_majority_alone {
            self.request_votes(now, actions);
            return;
        }

        let next_nonce = &mut self.setup.nonces;
        let pre_vote = self.pre_vote.get_or_insert_with(|| PreVote {
            nonce: next_nonce(),
            granted: BTreeMap::new(),
        });
        // Candidates give way to a higher priority. A former Master that hears nobody must not
        // cause that.
        let priority = if self.phase == ElectorPhase::LeaseExpired {
            0
        } else {
            self.setup.priority
        };
        actions.push(ElectorAction::Broadcast(ElectionMessage::RequestVote(
            VoteRequest {
                term: NO_TERM,
                nonce: pre_vote.nonce,
                priority,
            },
        )));
        self.next_request = now + self.setup.timing.request_interval;
    }

    fn request_votes(&mut self, now: Duration, actions: &mut Vec<ElectorAction>) {
        self.pre_vote = None;
        self.next_request = now + self.setup.timing.request_interval;

        let slot = self.other_slot();
        self.rounds.retain(|round| round.slot != slot);
        actions.push(ElectorAction::RestartSlot(slot));
    }

    /// Grants a pre-vote if the sender would get this node's vote.
    pub(super) fn answer_pre_vote(
        &mut self,
        from: MachineId,
        request: VoteRequest,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        let is_bound = now < self.vote_bound_until;
        if is_bound && self.ballot.voted_for != Some(from) {
            self.record_refusal(from, NO_TERM, "the vote is still bound");
            return;
        }
        // Two candidates that granted each other's pre-votes would split the vote.
        if !is_bound && self.phase == ElectorPhase::Candidate && !self.gives_way_to(from, request) {
            self.record_refusal(from, NO_TERM, "this node is the better candidate");
            return;
        }

        let grant = ElectionMessage::Vote {
            term: NO_TERM,
            nonce: request.nonce,
        };
        actions.push(ElectorAction::Reply(from, grant));
    }

    /// Does this message grant the open pre-vote?
    ///
    /// A voter of a release without pre-votes answers one with [`ElectionMessage::LaterTerm`], like
    /// any request for an earlier term. That at least shows that the voter hears this node.
    pub(super) fn grants_pre_vote(&self, message: ElectionMessage) -> bool {
        let Some(pre_vote) = &self.pre_vote else {
            return false;
        };
        match message {
            ElectionMessage::LaterTerm(_) => true,
            ElectionMessage::Vote {
                term: NO_TERM,
                nonce,
            } => nonce == pre_vote.nonce,
            _ => false,
        }
    }

    /// Counts a voter's pre-vote. With a majority the real request follows at once.
    pub(super) fn count_pre_vote(
        &mut self,
        from: MachineId,
        now: Duration,
        actions: &mut Vec<ElectorAction>,
    ) {
        let Some(pre_vote) = &mut self.pre_vote else {
            return;
        };

        let valid_for = self.setup.timing.request_interval * 2;
        pre_vote.granted.insert(from, now);
        pre_vote
            .granted
            .retain(|_, at| now.saturating_sub(*at) < valid_for);

        let supporters = pre_vote
            .granted
            .keys()
            .copied()
            .chain([self.setup.me])
            .collect();
        if self.setup.voters.is_majority(&supporters) && self.may_request_votes(now) {
            self.request_votes(now, actions);
        }
    }
}

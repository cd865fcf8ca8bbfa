//! Proves that no node is the Master, so that guests need not freeze while none can be elected.
//!
//! A voter whose vote is free echoes the heartbeats that it receives, and says for how long the
//! vote has been free. If that is longer than the heartbeat is old, the vote was free when the
//! heartbeat was sent. If a majority of the votes was, no node had a majority then. A later Master
//! takes no guest until it has led for its whole takeover delay. This proof is therefore as good as
//! a Master's grant.
//!
//! Every frame between nodes is a broadcast, so a node answers all heartbeats of a second in one
//! [`FreeVoteBatch`]. Only the witness sends single answers.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Participant;
use crate::founder::{MachineId, Nonce};
use crate::master::message::{ElectionMessage, NO_TERM, Term};
use crate::master::wire::{FreeVoteBatch, MAX_HEARTBEATS_PER_BATCH};

/// A single answer has no room for a time. It says that the vote has been free for this long.
const SINGLE_ANSWER_FREE_TIME: Duration = Duration::from_secs(1);

/// For how many heartbeats answers are counted. A batch may come after the next heartbeat was sent.
const COUNTED_HEARTBEATS: usize = 3;

/// The answers to one of this node's heartbeats.
pub(super) struct FreeVotes {
    heartbeat: Nonce,
    sent_at: Duration,
    /// The version of the voter set at that time. A majority of a later set proves nothing.
    voter_set_version: (Term, u64),
    voters: BTreeSet<MachineId>,
}

impl Participant {
    /// Begins to count the answers to the heartbeat that this node is about to send.
    pub fn count_answers_to(&mut self, heartbeat: Nonce, now: Duration) {
        let is_free = self.elector.vote_free_for(now).is_some() && !self.waits_for_peer;
        let Some(voter_set) = self.voter_set.as_ref().filter(|_| is_free) else {
            self.free_votes.clear();
            return;
        };

        self.free_votes.push_front(FreeVotes {
            heartbeat,
            sent_at: now,
            voter_set_version: voter_set.version,
            voters: BTreeSet::from([self.me]),
        });
        self.free_votes.truncate(COUNTED_HEARTBEATS);
    }

    /// For how long this node's vote has been free; `None` if it is bound, or if there is none.
    fn own_vote_free_for(&self, now: Duration) -> Option<Duration> {
        let is_voter = self.voter_set.as_ref()?.voters.contains(self.me);
        self.elector.vote_free_for(now).filter(|_| is_voter)
    }

    /// The single answer to another node's heartbeat, if this voter has not voted for a while.
    pub fn answer_heartbeat(
        &self,
        from: MachineId,
        heartbeat: Nonce,
        now: Duration,
    ) -> Option<ElectionMessage> {
        let is_known = self.peers.get(&from)?.is_reachable(now);
        let is_free = self.own_vote_free_for(now)? >= SINGLE_ANSWER_FREE_TIME;
        (is_known && is_free).then_some(ElectionMessage::Vote {
            term: NO_TERM,
            nonce: heartbeat,
        })
    }

    /// Keeps another node's heartbeat for [`Participant::take_batches`], if this vote is free.
    pub fn add_to_batch(&mut self, heartbeat: Nonce, now: Duration) {
        if self.own_vote_free_for(now).is_some() {
            self.unanswered_heartbeats.push(heartbeat);
        }
    }

    /// The answers to the heartbeats since the last call, if this node's vote is still free.
    pub fn take_batches(&mut self, now: Duration) -> Vec<FreeVoteBatch> {
        let heartbeats = std::mem::take(&mut self.unanswered_heartbeats);
        let free_for = self.own_vote_free_for(now).filter(|_| self.is_vote_saved());
        let (Some(voter_set), Some(free_for)) = (&self.voter_set, free_for) else {
            return Vec::new();
        };

        heartbeats
            .chunks(MAX_HEARTBEATS_PER_BATCH)
            .map(|heartbeats| FreeVoteBatch {
                cluster_id: voter_set.cluster_id,
                voter_set_version: voter_set.version,
                free_for,
                heartbeats: heartbeats.to_vec(),
            })
            .collect()
    }

    /// Counts a batch, unless its sender has another voter set: under a newer one, a Master may not
    /// need the votes that are free.
    pub fn count_batch(&mut self, from: MachineId, batch: &FreeVoteBatch, now: Duration) {
        let has_same_voters = self.voter_set.as_ref().is_some_and(|own| {
            own.cluster_id == batch.cluster_id && own.version == batch.voter_set_version
        });
        if has_same_voters {
            self.count_free_vote(from, &batch.heartbeats, batch.free_for, now);
        }
    }

    /// Counts a message if it is the single answer to a heartbeat.
    pub(super) fn count_single_answer(
        &mut self,
        from: MachineId,
        message: ElectionMessage,
        now: Duration,
    ) {
        if let ElectionMessage::Vote {
            term: NO_TERM,
            nonce,
        } = message
        {
            self.count_free_vote(from, &[nonce], SINGLE_ANSWER_FREE_TIME, now);
        }
    }

    fn count_free_vote(
        &mut self,
        from: MachineId,
        echoed: &[Nonce],
        free_for: Duration,
        now: Duration,
    ) {
        // The margin is more than two clocks can drift apart.
        let max_age = free_for / 10 * 9;
        for answers in &mut self.free_votes {
            if echoed.contains(&answers.heartbeat) && now.saturating_sub(answers.sent_at) < max_age
            {
                answers.voters.insert(from);
            }
        }
    }

    /// The latest heartbeat for which a majority has confirmed that there was no Master when it was
    /// sent.
    pub fn leaderless_heartbeat(&self) -> Option<Nonce> {
        let voter_set = self.voter_set.as_ref()?;
        self.free_votes
            .iter()
            .filter(|answers| answers.voter_set_version == voter_set.version)
            .find(|answers| voter_set.voters.is_majority(&answers.voters))
            .map(|answers| answers.heartbeat)
    }
}

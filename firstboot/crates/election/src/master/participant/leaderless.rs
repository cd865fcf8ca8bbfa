//! Proves that no node is the Master, so that guests need not freeze while none can be elected.
//!
//! A voter whose vote has been free for a second answers every heartbeat. If a majority answers
//! within that second, all their votes were free when the heartbeat was sent, so no node had a
//! majority then. A later Master takes no guest until it has led for its whole takeover delay. This
//! proof is therefore as good as a Master's grant.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Participant;
use crate::founder::{MachineId, Nonce};
use crate::master::message::{ElectionMessage, NO_TERM};

/// How long a vote must have been free before its voter says so.
const MIN_FREE_TIME: Duration = Duration::from_secs(1);

/// How long after a heartbeat its answers count. Below [`MIN_FREE_TIME`] by more than clocks can
/// drift.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(900);

/// The answers to this node's last heartbeat.
pub(super) struct FreeVotes {
    heartbeat: Nonce,
    sent_at: Duration,
    voters: BTreeSet<MachineId>,
}

impl Participant {
    /// Begins to count the answers to the heartbeat that this node is about to send.
    pub fn count_answers_to(&mut self, heartbeat: Nonce, now: Duration) {
        let is_free = self.elector.has_been_free_for(Duration::ZERO, now) && !self.waits_for_peer;
        self.free_votes = if is_free {
            Some(FreeVotes {
                heartbeat,
                sent_at: now,
                voters: BTreeSet::from([self.me]),
            })
        } else {
            None
        };
    }

    /// The answer to another node's heartbeat, if this node has not voted for a while.
    pub fn answer_heartbeat(
        &self,
        from: MachineId,
        heartbeat: Nonce,
        now: Duration,
    ) -> Option<ElectionMessage> {
        let is_known = self.voter_set.is_some()
            && self
                .peers
                .get(&from)
                .is_some_and(|peer| peer.is_reachable(now));
        let is_free = self.elector.has_been_free_for(MIN_FREE_TIME, now);
        (is_known && is_free).then_some(ElectionMessage::Vote {
            term: NO_TERM,
            nonce: heartbeat,
        })
    }

    /// Counts a message if it answers the last heartbeat in time.
    pub(super) fn count_free_vote(
        &mut self,
        from: MachineId,
        message: ElectionMessage,
        now: Duration,
    ) {
        let Some(free_votes) = &mut self.free_votes else {
            return;
        };
        let expected = ElectionMessage::Vote {
            term: NO_TERM,
            nonce: free_votes.heartbeat,
        };
        if message == expected && now < free_votes.sent_at + ANSWER_TIMEOUT {
            free_votes.voters.insert(from);
        }
    }

    /// The last heartbeat, if a majority has confirmed that there was no Master when it was sent.
    pub fn leaderless_heartbeat(&self) -> Option<Nonce> {
        let free_votes = self.free_votes.as_ref()?;
        let voter_set = self.voter_set.as_ref()?;
        voter_set
            .voters
            .is_majority(&free_votes.voters)
            .then_some(free_votes.heartbeat)
    }
}

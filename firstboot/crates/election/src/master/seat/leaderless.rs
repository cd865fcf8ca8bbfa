//! Proves that no node is the Master, so that guests need not freeze while none can be elected.
//!
//! A voter whose vote has been free for a second answers every heartbeat. If a majority answers
//! within that second, all their votes were free when the heartbeat was sent, so no node had a
//! majority then. A later Master takes no guest until it has led for its whole takeover delay. This
//! proof is therefore as good as a Master's grant.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Seat;
use crate::founder::{MachineId, Nonce};
use crate::master::message::{Message, NO_TERM};

/// How long a vote must have been free before its voter says so.
const FREE_FOR: Duration = Duration::from_secs(1);

/// How long after a heartbeat its answers count. Below [`FREE_FOR`] by more than clocks can drift.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(900);

/// The answers to this node's last heartbeat.
pub(super) struct FreeVotes {
    heartbeat: Nonce,
    sent: Duration,
    voters: BTreeSet<MachineId>,
}

impl Seat {
    /// Begins to count the answers to the heartbeat that this node is about to send.
    pub fn count_answers_to(&mut self, heartbeat: Nonce, now: Duration) {
        let is_free = self.guard.has_been_free_for(Duration::ZERO, now) && !self.waits_for_peer;
        self.free_votes = if is_free {
            Some(FreeVotes {
                heartbeat,
                sent: now,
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
    ) -> Option<Message> {
        let is_known =
            self.roster.is_some() && self.peers.get(&from).is_some_and(|peer| peer.lives(now));
        let is_free = self.guard.has_been_free_for(FREE_FOR, now);
        (is_known && is_free).then_some(Message::Vote {
            reign: NO_TERM,
            round: heartbeat,
        })
    }

    /// Counts a message if it answers the last heartbeat in time.
    pub(super) fn count_free_vote(&mut self, from: MachineId, message: Message, now: Duration) {
        let Some(free_votes) = &mut self.free_votes else {
            return;
        };
        let expected = Message::Vote {
            reign: NO_TERM,
            round: free_votes.heartbeat,
        };
        if message == expected && now < free_votes.sent + ANSWER_TIMEOUT {
            free_votes.voters.insert(from);
        }
    }

    /// The last heartbeat, if a majority has confirmed that there was no Master when it was sent.
    pub fn leaderless_heartbeat(&self) -> Option<Nonce> {
        let free_votes = self.free_votes.as_ref()?;
        let voter_set = self.roster.as_ref()?;
        voter_set
            .voters
            .is_majority(&free_votes.voters)
            .then_some(free_votes.heartbeat)
    }
}

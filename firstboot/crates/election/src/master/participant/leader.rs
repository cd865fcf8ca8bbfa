//! The decisions that only a Master or a promoted node makes: the next voter set, and when to begin
//! a new term.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cias_host::failpoint::{Precaution, is_left_out};

use super::Participant;
use crate::founder::MachineId;
use crate::master::message::Ballot;
use crate::master::metadata::QuorumState;
use crate::master::voter_set::ClusterCensus;
use crate::master::voters::WITNESS_ID;
use crate::master::votes_file::PersistentState;

/// How long a node that shuts down keeps its vote. If all nodes were told to halt, the others
/// report that within this time.
const LEAVING_GRACE: Duration = Duration::from_secs(2);

/// How long a node must refuse the Master its vote before the Master begins a new term for it.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(20);

/// The minimum time between two such terms. Each one is a takeover, which pauses the writers.
const NEW_TERM_INTERVAL: Duration = Duration::from_mins(10);

/// What the Master knows about its cluster from sources other than the election's frames.
#[derive(Clone, Copy)]
pub struct Membership<'a> {
    /// The nodes of the cluster, once they could be read.
    pub members: Option<&'a BTreeSet<MachineId>>,
    /// The site file names a witness.
    pub has_witness: bool,
    pub is_site_shutdown: bool,
    pub quorum: QuorumState,
}

impl Participant {
    /// On the Master: takes the next step towards the voter set that the cluster should have.
    pub fn update_voters(&mut self, membership: Membership, now: Duration) {
        let Some(state) = self.persistent_state() else {
            return;
        };
        if !self.elector.holds_lease(now) {
            self.stale_lease_since = None;
        }
        let term = state.ballot.term;
        let record = state.voter_set.with_sole_copy_for(term, membership.quorum);
        // The record does not wait for the end of a takeover, because the clients wait for it.
        let may_record = record.is_some()
            && self.elector.holds_lease(now)
            && self.elector.is_voter_set_confirmed();
        if !(may_record || self.elector.may_change_voters()) || self.disk.error().is_some() {
            return;
        }
        // No vote counts until this node and then the voters have flushed the new set, which on slow
        // disks takes most of a lease. A Master that is too busy to have a fresh one goes on anyway.
        if self.elector.has_fresh_lease(now) {
            self.stale_lease_since = None;
        } else {
            let since = *self.stale_lease_since.get_or_insert(now);
            if now < since + self.elector.timing().lease {
                return;
            }
        }

        let keeps_voters = membership.is_site_shutdown && !is_left_out(Precaution::KeepVoters);
        let keeps_vote = |id: &MachineId| {
            !self.has_left(*id, now) || (keeps_voters && state.voter_set.voters.contains(*id))
        };
        let followers = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_reachable(now) && peer.status.ballot == state.ballot);
        let census = membership.members.map(|members| ClusterCensus {
            members: members.iter().copied().filter(keeps_vote).collect(),
            is_founder_removed: !members.contains(&state.voter_set.founder),
            witness: membership.has_witness.then_some(WITNESS_ID),
            followers: followers.map(|(id, _)| *id).chain([self.me]).collect(),
        });
        let census = census.filter(|_| {
            membership
                .quorum
                .lets_voters_change(state.voter_set.version)
        });
        let Some(next) =
            record.or_else(|| state.voter_set.next_step(self.me, term, census.as_ref()))
        else {
            return;
        };

        // The Master counts its own vote under the new set, so it must not be able to forget that
        // set. A failed write is kept in `disk`, and shows as an obstacle in this node's status.
        let saved = self.disk.write(PersistentState {
            voter_set: next.clone(),
            ..state
        });
        if saved.is_ok() {
            self.elector.set_voters(next.voters.clone());
            self.voter_set = Some(next);
        }
    }

    /// Has this node been shutting down for longer than [`LEAVING_GRACE`]?
    fn has_left(&self, id: MachineId, now: Duration) -> bool {
        let is_leaving = self
            .peers
            .get(&id)
            .is_some_and(|peer| peer.status.is_leaving);
        is_leaving
            && self
                .leaving_since
                .get(&id)
                .is_none_or(|since| now >= *since + LEAVING_GRACE)
    }

    /// On the Master: returns true if it must now resign and win a later term, because a node has
    /// voted beyond this one. After that, it returns false for [`NEW_TERM_INTERVAL`].
    ///
    /// Such a node can never vote for this Master. Pre-votes mostly prevent that, but earlier
    /// releases have none, and a candidate can be cut off right after its pre-vote.
    pub fn poll_new_term(&mut self, membership: Membership, now: Duration) -> bool {
        let ballot = self.elector.ballot();
        let should_vote = |id: &MachineId| {
            self.voter_set
                .as_ref()
                .is_some_and(|voter_set| voter_set.voters.contains(*id))
                || membership
                    .members
                    .is_some_and(|members| members.contains(id))
                || (membership.has_witness && *id == WITNESS_ID)
        };
        let is_refused = self.peers.iter().any(|(id, peer)| {
            let is_able =
                peer.is_reachable(now) && !peer.status.is_leaving && peer.status.obstacle.is_none();
            is_able && should_vote(id) && peer.status.ballot.excludes(ballot)
        });
        let could_win_again = self.elector.serving_term().is_some()
            && self.elector.holds_lease(now)
            && self.disk.error().is_none();
        if !is_refused || !could_win_again {
            self.refused_since = None;
            return false;
        }

        let since = *self.refused_since.get_or_insert(now);
        let is_due = now >= since + REFUSAL_PATIENCE
            && now >= self.next_new_term
            && !membership.is_site_shutdown
            && !is_left_out(Precaution::PreVote);
        if is_due {
            self.next_new_term = now + NEW_TERM_INTERVAL;
        }
        is_due
    }

    /// `cias promote --alone`: makes this node the only voter. The caller has resigned first.
    pub fn promote_alone(&mut self) -> Result<()> {
        let Some(voter_set) = &self.voter_set else {
            return Ok(());
        };
        let forced = voter_set.forced(self.me, self.elector.ballot().term);

        self.waits_for_peer = false;
        self.elector.force_ballot(
            Ballot {
                term: forced.version.0,
                voted_for: Some(self.me),
            },
            None,
        );
        self.adopt_voter_set(forced)
    }
}

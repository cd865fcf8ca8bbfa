//! The election daemon's part in changing the voter set, and in keeping guests alive without a
//! Master.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::{self, PROMOTE_ALONE_REQUEST};
use cias_election::master::message::Ballot;
use cias_election::master::participant::Membership;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::VoteWeights;
use cias_storage::moosefs::history::FIRST_TERM;

use super::{ElectionDaemon, FAILOVER_MANAGER_TIMEOUT};
use crate::elector::environment::DaemonEnvironment;

impl<E: DaemonEnvironment> ElectionDaemon<'_, E> {
    /// Creates the first voter set on the founder, a forced one after `cias promote --alone`, or
    /// the Master's next one.
    pub(super) fn update_voter_set(&mut self) -> Result<()> {
        let now = self.environment.now();
        self.participant.shutdown = self.environment.shutdown_scope();
        self.participant.check_disk(now)?;
        if let Some(members) = &self.report.members {
            self.participant.note_members(members)?;
        }

        if self.participant.voter_set.is_none() {
            return self.begin_voting();
        }

        let is_promotion_requested = self.environment.take_request(PROMOTE_ALONE_REQUEST)?;
        if is_promotion_requested {
            self.resign("`cias promote --alone` begins a new term")?;
            self.keepalived_paused_until = Duration::ZERO;
            return self.participant.promote_alone();
        }

        let membership = Membership {
            members: self.report.members.as_ref(),
            has_witness: self.site.network.witness.is_some(),
            is_site_shutdown: self.is_site_shutdown(now),
            quorum: self.report.quorum,
        };
        self.participant.update_voters(membership, now);

        // Without its failover manager this node could end its term, but not begin the next one.
        let can_take_over = now.saturating_sub(self.report.written_at) < FAILOVER_MANAGER_TIMEOUT;
        if !can_take_over {
            return Ok(());
        }
        let is_new_term_due = self.participant.poll_new_term(membership, now);
        if is_new_term_due {
            self.resign(
                "a node has voted in a later term, and can vote for this Master only in a new one",
            )?;
        }
        Ok(())
    }

    /// Makes the founder the first voter, once every member has an election daemon.
    fn begin_voting(&mut self) -> Result<()> {
        let members = self.report.members.as_ref();
        let are_all_reachable = members.is_some_and(|members| {
            members.len() > 1 && members.is_subset(&self.reachable_where(|_| true))
        });
        if !(are_all_reachable && self.report.may_begin_voting && self.has_vip) {
            return Ok(());
        }

        let me = self.participant.me;
        self.serving_term = Some(FIRST_TERM);
        self.participant.elector.force_ballot(
            Ballot {
                term: FIRST_TERM,
                voted_for: Some(me),
            },
            self.serving_term,
        );
        self.publish_view()?;

        let cluster_id = u32::try_from(self.environment.next_nonce().0 >> 32)?;
        let voters = VoteWeights::new([me], me);
        self.participant.adopt_voter_set(VoterSet {
            cluster_id,
            version: (FIRST_TERM, 1),
            founder: me,
            voters,
            is_forced: false,
            sole_copy: None,
        })
    }

    fn is_site_shutdown(&self, now: Duration) -> bool {
        let Some(voter_set) = &self.participant.voter_set else {
            return false;
        };

        let own_status = self.status();
        let other_voters = self
            .participant
            .peers
            .iter()
            .filter(|(id, peer)| peer.is_reachable(now) && voter_set.voters.contains(**id));
        view::is_site_shutdown(
            other_voters
                .map(|(_, peer)| &peer.status)
                .chain([&own_status]),
        )
    }

    /// Extends the guest lease if a majority has confirmed that no Master exists that could take
    /// the guests.
    pub(super) fn extend_lease_if_leaderless(&mut self) {
        if let Some(heartbeat) = self.participant.leaderless_heartbeat() {
            self.fencer
                .state
                .lease
                .extend(heartbeat, self.environment.now());
        }
    }

    /// Forgets unreachable peers that are neither members nor voters any more.
    pub(super) fn forget_removed_peers(&mut self) {
        if let (Some(members), Some(voter_set)) =
            (&self.report.members, &self.participant.voter_set)
        {
            let now = self.environment.now();
            self.participant.peers.retain(|id, peer| {
                peer.is_reachable(now) || members.contains(id) || voter_set.voters.contains(*id)
            });
        }
    }
}

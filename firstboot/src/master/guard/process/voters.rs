//! The election daemon's part in changing the voter set, and in keeping guests alive without a
//! Master.

use std::time::Duration;

use anyhow::Result;

use super::{Process, STEWARD};
use crate::election::{MachineId, Nonce};
use crate::master::guard::halt;
use crate::master::guard::platform::Platform;
use crate::master::guard::view::ALONE;
use crate::services::moosefs::history::FIRST;
use cias_election::master::message::Ballot;
use cias_election::master::roster::Roster;
use cias_election::master::seat::Membership;
use cias_election::master::voters::Voters;

impl<P: Platform> Process<'_, P> {
    /// Creates the first voter set on the founder, a forced one after `cias promote --alone`, or
    /// the Master's next one.
    pub(super) fn change_voters(&mut self) -> Result<()> {
        let now = self.platform.now();
        self.seat.halt = self.platform.halt();
        self.seat.check_disk(now)?;
        if let Some(members) = &self.report.members {
            self.seat.note_members(members)?;
        }

        if self.seat.roster.is_none() {
            return self.begin_voting();
        }

        let is_promotion_requested = self.platform.take_request(ALONE)?;
        if is_promotion_requested {
            self.resign("`cias promote --alone` begins a new term")?;
            self.rests = Duration::ZERO;
            return self.seat.promote_alone();
        }

        let membership = Membership {
            members: self.report.members.as_ref(),
            has_witness: self.site.network.witness.is_some(),
            is_site_shutdown: self.is_site_shutdown(now),
        };
        self.seat.update_voters(membership, now);

        // Without its failover manager this node could end its term, but not begin the next one.
        let can_take_over = now.saturating_sub(self.report.at) < STEWARD;
        if !can_take_over {
            return Ok(());
        }
        let is_new_term_due = self.seat.is_new_term_due(membership, now);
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
        let are_all_reachable = members
            .is_some_and(|members| members.len() > 1 && members.is_subset(&self.those(|_| true)));
        if !(are_all_reachable && self.report.may_begin && self.has_address) {
            return Ok(());
        }

        let me = self.seat.me;
        self.serves = Some(FIRST);
        self.seat.guard.begin_at(
            Ballot {
                reign: FIRST,
                to: Some(me),
            },
            self.serves,
        );
        self.publish()?;

        let cluster = u32::try_from(self.platform.draw().0 >> 32)?;
        let voters = Voters::new([me], me);
        self.seat.adopt(Roster {
            cluster,
            version: (FIRST, 1),
            founder: me,
            voters,
            is_forced: false,
        })
    }

    fn is_site_shutdown(&self, now: Duration) -> bool {
        let Some(voter_set) = &self.seat.roster else {
            return false;
        };

        let own_status = self.card();
        let other_voters = self
            .seat
            .peers
            .iter()
            .filter(|(id, peer)| peer.lives(now) && voter_set.voters.has(**id));
        halt::is_site_shutdown(
            other_voters
                .map(|(_, peer)| &peer.card)
                .chain([&own_status]),
        )
    }

    /// Tells the sender of a heartbeat that this node's vote is free, if it is.
    pub(super) fn answer_without_master(
        &mut self,
        from: MachineId,
        heartbeat: Nonce,
    ) -> Result<()> {
        match self
            .seat
            .answer_heartbeat(from, heartbeat, self.platform.now())
        {
            Some(answer) => self.send(Some(from), answer),
            None => Ok(()),
        }
    }

    /// Extends the guest lease if a majority has confirmed that no Master exists that could take
    /// the guests.
    pub(super) fn prolong_lease_without_master(&mut self) {
        if let Some(heartbeat) = self.seat.leaderless_heartbeat() {
            self.keeper
                .kept
                .life
                .prolong(heartbeat, self.platform.now());
        }
    }

    /// Forgets unreachable peers that are neither members nor voters any more.
    pub(super) fn forget_removed(&mut self) {
        if let (Some(members), Some(voter_set)) = (&self.report.members, &self.seat.roster) {
            let now = self.platform.now();
            self.seat.peers.retain(|id, peer| {
                peer.lives(now) || members.contains(id) || voter_set.voters.has(*id)
            });
        }
    }
}

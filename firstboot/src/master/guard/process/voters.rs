//! Who votes: the first list of voters, and each one after it.

use std::time::Duration;

use anyhow::Result;

use super::{Process, STEWARD};
use crate::election::{MachineId, Nonce};
use crate::master::guard::halt;
use crate::master::guard::message::Ballot;
use crate::master::guard::platform::Platform;
use crate::master::guard::roster::Roster;
use crate::master::guard::seat::Membership;
use crate::master::guard::view::ALONE;
use crate::master::guard::voters::Voters;
use crate::services::moosefs::history::FIRST;

impl<P: Platform> Process<'_, P> {
    /// Makes the first list of voters on the founder, a forced one, or the Master's next one.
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
        if self.platform.take_request(ALONE)? {
            self.resign()?;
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
        if can_take_over && self.seat.is_new_term_due(membership, now) {
            self.resign()?;
        }
        Ok(())
    }

    /// Makes the founder the first voter, once every member has an election daemon.
    fn begin_voting(&mut self) -> Result<()> {
        let members = self.report.members.as_ref();
        let are_all_heard =
            members.is_some_and(|all| all.len() > 1 && all.is_subset(&self.those(|_| true)));
        if !(are_all_heard && self.report.may_begin && self.has_address) {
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
        let Some(roster) = &self.seat.roster else {
            return false;
        };
        let own = self.card();
        let others = self
            .seat
            .peers
            .iter()
            .filter(|(id, peer)| peer.lives(now) && roster.voters.has(**id));
        halt::is_site_shutdown(others.map(|(_, peer)| &peer.card).chain([&own]))
    }

    /// Tells the sender of a heartbeat that this node votes for no Master, if that is so.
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

    /// Prolongs the guests' lease if a majority has confirmed that there is no Master that could take them.
    pub(super) fn prolong_lease_without_master(&mut self) {
        if let Some(heartbeat) = self.seat.leaderless_heartbeat() {
            self.keeper
                .kept
                .life
                .prolong(heartbeat, self.platform.now());
        }
    }

    /// Forgets silent nodes that are neither members nor voters any more.
    pub(super) fn forget_removed(&mut self) {
        if let (Some(members), Some(roster)) = (&self.report.members, &self.seat.roster) {
            let now = self.platform.now();
            self.seat.peers.retain(|id, peer| {
                peer.lives(now) || members.contains(id) || roster.voters.has(*id)
            });
        }
    }
}

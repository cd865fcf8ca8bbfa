//! Who votes: the first list of voters, and each one after it.

use std::time::Duration;

use anyhow::Result;

use super::Process;
use crate::election::{MachineId, nonces};
use crate::host::{clock, files};
use crate::master::guard::message::{Ballot, Reign};
use crate::master::guard::roster::{Present, Roster};
use crate::master::guard::view::ALONE;
use crate::master::guard::voters::Voters;
use crate::master::guard::witness;
use crate::services::moosefs::history::FIRST;

/// How many reigns a node skips that goes on alone: more than the others can have begun without it.
const SKIPPED: Reign = 100_000;

impl Process<'_> {
    /// Makes the first list of voters on the founder, a forced one, or the Master's next one.
    pub(super) fn change_voters(&mut self) -> Result<()> {
        let (me, ballot) = (self.seat.me, self.seat.guard.ballot());
        let (members, voters) = (self.report.members.as_ref(), Voters::new([me], me));
        let Some(roster) = self.seat.roster.clone() else {
            let have_guards =
                members.is_some_and(|all| all.len() > 1 && all.is_subset(&self.those(|_| true)));
            if !(have_guards && self.report.may_begin && self.has_address) {
                return Ok(());
            }
            self.serves = Some(FIRST);
            self.seat.guard.begin_at(Ballot { reign: FIRST, to: Some(me) }, self.serves);
            self.publish()?;
            let cluster = u32::try_from(nonces()?().0 >> 32)?;
            return self.seat.adopt(Roster {
                cluster,
                version: (FIRST, 1),
                founder: me,
                voters,
                is_forced: false,
            });
        };
        if self.node.root.has(ALONE) {
            files::remove(&self.node.root.path(ALONE))?;
            self.resign()?;
            let reign = ballot.reign.max(roster.version.0) + SKIPPED;
            self.seat.guard.begin_at(Ballot { reign, to: Some(me) }, None);
            self.rests = Duration::ZERO;
            return self.seat.adopt(Roster { version: (reign, 1), voters, is_forced: true, ..roster });
        }
        if !self.seat.guard.may_change_voters() {
            return Ok(());
        }
        let stays = |id: &&MachineId| self.seat.peers.get(id).is_none_or(|peer| !peer.card.is_leaving);
        let present = members.map(|all| Present {
            members: all.iter().filter(stays).copied().collect(),
            witness: self.node.site.network.witness.map(|_| witness::ID),
            followers: self.those(|card| card.ballot == ballot),
        });
        roster.next(me, ballot.reign, present.as_ref()).map_or(Ok(()), |next| self.seat.adopt(next))
    }

    /// Forgets silent nodes that are neither members nor voters any more.
    pub(super) fn forget_removed(&mut self) {
        if let (Some(members), Some(roster)) = (&self.report.members, &self.seat.roster) {
            let now = clock::monotonic();
            self.seat
                .peers
                .retain(|id, peer| peer.lives(now) || members.contains(id) || roster.voters.has(*id));
        }
    }
}

//! To which other cluster of its site a founder without other nodes gives way. Frames carry no
//! cluster size, but any member that it hears belongs to a cluster of at least two.

use std::time::Duration;

use super::FounderElection;
use crate::founder::MachineId;
use crate::founder::rank::{DiscoveryPhase, Rank};

/// What a lone founder has heard of other clusters.
#[derive(Default)]
pub(super) struct LoneFounder {
    /// The last member that was heard, and when.
    heard: Option<(MachineId, Duration)>,
    /// The last member that has proved to be alive, and when.
    proved: Option<(MachineId, Duration)>,
    /// The highest-ranking other Master that is alive, and since when it has been that.
    other_master: Option<(Rank, Duration)>,
}

impl FounderElection {
    /// Reports whether this server is the only node of its cluster.
    pub fn set_alone(&mut self, is_alone: bool) {
        if is_alone {
            self.lone.get_or_insert_default();
        } else {
            self.lone = None;
        }
    }

    /// A living node of the cluster to which this server should give way, if it is a lone Master.
    ///
    /// Of two lone Masters the lower-ranking one gives way. If that stays, it cannot give way,
    /// as when it is in use, and the other one does.
    pub fn node_of_prevailing_cluster(&self, now: Duration) -> Option<MachineId> {
        if self.phase != DiscoveryPhase::Serving {
            return None;
        }
        let lone = self.lone.as_ref()?;
        if let Some(member) = self.if_recent(lone.proved, now) {
            return Some(member);
        }

        // Members may give a Master no proof, so that of their own Master counts.
        let (master, since) = lone.other_master?;
        let prevails = self.foreign_member(now).is_some()
            || master.sort_key() > self.rank().sort_key()
            || now >= since + self.timing.wait_for_rival;
        prevails.then_some(master.id)
    }

    /// Whether this lone Master or another one may be about to give way. A new server would tie
    /// either of them to its cluster, and would join at an address that both have.
    pub(super) fn is_contested(&self, now: Duration) -> bool {
        let other_master = self.lone.as_ref().and_then(|lone| lone.other_master);
        other_master.is_some_and(|(_, since)| now < since + self.timing.wait_for_rival * 2)
    }

    pub(super) fn follow_other_master(&mut self, now: Duration) {
        let Some(lone) = &mut self.lone else { return };
        let best = self
            .peers
            .alive(now, &self.timing)
            .filter(|peer| peer.is_of_same_site())
            .map(|peer| peer.rank)
            .filter(|rank| rank.phase == DiscoveryPhase::Serving)
            .max_by_key(Rank::sort_key);
        if best != lone.other_master.map(|(rank, _)| rank) {
            lone.other_master = best.map(|rank| (rank, now));
        }
    }

    /// The member that this lone Master has just heard, and challenges.
    pub fn foreign_member(&self, now: Duration) -> Option<MachineId> {
        if self.phase != DiscoveryPhase::Serving {
            return None;
        }
        self.if_recent(self.lone.as_ref()?.heard, now)
    }

    pub(super) fn record_foreign_member(&mut self, rank: Rank, is_proof: bool, now: Duration) {
        if let Some(lone) = &mut self.lone
            && rank.phase == DiscoveryPhase::Member
        {
            lone.heard = Some((rank.id, now));
            if is_proof {
                lone.proved = lone.heard;
            }
        }
    }

    fn if_recent(&self, member: Option<(MachineId, Duration)>, now: Duration) -> Option<MachineId> {
        let (id, at) = member?;
        (now.saturating_sub(at) <= self.timing.proof_lifetime).then_some(id)
    }
}

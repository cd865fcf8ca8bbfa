//! How a founder without other nodes notices a larger cluster of its site. Frames carry no cluster
//! size, but any member that it hears belongs to a cluster of at least two.

use std::time::Duration;

use super::FounderElection;
use crate::founder::MachineId;
use crate::founder::rank::{DiscoveryPhase, Rank};

/// What a lone founder has heard of members: the last one of each kind, and when.
#[derive(Default)]
pub(super) struct LoneFounder {
    heard: Option<(MachineId, Duration)>,
    proved: Option<(MachineId, Duration)>,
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

    /// A node of a larger cluster that has proved to be alive, if this server is a lone Master.
    /// Members of earlier releases give a Master no proof, so that of their own Master counts too.
    pub fn node_of_larger_cluster(&self, now: Duration) -> Option<MachineId> {
        self.foreign_member(now)?;
        let other_master = self
            .peers
            .alive(now, &self.timing)
            .find(|peer| peer.rank.phase == DiscoveryPhase::Serving);
        let proved_member = self.if_recent(self.lone.as_ref()?.proved, now);
        proved_member.or(other_master.map(|peer| peer.rank.id))
    }

    /// The member that this lone Master has just heard, and challenges.
    pub(super) fn foreign_member(&self, now: Duration) -> Option<MachineId> {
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

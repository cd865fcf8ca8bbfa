//! Decides which nodes must have synced a change before the Master confirms it. No effects;
//! `ci/model/metadata.pml` checks the protocol.
//!
//! A change is confirmed when the Master and other nodes with a majority of the votes have it. If
//! too few keep up, the Master goes on alone, but only after the voters have recorded that.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::master::defect::NodeDefect;
use cias_election::master::message::Term;
use cias_election::master::metadata::QuorumState;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::WITNESS_ID;
use cias_storage::moosefs::quorum::{QuorumRule, QuorumStatus};

/// How long one node may keep the writers waiting.
const PATIENCE_WITH_ONE: Duration = Duration::from_millis(1500);

/// How long several live nodes may. The cause is then likely to be on the Master, which makes it a
/// poor place for the only copy.
const PATIENCE_WITH_SEVERAL: Duration = Duration::from_secs(30);

/// How well one metalogger keeps up.
#[derive(Clone, Copy, Default)]
struct SyncProgress {
    /// The version that the metalogger is to reach next, and since when.
    target: u64,
    since: Duration,
    /// For how long it was seen below the target.
    delay: Duration,
    /// It has reached its previous target in time.
    was_prompt: bool,
}

/// What the Master remembers during one term.
#[derive(Default)]
pub(crate) struct QuorumPolicy {
    pub(super) term: Term,
    /// The rule that was last written.
    pub(super) rule: Option<QuorumRule>,
    /// Set by [`super::data_disk`].
    pub(super) waits_for_data_disk: bool,
    progress: BTreeMap<Ipv4Addr, SyncProgress>,
    /// A version that includes the takeover's own changes, which waited for no metalogger.
    version_after_takeover: Option<u64>,
}

/// The other voters that are nodes, each with its address and weight.
fn other_voters(view: &ElectorView) -> impl Iterator<Item = (&ElectionPeer, Ipv4Addr, u8)> {
    let weights = view.voter_set.iter().flat_map(|set| set.voters.weights());
    weights.filter_map(|(id, weight)| {
        let peer = view.peers.get(&id).filter(|_| id != view.me)?;
        Some((peer, peer.status.address?, weight))
    })
}

impl QuorumPolicy {
    pub(super) fn new(term: Term) -> Self {
        Self {
            term,
            ..Self::default()
        }
    }

    /// While the firewall keeps the metaloggers out, their delay is not their fault.
    pub(super) fn forget_progress(&mut self) {
        self.progress.clear();
    }

    pub(super) fn note_progress(&mut self, view: &ElectorView, status: &QuorumStatus) {
        if view.status.phase == ElectorPhase::Master {
            self.version_after_takeover
                .get_or_insert(status.needed_version);
        }

        let now = view.written_at;
        let next = SyncProgress {
            target: status.needed_version,
            since: now,
            ..SyncProgress::default()
        };

        let previous = std::mem::take(&mut self.progress);
        for (_, address, _) in other_voters(view) {
            let mut progress = previous.get(&address).copied().unwrap_or(next);
            let has_reached_target = status.synced.iter().any(|(member, synced)| {
                *member == address && synced.is_none_or(|version| version >= progress.target)
            });
            if has_reached_target {
                progress = SyncProgress {
                    was_prompt: progress.delay < PATIENCE_WITH_ONE,
                    ..next
                };
            } else {
                progress.delay = now.saturating_sub(progress.since);
            }
            self.progress.insert(address, progress);
        }
    }

    /// The rule for the server, and the state for the election daemon. `reported` is the previous
    /// state, and `is_settled` is what the server says about the previous rule.
    pub(super) fn decide(
        &self,
        view: &ElectorView,
        voter_set: &VoterSet,
        reported: QuorumState,
        is_settled: bool,
    ) -> (QuorumRule, QuorumState) {
        // A metalogger beside the files of an earlier history would confirm what no takeover reads.
        let members = other_voters(view)
            .filter(|(peer, ..)| peer.status.history == self.term)
            .map(|(_, address, weight)| (address, weight));
        let mut rule = QuorumRule {
            needed_weight: voter_set.voters.weight_needed_beside(view.me),
            members: members.collect(),
        };

        let shared = QuorumState::Shared(voter_set.version);
        let is_recorded = voter_set.sole_copy == Some(self.term);
        if is_recorded && reported == shared {
            // The election daemon may be removing the record at this moment.
            return (rule, shared);
        }

        if self.available_weight(view, is_recorded) >= rule.needed_weight {
            if is_settled && self.rule.as_ref() == Some(&rule) {
                return (rule, shared);
            }
            return (rule, QuorumState::Pending);
        }

        // A Master that is alone already need not wait again at each change of the voters.
        let was_alone = matches!(reported, QuorumState::Alone(_))
            && self.rule.as_ref().is_some_and(|old| old.needed_weight == 0);
        if is_recorded && (view.is_voter_set_confirmed || was_alone) {
            rule.needed_weight = 0;
        }
        (rule, QuorumState::Alone(voter_set.version))
    }

    /// The voter set's count of changes, if any successor under that set would find all that clients
    /// know of. An unpatched metalogger counts as having confirmed everything as soon as it connects,
    /// so each voter must show that it has a patched one.
    pub(super) fn replicated_under(
        &self,
        view: &ElectorView,
        state: QuorumState,
        status: &QuorumStatus,
    ) -> Option<u64> {
        let voter_set = view.voter_set.as_ref()?;
        let (term, changes) = voter_set.version;
        let wanted = self.version_after_takeover?;
        let has_synced = |id| {
            let address = view.peers.get(&id).and_then(|peer| peer.status.address);
            let mut members = status.synced.iter();
            members.any(|(member, synced)| Some(*member) == address && *synced >= Some(wanted))
        };

        let mut voters = voter_set.voters.weights();
        let is_replicated = term == self.term
            && state == QuorumState::Shared(voter_set.version)
            && voter_set.sole_copy.is_none()
            && voters.all(|(id, _)| id == view.me || id == WITNESS_ID || has_synced(id));
        is_replicated.then_some(changes)
    }

    /// The weight of the nodes that are worth waiting for. Once the Master `is_alone`, a node must
    /// first show that it keeps up.
    fn available_weight(&self, view: &ElectorView, is_alone: bool) -> u32 {
        let mut available = 0;
        let mut late = Vec::new();
        for (peer, address, weight) in other_voters(view) {
            let progress = self.progress.get(&address).copied().unwrap_or_default();
            let is_expected = !is_alone
                && peer.is_reachable(view.written_at)
                && !peer.status.defect.is_some_and(NodeDefect::is_disk_defect);
            if progress.delay < PATIENCE_WITH_ONE && (progress.was_prompt || is_expected) {
                available += u32::from(weight);
            } else if progress.delay < PATIENCE_WITH_SEVERAL && is_expected {
                late.push(u32::from(weight));
            }
        }

        if late.len() > 1 {
            available += late.iter().sum::<u32>();
        }
        available
    }
}

#[cfg(test)]
mod tests;

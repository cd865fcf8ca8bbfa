//! The two files on a tmpfs through which the election daemon and the failover manager talk.
//!
//! Each file holds the whole state of its writer, so either process may be killed at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_election::master::defect::NodeDefect;
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::message::Term;
use cias_election::master::metadata::{MetadataPosition, QuorumState};
use cias_election::master::participant::ElectionPeer;
use cias_election::master::self_fencing::{FencingState, HostedGuests};
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::wire::{PeerStatus, ShutdownScope};
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;
use cias_state::role::{ELECTOR_VIEW_FILE, MAX_VIEW_AGE};
use serde::{Deserialize, Serialize};

/// How often both processes tick while a Master serves. The Master requests votes at this rate.
pub const CALM_TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest interval between two ticks, used while the Master's role is moving.
const MIN_TICK_INTERVAL: Duration = Duration::from_millis(20);

/// A pause lasts this many times the CPU time of a tick, which leaves a slow machine's CPU to the
/// takeover.
const PAUSE_TO_WORK_RATIO: u32 = 30;

pub const FAILOVER_REPORT_FILE: &str = "/run/cias/steward.json";

/// Says why the election daemon is not taking part. Exists only as long as that is so.
pub const ELECTOR_ERROR_FILE: &str = "/run/cias/guard-trouble";

/// Says why the failover manager is not taking part. Exists only as long as that is so.
pub const FAILOVER_ERROR_FILE: &str = "/run/cias/steward-trouble";

/// `cias promote --alone` creates this file, and the election daemon removes it.
pub const PROMOTE_ALONE_REQUEST: &str = "/run/cias/go-on-alone";

/// `cias thaw` creates this file, and the election daemon removes it.
pub const THAW_REQUEST: &str = "/run/cias/thaw";

/// The state that the election daemon publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectorView {
    /// By [`clock::monotonic`].
    #[serde(rename = "at")]
    pub written_at: Duration,
    pub me: MachineId,
    /// What this node tells the others about itself.
    #[serde(rename = "card")]
    pub status: PeerStatus,
    /// This node does the Master's work.
    pub is_master: bool,
    /// The term in which clients were admitted to the local metadata server.
    #[serde(rename = "serves")]
    pub serving_term: Option<Term>,
    /// Why keepalived must not give this node the VIP; `None` if it may.
    #[serde(rename = "against")]
    pub vip_refusal: Option<String>,
    #[serde(rename = "rests")]
    pub is_keepalived_paused: bool,
    pub witness: Option<Ipv4Addr>,
    /// `None` until the nodes begin to vote.
    #[serde(rename = "roster")]
    pub voter_set: Option<VoterSet>,
    /// A majority has stored that set, and voted for this node under it.
    #[serde(default)]
    pub is_voter_set_confirmed: bool,
    pub peers: BTreeMap<MachineId, ElectionPeer>,
    /// Since when this node has had a majority without a gap.
    #[serde(rename = "leads")]
    pub leading_since: Option<Duration>,
    /// This node's guests and its watchdog.
    #[serde(rename = "guests")]
    pub fencing: FencingState,
}

impl ElectorView {
    /// The last published view, however old.
    pub fn read_last(root: &Sysroot) -> Option<Self> {
        root.read_json(ELECTOR_VIEW_FILE)
    }

    /// The current view; `None` if the election daemon hangs or is not running.
    pub fn read_fresh(root: &Sysroot) -> Option<Self> {
        Self::read_last(root).filter(Self::is_fresh)
    }

    pub fn is_fresh(&self) -> bool {
        clock::since(self.written_at) < MAX_VIEW_AGE
    }

    /// This node, followed by all reachable peers.
    pub fn reachable(&self) -> impl Iterator<Item = (MachineId, &PeerStatus)> {
        let others = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_reachable(self.written_at));
        [(self.me, &self.status)]
            .into_iter()
            .chain(others.map(|(id, peer)| (*id, &peer.status)))
    }

    /// The status and heartbeat of this node, followed by those of all peers with a recent
    /// heartbeat.
    pub fn heartbeats(&self) -> impl Iterator<Item = (&PeerStatus, &Heartbeat)> {
        let others = self.peers.values().filter_map(|peer| {
            peer.heartbeat
                .as_ref()
                .filter(|(at, _)| *at + MAX_VIEW_AGE > self.written_at)
                .map(|(_, heartbeat)| (&peer.status, heartbeat))
        });
        [(&self.status, &self.fencing.heartbeat)]
            .into_iter()
            .chain(others)
    }

    /// As [`Self::heartbeats`], without any that bears this node's name.
    pub fn other_heartbeats(&self) -> impl Iterator<Item = (&PeerStatus, &Heartbeat)> {
        self.heartbeats()
            .filter(|(host, _)| host.name != self.status.name)
    }

    /// The node that is the Master or is taking the role over.
    pub fn leader(&self) -> Option<(MachineId, &PeerStatus)> {
        let leading = self.reachable().filter(|(_, status)| {
            matches!(
                status.phase,
                ElectorPhase::TakingOver | ElectorPhase::Master
            )
        });
        leading.max_by_key(|(_, status)| status.ballot.term)
    }

    /// Why the node `id`, which has this `status`, would not campaign if the role were vacant.
    pub fn reason_not_to_succeed(
        &self,
        id: MachineId,
        status: &PeerStatus,
    ) -> Option<&'static str> {
        if status.priority == 0 {
            Some("it has the priority 0")
        } else if status.shutdown.is_some() {
            Some("it shuts down")
        } else {
            status.reason_not_to_lead(self.is_voter(id), false)
        }
    }

    /// Why the node `id` would not restore the Master's services. With a defect of its disk it may win
    /// the votes, but cannot store the metadata.
    pub fn reason_not_to_take_over(&self, id: MachineId, status: &PeerStatus) -> Option<String> {
        let disk_defect = status.defect.filter(|it| it.is_disk_defect());
        match self.reason_not_to_succeed(id, status) {
            Some(reason) => Some(reason.to_owned()),
            None => disk_defect.map(|it| it.to_string()),
        }
    }

    pub fn is_reachable(&self, name: &str) -> bool {
        self.reachable().any(|(_, status)| status.name == name)
    }

    /// How long to pause after a tick that used `cpu_time`.
    pub fn tick_interval(&self, cpu_time: Duration) -> Duration {
        if self.is_calm() {
            CALM_TICK_INTERVAL
        } else {
            (cpu_time * PAUSE_TO_WORK_RATIO).clamp(MIN_TICK_INTERVAL, CALM_TICK_INTERVAL)
        }
    }

    /// Is the Master's role staying where it is? Otherwise both processes tick more often.
    fn is_calm(&self) -> bool {
        if self.voter_set.is_none() {
            return true;
        }

        let was_just_heard = |id| {
            self.peers
                .get(&id)
                .is_none_or(|peer| peer.last_heard + Duration::from_secs(2) > self.written_at)
        };
        let has_master = self
            .leader()
            .is_some_and(|(id, status)| status.phase == ElectorPhase::Master && was_just_heard(id));
        let wants_role = |status: &PeerStatus| {
            status.phase == ElectorPhase::Candidate
                || (status.priority == MANUAL_SWITCH_PRIORITY
                    && status.phase == ElectorPhase::Voter)
        };

        // Writers wait until the voters have recorded that the Master goes on alone.
        let awaits_record = self.is_master
            && !self.is_voter_set_confirmed
            && self
                .voter_set
                .as_ref()
                .is_some_and(|set| set.sole_copy.is_some());

        has_master && !awaits_record && !self.reachable().any(|(_, status)| wants_role(status))
    }

    /// The term for which this node is taking the Master's role over, if it is.
    pub fn takeover_term(&self) -> Option<Term> {
        (self.status.phase == ElectorPhase::TakingOver).then_some(self.status.ballot.term)
    }

    /// The term in which this node serves, or else is taking the Master's role over.
    pub fn leading_term(&self) -> Option<Term> {
        self.serving_term.or(self.takeover_term())
    }

    /// Have these machines a majority of the votes?
    pub fn is_majority(&self, ids: &BTreeSet<MachineId>) -> bool {
        self.voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.is_majority(ids))
    }

    /// Does the voter set come from `cias promote --alone`?
    pub fn was_promoted_alone(&self) -> bool {
        self.voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.is_forced)
    }

    /// Is the machine `id` a voter of this cluster, or a peer that has voted in it?
    pub fn is_in_same_cluster(&self, id: MachineId) -> bool {
        self.is_voter(id)
            || self
                .peers
                .get(&id)
                .is_some_and(|peer| peer.status.ballot.voted_for.is_some())
    }

    pub fn is_voter(&self, id: MachineId) -> bool {
        self.voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.contains(id))
    }

    /// Is the whole site shutting down, so that all voters keep their votes?
    pub fn is_site_shutdown(&self) -> bool {
        is_site_shutdown(
            self.reachable()
                .filter(|(id, _)| self.is_voter(*id))
                .map(|(_, status)| status),
        )
    }
}

/// How far the failover manager has got with the metadata server of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TakeoverStage {
    /// The metadata is being restored.
    Begun,
    /// The server runs with the restored metadata, and waits for the chunkservers.
    Started,
    /// Clients may be admitted.
    Ready,
    /// The server or the failover manager has exited. A new term begins, on this node if possible.
    Lost,
    /// This node cannot take over, so another one should try.
    Failed,
}

/// The state that the failover manager publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverReport {
    /// By [`clock::monotonic`].
    #[serde(rename = "at")]
    pub written_at: Duration,
    /// As in [`PeerStatus`].
    pub priority: u8,
    /// As in [`PeerStatus`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vrrp_checksum: Option<u16>,
    /// As in [`PeerStatus`].
    pub history: u64,
    /// As in [`PeerStatus`].
    pub has_chunks: bool,
    /// As in [`PeerStatus`].
    #[serde(default)]
    pub defect: Option<NodeDefect>,
    /// The defect for which this node leaves the role to a better one.
    #[serde(default)]
    pub steps_aside_for: Option<NodeDefect>,
    /// As in [`PeerStatus`].
    pub is_leaving: bool,
    /// The position of this node's metadata server a few seconds ago.
    #[serde(rename = "mark")]
    pub position: MetadataPosition,
    /// On the Master: which nodes have the changes that it has confirmed.
    #[serde(default)]
    pub quorum: QuorumState,
    /// On the Master: the voters whose running `MooseFS` cannot take part in that.
    #[serde(default)]
    pub unpatched_nodes: Vec<Ipv4Addr>,
    /// As in [`PeerStatus`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated_under: Option<u64>,
    /// The nodes of the cluster, once they could be read.
    pub members: Option<BTreeSet<MachineId>>,
    /// This node is the founder and serves, and nothing else is working on its metadata server.
    #[serde(rename = "may_begin")]
    pub may_begin_voting: bool,
    /// The last term that this node won, and how far the takeover got.
    #[serde(rename = "stage")]
    pub takeover_stage: Option<(Term, TakeoverStage)>,
    /// Why the last takeover failed.
    #[serde(rename = "failure")]
    pub takeover_error: Option<String>,
    /// The error of the step that the running takeover is repeating.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover_obstacle: Option<String>,
    /// When all guests on this node were last known to be its own.
    #[serde(rename = "revived")]
    pub ownership_confirmed_at: Option<Duration>,
    /// Why guests are still frozen.
    pub stays_frozen: Option<String>,
    /// What the election daemon must know to freeze and thaw the guests.
    #[serde(default)]
    pub hosted: HostedGuests,
    /// On the Master: the unreachable nodes whose guests it has dealt with, by name.
    #[serde(default)]
    #[serde(rename = "gone")]
    pub lost_nodes: BTreeMap<String, FencingCertainty>,
}

/// How sure the Master is that no guest runs on an unreachable node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FencingCertainty {
    Unsure,
    /// No guest ran there, or the node's election daemon or watchdog stops them. Local guests are
    /// stopped only shortly before their restore.
    #[serde(rename = "guarded")]
    Fenced,
    /// The administrator has declared that the node is off.
    Declared,
}

impl FailoverReport {
    /// The last published report, however old.
    pub fn read_last(root: &Sysroot) -> Self {
        root.read_json(FAILOVER_REPORT_FILE).unwrap_or_default()
    }

    /// How far the failover manager has got with the takeover for `term`.
    pub fn stage_of(&self, term: Term) -> Option<TakeoverStage> {
        match self.takeover_stage {
            Some((reported_term, stage)) if reported_term == term => Some(stage),
            _ => None,
        }
    }
}

/// Writes the view or the report to its `file`.
pub fn publish(root: &Sysroot, file: &str, state: &impl Serialize) -> Result<()> {
    files::write(&root.path(file), serde_json::to_vec(state)?, 0o644)
}

/// Is the whole site shutting down? `voters` yields the status of every reachable voter.
pub fn is_site_shutdown<'c>(voters: impl Iterator<Item = &'c PeerStatus>) -> bool {
    // The witness has no address, and does not shut down with the site.
    let nodes: Vec<&PeerStatus> = voters.filter(|status| status.address.is_some()).collect();
    let is_announced = nodes
        .iter()
        .any(|status| status.shutdown == Some(ShutdownScope::Site));
    let do_all_halt = nodes
        .iter()
        .all(|status| status.shutdown.is_some() || status.is_leaving);
    is_announced || (do_all_halt && !nodes.is_empty())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::testing::voting::single_voter_view;

    #[test]
    fn while_the_role_moves_a_fast_node_ticks_often_and_a_slow_one_no_less_than_usual() {
        for (phase, cpu_time, wanted) in [
            (ElectorPhase::Master, 1, 500),
            (ElectorPhase::TakingOver, 0, 20),
            (ElectorPhase::TakingOver, 1, 30),
            (ElectorPhase::TakingOver, 10, 300),
            (ElectorPhase::Candidate, 10, 300),
            (ElectorPhase::Voter, 100, 500),
        ] {
            let pause = single_voter_view(phase).tick_interval(Duration::from_millis(cpu_time));
            assert_eq!(pause.as_millis(), wanted, "{phase:?}, {cpu_time} ms");
        }
    }
}

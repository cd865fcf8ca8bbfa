//! Decides when a node leaves the Master's role to another because it cannot do the job. This
//! module does no I/O.
//!
//! Each node tells the others its worst [`NodeDefect`], and steps aside only for a node that is
//! strictly better. So the role stays put if all nodes have the same defect, and never moves in a
//! circle.

use std::collections::BTreeSet;
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::defect::NodeDefect;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::PeerStatus;
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;

/// How long the cluster may be without a Master before a node that has stepped aside takes the role
/// after all.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(12);

/// The longest wait for a second handover once another node has been the Master. It keeps a defect
/// that comes and goes from passing the role around.
const SHORT_COOLDOWN: Duration = Duration::from_mins(1);

/// How long a better node must have been available before this one steps aside. `/etc/pve`
/// disappears and returns on all nodes at slightly different times, for example when a node dies.
fn grace_period(defect: NodeDefect) -> Duration {
    match defect {
        NodeDefect::ServerHung => Duration::ZERO,
        NodeDefect::NoEtcPve => Duration::from_secs(30),
        NodeDefect::DiskFull | NodeDefect::DiskReadOnly | NodeDefect::Unavailable => {
            Duration::from_secs(2)
        }
    }
}

/// How long a node waits before it tries again after a handover that no node took up. Without
/// `/etc/pve` it still serves `MooseFS`, which each attempt interrupts.
fn cooldown_period(defect: NodeDefect) -> Duration {
    if defect == NodeDefect::NoEtcPve {
        Duration::from_hours(1)
    } else {
        SHORT_COOLDOWN
    }
}

/// Could a node be elected that would be a better Master than this one, which has `defect`?
fn has_better_node(view: &ElectorView, defect: NodeDefect) -> bool {
    let can_vote = |status: &PeerStatus| status.defect != Some(NodeDefect::DiskReadOnly);
    let mut voters: BTreeSet<_> = view
        .reachable()
        .filter(|(_, status)| can_vote(status))
        .map(|(id, _)| id)
        .collect();
    if defect == NodeDefect::DiskReadOnly {
        voters.remove(&view.me);
    }
    if !view.is_majority(&voters) {
        return false;
    }

    willing_successors(view).any(|(_, status)| status.defect < Some(defect))
}

/// The other voters that would take the role.
fn willing_successors(view: &ElectorView) -> impl Iterator<Item = (MachineId, &PeerStatus)> {
    view.reachable()
        .filter(|(id, status)| *id != view.me && view.reason_not_to_succeed(*id, status).is_none())
}

/// The node to which a Master switches its role before it shuts down. That uses the priority of
/// `cias switch`, so there is none while the administrator has given that priority to a node.
pub(crate) fn successor_at_shutdown(view: &ElectorView) -> Option<(MachineId, &PeerStatus)> {
    let is_chosen_by_hand = view
        .reachable()
        .any(|(_, status)| status.priority == MANUAL_SWITCH_PRIORITY);
    if view.status.phase != ElectorPhase::Master || view.is_site_shutdown() || is_chosen_by_hand {
        return None;
    }

    willing_successors(view)
        .filter(|(_, status)| status.defect.is_none())
        .max_by_key(|(_, status)| status.priority)
}

/// Decides whether this node steps aside, that is, gives the Master's role up and does not
/// campaign.
#[derive(Debug, Default)]
pub(crate) struct HandoverPolicy {
    /// Since when a better node has been available without a gap.
    outranked_since: Option<Duration>,
    /// Since when no Master has been heard while this node stands aside.
    vacant_since: Option<Duration>,
    /// The defect for which this node last gave the role up, and until when it will not do so
    /// again.
    cooldown: Option<(NodeDefect, Duration)>,
    steps_aside: bool,
}

impl HandoverPolicy {
    /// Takes in the current `view` and this node's `defect`. Returns whether the node stands aside
    /// now.
    pub(crate) fn update(&mut self, view: &ElectorView, defect: Option<NodeDefect>) -> bool {
        let now = view.written_at;
        let has_successor = view
            .reachable()
            .any(|(id, status)| id != view.me && status.phase == ElectorPhase::Master);
        if has_successor && let Some((_, until)) = &mut self.cooldown {
            *until = (*until).min(now + SHORT_COOLDOWN);
        }

        let Some(defect) = defect.filter(|defect| has_better_node(view, *defect)) else {
            *self = Self {
                cooldown: self.cooldown,
                ..Self::default()
            };
            return false;
        };

        let outranked_since = *self.outranked_since.get_or_insert(now);
        let is_cooling_down = self
            .cooldown
            .is_some_and(|(last, until)| defect <= last && now < until);
        if !self.steps_aside && !is_cooling_down && now >= outranked_since + grace_period(defect) {
            self.steps_aside = true;
            if view.serving_term.is_some() {
                self.cooldown = Some((defect, now + cooldown_period(defect)));
            }
        }

        if self.steps_aside && view.leader().is_none() {
            let vacant_since = *self.vacant_since.get_or_insert(now);
            if now >= vacant_since + SUCCESSOR_TIMEOUT {
                self.steps_aside = false;
                self.cooldown = Some((defect, now + cooldown_period(defect)));
            }
        } else {
            self.vacant_since = None;
        }
        self.steps_aside
    }
}

#[cfg(test)]
mod tests;

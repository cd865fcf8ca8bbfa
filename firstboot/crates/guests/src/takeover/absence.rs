//! What the Master can conclude about a node that it no longer hears. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::{ElectorView, FencingCertainty};
use cias_election::master::guest_lease::{GUEST_LEASE, Heartbeat};
use cias_election::master::participant::ElectionPeer;
use cias_election::master::self_fencing::FencingClass;
use cias_platform::cluster::liveness::MEMBERSHIP_CHANGE_TIMEOUT;
use cias_platform::cluster::members::Members;
use cias_site::{RestoreTime, Site};

use crate::Plan;

/// A node that was online for this long after its last heartbeat has run without its election
/// daemon.
const ONLINE_WITHOUT_DAEMON: Duration = Duration::from_secs(45);

/// What the election daemon cannot know about the other nodes, by node name. All times are
/// `clock::monotonic`.
#[derive(Debug, Default)]
pub struct AbsenceTracker {
    /// When each node was last online in Proxmox VE.
    last_online: BTreeMap<String, Duration>,
    /// When this node was last without quorum. Any other node may have had quorum at that time.
    last_without_quorum: Duration,
    /// When the administrator declared each node dead.
    declared_dead_at: BTreeMap<String, Duration>,
    /// The plan that the administrator has confirmed with each declaration.
    pub shown_plans: BTreeMap<String, Plan>,
    /// When the node watcher asked for the restore of each node's local guests.
    restore_requested: BTreeMap<String, Duration>,
    /// When the Master last took the local guests of each node.
    restore_begun: BTreeMap<String, Duration>,
}

/// A node that is offline, and that this Master has not heard for `guests.takeover_seconds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostNode {
    /// When the node was last heard.
    pub(crate) last_heard: Duration,
    /// The guests that were running there at that time. `None` if the Master has booted since.
    pub(crate) running_guests: Option<BTreeMap<u32, FencingClass>>,
    /// The node's election daemon or its watchdog stops those guests as announced.
    pub is_fenced: bool,
    pub local_guests: LocalGuestState,
    /// When the administrator declared the node dead.
    pub declared_dead_at: Option<Duration>,
}

/// The state of the guests with a local disk on a [`LostNode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalGuestState {
    /// They may still run.
    MayRun,
    /// They are frozen if the node is fenced, and their restore is not due yet.
    Frozen,
    /// The site's restore delay has passed, so the node watcher may ask for their restore.
    Overdue,
    /// They are to be restored now.
    ToRestore,
}

impl LostNode {
    /// How certain it is that the node's guests stop by themselves.
    pub fn certainty(&self) -> FencingCertainty {
        if self.declared_dead_at.is_some() {
            return FencingCertainty::Declared;
        }
        let Some(running) = &self.running_guests else {
            return FencingCertainty::Unsure;
        };

        let has_pinned = running.values().any(|class| *class == FencingClass::Pinned);
        if running.is_empty() || (self.is_fenced && !has_pinned) {
            FencingCertainty::Fenced
        } else {
            FencingCertainty::Unsure
        }
    }

    /// The node's state for the log, as the rest of a sentence that begins with its name.
    pub fn describe(&self) -> &'static str {
        match (self.declared_dead_at, self.is_fenced, self.local_guests) {
            (Some(_), ..) => "was declared dead",
            (None, false, _) => "is unreachable, and not known to be fenced",
            (None, true, LocalGuestState::ToRestore) => {
                "is unreachable and fenced, and has been for long enough to restore its local guests"
            }
            (None, true, _) => "is unreachable and fenced",
        }
    }
}

impl AbsenceTracker {
    /// Records who is online in this site's cluster.
    pub fn observe_members(&mut self, site: &Site, members: &Members, now: Duration) {
        // Nothing is known about the time before the first call.
        if self.last_online.is_empty() || !members.is_quorate_in(&site.site.cluster_name) {
            self.last_without_quorum = now;
        }
        self.last_online
            .extend(members.online_nodes().into_iter().map(|name| (name, now)));
    }

    /// The administrator has declared the node dead. That holds until the node is seen again.
    pub fn declare_dead(&mut self, name: &str, now: Duration) {
        self.declared_dead_at.insert(name.to_owned(), now);
    }

    pub fn is_declared_after(&self, name: &str, time: Duration) -> bool {
        self.declared_dead_at.get(name) > Some(&time)
    }

    /// The node watcher has no reason to wait any longer. That holds until the node is seen again.
    pub fn request_restore(&mut self, name: &str, now: Duration) {
        self.restore_requested.insert(name.to_owned(), now);
    }

    /// The Master has recorded the moves for the node's local guests, or found that they cannot be
    /// restored.
    pub fn record_restore_begun(&mut self, name: &str, now: Duration) {
        self.restore_begun.insert(name.to_owned(), now);
    }

    /// Has the restore begun since the node was last online?
    pub fn has_restore_begun(&self, name: &str) -> bool {
        self.restore_begun.get(name) > self.last_online.get(name)
    }

    /// The lost nodes by name. A new Master starts its wait afresh, because its predecessor may
    /// have heard them later.
    pub fn lost_nodes(
        &self,
        site: &Site,
        view: &ElectorView,
        members: &Members,
    ) -> BTreeMap<String, LostNode> {
        let offline: BTreeSet<&String> = members
            .nodes
            .keys()
            .filter(|name| !members.is_online(name) && **name != view.status.name)
            .collect();
        let is_only_offline_node = offline.len() == 1;

        let mut lost_nodes = BTreeMap::new();
        for name in offline {
            if let Some(lost) = self.assess_node(site, view, name, is_only_offline_node) {
                lost_nodes.insert(name.clone(), lost);
            }
        }
        lost_nodes
    }

    /// What is known about one offline node. `None` until it has been unreachable for the takeover
    /// delay.
    fn assess_node(
        &self,
        site: &Site,
        view: &ElectorView,
        name: &str,
        is_only_offline_node: bool,
    ) -> Option<LostNode> {
        let peer = last_heard_as(view, name);
        let heartbeat = peer.and_then(|peer| peer.heartbeat.as_ref());
        let last_heard = peer
            .map(|peer| peer.last_heard)
            .max(heartbeat.map(|(at, _)| *at))
            .unwrap_or_default();

        let unreachable_since = last_heard.max(view.leading_since?);
        let takeover_delay = site.guests.takeover_delay();
        if view.written_at < unreachable_since + takeover_delay {
            return None;
        }

        let last_online = self.last_online.get(name).copied().unwrap_or_default();
        let still_holds = |said_at: &Duration| *said_at > last_heard.max(last_online);

        // Quorum in Proxmox VE keeps a node's local guests running, too.
        let last_sign_of_life = unreachable_since
            .max(last_online)
            .max(self.last_without_quorum);
        let stop_delay =
            heartbeat.and_then(|(_, heartbeat)| local_stop_delay(heartbeat, takeover_delay));
        let are_frozen =
            stop_delay.is_none_or(|delay| view.written_at >= last_sign_of_life + delay);
        let is_overdue = site
            .local_restore_delay()
            .is_some_and(|delay| view.written_at >= unreachable_since + delay);

        // A site that sets its own delay does not wait for the node watcher, unless the node was
        // shut down or several nodes are offline.
        let site_sets_delay = matches!(site.guests.restore_minutes, RestoreTime::Minutes(_));
        let has_shut_down = peer.is_some_and(|peer| peer.status.is_leaving);
        let is_restore_wanted = self.restore_requested.get(name).is_some_and(still_holds)
            || (site_sets_delay && is_only_offline_node && !has_shut_down);

        let local_guests = if !are_frozen {
            LocalGuestState::MayRun
        } else if !is_overdue {
            LocalGuestState::Frozen
        } else if !is_restore_wanted {
            LocalGuestState::Overdue
        } else {
            LocalGuestState::ToRestore
        };

        let is_fenced = heartbeat.is_some_and(|(heard_at, heartbeat)| {
            heartbeat.is_fenced && last_online < *heard_at + ONLINE_WITHOUT_DAEMON
        });
        Some(LostNode {
            last_heard,
            running_guests: last_running_guests(view, name),
            is_fenced,
            local_guests,
            declared_dead_at: self.declared_dead_at.get(name).copied().filter(still_holds),
        })
    }
}

/// The peer with this `name`. After a reinstallation there may be several, and the last one counts.
pub fn last_heard_as<'v>(view: &'v ElectorView, name: &str) -> Option<&'v ElectionPeer> {
    let peers = view.peers.values().filter(|peer| peer.status.name == name);
    peers.max_by_key(|peer| peer.last_heard)
}

/// The VMs that ran on the node `name` at its last heartbeat. `None` if this node has heard none.
pub fn last_running_guests(view: &ElectorView, name: &str) -> Option<BTreeMap<u32, FencingClass>> {
    let (_, heartbeat) = last_heard_as(view, name)?.heartbeat.as_ref()?;
    let all = heartbeat
        .guests
        .iter()
        .map(|id| (*id, heartbeat.fencing_class(*id)));
    Some(
        all.filter(|(_, class)| *class != FencingClass::BackupOnly)
            .collect(),
    )
}

/// How long after a node's last sign of life its local guests have certainly stopped. `None` if it
/// has none.
fn local_stop_delay(heartbeat: &Heartbeat, takeover_delay: Duration) -> Option<Duration> {
    let has_local = heartbeat
        .fencing_classes
        .values()
        .any(|class| *class == FencingClass::Local);
    if !has_local {
        return None;
    }

    // Clocks may differ by 2 %, a node trusts its quorum for a while, and its watchdog may have to
    // act.
    let watchdog_delay = takeover_delay.saturating_sub(GUEST_LEASE);
    Some(heartbeat.local_grace.mul_f64(1.02) + MEMBERSHIP_CHANGE_TIMEOUT + watchdog_delay)
}

/// May the Master lower the expected votes, so that `/etc/pve` works without the offline nodes? Not
/// if those could have a quorum themselves.
pub fn may_lower_quorum(members: &Members, lost: &BTreeMap<String, LostNode>) -> bool {
    let offline = members
        .nodes
        .keys()
        .filter(|name| !members.is_online(name))
        .count();
    let undeclared = lost
        .values()
        .filter(|lost| lost.declared_dead_at.is_none())
        .count();
    offline > 0 && offline == lost.len() && undeclared * 2 <= members.nodes.len()
}

/// Fails if the Master has evidence that the node `name` is not off.
pub fn ensure_no_sign_of_life(view: &ElectorView, members: &Members, name: &str) -> Result<()> {
    ensure!(
        !view.is_reachable(name),
        "the Master hears the election daemon of {name}"
    );
    ensure!(
        !members.is_online(name),
        "Proxmox VE counts {name} as online, which it does for up to 22 s after its end"
    );
    Ok(())
}

#[cfg(test)]
mod tests;

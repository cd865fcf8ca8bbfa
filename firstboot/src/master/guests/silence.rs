//! What the Master can conclude about a node that it no longer hears. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::life::{LIFE, Pulse};
use super::terms::Handling;
use crate::cluster::liveness::MEMBERSHIP_CHANGE;
use crate::cluster::members::Members;
use crate::master::guard::view::{Certainty, View};
use crate::site::{RestoreTime, Site};

/// A node that was online for this long after its last heartbeat has run without its election
/// daemon.
const ONLINE_WITHOUT_DAEMON: Duration = Duration::from_secs(45);

/// What the election daemon cannot know about the other nodes, by node name. All times are
/// `clock::monotonic`.
#[derive(Debug, Default)]
pub struct Silence {
    /// When each node was last online in Proxmox VE.
    online: BTreeMap<String, Duration>,
    /// When this node was last without quorum. Any other node may have had quorum at that time.
    without_quorum: Duration,
    /// When the administrator declared each node dead.
    declared: BTreeMap<String, Duration>,
    /// When the node watcher asked for the restore of each node's local guests.
    restore_requested: BTreeMap<String, Duration>,
    /// When the Master last took the local guests of each node.
    restore_begun: BTreeMap<String, Duration>,
}

/// A node that is offline, and that this Master has not heard for `guests.takeover_seconds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gone {
    /// When the node was last heard.
    pub heard: Duration,
    /// The guests that were running there at that time. `None` if the Master has booted since.
    pub ran: Option<BTreeMap<u32, Handling>>,
    /// The node's election daemon or its watchdog stops those guests as announced.
    pub is_guarded: bool,
    pub local_guests: LocalGuests,
    /// When the administrator declared the node dead.
    pub declared: Option<Duration>,
}

/// The state of the guests with a local disk on a node that is [`Gone`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalGuests {
    /// They may still run.
    MayRun,
    /// They are frozen if the node is fenced, and their restore is not due yet.
    Frozen,
    /// The site's restore delay has passed, so the node watcher may ask for their restore.
    Overdue,
    /// They are to be restored now.
    ToRestore,
}

impl Gone {
    /// How certain it is that the node's guests stop by themselves.
    pub fn certainty(&self) -> Certainty {
        if self.declared.is_some() {
            return Certainty::Declared;
        }
        let Some(ran) = &self.ran else {
            return Certainty::Unsure;
        };

        let has_pinned = ran.values().any(|handling| *handling == Handling::Pinned);
        if ran.is_empty() || (self.is_guarded && !has_pinned) {
            Certainty::Guarded
        } else {
            Certainty::Unsure
        }
    }

    /// The node's state for the log, as the rest of a sentence that begins with its name.
    pub fn describe(&self) -> &'static str {
        match (self.declared, self.is_guarded, self.local_guests) {
            (Some(_), ..) => "was declared dead",
            (None, false, _) => "is unreachable, and not known to be fenced",
            (None, true, LocalGuests::ToRestore) => {
                "is unreachable and fenced, and has been for long enough to restore its local guests"
            }
            (None, true, _) => "is unreachable and fenced",
        }
    }
}

impl Silence {
    /// Records who is online in this site's cluster.
    pub fn see(&mut self, site: &Site, members: &Members, now: Duration) {
        // Nothing is known about the time before the first call.
        if self.online.is_empty() || !members.is_quorate_in(&site.site.cluster_name) {
            self.without_quorum = now;
        }
        self.online
            .extend(members.online().into_iter().map(|name| (name, now)));
    }

    /// The administrator has declared the node dead. That holds until the node is seen again.
    pub fn declare(&mut self, name: &str, now: Duration) {
        self.declared.insert(name.to_owned(), now);
    }

    /// The node watcher has no reason to wait any longer. That holds until the node is seen again.
    pub fn request_restore(&mut self, name: &str, now: Duration) {
        self.restore_requested.insert(name.to_owned(), now);
    }

    /// The Master has recorded the moves for the node's local guests, or found that they cannot be
    /// restored.
    pub fn note_restore_begun(&mut self, name: &str, now: Duration) {
        self.restore_begun.insert(name.to_owned(), now);
    }

    /// Has the restore begun since the node was last online?
    pub fn has_restore_begun(&self, name: &str) -> bool {
        self.restore_begun.get(name) > self.online.get(name)
    }

    /// The lost nodes by name. A new Master starts its wait afresh, because its predecessor may
    /// have heard them later.
    pub fn gone(&self, site: &Site, view: &View, members: &Members) -> BTreeMap<String, Gone> {
        let offline: BTreeSet<&String> = members
            .nodes
            .keys()
            .filter(|name| !members.is_online(name) && **name != view.card.name)
            .collect();
        let is_only_offline_node = offline.len() == 1;

        let mut lost_nodes = BTreeMap::new();
        for name in offline {
            if let Some(lost) = self.node(site, view, name, is_only_offline_node) {
                lost_nodes.insert(name.clone(), lost);
            }
        }
        lost_nodes
    }

    /// What is known about one offline node. `None` until it has been unreachable for the takeover
    /// delay.
    fn node(
        &self,
        site: &Site,
        view: &View,
        name: &str,
        is_only_offline_node: bool,
    ) -> Option<Gone> {
        let peer = view
            .peers
            .values()
            .filter(|peer| peer.card.name == name)
            .max_by_key(|peer| peer.heard);
        let heartbeat = peer.and_then(|peer| peer.pulse.as_ref());
        let last_heard = peer
            .map(|peer| peer.heard)
            .max(heartbeat.map(|(at, _)| *at))
            .unwrap_or_default();

        let unreachable_since = last_heard.max(view.leads?);
        let takeover_delay = site.guests.takeover_delay();
        if view.at < unreachable_since + takeover_delay {
            return None;
        }

        let last_online = self.online.get(name).copied().unwrap_or_default();
        let still_holds = |said_at: &Duration| *said_at > last_heard.max(last_online);

        // Quorum in Proxmox VE keeps a node's local guests running, too.
        let last_sign_of_life = unreachable_since.max(last_online).max(self.without_quorum);
        let stop_delay =
            heartbeat.and_then(|(_, heartbeat)| local_stop_delay(heartbeat, takeover_delay));
        let are_frozen = stop_delay.is_none_or(|delay| view.at >= last_sign_of_life + delay);
        let is_overdue = site
            .local_restore_delay()
            .is_some_and(|delay| view.at >= unreachable_since + delay);

        // A site that sets its own delay does not wait for the node watcher, unless the node was
        // shut down or several nodes are offline.
        let site_sets_delay = matches!(site.guests.restore_minutes, RestoreTime::Minutes(_));
        let has_shut_down = peer.is_some_and(|peer| peer.card.is_leaving);
        let is_restore_wanted = self.restore_requested.get(name).is_some_and(still_holds)
            || (site_sets_delay && is_only_offline_node && !has_shut_down);

        let local_guests = if !are_frozen {
            LocalGuests::MayRun
        } else if !is_overdue {
            LocalGuests::Frozen
        } else if !is_restore_wanted {
            LocalGuests::Overdue
        } else {
            LocalGuests::ToRestore
        };

        let is_fenced = heartbeat.is_some_and(|(heard_at, heartbeat)| {
            heartbeat.is_guarded && last_online < *heard_at + ONLINE_WITHOUT_DAEMON
        });
        Some(Gone {
            heard: last_heard,
            ran: heartbeat.map(|(_, heartbeat)| guests_that_ran(heartbeat)),
            is_guarded: is_fenced,
            local_guests,
            declared: self.declared.get(name).copied().filter(still_holds),
        })
    }
}

fn guests_that_ran(heartbeat: &Pulse) -> BTreeMap<u32, Handling> {
    let all = heartbeat
        .guests
        .iter()
        .map(|id| (*id, heartbeat.handling(*id)));
    all.filter(|(_, handling)| *handling != Handling::BackupOnly)
        .collect()
}

/// How long after a node's last sign of life its local guests have certainly stopped. `None` if it
/// has none.
fn local_stop_delay(heartbeat: &Pulse, takeover_delay: Duration) -> Option<Duration> {
    let has_local = heartbeat
        .handling
        .values()
        .any(|handling| *handling == Handling::Local);
    // Clocks may differ by 2 %, a node trusts its quorum for a while, and its watchdog may have to
    // act.
    let watchdog_delay = takeover_delay.saturating_sub(LIFE);
    has_local.then(|| heartbeat.local_grace.mul_f64(1.02) + MEMBERSHIP_CHANGE + watchdog_delay)
}

/// May the Master lower the expected votes, so that `/etc/pve` works without the offline nodes? Not
/// if those could have a quorum themselves.
pub fn may_lower_quorum(members: &Members, lost: &BTreeMap<String, Gone>) -> bool {
    let offline = members
        .nodes
        .keys()
        .filter(|name| !members.is_online(name))
        .count();
    let undeclared = lost.values().filter(|lost| lost.declared.is_none()).count();
    offline > 0 && offline == lost.len() && undeclared * 2 <= members.nodes.len()
}

/// Fails if the Master has evidence that the node `name` is not off.
pub fn refuse_living(view: &View, members: &Members, name: &str) -> Result<()> {
    ensure!(
        !view.hears(name),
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

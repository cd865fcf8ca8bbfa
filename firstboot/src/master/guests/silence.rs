//! What the Master knows of a node that it does not hear. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::life::{LIFE, Pulse};
use super::terms::Handling;
use crate::cluster::liveness::MEMBERSHIP_CHANGE;
use crate::cluster::members::Members;
use crate::master::guard::view::{Certainty, View};
use crate::site::{RestoreTime, Site};

/// A node that was online for so long after its last heartbeat has run without its election daemon.
const ONLINE_WITHOUT_DAEMON: Duration = Duration::from_secs(45);

/// What the election daemon cannot know of the other nodes. All times are those of `clock::monotonic`.
#[derive(Debug, Default)]
pub struct Silence {
    /// When each was last online in Proxmox VE.
    online: BTreeMap<String, Duration>,
    /// When this node was last without quorum. Any other node may have had one then.
    without_quorum: Duration,
    /// When a person said that it is off.
    declared: BTreeMap<String, Duration>,
    /// When the node watcher asked for the restore of its local guests.
    restore_requested: BTreeMap<String, Duration>,
    /// When the Master last took the local guests of each.
    restore_begun: BTreeMap<String, Duration>,
}

/// A node that is offline, and that this Master has not heard for `guests.takeover_seconds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gone {
    /// When it was last heard.
    pub heard: Duration,
    /// The guests that ran there then; nothing if this node has booted since.
    pub ran: Option<BTreeMap<u32, Handling>>,
    /// Its election daemon or its watchdog stops them as it has announced.
    pub is_guarded: bool,
    /// How far it is with the guests that have a local disk.
    pub local_guests: LocalGuests,
    /// When a person said that it is off.
    pub declared: Option<Duration>,
}

/// The state of the guests with a local disk on a node that is [`Gone`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalGuests {
    /// They may still run.
    MayRun,
    /// They are frozen if the node is guarded, and their restore is not due yet.
    Frozen,
    /// The site's time is over. The node watcher may ask for their restore.
    Overdue,
    /// They are to be restored now.
    ToRestore,
}

impl Gone {
    /// How sure it is that its guests stop by themselves.
    pub fn certainty(&self) -> Certainty {
        let Some(ran) = &self.ran else {
            return if self.declared.is_some() {
                Certainty::Declared
            } else {
                Certainty::Unsure
            };
        };

        let has_pinned = ran.values().any(|handling| *handling == Handling::Pinned);
        match self.declared {
            Some(_) => Certainty::Declared,
            None if ran.is_empty() || self.is_guarded && !has_pinned => Certainty::Guarded,
            None => Certainty::Unsure,
        }
    }
}

impl Silence {
    /// Notes who is online, in the cluster of this site.
    pub fn see(&mut self, site: &Site, members: &Members, now: Duration) {
        // Nothing is known of the time before the first call.
        if self.online.is_empty() || !members.is_quorate_in(&site.site.cluster_name) {
            self.without_quorum = now;
        }
        self.online
            .extend(members.online().into_iter().map(|name| (name, now)));
    }

    /// A person says that this node is off. That holds until it shows itself again.
    pub fn declare(&mut self, name: &str, now: Duration) {
        self.declared.insert(name.to_owned(), now);
    }

    /// The node watcher has no reason to wait any longer. That holds until the node shows itself again.
    pub fn request_restore(&mut self, name: &str, now: Duration) {
        self.restore_requested.insert(name.to_owned(), now);
    }

    /// The Master has written the moves for this node's local guests, or found that they cannot be restored.
    pub fn note_restore_begun(&mut self, name: &str, now: Duration) {
        self.restore_begun.insert(name.to_owned(), now);
    }

    /// Has that happened since the node was last online?
    pub fn has_restore_begun(&self, name: &str) -> bool {
        self.restore_begun.get(name) > self.online.get(name)
    }

    /// The nodes that are gone, by their names. A new Master waits again: the last one may have heard them later.
    pub fn gone(&self, site: &Site, view: &View, members: &Members) -> BTreeMap<String, Gone> {
        let offline: BTreeSet<&String> = members
            .nodes
            .keys()
            .filter(|name| !members.is_online(name) && **name != view.card.name)
            .collect();
        let is_alone = offline.len() == 1;

        let gone = offline
            .into_iter()
            .map(|name| (name, self.node(site, view, name, is_alone)));
        gone.filter_map(|(name, gone)| Some((name.clone(), gone?)))
            .collect()
    }

    /// What is known of one offline node. It `is_alone` if no other node is offline.
    fn node(&self, site: &Site, view: &View, name: &str, is_alone: bool) -> Option<Gone> {
        let peer = view
            .peers
            .values()
            .filter(|peer| peer.card.name == name)
            .max_by_key(|peer| peer.heard);
        let pulse = peer.and_then(|peer| peer.pulse.as_ref());
        let heard = peer
            .map(|peer| peer.heard)
            .max(pulse.map(|(at, _)| *at))
            .unwrap_or_default();

        let silent_since = heard.max(view.leads?);
        let takeover_delay = site.guests.takeover_delay();
        if view.at < silent_since + takeover_delay {
            return None;
        }

        let online = self.online.get(name).copied().unwrap_or_default();
        let still_holds = |said: &Duration| *said > heard.max(online);

        // Quorum keeps a node's local guests running, too.
        let last_sign = silent_since.max(online).max(self.without_quorum);
        let are_frozen = pulse.is_none_or(|(_, pulse)| {
            local_stop_delay(pulse, takeover_delay).is_none_or(|delay| view.at >= last_sign + delay)
        });
        let is_overdue = site
            .local_restore_delay()
            .is_some_and(|delay| view.at >= silent_since + delay);
        let has_own_time = matches!(site.guests.restore_minutes, RestoreTime::Minutes(_));
        let has_shut_down = peer.is_some_and(|peer| peer.card.is_leaving);
        let is_wanted = self.restore_requested.get(name).is_some_and(still_holds)
            || has_own_time && is_alone && !has_shut_down;

        Some(Gone {
            heard,
            ran: pulse.map(|(_, pulse)| guests_that_ran(pulse)),
            is_guarded: pulse.is_some_and(|(at, pulse)| {
                pulse.is_guarded && online < *at + ONLINE_WITHOUT_DAEMON
            }),
            local_guests: match (are_frozen, is_overdue, is_wanted) {
                (false, ..) => LocalGuests::MayRun,
                (true, false, _) => LocalGuests::Frozen,
                (true, true, false) => LocalGuests::Overdue,
                (true, true, true) => LocalGuests::ToRestore,
            },
            declared: self.declared.get(name).copied().filter(still_holds),
        })
    }
}

fn guests_that_ran(pulse: &Pulse) -> BTreeMap<u32, Handling> {
    let all = pulse.guests.iter().map(|id| (*id, pulse.handling(*id)));
    all.filter(|(_, handling)| *handling != Handling::BackupOnly)
        .collect()
}

/// How long after a node's last sign of life its local guests have surely stopped; `None` if it has none.
fn local_stop_delay(pulse: &Pulse, takeover_delay: Duration) -> Option<Duration> {
    let has_local = pulse
        .handling
        .values()
        .any(|handling| *handling == Handling::Local);
    // Clocks may differ by 2 %, a node trusts its quorum for a while, and its watchdog may have to act.
    let watchdog_delay = takeover_delay.saturating_sub(LIFE);
    has_local.then(|| pulse.local_grace.mul_f64(1.02) + MEMBERSHIP_CHANGE + watchdog_delay)
}

/// May the Master have `/etc/pve` go on without the offline nodes? Not if those could have a quorum themselves.
pub fn may_lower_quorum(members: &Members, gone: &BTreeMap<String, Gone>) -> bool {
    let offline = members
        .nodes
        .keys()
        .filter(|name| !members.is_online(name))
        .count();
    let unsure = gone.values().filter(|gone| gone.declared.is_none()).count();
    offline > 0 && offline == gone.len() && unsure * 2 <= members.nodes.len()
}

/// Fails if the Master, with this `view`, knows that the node `name` is not off.
pub fn refuse_living(view: &View, members: &Members, name: &str) -> Result<()> {
    ensure!(!view.hears(name), "the Master hears the guard of {name}");
    ensure!(
        !members.is_online(name),
        "Proxmox VE counts {name} as online, which it does for up to 22 s after its end"
    );
    Ok(())
}

#[cfg(test)]
mod tests;

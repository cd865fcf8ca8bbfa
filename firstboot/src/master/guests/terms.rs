//! Which guests a node freezes when it has no lease, and when. Pure.
//!
//! A node announces its terms in each heartbeat, and every Master goes by those. So the two sides agree even if
//! their site files differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::config::{Config, Disks};
use super::life::LIFE;
use crate::site::{RestoreTime, Site};

/// How long before its restore a local guest is frozen. It covers the watchdog, and the time that Proxmox VE
/// takes to notice that a node is gone.
const FREEZE_AHEAD: Duration = Duration::from_secs(90);

/// What happens to a guest whose node has no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Handling {
    /// It is frozen at once, because the Master may start it elsewhere.
    #[default]
    Movable,
    /// Only vzdump has started its process. It is frozen at once, and does not count as running.
    BackupOnly,
    /// All its disks are local. It runs on until shortly before its restore is due.
    Local,
    /// It is never frozen, and only a person's word moves it.
    Pinned,
}

impl Handling {
    /// For a guest with this configuration. `local_grace` is what [`local_grace`] returns.
    pub fn of(guest: &Config, is_gateway: bool, local_grace: Option<Duration>) -> Self {
        if guest.has_devices || guest.has_unfenceable_disk() {
            return Self::Pinned;
        }
        if guest.disks != Disks::Local || is_gateway {
            return Self::Movable;
        }

        match local_grace {
            None => Self::Pinned,
            Some(grace) if grace > LIFE => Self::Local,
            Some(_) => Self::Movable,
        }
    }
}

/// How a node treats its guests when it has no lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// Those that are not [`Handling::Movable`].
    pub guests: BTreeMap<u32, Handling>,
    /// How long the [`Handling::Local`] ones run on.
    pub local_grace: Duration,
    /// No guest is frozen at all: `guests.takeover` is "leave", or the whole site is in maintenance.
    pub is_exempt: bool,
}

impl Terms {
    /// The handling of this guest.
    pub fn handling(&self, id: u32) -> Handling {
        self.guests.get(&id).copied().unwrap_or_default()
    }

    /// Freezes each guest as early as either `self` or `other` does.
    #[must_use]
    pub fn strictest(&self, other: &Self) -> Self {
        let stricter = |id: &u32| (*id, self.handling(*id).min(other.handling(*id)));
        // Terms without a local guest say nothing about its grace.
        let has_local = |terms: &&Self| {
            terms
                .guests
                .values()
                .any(|handling| *handling == Handling::Local)
        };
        let graces = [self, other]
            .into_iter()
            .filter(has_local)
            .map(|terms| terms.local_grace);

        Self {
            guests: self.guests.keys().map(stricter).collect(),
            local_grace: graces.min().unwrap_or_default(),
            is_exempt: self.is_exempt && other.is_exempt,
        }
    }
}

/// What the failover manager finds out about this node's guests for the election daemon, which must not wait for
/// `/etc/pve` or a disk. All times are those of `clock::monotonic`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hosted {
    /// The kind of each guest.
    pub terms: Terms,
    /// When the node was last in a majority of Proxmox VE, and had those guests.
    pub quorate_at: Duration,
    /// The whole site is in maintenance.
    pub is_site_in_maintenance: bool,
    /// When the storage of each guest that was frozen has last answered.
    pub storage_answered: BTreeMap<u32, Duration>,
    /// Old copies with only local disks that are off the network, and run without a lease until they have shut down.
    pub shutting_down: BTreeSet<u32>,
}

/// After how long the local guests of an unreachable node are restored without a person, in a cluster of `nodes`
/// nodes. `None` if that never happens.
pub fn automatic_restore_delay(
    site: &Site,
    nodes: usize,
    is_in_maintenance: bool,
) -> Option<Duration> {
    // By default the node watcher starts the restore, and it leaves a site of two nodes alone.
    let is_left_alone = site.guests.restore_minutes == RestoreTime::Auto && nodes <= 2;
    if is_left_alone || is_in_maintenance {
        return None;
    }
    site.local_restore_delay()
}

/// How long local guests may run without a lease if their restore is due after `restore_delay`.
pub fn local_grace(restore_delay: Duration) -> Duration {
    // Clocks may differ by 2 %.
    let grace = restore_delay.mul_f64(0.98).saturating_sub(FREEZE_AHEAD);
    Duration::from_secs(grace.as_secs())
}

//! Which guests a node freezes when it has no lease, and when. No effects.
//!
//! A node announces its policy in every heartbeat, and every Master goes by that. So both sides
//! agree even if their site files differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cias_site::{RestoreTime, Site};
use serde::{Deserialize, Serialize};

/// How long before its restore a local guest is frozen. It covers the watchdog, and the time that
/// Proxmox VE takes to notice that a node is gone.
const FREEZE_BEFORE_RESTORE: Duration = Duration::from_secs(90);

/// What happens to a guest whose node has no lease. Ordered from the strictest to the loosest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FencingClass {
    /// Frozen at once, because the Master may start the guest elsewhere.
    #[default]
    Movable,
    /// Has a process only because vzdump started one. Frozen at once, and does not count as
    /// running.
    BackupOnly,
    /// Has only local disks. Keeps running until shortly before its restore is due.
    Local,
    /// Never frozen, and moved only on the administrator's command.
    Pinned,
}

/// How a node treats its guests when it has no lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FencingPolicy {
    /// The class of each guest that is not [`FencingClass::Movable`].
    pub guests: BTreeMap<u32, FencingClass>,
    /// How long the [`FencingClass::Local`] guests keep running.
    pub local_grace: Duration,
    /// No guest is frozen at all: `guests.takeover` is "leave", or the whole site is in
    /// maintenance.
    pub is_exempt: bool,
}

impl FencingPolicy {
    pub fn fencing_class(&self, id: u32) -> FencingClass {
        self.guests.get(&id).copied().unwrap_or_default()
    }

    /// The policy that freezes each guest as early as either `self` or `other` does.
    #[must_use]
    pub fn strictest(&self, other: &Self) -> Self {
        let stricter = |id: &u32| (*id, self.fencing_class(*id).min(other.fencing_class(*id)));
        // A policy without a local guest says nothing about the grace period.
        let has_local = |policy: &&Self| {
            policy
                .guests
                .values()
                .any(|class| *class == FencingClass::Local)
        };
        let graces = [self, other]
            .into_iter()
            .filter(has_local)
            .map(|policy| policy.local_grace);

        Self {
            guests: self.guests.keys().map(stricter).collect(),
            local_grace: graces.min().unwrap_or_default(),
            is_exempt: self.is_exempt && other.is_exempt,
        }
    }
}

/// What the failover manager finds out about this node's guests for the election daemon, which must
/// not wait for `/etc/pve` or a disk. All times are those of `clock::monotonic`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostedGuests {
    #[serde(rename = "terms")]
    pub policy: FencingPolicy,
    /// When the node last had quorum in Proxmox VE, and owned the guests in the policy.
    pub quorate_at: Duration,
    pub is_site_in_maintenance: bool,
    /// For each guest that was frozen, when its storage last answered.
    pub storage_answered: BTreeMap<u32, Duration>,
    /// Superseded copies of guests with only local disks. They are disconnected from the network,
    /// and may run without a lease until they have shut down.
    pub shutting_down: BTreeSet<u32>,
}

/// How long it takes until the local guests of an unreachable node are restored automatically, in a
/// cluster of `nodes` nodes. `None` if that never happens.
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
    let grace = restore_delay
        .mul_f64(0.98)
        .saturating_sub(FREEZE_BEFORE_RESTORE);
    Duration::from_secs(grace.as_secs())
}

//! The rules and the state of self-fencing on Proxmox VE 3.2: which guests a node freezes when it
//! has no lease, and when. No effects.
//!
//! A node announces its policy in every heartbeat, and every Master goes by that. So both sides
//! agree even if their site files differ.
//!
//! Proxmox VE 9 leaves fencing to ha-manager. Its nodes have these types only because the heartbeat
//! and the published view are the same on both platforms: their policy is always exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cias_site::{RestoreTime, Site};
use serde::{Deserialize, Serialize};

use super::guest_lease::{FrozenGuests, GuestLease, Heartbeat};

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

/// The state of the fencing. The daemon publishes it, so that a restarted daemon can resume from
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FencingState {
    #[serde(rename = "life")]
    pub lease: GuestLease,
    /// What this node tells the others about its guests.
    #[serde(rename = "pulse")]
    pub heartbeat: Heartbeat,
    /// The guests that were frozen after the lease expired, and are not thawed yet.
    pub frozen: BTreeSet<u32>,
    #[serde(rename = "is_armed")]
    pub is_watchdog_armed: bool,
    /// Why arming the watchdog failed.
    #[serde(rename = "trouble")]
    pub watchdog_error: Option<String>,
    /// The fencing policy that this node announces in its heartbeats.
    #[serde(rename = "announced")]
    pub announced_policy: FencingPolicy,
    /// When the announced policy last changed.
    pub announced_at: Duration,
    /// The policy by which this node freezes guests. Never looser than one that a Master has heard.
    #[serde(rename = "in_force")]
    pub policy_in_force: Option<FencingPolicy>,
    /// The last time at which this node had no lease.
    #[serde(rename = "lapsed_at")]
    pub last_without_lease: Duration,
    /// `cias thaw` has allowed all guests to run until the node has a lease again.
    #[serde(rename = "is_forced")]
    pub is_thaw_forced: bool,
}

impl FencingState {
    /// Announces `policy`. Stricter parts take effect at once, looser parts once a Master has
    /// answered.
    pub fn announce_policy(&mut self, policy: FencingPolicy, quorate_at: Duration, now: Duration) {
        if policy != self.announced_policy {
            self.announced_policy = policy;
            self.announced_at = now;
        }

        // After a boot nothing has been promised yet.
        let before = self
            .policy_in_force
            .take()
            .unwrap_or_else(|| self.announced_policy.clone());

        self.policy_in_force = Some(if self.lease.was_answered_since(self.announced_at) {
            self.announced_policy.clone()
        } else if quorate_at > self.announced_at {
            // No Master takes a guest from a node that is online, so the guests' classes can change
            // without a Master's answer.
            FencingPolicy {
                is_exempt: before.is_exempt && self.announced_policy.is_exempt,
                ..self.announced_policy.clone()
            }
        } else {
            before.strictest(&self.announced_policy)
        });
    }

    pub fn fencing_class(&self, id: u32) -> FencingClass {
        self.policy_in_force
            .as_ref()
            .map_or_default(|policy| policy.fencing_class(id))
    }

    fn is_exempt(&self) -> bool {
        self.policy_in_force
            .as_ref()
            .is_some_and(|policy| policy.is_exempt)
    }

    /// May this guest run now? `quorate_at` is when the node last had quorum in Proxmox VE.
    pub fn may_run(&self, id: u32, quorate_at: Duration, now: Duration) -> bool {
        if self.lease.is_valid(now) || self.is_thaw_forced {
            return true;
        }

        let Some(policy) = &self.policy_in_force else {
            return false;
        };
        if policy.is_exempt {
            return true;
        }
        match policy.fencing_class(id) {
            FencingClass::Movable | FencingClass::BackupOnly => false,
            FencingClass::Local => {
                now < self.lease.granted_at().max(quorate_at) + policy.local_grace
            }
            FencingClass::Pinned => true,
        }
    }

    /// Must the node be cut off from shared storage? Its mounts retry the last writes of frozen
    /// guests for ever.
    pub fn must_block_writes(&self) -> bool {
        !self.heartbeat.has_lease
            && self
                .frozen
                .iter()
                .any(|id| self.fencing_class(*id) != FencingClass::Local)
    }

    /// Why a frozen guest that may run again can be thawed now; `None` if it must wait for its
    /// storage.
    pub fn reason_to_thaw(&self, id: u32, hosted: &HostedGuests) -> Option<&'static str> {
        let storage_answers = hosted
            .storage_answered
            .get(&id)
            .is_some_and(|at| *at > self.last_without_lease);

        if hosted.shutting_down.contains(&id) {
            Some("it was superseded, and must run to shut down")
        } else if self.is_thaw_forced {
            Some("`cias thaw` was run")
        } else if storage_answers {
            Some("this node has a guest lease again, and the guest's storage answers")
        } else if self.fencing_class(id) == FencingClass::Local {
            Some("it may run again, and has only local disks")
        } else {
            None
        }
    }

    /// Is a guest still running that this node has promised to freeze later?
    pub fn owes_a_freeze(&self) -> bool {
        let is_running_local =
            |id: &u32| self.fencing_class(*id) == FencingClass::Local && !self.frozen.contains(id);
        let is_exempt = self.is_thaw_forced || self.is_exempt();
        !is_exempt && self.heartbeat.guests.iter().any(is_running_local)
    }

    pub fn update_heartbeat(
        &mut self,
        guests: BTreeSet<u32>,
        has_lease: bool,
        is_site_in_maintenance: bool,
    ) {
        let classes = guests
            .iter()
            .map(|id| (*id, self.announced_policy.fencing_class(*id)))
            .filter(|(_, class)| *class != FencingClass::Movable)
            .collect();
        let last_class_frozen = self
            .frozen
            .iter()
            .map(|id| self.announced_policy.fencing_class(*id))
            .max();
        let frozen = match last_class_frozen {
            Some(FencingClass::Local) if !has_lease => FrozenGuests::Local,
            Some(_) if !has_lease => FrozenGuests::Movable,
            _ => FrozenGuests::None,
        };

        self.heartbeat = Heartbeat {
            guests,
            fencing_classes: classes,
            local_grace: self.announced_policy.local_grace,
            has_lease,
            is_suspended: is_site_in_maintenance && self.is_exempt(),
            frozen,
            ..self.heartbeat
        };
    }
}

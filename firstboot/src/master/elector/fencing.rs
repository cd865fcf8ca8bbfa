//! Self-fencing: freezes the local VMs when this node's guest lease expires.
//!
//! The watchdog is fed only after that check, so a daemon that hangs gets the node reset.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_election::founder::Nonce;
use cias_election::master::fencing_policy::{FencingClass, FencingPolicy, HostedGuests};
use cias_election::master::guest_lease::{
    FrozenGuests, GUEST_LEASE, GuestLease, Heartbeat, MAX_GUESTS_PER_HEARTBEAT, WATCHDOG_TIMEOUT,
};
use cias_host::failpoint::{Precaution, is_left_out};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::environment::DaemonEnvironment;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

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
    fn announce_policy(&mut self, policy: FencingPolicy, quorate_at: Duration, now: Duration) {
        if policy != self.announced_policy {
            self.announced_policy = policy;
            self.announced_at = now;
        }

        // After a boot nothing has been promised yet. A daemon of an earlier release promised to
        // freeze every guest.
        let has_promised = self.heartbeat.is_fenced || !self.frozen.is_empty();
        let before = match self.policy_in_force.take() {
            Some(before) => before,
            None if has_promised => FencingPolicy::default(),
            None => self.announced_policy.clone(),
        };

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

    fn fencing_class(&self, id: u32) -> FencingClass {
        self.policy_in_force
            .as_ref()
            .map(|policy| policy.fencing_class(id))
            .unwrap_or_default()
    }

    /// May this guest run now? `quorate_at` is when the node last had quorum in Proxmox VE.
    fn may_run(&self, id: u32, quorate_at: Duration, now: Duration) -> bool {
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
    pub(crate) fn must_block_writes(&self) -> bool {
        !self.heartbeat.has_lease
            && self
                .frozen
                .iter()
                .any(|id| self.fencing_class(*id) != FencingClass::Local)
    }

    /// Why a frozen guest that may run again can be thawed now; `None` if it must wait for its
    /// storage.
    fn reason_to_thaw(&self, id: u32, hosted: &HostedGuests) -> Option<&'static str> {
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
    fn owes_a_freeze(&self) -> bool {
        let is_running_local =
            |id: &u32| self.fencing_class(*id) == FencingClass::Local && !self.frozen.contains(id);
        let is_exempt = self.is_thaw_forced
            || self
                .policy_in_force
                .as_ref()
                .is_some_and(|policy| policy.is_exempt);
        !is_exempt && self.heartbeat.guests.iter().any(is_running_local)
    }

    fn update_heartbeat(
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
        let is_exempt = self
            .policy_in_force
            .as_ref()
            .is_some_and(|policy| policy.is_exempt);

        self.heartbeat = Heartbeat {
            guests,
            fencing_classes: classes,
            local_grace: self.announced_policy.local_grace,
            has_lease,
            is_suspended: is_site_in_maintenance && is_exempt,
            frozen,
            ..self.heartbeat
        };
    }
}

/// Freezes and thaws this node's guests, and looks after its watchdog.
pub(super) struct GuestFencer {
    pub(crate) state: FencingState,
    /// The guests that the last check has thawed, and why. For the log only.
    pub(crate) thaw_reasons: BTreeMap<u32, &'static str>,
    /// This process has opened the watchdog device.
    has_watchdog: bool,
    /// When this node last sent a heartbeat which promised that its guests will be fenced.
    fencing_promised_at: Duration,
    next_heartbeat: Duration,
    next_arming: Duration,
}

impl GuestFencer {
    /// Resumes from the state that the previous daemon of this boot has left.
    pub(crate) fn new(state: FencingState, now: Duration) -> Self {
        Self {
            state,
            thaw_reasons: BTreeMap::new(),
            has_watchdog: false,
            fencing_promised_at: now,
            next_heartbeat: now,
            next_arming: now,
        }
    }

    /// Freezes or thaws the guests, and records the result in the heartbeat. `takes_over` is false
    /// if the site's `guests.takeover` is "leave", or if Proxmox VE does the fencing.
    pub(crate) fn fence_guests(
        &mut self,
        environment: &mut impl DaemonEnvironment,
        hosted: &HostedGuests,
        takes_over: bool,
    ) {
        let running = environment.running_guests();
        let now = environment.now();
        let state = &mut self.state;
        self.thaw_reasons.clear();

        let is_exempt = !takes_over || hosted.is_site_in_maintenance;
        let policy = FencingPolicy {
            is_exempt,
            ..hosted.policy.clone()
        };
        state.announce_policy(policy, hosted.quorate_at, now);

        let has_lease = state.lease.is_valid(now);
        if !has_lease {
            state.last_without_lease = now;
        }

        for (id, process) in &running {
            let is_shutting_down = hosted.shutting_down.contains(id);
            if !is_shutting_down && !state.may_run(*id, hosted.quorate_at, now) {
                if !is_left_out(Precaution::Freeze) {
                    environment.signal(*process, Signal::SIGSTOP);
                }
                state.frozen.insert(*id);
                continue;
            }

            if state.frozen.contains(id)
                && let Some(reason) = state.reason_to_thaw(*id, hosted)
            {
                state.frozen.remove(id);
                environment.signal(*process, Signal::SIGCONT);
                self.thaw_reasons.insert(*id, reason);
            }
        }

        // A frozen guest that has exited may have left writes in a mount, so it stays in the set
        // until ownership has been compared.
        if has_lease || state.is_thaw_forced {
            state.frozen.retain(|id| running.contains_key(id));
        }
        state.is_thaw_forced &= !has_lease;

        let guests = running
            .keys()
            .copied()
            .take(MAX_GUESTS_PER_HEARTBEAT)
            .collect();
        state.update_heartbeat(guests, has_lease, hosted.is_site_in_maintenance);
    }

    /// Arms, feeds or disarms the watchdog. While guests run, it is disarmed only after a Master
    /// has heard that they are no longer fenced.
    pub(crate) fn update_watchdog(
        &mut self,
        environment: &mut impl DaemonEnvironment,
        is_wanted: bool,
    ) -> Result<()> {
        let state = &mut self.state;
        let now = environment.now();
        if !self.has_watchdog && (is_wanted || state.is_watchdog_armed) && now >= self.next_arming {
            self.next_arming = now + WATCHDOG_TIMEOUT / 2;
            let armed = environment.arm_watchdog();
            state.watchdog_error = armed.as_ref().err().map(|error| format!("{error:#}"));
            self.has_watchdog = armed.is_ok();
        }

        let is_safe_to_disarm = if state.heartbeat.has_lease {
            state.heartbeat.guests.is_empty()
                || state.lease.is_valid(self.fencing_promised_at + GUEST_LEASE)
        } else {
            !state.owes_a_freeze()
        };
        if !is_wanted && is_safe_to_disarm {
            environment.disarm_watchdog()?;
            self.has_watchdog = false;
        }

        if !is_wanted {
            state.watchdog_error = None;
        }
        state.is_watchdog_armed = self.has_watchdog;
        state.heartbeat.is_fenced = state.is_watchdog_armed
            && is_wanted
            && !state.announced_policy.is_exempt
            && !state.is_thaw_forced;
        environment.feed_watchdog()
    }

    /// If a heartbeat is due, records that it is being sent, and returns its nonce.
    pub(crate) fn begin_heartbeat_if_due(
        &mut self,
        environment: &mut impl DaemonEnvironment,
    ) -> Option<Nonce> {
        let now = environment.now();
        if now < self.next_heartbeat {
            return None;
        }

        let nonce = environment.next_nonce();
        self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        self.state.lease.note_heartbeat(nonce, now);
        if self.state.heartbeat.is_fenced {
            self.fencing_promised_at = now;
        }
        Some(nonce)
    }
}

#[cfg(test)]
mod tests;

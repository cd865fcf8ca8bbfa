//! The election daemon's part in self-fencing on Proxmox VE 3.2 ([`cias_guests::self_fencing`]): it
//! freezes the local VMs when this node's guest lease expires. The watchdog is fed only after that
//! check, so a daemon that hangs gets the node reset.
//!
//! Proxmox VE 9 leaves fencing to ha-manager. There this code freezes nothing and never opens the
//! watchdog, and only keeps the lease and the heartbeat.

pub mod thaw;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cias_election::founder::Nonce;
use cias_election::master::guest_lease::{GUEST_LEASE, MAX_GUESTS_PER_HEARTBEAT, WATCHDOG_TIMEOUT};
use cias_election::master::self_fencing::{FencingPolicy, FencingState, HostedGuests};
use cias_host::failpoint::{Precaution, is_left_out};
use nix::sys::signal::Signal;

use crate::elector::environment::DaemonEnvironment;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Freezes and thaws this node's guests, and looks after its watchdog.
pub(crate) struct GuestFencer {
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

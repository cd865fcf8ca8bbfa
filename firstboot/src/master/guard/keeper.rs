//! Self-fencing: freezes the local VMs when this node's guest lease expires.
//!
//! The watchdog is fed only after that check, so a daemon that hangs gets the node reset.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::platform::Platform;
use crate::election::Nonce;
use crate::host::failpoint::{Precaution, is_left_out};
use cias_election::master::life::{Frozen, LIFE, Life, MOST, Pulse, WATCHDOG};
use cias_election::master::terms::{Handling, Hosted, Terms};

const PULSE: Duration = Duration::from_secs(1);

/// The state of the fencing. The daemon publishes it, so that a restarted daemon can resume from
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Kept {
    pub life: Life,
    /// What this node tells the others about its guests.
    pub pulse: Pulse,
    /// The guests that were frozen after the lease expired, and are not thawed yet.
    pub frozen: BTreeSet<u32>,
    pub is_armed: bool,
    /// Why arming the watchdog failed.
    pub trouble: Option<String>,
    /// The fencing policy that this node announces in its heartbeats.
    pub announced: Terms,
    /// When the announced policy last changed.
    pub announced_at: Duration,
    /// The policy by which this node freezes guests. Never looser than one that a Master has heard.
    pub in_force: Option<Terms>,
    /// The last time at which this node had no lease.
    pub lapsed_at: Duration,
    /// `cias thaw` has allowed all guests to run until the node has a lease again.
    pub is_forced: bool,
}

impl Kept {
    /// Announces `policy`. Stricter parts take effect at once, looser parts once a Master has
    /// answered.
    fn announce(&mut self, policy: Terms, quorate_at: Duration, now: Duration) {
        if policy != self.announced {
            self.announced = policy;
            self.announced_at = now;
        }

        // After a boot nothing has been promised yet. A daemon of an earlier release promised to
        // freeze every guest.
        let has_promised = self.pulse.is_guarded || !self.frozen.is_empty();
        let before = match self.in_force.take() {
            Some(before) => before,
            None if has_promised => Terms::default(),
            None => self.announced.clone(),
        };

        self.in_force = Some(if self.life.was_answered_since(self.announced_at) {
            self.announced.clone()
        } else if quorate_at > self.announced_at {
            // No Master takes a guest from a node that is online, so the guests' classes can change
            // without a Master's answer.
            Terms {
                is_exempt: before.is_exempt && self.announced.is_exempt,
                ..self.announced.clone()
            }
        } else {
            before.strictest(&self.announced)
        });
    }

    fn handling(&self, id: u32) -> Handling {
        self.in_force
            .as_ref()
            .map(|policy| policy.handling(id))
            .unwrap_or_default()
    }

    /// May this guest run now? `quorate_at` is when the node last had quorum in Proxmox VE.
    fn may_run(&self, id: u32, quorate_at: Duration, now: Duration) -> bool {
        if self.life.lasts(now) || self.is_forced {
            return true;
        }

        let Some(policy) = &self.in_force else {
            return false;
        };
        if policy.is_exempt {
            return true;
        }
        match policy.handling(id) {
            Handling::Movable | Handling::BackupOnly => false,
            Handling::Local => now < self.life.granted().max(quorate_at) + policy.local_grace,
            Handling::Pinned => true,
        }
    }

    /// Must the node be cut off from shared storage? Its mounts retry the last writes of frozen
    /// guests for ever.
    pub fn holds_writes(&self) -> bool {
        !self.pulse.has_life
            && self
                .frozen
                .iter()
                .any(|id| self.handling(*id) != Handling::Local)
    }

    /// Is a guest still running that this node has promised to freeze later?
    fn owes_a_freeze(&self) -> bool {
        let is_running_local =
            |id: &u32| self.handling(*id) == Handling::Local && !self.frozen.contains(id);
        let is_exempt = self.is_forced
            || self
                .in_force
                .as_ref()
                .is_some_and(|policy| policy.is_exempt);
        !is_exempt && self.pulse.guests.iter().any(is_running_local)
    }

    fn update_heartbeat(
        &mut self,
        guests: BTreeSet<u32>,
        has_lease: bool,
        is_site_in_maintenance: bool,
    ) {
        let classes = guests
            .iter()
            .map(|id| (*id, self.announced.handling(*id)))
            .filter(|(_, class)| *class != Handling::Movable)
            .collect();
        let last_class_frozen = self
            .frozen
            .iter()
            .map(|id| self.announced.handling(*id))
            .max();
        let frozen = match last_class_frozen {
            Some(Handling::Local) if !has_lease => Frozen::Local,
            Some(_) if !has_lease => Frozen::Movable,
            _ => Frozen::None,
        };
        let is_exempt = self
            .in_force
            .as_ref()
            .is_some_and(|policy| policy.is_exempt);

        self.pulse = Pulse {
            guests,
            handling: classes,
            local_grace: self.announced.local_grace,
            has_life: has_lease,
            is_suspended: is_site_in_maintenance && is_exempt,
            frozen,
            ..self.pulse
        };
    }
}

/// Freezes and thaws this node's guests, and looks after its watchdog.
pub(super) struct Keeper {
    pub kept: Kept,
    /// This process has opened the watchdog device.
    has_watchdog: bool,
    /// When this node last sent a heartbeat which promised that its guests will be fenced.
    promised: Duration,
    next_pulse: Duration,
    next_arming: Duration,
}

impl Keeper {
    /// Resumes from the state that the previous daemon of this boot has left.
    pub fn new(state: Kept, now: Duration) -> Self {
        Self {
            kept: state,
            has_watchdog: false,
            promised: now,
            next_pulse: now,
            next_arming: now,
        }
    }

    /// Freezes or thaws the guests, and records the result in the heartbeat. `takes_over` is false
    /// if the site's `guests.takeover` is "leave".
    pub fn keep_guests(
        &mut self,
        environment: &mut impl Platform,
        hosted: &Hosted,
        takes_over: bool,
    ) {
        let running = environment.running_guests();
        let now = environment.now();
        let state = &mut self.kept;

        let is_exempt = !takes_over || hosted.is_site_in_maintenance;
        let policy = Terms {
            is_exempt,
            ..hosted.terms.clone()
        };
        state.announce(policy, hosted.quorate_at, now);

        let has_lease = state.life.lasts(now);
        if !has_lease {
            state.lapsed_at = now;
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

            let storage_answers = hosted
                .storage_answered
                .get(id)
                .is_some_and(|at| *at > state.lapsed_at);
            let is_local = is_shutting_down || state.handling(*id) == Handling::Local;
            let may_thaw = storage_answers || state.is_forced || is_local;
            if may_thaw && state.frozen.contains(id) {
                state.frozen.remove(id);
                environment.signal(*process, Signal::SIGCONT);
            }
        }

        // A frozen guest that has exited may have left writes in a mount, so it stays in the set
        // until ownership has been compared.
        if has_lease || state.is_forced {
            state.frozen.retain(|id| running.contains_key(id));
        }
        state.is_forced &= !has_lease;

        let guests = running.keys().copied().take(MOST).collect();
        state.update_heartbeat(guests, has_lease, hosted.is_site_in_maintenance);
    }

    /// Arms, feeds or disarms the watchdog. While guests run, it is disarmed only after a Master
    /// has heard that they are no longer fenced.
    pub fn keep_watchdog(
        &mut self,
        environment: &mut impl Platform,
        is_wanted: bool,
    ) -> Result<()> {
        let state = &mut self.kept;
        let now = environment.now();
        if !self.has_watchdog && (is_wanted || state.is_armed) && now >= self.next_arming {
            self.next_arming = now + WATCHDOG / 2;
            let armed = environment.arm_watchdog();
            state.trouble = armed.as_ref().err().map(|error| format!("{error:#}"));
            self.has_watchdog = armed.is_ok();
        }

        let is_safe_to_disarm = if state.pulse.has_life {
            state.pulse.guests.is_empty() || state.life.lasts(self.promised + LIFE)
        } else {
            !state.owes_a_freeze()
        };
        if !is_wanted && is_safe_to_disarm {
            environment.disarm_watchdog()?;
            self.has_watchdog = false;
        }

        if !is_wanted {
            state.trouble = None;
        }
        state.is_armed = self.has_watchdog;
        state.pulse.is_guarded =
            state.is_armed && is_wanted && !state.announced.is_exempt && !state.is_forced;
        environment.feed_watchdog()
    }

    /// If a heartbeat is due, records that it is being sent, and returns its nonce.
    pub fn pulse(&mut self, environment: &mut impl Platform) -> Option<Nonce> {
        let now = environment.now();
        if now < self.next_pulse {
            return None;
        }

        let nonce = environment.draw();
        self.next_pulse = now + PULSE;
        self.kept.life.draw(nonce, now);
        if self.kept.pulse.is_guarded {
            self.promised = now;
        }
        Some(nonce)
    }
}

#[cfg(test)]
mod tests;

//! The election daemon's part for the guests: it freezes them when this node's lease ends, and only then feeds the
//! watchdog.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::platform::Platform;
use crate::election::Nonce;
use crate::host::failpoint::is_left_out;
use crate::master::guests::life::{Frozen, LIFE, Life, MOST, Pulse, WATCHDOG};
use crate::master::guests::terms::{Handling, Hosted, Terms};

/// The time between two heartbeats.
const PULSE: Duration = Duration::from_secs(1);

/// What the keeper knows. A guard that is started again goes on with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Kept {
    /// This node's lease.
    pub life: Life,
    /// What it tells the others.
    pub pulse: Pulse,
    /// The guests that were frozen since its lease ended, and are not thawed yet.
    pub frozen: BTreeSet<u32>,
    /// The watchdog is armed.
    pub is_armed: bool,
    /// Why it is not, although it should be.
    pub trouble: Option<String>,
    /// The terms in its heartbeats.
    pub announced: Terms,
    /// Since when those are unchanged.
    pub announced_at: Duration,
    /// The terms by which it freezes. They are never looser than those that a Master has heard.
    pub in_force: Option<Terms>,
    /// When it was last without a lease.
    pub lapsed_at: Duration,
    /// `cias thaw` lets all guests run until the node has a lease again.
    pub is_forced: bool,
}

impl Kept {
    /// Announces `terms`. What they tighten is in force at once, and what they loosen once a Master has answered.
    fn announce(&mut self, terms: Terms, quorate_at: Duration, now: Duration) {
        if terms != self.announced {
            self.announced = terms;
            self.announced_at = now;
        }

        // After a boot nothing was promised yet. A daemon of an earlier version has promised to freeze all.
        let has_promised = self.pulse.is_guarded || !self.frozen.is_empty();
        let before = match self.in_force.take() {
            Some(before) => before,
            None if has_promised => Terms::default(),
            None => self.announced.clone(),
        };

        self.in_force = Some(if self.life.was_answered_since(self.announced_at) {
            self.announced.clone()
        } else if quorate_at > self.announced_at {
            // No Master takes a guest from a node that is online, so the kinds of guests need no Master's answer.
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
            .map(|terms| terms.handling(id))
            .unwrap_or_default()
    }

    /// May this guest run now? `quorate_at` is when the node was last in a majority of Proxmox VE.
    fn may_run(&self, id: u32, quorate_at: Duration, now: Duration) -> bool {
        if self.life.lasts(now) || self.is_forced {
            return true;
        }

        let Some(terms) = &self.in_force else {
            return false;
        };
        match terms.handling(id) {
            _ if terms.is_exempt => true,
            Handling::Movable | Handling::BackupOnly => false,
            Handling::Local => now < self.life.granted().max(quorate_at) + terms.local_grace,
            Handling::Pinned => true,
        }
    }

    /// Must the node be kept from shared storage? Its mounts repeat the last writes of frozen guests for ever.
    pub fn holds_writes(&self) -> bool {
        !self.pulse.has_life
            && self
                .frozen
                .iter()
                .any(|id| self.handling(*id) != Handling::Local)
    }

    /// Does a guest run that this node has promised to freeze later?
    fn owes_a_freeze(&self) -> bool {
        let is_running_local =
            |id: &u32| self.handling(*id) == Handling::Local && !self.frozen.contains(id);
        let is_exempt =
            self.is_forced || self.in_force.as_ref().is_some_and(|terms| terms.is_exempt);
        !is_exempt && self.pulse.guests.iter().any(is_running_local)
    }
}

/// The keeper of one node.
pub(super) struct Keeper {
    /// What it knows.
    pub kept: Kept,
    /// This process has opened the watchdog.
    has_watchdog: bool,
    /// When it last told the others that its guests are guarded.
    promised: Duration,
    next_pulse: Duration,
    next_arming: Duration,
}

impl Keeper {
    /// Goes on from what the last guard of this boot has left.
    pub fn new(kept: Kept, now: Duration) -> Self {
        Self {
            kept,
            has_watchdog: false,
            promised: now,
            next_pulse: now,
            next_arming: now,
        }
    }

    /// Freezes or thaws the guests, and puts their state into the heartbeat. `takes_over` is false if the site's
    /// `guests.takeover` is "leave".
    pub fn keep_guests(&mut self, platform: &mut impl Platform, hosted: &Hosted, takes_over: bool) {
        let running = platform.running_guests();
        let now = platform.now();
        let kept = &mut self.kept;

        let is_exempt = !takes_over || hosted.is_site_in_maintenance;
        kept.announce(
            Terms {
                is_exempt,
                ..hosted.terms.clone()
            },
            hosted.quorate_at,
            now,
        );

        let has_lease = kept.life.lasts(now);
        if !has_lease {
            kept.lapsed_at = now;
        }

        for (id, process) in &running {
            let is_shutting_down = hosted.shutting_down.contains(id);
            if !is_shutting_down && !kept.may_run(*id, hosted.quorate_at, now) {
                if !is_left_out("freeze") {
                    platform.signal(*process, Signal::SIGSTOP);
                }
                kept.frozen.insert(*id);
                continue;
            }

            let storage_answers = hosted
                .storage_answered
                .get(id)
                .is_some_and(|at| *at > kept.lapsed_at);
            let is_local = is_shutting_down || kept.handling(*id) == Handling::Local;
            let may_thaw = storage_answers || kept.is_forced || is_local;
            if may_thaw && kept.frozen.remove(id) {
                platform.signal(*process, Signal::SIGCONT);
            }
        }

        // A frozen guest that has ended may have left writes in a mount, so it counts until ownership is compared.
        if has_lease || kept.is_forced {
            kept.frozen.retain(|id| running.contains_key(id));
        }
        kept.is_forced &= !has_lease;

        let guests: BTreeSet<u32> = running.keys().copied().take(MOST).collect();
        let handling = guests.iter().map(|id| (*id, kept.announced.handling(*id)));
        kept.pulse = Pulse {
            handling: handling
                .filter(|(_, handling)| *handling != Handling::Movable)
                .collect(),
            local_grace: kept.announced.local_grace,
            has_life: has_lease,
            is_suspended: hosted.is_site_in_maintenance
                && kept.in_force.as_ref().is_some_and(|terms| terms.is_exempt),
            frozen: match kept
                .frozen
                .iter()
                .map(|id| kept.announced.handling(*id))
                .max()
            {
                Some(Handling::Local) if !has_lease => Frozen::Local,
                Some(_) if !has_lease => Frozen::Movable,
                _ => Frozen::None,
            },
            guests,
            ..kept.pulse
        };
    }

    /// Arms, feeds or disarms the watchdog. While guests run it is disarmed only after a Master has heard that.
    pub fn keep_watchdog(&mut self, platform: &mut impl Platform, is_wanted: bool) -> Result<()> {
        let kept = &mut self.kept;
        let now = platform.now();
        if !self.has_watchdog && (is_wanted || kept.is_armed) && now >= self.next_arming {
            self.next_arming = now + WATCHDOG / 2;
            let armed = platform.arm_watchdog();
            kept.trouble = armed.as_ref().err().map(|error| format!("{error:#}"));
            self.has_watchdog = armed.is_ok();
        }

        let is_released = if kept.pulse.has_life {
            kept.pulse.guests.is_empty() || kept.life.lasts(self.promised + LIFE)
        } else {
            !kept.owes_a_freeze()
        };
        if !is_wanted && is_released {
            platform.disarm_watchdog()?;
            self.has_watchdog = false;
        }

        kept.trouble.take_if(|_| !is_wanted);
        kept.is_armed = self.has_watchdog;
        kept.pulse.is_guarded =
            kept.is_armed && is_wanted && !kept.announced.is_exempt && !kept.is_forced;
        platform.feed_watchdog()
    }

    /// The number for a heartbeat, if one is due.
    pub fn pulse(&mut self, platform: &mut impl Platform) -> Option<Nonce> {
        let now = platform.now();
        (now >= self.next_pulse).then(|| {
            let number = platform.draw();
            self.next_pulse = now + PULSE;
            self.kept.life.draw(number, now);
            if self.kept.pulse.is_guarded {
                self.promised = now;
            }
            number
        })
    }
}

#[cfg(test)]
mod tests;

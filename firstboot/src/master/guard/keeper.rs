//! The guard's part for the guests: it freezes them when this node's life ends, and only then feeds the watchdog.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::platform::Platform;
use crate::election::Nonce;
use crate::host::failpoint::is_left_out;
use crate::master::guests::life::{LIFE, Life, MOST, Pulse, WATCHDOG};

/// The time between two pulses.
const PULSE: Duration = Duration::from_secs(1);

/// What the keeper knows. A guard that is started anew goes on with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// This node's life.
    pub life: Life,
    /// What it tells the others.
    pub pulse: Pulse,
    /// The guests that were frozen since its life ended.
    pub frozen: BTreeSet<u32>,
    /// The watchdog is armed.
    pub is_armed: bool,
    /// Why it is not, although it should be.
    pub trouble: Option<String>,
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
        Self { kept, has_watchdog: false, promised: now, next_pulse: now, next_arming: now }
    }

    /// Freezes or thaws the guests. Unless `may_freeze`, life does not end.
    pub fn keep_guests(&mut self, platform: &mut impl Platform, may_freeze: bool) {
        let (kept, running, now) = (&mut self.kept, platform.running_guests(), platform.now());
        if !may_freeze {
            kept.life.revive(now);
        }
        kept.pulse.has_life = kept.life.lasts(now);
        kept.pulse.guests = running.keys().copied().take(MOST).collect();
        if kept.pulse.has_life {
            for process in std::mem::take(&mut kept.frozen).iter().filter_map(|id| running.get(id)) {
                platform.signal(*process, Signal::SIGCONT);
            }
        } else {
            for (id, process) in running {
                if !is_left_out("freeze") {
                    platform.signal(process, Signal::SIGSTOP);
                }
                kept.frozen.insert(id);
            }
        }
    }

    /// Arms, feeds or disarms the watchdog. While guests run it is disarmed only after a Master has heard that.
    pub fn keep_watchdog(
        &mut self,
        platform: &mut impl Platform,
        is_wanted: bool,
        may_freeze: bool,
    ) -> Result<()> {
        let (kept, now) = (&mut self.kept, platform.now());
        if !self.has_watchdog && (is_wanted || kept.is_armed) && now >= self.next_arming {
            self.next_arming = now + WATCHDOG / 2;
            let armed = platform.arm_watchdog();
            kept.trouble = armed.as_ref().err().map(|error| format!("{error:#}"));
            self.has_watchdog = armed.is_ok();
        }
        let is_released =
            kept.pulse.guests.is_empty() || !kept.pulse.has_life || kept.life.lasts(self.promised + LIFE);
        if !is_wanted && is_released {
            platform.disarm_watchdog()?;
            self.has_watchdog = false;
        }
        kept.trouble.take_if(|_| !is_wanted);
        kept.is_armed = self.has_watchdog;
        kept.pulse.is_guarded = kept.is_armed && is_wanted && may_freeze;
        platform.feed_watchdog()
    }

    /// The number for a pulse, if one is due.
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

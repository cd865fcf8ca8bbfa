//! The guard's part for the guests: it freezes them when this node's life ends, and only then feeds the watchdog.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::election::{Draw, Nonce, nonces};
use crate::facts::Hardware;
use crate::host::clock;
use crate::host::failpoint::is_left_out;
use crate::host::system::Sysroot;
use crate::host::watchdog::Watchdog;
use crate::master::guests::life::{LIFE, Life, MOST, Pulse, WATCHDOG};
use crate::master::guests::processes;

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
pub struct Keeper {
    root: Sysroot,
    /// What it knows.
    pub kept: Kept,
    watchdog: Option<Watchdog>,
    /// When it last told the others that its guests are guarded.
    promised: Duration,
    next_pulse: Duration,
    next_arming: Duration,
    draw: Draw,
}

impl Keeper {
    /// Goes on from what the last guard of this boot has left.
    pub fn new(root: &Sysroot, mut kept: Kept) -> Result<Self> {
        kept.pulse.memory = Hardware::read(root).memory >> 20;
        let now = clock::monotonic();
        Ok(Self {
            root: root.clone(),
            kept,
            watchdog: None,
            promised: now,
            next_pulse: now,
            next_arming: now,
            draw: nonces()?,
        })
    }

    /// Freezes or thaws the guests. Unless `may_freeze`, life does not end.
    pub fn keep_guests(&mut self, may_freeze: bool) {
        let (kept, running, now) = (&mut self.kept, processes::running(&self.root), clock::monotonic());
        if !may_freeze {
            kept.life.revive(now);
        }
        kept.pulse.has_life = kept.life.lasts(now);
        kept.pulse.guests = running.keys().copied().take(MOST).collect();
        if kept.pulse.has_life {
            for process in std::mem::take(&mut kept.frozen).iter().filter_map(|id| running.get(id)) {
                processes::signal(*process, Signal::SIGCONT);
            }
        } else {
            for (id, process) in running {
                if !is_left_out("freeze") {
                    processes::signal(process, Signal::SIGSTOP);
                }
                kept.frozen.insert(id);
            }
        }
    }

    /// Arms, feeds or disarms the watchdog. While guests run it is disarmed only after a Master has heard that.
    pub fn keep_watchdog(&mut self, is_wanted: bool, may_freeze: bool) -> Result<()> {
        let (kept, now) = (&mut self.kept, clock::monotonic());
        if self.watchdog.is_none() && (is_wanted || kept.is_armed) && now >= self.next_arming {
            self.next_arming = now + WATCHDOG / 2;
            let armed = Watchdog::arm(&self.root, WATCHDOG);
            kept.trouble = armed.as_ref().err().map(|error| format!("{error:#}"));
            self.watchdog = armed.ok();
        }
        let is_released =
            kept.pulse.guests.is_empty() || !kept.pulse.has_life || kept.life.lasts(self.promised + LIFE);
        self.watchdog.take_if(|_| !is_wanted && is_released).map(Watchdog::disarm).transpose()?;
        kept.trouble.take_if(|_| !is_wanted);
        kept.is_armed = self.watchdog.is_some();
        kept.pulse.is_guarded = kept.is_armed && is_wanted && may_freeze;
        self.watchdog.as_mut().map_or(Ok(()), Watchdog::feed)
    }

    /// The number for a pulse, if one is due.
    pub fn pulse(&mut self) -> Option<Nonce> {
        let now = clock::monotonic();
        (now >= self.next_pulse).then(|| {
            let number = (self.draw)();
            self.next_pulse = now + PULSE;
            self.kept.life.draw(number, now);
            if self.kept.pulse.is_guarded {
                self.promised = now;
            }
            number
        })
    }
}

//! `cias watch`: runs a watcher once. The agent repeats each watcher at its interval ([`tasks`]), and
//! restarts the cluster's daemons when they fail ([`corosync`]).

pub mod corosync;
mod corosync_restart;
mod health;
pub(crate) mod mounts;
mod nodes;
pub(crate) mod power;
mod power_signs;
mod qdevice;
pub mod tasks;

use std::time::Duration;

use anyhow::Result;
use cias_guests::takeover::site_maintenance;
use cias_host::{clock, files};
use cias_state::pause;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::storage::repair::scrub;

/// What a watcher says instead of acting.
const SITE_MAINTENANCE_MESSAGE: &str =
    "nothing is watched: the site is in maintenance until `cias maintenance off --site`";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Watcher {
    /// On the Master: restore the guests of a long unreachable node, and remove it
    Nodes,
    /// Shut down cleanly in a power cut
    Power,
    /// Remount what hangs only on this node
    Mounts,
    /// On the Master: keep the originals of damaged chunks
    Health,
    /// On the Master: set up or remove the QDevice that the site names
    Qdevice,
    /// On the Master: look for copies that differ, in the next part of the shared storage
    Scrub,
}

impl Watcher {
    /// As on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Power => "power",
            Self::Mounts => "mounts",
            Self::Health => "health",
            Self::Qdevice => "qdevice",
            Self::Scrub => "scrub",
        }
    }

    fn interval(self) -> Duration {
        match self {
            Self::Power | Self::Mounts => Duration::from_mins(3),
            Self::Nodes | Self::Health | Self::Scrub => Duration::from_mins(5),
            Self::Qdevice => Duration::from_secs(30),
        }
    }
}

/// One run of a watcher.
struct WatchPass<'a> {
    local_node: &'a LocalNode<'a>,
    watcher: Watcher,
    /// The monotonic time, plus `time_offset`.
    now: Duration,
    /// How far `--later` has set the clock ahead.
    time_offset: Duration,
    /// False in a dry run.
    may_act: bool,
    /// Holds the watcher's state between runs. A reboot clears it, so that all timeouts restart.
    state_file: String,
}

impl WatchPass<'_> {
    /// Logs why there is nothing to do, and returns that as the report.
    fn idle(&self, reason: &str) -> OperationReport {
        log::debug!("watch {}: {reason}", self.watcher.name());
        OperationReport::from_steps([reason])
    }

    /// Like [`Self::idle`], and clears the state, so that all timeouts restart.
    fn reset(&self, reason: &str) -> Result<OperationReport> {
        self.save_state(&())?;
        Ok(self.idle(reason))
    }

    /// Logs a decision with its reason, and returns its text. Call this before acting on the
    /// decision, which may fail or power the node off.
    fn log_decision(&self, decision: String) -> String {
        let level = if self.may_act {
            log::Level::Info
        } else {
            log::Level::Debug
        };
        log::log!(level, "watch {}: {decision}", self.watcher.name());
        decision
    }

    /// The start time of a condition that this run is the first to see. A dry run backdates it, to
    /// show what follows if the condition lasts.
    fn first_seen(&self) -> Duration {
        if self.may_act {
            self.now
        } else {
            self.now.saturating_sub(self.time_offset)
        }
    }

    fn load_state<T: DeserializeOwned + Default>(&self) -> T {
        self.local_node
            .root
            .read_json(&self.state_file)
            .unwrap_or_default()
    }

    /// Saves the state for the next run, unless this is a dry run. `&()` clears the state.
    fn save_state(&self, state: &impl Serialize) -> Result<()> {
        if !self.may_act {
            return Ok(());
        }
        let path = self.local_node.root.path(&self.state_file);
        files::write(&path, serde_json::to_vec(state)?, 0o644)
    }
}

/// Runs a watcher once, as if it were so much `later`.
pub fn run(
    local_node: &LocalNode,
    watcher: Watcher,
    later: Duration,
    is_dry_run: bool,
) -> Result<OperationReport> {
    pause::ensure_not_paused(local_node.root)?;
    let state_file = format!("/run/cias/watch-{}.json", watcher.name());
    let _lock = files::lock_blocking(&local_node.root.path(&state_file).with_extension("lock"))?;

    let pass = WatchPass {
        local_node,
        watcher,
        now: clock::monotonic() + later,
        time_offset: later,
        may_act: !is_dry_run,
        state_file,
    };
    match watcher {
        Watcher::Nodes | Watcher::Mounts | Watcher::Qdevice | Watcher::Scrub
            if site_maintenance::is_active(local_node.root) =>
        {
            pass.reset(SITE_MAINTENANCE_MESSAGE)
        }
        Watcher::Nodes => nodes::check(&pass),
        Watcher::Power => power::check(&pass),
        Watcher::Mounts => mounts::check(&pass),
        Watcher::Health => health::check(&pass),
        Watcher::Qdevice => qdevice::check(&pass),
        Watcher::Scrub => scrub::run(local_node, later, pass.may_act),
    }
}

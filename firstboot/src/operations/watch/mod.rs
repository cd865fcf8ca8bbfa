//! `cias watch`: one look of a watcher. The agent repeats each at its interval.

mod health;
pub(super) mod mounts;
mod nodes;
pub(super) mod power;
mod power_signs;

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::member::{Member, Outcome};
use crate::host::{clock, files};
use crate::master::guests::site_maintenance;
use crate::state::pause;

/// What a watcher says instead of acting.
const SITE_MAINTENANCE: &str =
    "nothing is watched: the site is in maintenance until `cias maintenance off --site`";

/// What is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Watcher {
    /// On the Master: restore the guests of a long unreachable node, and remove it
    Nodes,
    /// Shut down in order in a power cut
    Power,
    /// Mount anew what hangs only on this node
    Mounts,
    /// Mail what `cias doctor` finds anew
    Health,
}

impl Watcher {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Nodes, Self::Power, Self::Mounts, Self::Health];

    /// As on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Power => "power",
            Self::Mounts => "mounts",
            Self::Health => "health",
        }
    }

    /// The time between two looks.
    pub fn interval(self) -> Duration {
        Duration::from_mins(if matches!(self, Self::Power | Self::Mounts) {
            3
        } else {
            5
        })
    }
}

/// One look.
struct Look<'a> {
    member: &'a Member<'a>,
    /// The time, by a clock that nobody sets.
    now: Duration,
    /// How far that is set ahead.
    later: Duration,
    /// Unless it acts, it is a dry run.
    acts: bool,
    /// What the last look has noted. A boot forgets it, and all terms begin anew.
    file: String,
}

impl Look<'_> {
    /// Since when something counts that this look finds first. A dry run shows what follows if it lasts.
    fn begin(&self) -> Duration {
        if self.acts {
            self.now
        } else {
            self.now.saturating_sub(self.later)
        }
    }

    fn recall<T: DeserializeOwned + Default>(&self) -> T {
        self.member.root.json(&self.file).unwrap_or_default()
    }

    fn note(&self, memory: &impl Serialize) -> Result<()> {
        if self.acts {
            files::write(
                &self.member.root.path(&self.file),
                serde_json::to_vec(memory)?,
                0o644,
            )
        } else {
            Ok(())
        }
    }
}

/// Looks once, as if it were so much `later`.
pub fn run(
    member: &Member,
    watcher: Watcher,
    later: Duration,
    is_dry_run: bool,
) -> Result<Outcome> {
    pause::check(member.root)?;
    let file = format!("/run/cias/watch-{}.json", watcher.name());
    let _turn = files::lock_in_turn(&member.root.path(&file).with_extension("lock"))?;
    let look = Look {
        member,
        now: clock::monotonic() + later,
        later,
        acts: !is_dry_run,
        file,
    };
    match watcher {
        Watcher::Nodes | Watcher::Mounts if site_maintenance::is_on(member.root) => {
            look.note(&())?;
            Ok(Outcome::of([SITE_MAINTENANCE]))
        }
        Watcher::Nodes => nodes::look(&look),
        Watcher::Power => power::look(&look),
        Watcher::Mounts => mounts::look(&look),
        Watcher::Health => health::look(&look),
    }
}

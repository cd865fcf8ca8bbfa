//! What this node's setup waits for, and since when. The agent keeps the record, because a wait can
//! span many runs of `cias run`, or precede the first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use serde::{Deserialize, Serialize};

/// Outlives the agent, but not the boot.
static WAITS_FILE: JsonFile<WaitRecord, Lenient> = JsonFile::local("/run/cias/waits.json", 0o644);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitRecord {
    /// What the setup waits for now.
    pub reason: Option<String>,
    /// The same with the step and its duration, once that is longer than expected.
    pub overdue: Option<String>,
    /// When each unfinished step was first seen, by the monotonic clock.
    pub since: BTreeMap<String, Duration>,
    /// The steps about which a mail was sent since the setup was last complete.
    pub mailed: BTreeSet<String>,
}

impl WaitRecord {
    pub fn read(root: &Sysroot) -> Self {
        WAITS_FILE.read_or_default(root)
    }

    pub fn write(&self, root: &Sysroot) -> Result<()> {
        WAITS_FILE.write(root, self)
    }
}

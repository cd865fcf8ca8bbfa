//! How current this node's bundles are. The agent publishes that in `/run`, so that nobody has to
//! touch a disk or a NAS that may hang.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use serde::{Deserialize, Serialize};

pub(super) static STATUS_FILE: JsonFile<BTreeMap<String, CopyStatus>, Strict> =
    JsonFile::local("/run/cias/bundles.json", 0o644);

/// How long a bundle may fail or hang before that is reported. A takeover or a busy disk takes less.
const TOLERANCE: Duration = Duration::from_mins(5);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopyStatus {
    /// When the bundle was last up to date, or else first due, by the monotonic clock.
    pub(super) current_at: Duration,
    /// When the agent last wrote the whole bundle, in Unix time.
    pub written_at: Option<u64>,
    pub error: Option<String>,
}

impl CopyStatus {
    pub(super) fn problem(&self, point: &str, now: Duration) -> Option<String> {
        let cause = match &self.error {
            Some(error) => error,
            None => "a write hangs, or the agent does not run",
        };
        (now.saturating_sub(self.current_at) > TOLERANCE).then(|| {
            format!(
                "the recovery bundle on {point} is out of date, and a recovery from it would lack \
                 the latest changes: {cause}"
            )
        })
    }
}

/// By mount point.
pub fn read(root: &Sysroot) -> Result<BTreeMap<String, CopyStatus>> {
    STATUS_FILE.read_or_default(root)
}

/// A sentence for each bundle that is out of date.
pub fn problems(root: &Sysroot) -> Result<Vec<String>> {
    let now = clock::monotonic();
    let all = read(root)?;
    Ok(all
        .iter()
        .filter_map(|(point, status)| status.problem(point, now))
        .collect())
}

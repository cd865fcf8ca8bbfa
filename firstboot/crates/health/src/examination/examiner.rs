//! While there is no Master, a node remembers which other node examines it and raises its alerts.

use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_state::journal;

/// The examiner's name, and the monotonic time of its last request.
const LAST_EXAMINER: JsonFile<(String, Duration), Lenient> =
    JsonFile::local("/run/cias/examiner.json", 0o644);

/// Notes that `examiner` has got this node's report. Two nodes must not rely on each other, so only
/// one whose name sorts earlier counts.
pub(crate) fn record(root: &Sysroot, examiner: &str) -> Result<()> {
    if *examiner < *journal::read_identity(root)?.name {
        LAST_EXAMINER.write(root, &(examiner.to_owned(), clock::monotonic()))?;
    }
    Ok(())
}

/// The node that has examined this one within `max_age`.
pub(crate) fn recent(root: &Sysroot, max_age: Duration) -> Option<String> {
    let (name, at) = LAST_EXAMINER.read(root)?;
    (clock::since(at) < max_age).then_some(name)
}

//! The machine's clocks. A server that joins gets the Master's time: certificates, keys and corosync need it,
//! and a dead battery must not keep a server out.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

use super::system::Sysroot;

/// Differences up to this many seconds are left to ntp; the Master's frame may have taken as long.
const FINE: u64 = 1;

/// Sets the clock to `time`, in seconds since 1970, if it is further off than a second; returns by how many
/// seconds it was behind. In a test's folder nothing is set.
pub fn set(root: &Sysroot, time: u64) -> Result<Option<i64>> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |now| now.as_secs());
    if now.abs_diff(time) <= FINE {
        return Ok(None);
    }
    let off = i64::try_from(time)
        .unwrap_or(i64::MAX)
        .saturating_sub_unsigned(now);
    if root.is_machine() {
        let time = i64::try_from(time).context("reading the Master's time")?;
        clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::new(time, 0))
            .context("setting the clock")?;
    }
    Ok(Some(off))
}

/// The time by a clock that nobody sets, and that all processes of this boot share.
pub fn monotonic() -> Duration {
    // Every Linux has this clock.
    ClockId::CLOCK_MONOTONIC
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

/// How much processor time the calling thread has used.
pub fn worked() -> Duration {
    // Every Linux has this clock.
    ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

/// How long ago that time of [`monotonic`] was.
pub fn since(then: Duration) -> Duration {
    monotonic().saturating_sub(then)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn only_what_is_off_by_more_than_a_second_is_set() {
        let tree = Tree::from_text("");
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        assert_eq!(set(&tree.root(), now).unwrap(), None);
        let off = set(&tree.root(), 946_684_800).unwrap().unwrap();
        assert!(off < -800_000_000, "{off}");
        assert!(set(&tree.root(), now + 3600).unwrap().unwrap() >= 3598);
    }
}

//! The machine's clocks. A server that joins takes the Master's time: certificates, keys and
//! corosync depend on it, and a dead clock battery must not keep a server out.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

use super::system::Sysroot;

/// Smaller differences are left to ntp, because the Master's message may have taken that long.
const TOLERATED_SKEW_SECONDS: u64 = 1;

/// Sets the clock to the Unix time `time` if it is off by more than a second, and returns how many
/// seconds it was behind. Under a test's root, the clock is left alone.
pub fn set_if_skewed(root: &Sysroot, time: u64) -> Result<Option<i64>> {
    let now = unix_now();
    if now.abs_diff(time) <= TOLERATED_SKEW_SECONDS {
        return Ok(None);
    }

    let offset = i64::try_from(time)
        .unwrap_or(i64::MAX)
        .saturating_sub_unsigned(now);
    if root.is_real() {
        let time = i64::try_from(time).context("reading the Master's time")?;
        clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::new(time, 0))
            .context("setting the clock")?;
    }
    Ok(Some(offset))
}

/// Seconds since 1970, or 0 if the clock is set to before that.
pub fn unix_now() -> u64 {
    to_unix(SystemTime::now())
}

/// Seconds since 1970, or 0 for an earlier time.
pub fn to_unix(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |elapsed| elapsed.as_secs())
}

pub fn from_unix(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// The time on a clock that cannot be set, and that all processes share until the next boot.
pub fn monotonic() -> Duration {
    // Every Linux has this clock.
    ClockId::CLOCK_MONOTONIC
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

pub fn thread_cpu_time() -> Duration {
    // Every Linux has this clock.
    ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

/// The time that has passed since a reading of [`monotonic`].
pub fn since(then: Duration) -> Duration {
    monotonic().saturating_sub(then)
}

/// A Unix time as RFC 3339 has it, such as `2027-03-01T12:00:00Z`.
pub fn format_time(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(from_unix(seconds)).to_string()
}

/// The current time, as [`format_time`] writes it. A clock that is set to before 1970 reads as
/// 1970, because the formatter would panic.
pub fn timestamp() -> String {
    format_time(unix_now())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn the_clock_is_set_only_if_off_by_more_than_a_second() {
        let tree = Tree::from_text("");
        let now = unix_now();
        assert_eq!(set_if_skewed(&tree.root(), now).unwrap(), None);
        let offset = set_if_skewed(&tree.root(), 946_684_800).unwrap().unwrap();
        assert!(offset < -800_000_000, "{offset}");
        assert!(set_if_skewed(&tree.root(), now + 3600).unwrap().unwrap() >= 3598);
    }
}

//! The machine's clocks. A server that joins gets the Master's time: certificates, keys and corosync need it,
//! and a dead battery must not keep a server out.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

use super::runner::Command;
use super::system::{Sysroot, System};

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

/// Copies the time to the hardware clock and restarts ntp, which exits when the time has jumped.
pub fn keep(system: &System) {
    let mut calls = vec![Command::new("hwclock").args(["--systohc", "--utc"])];
    if system.root.has("/etc/init.d/ntp") {
        calls.push(Command::new("invoke-rc.d").args(["ntp", "restart"]));
    }
    for call in calls {
        if let Err(error) = system.runner.run(&call) {
            system.log.say(&format!("agent: warning: {error:#}"));
        }
    }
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
    use crate::runner::fake::Fake;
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

    #[test]
    fn the_hardwares_clock_and_ntp_follow() {
        for (text, wanted) in [
            ("", vec!["hwclock --systohc --utc"]),
            (
                "/etc/init.d/ntp = x\n",
                vec!["hwclock --systohc --utc", "invoke-rc.d ntp restart"],
            ),
        ] {
            let tree = Tree::from_text(text);
            let fake = Fake::default();
            keep(&fake.on(tree.root()));
            assert_eq!(fake.lines(), wanted);
        }
    }
}

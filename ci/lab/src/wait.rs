//! Waiting for a condition with a deadline.
//!
//! Deadlines are written for a quick machine, and are multiplied on a slower one.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Result;

/// A deadline has passed. The machine may have been too slow, so CI runs the scenario once more.
#[derive(Debug)]
pub struct DeadlineMissed(pub String);

impl std::fmt::Display for DeadlineMissed {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for DeadlineMissed {}

static SLOWDOWN: OnceLock<f64> = OnceLock::new();

/// Tells the whole process how many times slower this machine is than a quick one. Only the first
/// call counts.
pub fn scale_deadlines(slowdown: f64) {
    SLOWDOWN.get_or_init(|| slowdown);
}

/// Scales a deadline for a quick machine to this one.
pub(crate) fn scaled(limit: Duration) -> Duration {
    limit.mul_f64(SLOWDOWN.get().copied().unwrap_or(1.0))
}

/// The shortest and the longest pause between two polls of a condition.
const POLL_PAUSE_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(3);

/// Polls `condition` until it gives a value; `None` after `limit`, which is longer on a slow
/// machine.
pub(crate) fn until<T>(
    limit: Duration,
    condition: impl FnMut() -> Result<Option<T>>,
) -> Result<Option<T>> {
    until_with_pause(limit, Duration::ZERO, condition)
}

/// Like [`until`], with at least `shortest_pause` between two polls.
pub(crate) fn until_with_pause<T>(
    limit: Duration,
    shortest_pause: Duration,
    mut condition: impl FnMut() -> Result<Option<T>>,
) -> Result<Option<T>> {
    let end = Instant::now() + scaled(limit);
    loop {
        let start = Instant::now();
        if let Some(value) = condition()? {
            return Ok(Some(value));
        }
        if Instant::now() >= end {
            return Ok(None);
        }
        // The conditions are files and answers of other processes, which can only be polled.
        std::thread::sleep(pause_after_poll(start.elapsed()).max(shortest_pause));
    }
}

/// A poll over ssh takes processor time from the server that is awaited, so a pause twice as long
/// follows.
fn pause_after_poll(poll_time: Duration) -> Duration {
    (poll_time * 2).clamp(*POLL_PAUSE_RANGE.start(), *POLL_PAUSE_RANGE.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_poll_within_bounds() {
        for (poll_time, wanted) in [(0, 100), (30, 100), (400, 800), (60_000, 3000)] {
            assert_eq!(
                pause_after_poll(Duration::from_millis(poll_time)),
                Duration::from_millis(wanted),
                "{poll_time} ms"
            );
        }
    }

    #[test]
    fn a_wait_ends_with_its_condition_or_its_deadline() {
        let limit = Duration::from_millis(50);
        let start = Instant::now();
        assert_eq!(until(limit, || Ok(None::<()>)).unwrap(), None);
        assert!(start.elapsed() >= limit);
        assert_eq!(until(Duration::ZERO, || Ok(Some(7))).unwrap(), Some(7));
    }
}

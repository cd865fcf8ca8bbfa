//! Waiting for a condition with a deadline.
//!
//! Deadlines are written for a quick machine, and are multiplied on a slower one. None reaches past
//! the end of the time that the lab was given.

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

/// The time that the lab was given is over, which says nothing about the program under test.
#[derive(Debug)]
pub struct TimeIsUp;

impl std::fmt::Display for TimeIsUp {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("the time that the lab was given is over")
    }
}

impl std::error::Error for TimeIsUp {}

/// The time limits of this process.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimits {
    /// How many times slower this machine is than a quick one.
    pub slowdown: f64,
    /// When the lab's time is over.
    pub end: Option<Instant>,
}

impl TimeLimits {
    /// On a quick machine, without an end.
    const DEFAULT: Self = Self {
        slowdown: 1.0,
        end: None,
    };

    /// Sets this for the whole process; only the first call counts.
    pub fn set(self) {
        // A later call is ignored on purpose.
        let _ = TIME_LIMITS.set(self);
    }

    fn current() -> Self {
        TIME_LIMITS.get().copied().unwrap_or(Self::DEFAULT)
    }
}

static TIME_LIMITS: OnceLock<TimeLimits> = OnceLock::new();

/// Scales a deadline for a quick machine to this one.
pub(crate) fn scaled(limit: Duration) -> Duration {
    limit.mul_f64(TimeLimits::current().slowdown)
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
    until_with(TimeLimits::current(), limit, condition)
}

fn until_with<T>(
    time_limits: TimeLimits,
    limit: Duration,
    mut condition: impl FnMut() -> Result<Option<T>>,
) -> Result<Option<T>> {
    let end = Instant::now() + limit.mul_f64(time_limits.slowdown);
    loop {
        let start = Instant::now();
        if let Some(value) = condition()? {
            return Ok(Some(value));
        }
        let now = Instant::now();
        if time_limits.end.is_some_and(|end| now >= end) {
            return Err(TimeIsUp.into());
        }
        if now >= end {
            return Ok(None);
        }
        // The conditions are files and answers of other processes, which can only be polled.
        std::thread::sleep(pause_after_poll(start.elapsed()));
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
    fn deadlines_scale_but_never_pass_the_end() {
        let never = || Ok(None::<()>);
        let limit = Duration::from_millis(50);
        let start = Instant::now();
        let slow = TimeLimits {
            slowdown: 8.0,
            end: None,
        };
        assert!(until_with(slow, limit, never).unwrap().is_none());
        assert!(start.elapsed() >= limit * 8);
        let over = TimeLimits {
            slowdown: 1.0,
            end: Some(Instant::now()),
        };
        assert!(
            until_with(over, Duration::from_hours(1), never)
                .unwrap_err()
                .is::<TimeIsUp>()
        );
        assert_eq!(
            until_with(over, limit, || Ok(Some(7))).unwrap(),
            Some(7),
            "what is there already counts"
        );
    }
}

//! Waiting for a condition, or for work that may hang.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use nix::fcntl::Flock;

use super::files;
use super::outcome::ErrorClass;
use super::runner::Runner;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// For waits that clients notice, such as the steps of a failover.
pub(crate) const FAST_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls a condition until it holds or a timeout expires, by the runner's clock.
///
/// The condition is checked at once, and a last time after the deadline, so that a slow check or a
/// stalled process never causes a timeout by itself. An error from the condition, or a request to
/// stop, ends the wait.
#[derive(Clone, Copy)]
#[must_use]
pub struct Wait<'a> {
    runner: &'a dyn Runner,
    timeout: Duration,
    interval: Duration,
}

impl<'a> Wait<'a> {
    /// Polls every [`POLL_INTERVAL`].
    pub fn new(runner: &'a dyn Runner, timeout: Duration) -> Self {
        Self {
            runner,
            timeout,
            interval: POLL_INTERVAL,
        }
    }

    /// Polls every [`FAST_POLL_INTERVAL`].
    pub fn fast(runner: &'a dyn Runner, timeout: Duration) -> Self {
        Self::new(runner, timeout).every(FAST_POLL_INTERVAL)
    }

    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Returns whether the condition came true in time.
    pub fn until(self, mut condition: impl FnMut() -> Result<bool>) -> Result<bool> {
        let found = self.until_some(|| Ok(condition()?.then_some(())))?;
        Ok(found.is_some())
    }

    /// Returns the first value that `poll` finds, or `None` after the timeout.
    pub fn until_some<T>(self, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<Option<T>> {
        let deadline = self.runner.now().saturating_add(self.timeout);
        loop {
            let is_last_poll = self.runner.now() >= deadline;
            let found = poll()?;
            if found.is_some() || is_last_poll {
                return Ok(found);
            }

            let remaining = deadline.saturating_sub(self.runner.now());
            self.runner.sleep(self.interval.min(remaining))?;
        }
    }

    /// As [`files::try_lock()`], but waits for the holder. `busy` says what that is doing.
    pub fn for_lock(self, path: &Path, busy: &str) -> Result<Flock<File>> {
        let attempt = || match files::try_lock(path, String::new) {
            Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(None),
            result => result.map(Some),
        };
        if let Some(lock) = attempt()? {
            return Ok(lock);
        }

        if !self.timeout.is_zero() {
            log::info!("waiting: {busy}");
        }
        self.until_some(attempt)?
            .ok_or_else(|| ErrorClass::TryLater.error(format!("{busy}: wait until it has ended")))
    }
}

/// Runs `work` in a thread and returns its result, or `None` if that takes longer than `timeout`.
/// The thread is then left behind.
pub fn within<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = mpsc::channel();
    let log_destination = crate::logging::Destination::current();
    std::thread::spawn(move || {
        let _log = log_destination.enter();
        // Nobody receives a late result.
        let _ = sender.send(work());
    });
    receiver.recv_timeout(timeout).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::fake::Fake;

    #[test]
    fn work_that_hangs_is_left_behind() {
        assert_eq!(within(Duration::from_mins(1), || 7), Some(7));
        let (_holds, hangs) = mpsc::channel::<()>();
        assert_eq!(
            within(Duration::from_millis(10), move || hangs.recv()),
            None
        );
    }

    #[test]
    fn the_condition_is_checked_at_once_and_again_at_the_deadline() {
        for (true_from_ms, succeeds, waited_ms) in [
            (0, true, 0),
            (900, true, 1000),
            (1700, true, 1700),
            (1701, false, 1700),
        ] {
            let fake = Fake::default();
            let result = Wait::new(&fake, Duration::from_millis(1700))
                .until(|| Ok(fake.now().as_millis() >= true_from_ms));
            assert_eq!(
                (result.unwrap(), fake.time_slept().as_millis()),
                (succeeds, waited_ms)
            );
        }
    }

    #[test]
    fn slow_checks_count_towards_the_timeout() {
        let fake = Fake::default();
        let mut checks = 0;
        let result = Wait::fast(&fake, Duration::from_secs(10)).until(|| {
            checks += 1;
            fake.sleep(Duration::from_secs(6))?;
            Ok(false)
        });
        assert_eq!((result.unwrap(), checks), (false, 3));
    }

    #[test]
    fn an_error_ends_the_wait() {
        let fake = Fake::default();
        let result = Wait::new(&fake, Duration::MAX).until(|| anyhow::bail!("gone"));
        assert!(result.is_err() && fake.time_slept().is_zero());
    }
}

//! Waiting for a condition, or for work that may hang.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;

use super::runner::Runner;

/// How often to look.
pub const LOOK: Duration = Duration::from_millis(500);

/// Calls `look` now and then every [`LOOK`], until it finds something or `limit` is over, which returns
/// `None`.
pub fn await_until<T>(
    runner: &dyn Runner,
    limit: Duration,
    look: impl FnMut() -> Option<T>,
) -> Result<Option<T>> {
    await_each(runner, LOOK, limit, look)
}

/// The same with ten times as many looks, for what clients wait for.
pub fn await_soon<T>(
    runner: &dyn Runner,
    limit: Duration,
    look: impl FnMut() -> Option<T>,
) -> Result<Option<T>> {
    await_each(runner, LOOK / 10, limit, look)
}

fn await_each<T>(
    runner: &dyn Runner,
    each: Duration,
    limit: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> Result<Option<T>> {
    let mut left = limit;
    loop {
        let found = look();
        if found.is_some() || left.is_zero() {
            return Ok(found);
        }
        let pause = each.min(left);
        runner.sleep(pause)?;
        left -= pause;
    }
}

/// Does `work` in a thread, and returns its result if that comes within `limit`. A later result is dropped.
pub fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (tell, told) = mpsc::channel();
    std::thread::spawn(move || drop(tell.send(work())));
    told.recv_timeout(limit).ok()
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
    fn it_looks_at_once_and_for_the_last_time_when_the_limit_is_over() {
        let limit = Duration::from_millis(1700);
        for (there_at, found, rested) in [
            (0, true, 0),
            (2, true, 1000),
            (4, true, 1700),
            (5, false, 1700),
        ] {
            let fake = Fake::default();
            let mut looks = 0..;
            let result = await_until(&fake, limit, || {
                looks.next().filter(|look| *look >= there_at)
            })
            .unwrap();
            assert_eq!(
                (result.is_some(), fake.rested().as_millis()),
                (found, rested),
                "{there_at}"
            );
        }
    }
}

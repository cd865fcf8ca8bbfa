//! How long the agent waits before it tries something again.

use std::time::Duration;

use crate::notify;

const FIRST: Duration = Duration::from_secs(30);

pub const LONGEST: Duration = Duration::from_mins(10);

/// Exponential backoff: the delay doubles for as long as attempts fail for the same reason.
#[derive(Debug, Default)]
pub struct Backoff {
    reason: String,
    pause: Duration,
}

impl Backoff {
    /// The delay after an attempt that failed for `reason`.
    pub fn pause(&mut self, reason: &str) -> Duration {
        let reason = notify::gist(reason);
        self.pause = if reason == self.reason {
            (self.pause * 2).min(LONGEST)
        } else {
            FIRST
        };
        self.reason = reason;
        self.pause
    }

    /// Zero if there was no failure yet.
    pub fn last(&self) -> Duration {
        self.pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_while_the_reason_stays_and_begins_anew_with_another() {
        let mut backoff = Backoff::default();
        let mut seconds = |reason: &str| backoff.pause(reason).as_secs();
        let same: Vec<u64> = (0..7)
            .map(|count| seconds(&format!("{count} of 50 answered")))
            .collect();
        assert_eq!(same, [30, 60, 120, 240, 480, 600, 600]);
        assert_eq!(
            [
                seconds("no quorum"),
                seconds("no quorum"),
                seconds("1 of 50 answered")
            ],
            [30, 60, 30]
        );
    }
}

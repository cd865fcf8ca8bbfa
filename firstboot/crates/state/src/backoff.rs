//! How long to wait before something that has failed is tried again.

use std::time::Duration;

/// Exponential backoff: the delay doubles for as long as attempts fail for the same reason.
#[derive(Debug)]
pub struct Backoff {
    first_delay: Duration,
    max_delay: Duration,
    /// The reason of the last failure, and the delay after it.
    last: Option<(String, Duration)>,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_secs(30), Duration::from_mins(10))
    }
}

impl Backoff {
    pub fn new(first_delay: Duration, max_delay: Duration) -> Self {
        Self {
            first_delay,
            max_delay,
            last: None,
        }
    }

    /// The delay after an attempt that failed for `reason`. Other numbers make no other reason.
    pub fn next_delay(&mut self, reason: &str) -> Duration {
        let reason = reason.replace(|letter: char| letter.is_ascii_digit(), "");
        let delay = match &self.last {
            Some((last, delay)) if *last == reason => (*delay * 2).min(self.max_delay),
            _ => self.first_delay,
        };
        self.last = Some((reason, delay));
        delay
    }
}

/// Decides when a fault is repaired: once it has lasted for its grace period, and then after
/// growing delays.
#[derive(Debug)]
pub struct RepairSchedule<Fault> {
    grace_period: fn(Fault) -> Duration,
    backoff: Backoff,
    /// The present fault, and when its repair is due.
    next_repair: Option<(Fault, Duration)>,
}

impl<Fault: Copy + PartialEq> RepairSchedule<Fault> {
    pub fn new(grace_period: fn(Fault) -> Duration, backoff: Backoff) -> Self {
        Self {
            grace_period,
            backoff,
            next_repair: None,
        }
    }

    /// The `fault` to repair at `now`, if a repair is due.
    pub fn due(&mut self, fault: Option<Fault>, now: Duration) -> Option<Fault> {
        let Some(fault) = fault else {
            self.next_repair = None;
            self.backoff.last = None;
            return None;
        };

        match self.next_repair {
            Some((known, due_at)) if known == fault && now < due_at => None,
            Some((known, _)) if known == fault => {
                self.next_repair =
                    Some((fault, now + self.backoff.next_delay("it has not helped")));
                Some(fault)
            }
            _ => {
                self.next_repair = Some((fault, now + (self.grace_period)(fault)));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_while_the_reason_stays_and_restarts_with_another() {
        let mut backoff = Backoff::default();
        let mut seconds = |reason: &str| backoff.next_delay(reason).as_secs();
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

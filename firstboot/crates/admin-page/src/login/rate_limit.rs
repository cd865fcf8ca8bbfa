//! Limits how fast passwords can be guessed.

use std::net::Ipv4Addr;
use std::time::Duration;

/// How long a failed login counts.
const ATTEMPT_WINDOW: Duration = Duration::from_mins(5);

const MAX_ATTEMPTS_PER_CLIENT: usize = 5;

/// Higher than the limit per client, so that one client cannot lock an administrator out.
const MAX_ATTEMPTS_PER_USER: usize = 20;

/// Bounds the memory, however many clients there are.
const MAX_ATTEMPTS: usize = 2000;

struct LoginAttempt {
    time: Duration,
    client: Ipv4Addr,
    user: String,
}

/// The recent logins that failed or are still being checked, the oldest first.
#[derive(Default)]
pub(crate) struct LoginRateLimit {
    attempts: Vec<LoginAttempt>,
}

impl LoginRateLimit {
    /// Counts an attempt, or returns how long the client must wait. An attempt counts before its
    /// password is checked, so that parallel requests gain nothing.
    pub(crate) fn begin_attempt(
        &mut self,
        client: Ipv4Addr,
        user: &str,
        now: Duration,
    ) -> Result<(), Duration> {
        self.attempts
            .retain(|attempt| now < attempt.time + ATTEMPT_WINDOW);

        let blocked_until = [
            self.blocked_until(MAX_ATTEMPTS_PER_CLIENT, |attempt| attempt.client == client),
            self.blocked_until(MAX_ATTEMPTS_PER_USER, |attempt| attempt.user == user),
            self.blocked_until(MAX_ATTEMPTS, |_| true),
        ];
        if let Some(end) = blocked_until.into_iter().flatten().max() {
            return Err(end.saturating_sub(now));
        }

        self.attempts.push(LoginAttempt {
            time: now,
            client,
            user: user.to_owned(),
        });
        Ok(())
    }

    /// Forgets this user's attempts from this client. Its guesses at other accounts still count.
    pub(crate) fn record_success(&mut self, client: Ipv4Addr, user: &str) {
        self.attempts
            .retain(|attempt| attempt.client != client || attempt.user != user);
    }

    /// When fewer than `limit` matching attempts will be left; `None` if that is so already.
    fn blocked_until(
        &self,
        limit: usize,
        matches: impl Fn(&LoginAttempt) -> bool,
    ) -> Option<Duration> {
        let newest_first = self.attempts.iter().rev();
        let oldest = newest_first
            .filter(|attempt| matches(attempt))
            .nth(limit - 1)?;
        Some(oldest.time + ATTEMPT_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, number)
    }

    #[test]
    fn a_client_waits_until_its_oldest_attempt_has_left_the_window() {
        let mut limit = LoginRateLimit::default();
        let mut attempt_at =
            |seconds| limit.begin_attempt(client(1), "alice", Duration::from_secs(seconds));

        for seconds in [0, 10, 20, 30, 40] {
            assert_eq!(attempt_at(seconds), Ok(()));
        }

        assert_eq!(attempt_at(50), Err(Duration::from_secs(250)));
        assert_eq!(attempt_at(300), Ok(()));
        assert_eq!(attempt_at(301), Err(Duration::from_secs(9)));
    }

    #[test]
    fn many_clients_together_get_twenty_guesses_at_an_account() {
        let mut limit = LoginRateLimit::default();
        let mut is_allowed = |number, user| {
            limit
                .begin_attempt(client(number), user, Duration::ZERO)
                .is_ok()
        };

        for number in 0..20 {
            assert!(is_allowed(number, "alice"));
        }

        assert!(!is_allowed(20, "alice"));
        assert!(is_allowed(20, "bob"));
    }

    #[test]
    fn logging_in_to_one_account_buys_no_guesses_at_another() {
        let mut limit = LoginRateLimit::default();
        let now = Duration::ZERO;

        for user in ["bob", "bob", "bob", "bob", "alice"] {
            limit.begin_attempt(client(1), user, now).unwrap();
        }
        limit.record_success(client(1), "alice");

        assert!(limit.begin_attempt(client(1), "bob", now).is_ok());
        assert!(limit.begin_attempt(client(1), "bob", now).is_err());
    }
}

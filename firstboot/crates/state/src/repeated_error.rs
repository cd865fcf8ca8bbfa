//! Keeps a periodic task that fails in the same way each time from flooding the log.

use anyhow::Result;
use cias_host::logging;

/// Logs an error only if it differs from the previous one, or a success came in between.
#[derive(Default)]
pub struct RepeatedError {
    last_message: Option<String>,
}

impl RepeatedError {
    pub fn observe<T>(&mut self, result: &Result<T>) {
        self.observe_with(result, logging::record_error);
    }

    /// Like [`Self::observe`], at debug level, for a failure that is normal at times.
    pub fn observe_expected<T>(&mut self, result: &Result<T>) {
        self.observe_with(result, |message| log::debug!("{message}"));
    }

    /// Like [`Self::observe`], for a log that `write` appends to.
    pub fn observe_with<T>(&mut self, result: &Result<T>, write: impl FnOnce(&str)) {
        let Err(error) = result else {
            self.last_message = None;
            return;
        };
        let message = format!("{error:#}");
        if self.is_new(&message) {
            write(&message);
        }
    }

    /// Whether `message` differs from the previous one, whose place it takes.
    pub fn is_new(&mut self, message: &str) -> bool {
        self.last_message.replace(message.to_owned()).as_deref() != Some(message)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::CapturedLog;

    use super::*;

    #[test]
    fn an_error_is_logged_again_only_after_another_one_or_a_success() {
        let log = CapturedLog::start();
        let mut errors = RepeatedError::default();

        for reason in [Some("a"), Some("a"), Some("b"), None, Some("b")] {
            errors.observe(&reason.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason))));
        }

        assert_eq!(log.lines(), ["error: a", "error: b", "error: b"]);
    }
}

//! Keeps a periodic task that fails in the same way each time from flooding the log.

use anyhow::{Error, Result};
use log::Level;

/// Logs an error only if it differs from the previous one, or a success came in between.
#[derive(Default)]
pub struct RepeatedError {
    last_message: Option<String>,
}

impl RepeatedError {
    pub fn observe<T>(&mut self, result: &Result<T>) {
        self.observe_at(Level::Warn, result.as_ref().err());
    }

    /// Like [`Self::observe`], for an error that is normal at times.
    pub fn observe_quietly<T>(&mut self, result: &Result<T>) {
        self.observe_at(Level::Debug, result.as_ref().err());
    }

    fn observe_at(&mut self, level: Level, error: Option<&Error>) {
        let message = error.map(|error| format!("{error:#}"));
        if let Some(text) = &message
            && message != self.last_message
        {
            log::log!(level, "{text}");
        }
        self.last_message = message;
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

        assert_eq!(log.lines(), ["warning: a", "warning: b", "warning: b"]);
    }
}

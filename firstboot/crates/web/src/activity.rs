//! Whether a connection is doing work, or is only waiting for its client.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A client that has read nothing for this long may lose its connection to a new client. Shorter
/// pauses occur in every download.
const READ_PAUSE_GRACE: Duration = Duration::from_secs(5);

/// The state of one connection, which its task shares with the table of connections.
pub(crate) struct Activity(Mutex<ActivityState>);

struct ActivityState {
    /// `None` while a request is being answered.
    awaiting_request_since: Option<Instant>,
    write_blocked_since: Option<Instant>,
    has_had_request: bool,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(ActivityState {
            awaiting_request_since: Some(Instant::now()),
            write_blocked_since: None,
            has_had_request: false,
        }))
    }

    fn state(&self) -> MutexGuard<'_, ActivityState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the connection as busy for as long as the returned value lives.
    pub(crate) fn begin_answer(self: &Arc<Self>) -> AnswerInProgress {
        let mut state = self.state();
        state.awaiting_request_since = None;
        state.has_had_request = true;
        AnswerInProgress(Arc::clone(self))
    }

    pub(crate) fn set_write_blocked_since(&self, since: Option<Instant>) {
        self.state().write_blocked_since = since;
    }

    /// Whether the connection has been answered, and is merely being kept alive.
    pub(crate) fn is_kept_alive(&self) -> bool {
        let state = self.state();
        state.has_had_request && state.write_blocked_since.is_none()
    }

    /// Since when the connection has been waiting for its client, or `None` if it is busy.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let state = self.state();
        match state.write_blocked_since {
            Some(since) if since.elapsed() >= READ_PAUSE_GRACE => Some(since),
            Some(_) => None,
            None => state.awaiting_request_since,
        }
    }
}

pub(crate) struct AnswerInProgress(Arc<Activity>);

impl Drop for AnswerInProgress {
    fn drop(&mut self) {
        self.0.state().awaiting_request_since = Some(Instant::now());
    }
}

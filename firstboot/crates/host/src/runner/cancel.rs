//! Cancels running commands and pauses.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A request to stop, which every command of a [`super::HostRunner`] observes. Clones share the
/// request.
#[derive(Clone, Default)]
pub struct CancelToken(Arc<SharedCancelState>);

#[derive(Default)]
struct SharedCancelState {
    state: Mutex<CancelState>,
    changed: Condvar,
}

#[derive(Default)]
struct CancelState {
    is_cancelled: bool,
    /// By their numbers, which rise.
    callbacks: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
    next_number: u64,
}

/// Withdraws a callback from its token when it is dropped.
#[must_use]
pub(super) struct CancelSubscription {
    token: CancelToken,
    number: u64,
}

impl Drop for CancelSubscription {
    fn drop(&mut self) {
        self.token.state().callbacks.remove(&self.number);
    }
}

impl CancelToken {
    /// Stops all running and future commands.
    pub fn cancel(&self) {
        let callbacks = {
            let mut state = self.state();
            state.is_cancelled = true;
            self.0.changed.notify_all();
            std::mem::take(&mut state.callbacks)
        };
        for callback in callbacks.into_values() {
            callback();
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.state().is_cancelled
    }

    /// Sleeps for `pause` or until cancelled, and returns whether it was cancelled.
    pub fn sleep(&self, pause: Duration) -> bool {
        let (state, _) = self
            .0
            .changed
            .wait_timeout_while(self.state(), pause, |state| !state.is_cancelled)
            .unwrap_or_else(PoisonError::into_inner);
        state.is_cancelled
    }

    /// Runs `callback` on cancellation, or at once if that has already happened.
    pub fn on_cancel(&self, callback: impl FnOnce() + Send + 'static) {
        self.add_callback(callback);
    }

    /// Like [`Self::on_cancel`], for as long as the result is kept. A daemon's token outlives
    /// millions of commands, and must not remember them.
    pub(super) fn subscribe(&self, callback: impl FnOnce() + Send + 'static) -> CancelSubscription {
        CancelSubscription {
            token: self.clone(),
            number: self.add_callback(callback),
        }
    }

    fn add_callback(&self, callback: impl FnOnce() + Send + 'static) -> u64 {
        let mut state = self.state();
        let number = state.next_number;
        state.next_number += 1;
        if state.is_cancelled {
            drop(state);
            callback();
        } else {
            state.callbacks.insert(number, Box::new(callback));
        }
        number
    }

    fn state(&self) -> MutexGuard<'_, CancelState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for CancelToken {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_tuple("CancelToken")
            .field(&self.is_cancelled())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::{Command, HostRunner, Runner};

    #[test]
    fn a_token_forgets_the_commands_that_have_ended() {
        let token = CancelToken::default();
        let command = Command::new("true").cancelled_by(token.clone(), "a test");
        let runner = HostRunner::unrestricted();
        runner.run(&command).unwrap();
        runner.converse(&command).unwrap().end().unwrap();
        assert_eq!(token.state().callbacks.len(), 0);
    }
}

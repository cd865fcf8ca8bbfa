//! Cancels running commands and pauses.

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
    callbacks: Vec<Box<dyn FnOnce() + Send>>,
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
        for callback in callbacks {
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
        let mut state = self.state();
        if state.is_cancelled {
            drop(state);
            callback();
        } else {
            state.callbacks.push(Box::new(callback));
        }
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

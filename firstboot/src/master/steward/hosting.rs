//! What each node does for its own guests: it tells the election daemon which ones to freeze, has them thawed, and
//! takes part in moves.

mod classify;
mod moving;
mod restart;
mod revive;
mod storage;

use std::sync::Arc;

use super::{SECOND, Steward};

/// Starts a thread for each of these jobs, because any of them may hang in `/etc/pve` or in a storage.
pub(super) fn spawn(steward: &Arc<Steward>) {
    steward.beside(|steward| {
        let mut classifier = classify::Classifier::default();
        steward.watch(SECOND, |view| classifier.keep(steward, view));
    });
    steward.beside(|steward| {
        let mut revival = revive::Revival::default();
        steward.watch(SECOND, |view| revival.keep(steward, view));
    });
    steward.beside(|steward| {
        let mut probes = storage::Probes::default();
        steward.watch(SECOND, |view| probes.keep(steward, view));
    });
    steward.beside(|steward| {
        let mut workers = moving::Workers::default();
        steward.watch(super::OWNERS, |view| workers.keep(steward, view));
    });
    steward.beside(|steward| steward.watch(SECOND, |view| restart::keep(steward, view)));
}

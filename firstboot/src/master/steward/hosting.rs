//! What each node does for its own guests: it tells the election daemon which ones to freeze, gets
//! them thawed again, and takes part in moves.

mod classify;
mod moving;
mod restart;
mod revive;
mod storage;

use std::sync::Arc;

use super::{SECOND, Steward};

/// Starts a thread for each of these jobs, because any of them may hang in `/etc/pve` or in a
/// storage.
pub(super) fn spawn(manager: &Arc<Steward>) {
    manager.beside(|manager| {
        let mut classifier = classify::Classifier::default();
        manager.watch(SECOND, |view| classifier.keep(manager, view));
    });
    manager.beside(|manager| {
        let mut recovery = revive::Revival::default();
        manager.watch(SECOND, |view| recovery.keep(manager, view));
    });
    manager.beside(|manager| {
        let mut probes = storage::Probes::default();
        manager.watch(SECOND, |view| probes.keep(manager, view));
    });
    manager.beside(|manager| {
        let mut workers = moving::Workers::default();
        manager.watch(super::OWNERS, |view| workers.keep(manager, view));
    });
    manager.beside(|manager| manager.watch(SECOND, |view| restart::keep(manager, view)));
}

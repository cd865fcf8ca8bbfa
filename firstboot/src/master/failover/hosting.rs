//! What each node does for its own guests: it tells the election daemon which ones to freeze, gets
//! them thawed again, and takes part in moves.

mod classify;
mod lease_recovery;
mod moving;
mod restart;
mod storage;

use std::sync::Arc;

use super::{FailoverManager, SECOND};

/// Starts a thread for each of these jobs, because any of them may hang in `/etc/pve` or in a
/// storage.
pub(super) fn spawn_threads(manager: &Arc<FailoverManager>) {
    manager.spawn(|manager| {
        let mut classifier = classify::GuestClassifier::default();
        manager.poll_guests(SECOND, |view| classifier.poll(manager, view));
    });
    manager.spawn(|manager| {
        let mut recovery = lease_recovery::LeaseRecovery::default();
        manager.poll_guests(SECOND, |view| recovery.poll(manager, view));
    });
    manager.spawn(|manager| {
        let mut probes = storage::StorageProbes::default();
        manager.poll_guests(SECOND, |view| probes.poll(manager, view));
    });
    manager.spawn(|manager| {
        let mut workers = moving::MoveWorkers::default();
        manager.poll_guests(super::GUEST_POLL_INTERVAL, |view| {
            workers.poll(manager, view)
        });
    });
    manager.spawn(|manager| manager.poll_guests(SECOND, |view| restart::poll(manager, view)));
}

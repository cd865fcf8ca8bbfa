//! What each node does for its own guests: it tells the election daemon which ones to freeze, gets
//! them thawed again, and takes part in moves.

mod classify;
mod moving;
mod old_copies;
pub mod restart;

use std::sync::Arc;

use crate::failover_context::{FailoverContext, GUEST_POLL_INTERVAL, SECOND};
use crate::self_fencing::storage;

/// Starts a thread for each of these jobs, because any of them may hang in `/etc/pve` or in a
/// storage.
pub fn spawn_threads(context: &Arc<FailoverContext>) {
    context.spawn(|context| {
        let mut classifier = classify::GuestClassifier::default();
        context.poll_guests(SECOND, |view| classifier.poll(context, view));
    });
    context.spawn(|context| {
        let mut old_copies = old_copies::OldCopyWorkers::default();
        context.poll_guests(GUEST_POLL_INTERVAL, |view| old_copies.poll(context, view));
    });
    context.spawn(|context| {
        let mut probes = storage::StorageProbes::default();
        context.poll_guests(SECOND, |view| probes.poll(context, view));
    });
    context.spawn(|context| {
        let mut workers = moving::MoveWorkers::default();
        context.poll_guests(GUEST_POLL_INTERVAL, |view| workers.poll(context, view));
    });
    context.spawn(|context| context.poll_guests(SECOND, |view| restart::poll(context, view)));
}

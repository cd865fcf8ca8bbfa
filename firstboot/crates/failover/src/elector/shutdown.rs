//! Distinguishes a shutdown of the whole site from the shutdown of single nodes.
//!
//! A single node gives its vote back, so that the others keep their majority. If all nodes did
//! that, the last one would be the only voter, and the site could not start without it.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::wire::ShutdownScope;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_platform::init;
use cias_platform::json_file::{JsonFile, Lenient};

/// Holds the time, by [`clock::monotonic`], at which a shutdown of the site was announced on this
/// node.
static ANNOUNCEMENT_FILE: JsonFile<Duration, Lenient> =
    JsonFile::local("/run/cias/site-shutdown.json", 0o644);

/// How long an announcement is valid. A shutdown that has not happened by then was abandoned.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_mins(30);

/// Tells all nodes, through this node's election daemon, that the whole site is about to shut down.
pub fn announce_site_shutdown(root: &Sysroot) -> Result<()> {
    ANNOUNCEMENT_FILE.write(root, &clock::monotonic())
}

/// What this node knows of a shutdown. The files are on a tmpfs, so reading them cannot stall the
/// daemon.
pub(super) fn detect_shutdown(root: &Sysroot) -> Option<ShutdownScope> {
    if ANNOUNCEMENT_FILE
        .read(root)
        .is_some_and(|at| clock::since(at) < ANNOUNCEMENT_LIFETIME)
    {
        return Some(ShutdownScope::Site);
    }

    // A Master reports that it is leaving only once its metadata server has exited, which takes
    // seconds.
    if cias_storage::moosefs::daemon::services_were_stopped(root) {
        return Some(ShutdownScope::Node);
    }

    init::is_shutting_down(root).then_some(ShutdownScope::Node)
}

/// Do the other nodes still need this one, whose services have ended?
///
/// A single node is needed until a Master has removed it from the voter set. During a shutdown of
/// the site, its vote is needed until the last node has ended its services.
pub(crate) fn must_wait_before_power_off(view: &ElectorView) -> bool {
    if !view.is_voter(view.me) {
        return false;
    }

    let reachable = view.reachable().map(|(id, _)| id).collect();
    if !view.is_majority(&reachable) {
        return false;
    }

    let mut working = view
        .reachable()
        .filter(|(id, status)| *id != view.me && status.address.is_some() && !status.is_leaving);
    if view.is_site_shutdown() {
        working.any(|(id, _)| view.is_voter(id))
    } else {
        working.any(|(_, status)| status.priority > 0)
    }
}

#[cfg(test)]
mod tests;

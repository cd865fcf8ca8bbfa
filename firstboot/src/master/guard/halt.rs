//! Tells a shutdown of the whole site from that of single nodes.
//!
//! A single node gives its vote back, so that the others keep their majority. If all nodes did that, the last one
//! would be the only voter, and the site could not start without it.

use std::time::Duration;

use anyhow::Result;

use super::view::View;
use super::wire::{Card, Halt};
use crate::host::system::Sysroot;
use crate::host::{clock, files};
use crate::services::moosefs::shutdown;

/// Holds the time, by [`clock::monotonic`], at which a shutdown of the site was announced on this node.
const ANNOUNCEMENT: &str = "/run/cias/site-shutdown.json";

/// How long an announcement counts. A shutdown that has not happened by then was given up.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_mins(30);

/// init's record of the runlevel and the logins.
const UTMP: &str = "/run/utmp";

/// The size of a `struct utmp` on x86-64.
const UTMP_RECORD: usize = 384;

/// The `ut_type` of the record with the runlevel.
const RUN_LVL: [u8; 2] = 1_i16.to_le_bytes();

/// Tells all nodes, through this node's election daemon, that the whole site is about to shut down.
pub fn announce_site_shutdown(root: &Sysroot) -> Result<()> {
    files::write(
        &root.path(ANNOUNCEMENT),
        serde_json::to_vec(&clock::monotonic())?,
        0o644,
    )
}

/// What this node knows of a shutdown. The files are in memory, so the election daemon may read them.
pub(super) fn read(root: &Sysroot) -> Option<Halt> {
    if root
        .json(ANNOUNCEMENT)
        .is_some_and(|at| clock::since(at) < ANNOUNCEMENT_LIFETIME)
    {
        return Some(Halt::Site);
    }

    // A Master says that it is leaving only once its metadata server has ended, which takes seconds.
    if shutdown::were_ended(root) {
        return Some(Halt::Node);
    }

    let utmp = std::fs::read(root.path(UTMP)).ok()?;
    matches!(runlevel(&utmp)?, b'0' | b'6').then_some(Halt::Node)
}

/// The present runlevel, which is the lowest byte of its record's `ut_pid`.
fn runlevel(utmp: &[u8]) -> Option<u8> {
    utmp.chunks_exact(UTMP_RECORD)
        .find(|record| record.starts_with(&RUN_LVL))
        .map(|record| record[4])
}

/// Does the whole site shut down? `voters` has the status of all voters that are heard now.
pub(super) fn is_site_shutdown<'c>(voters: impl Iterator<Item = &'c Card>) -> bool {
    let nodes: Vec<&Card> = voters.filter(|card| card.address.is_some()).collect();
    let is_announced = nodes.iter().any(|card| card.halt == Some(Halt::Site));
    let do_all_halt = nodes
        .iter()
        .all(|card| card.halt.is_some() || card.is_leaving);
    is_announced || do_all_halt && !nodes.is_empty()
}

impl View {
    /// Does the whole site shut down, so that all voters keep their votes?
    pub fn is_site_shutdown(&self) -> bool {
        is_site_shutdown(
            self.living()
                .filter(|(id, _)| self.is_voter(*id))
                .map(|(_, card)| card),
        )
    }
}

/// Do the others still need this node, whose services have ended?
///
/// They need a single node until a Master has taken its vote back. In a shutdown of the site they need its vote until
/// the last one has ended its services.
pub fn must_wait_before_power_off(view: &View) -> bool {
    let Some(roster) = view
        .roster
        .as_ref()
        .filter(|roster| roster.voters.has(view.me))
    else {
        return false;
    };
    let living = view.living().map(|(id, _)| id).collect();
    if !roster.voters.is_majority(&living) {
        return false;
    }

    let mut working = view
        .living()
        .filter(|(id, card)| *id != view.me && card.address.is_some() && !card.is_leaving);
    if view.is_site_shutdown() {
        working.any(|(id, _)| view.is_voter(id))
    } else {
        working.any(|(_, card)| card.priority > 0)
    }
}

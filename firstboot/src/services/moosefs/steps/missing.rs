//! What the steps have set up and what has stopped since. The agent has `cias run` restore it.

use anyhow::Result;

use super::super::daemon::Daemon;
use super::super::{ask, detect};
use super::{Node, Own, Part, daemons, mount};
use crate::host::system::System;
use crate::services::moosefs::shutdown;
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;

/// A sentence for each stopped daemon and for a lost mount, on the node at `place`. There is none if all was
/// stopped on purpose or `MooseFS` is not installed. The metadata server counts only on the node with the
/// role address, and the mount only while a metadata server answers: otherwise they could not be restored
/// now.
pub fn missing(
    site: &Site,
    place: &NodeAddress,
    office: Office,
    system: &System,
) -> Result<Vec<String>> {
    let site = site.clone();
    let place = place.clone();
    of(
        &Node {
            site,
            place,
            office,
            net: std::sync::Arc::new(Own),
        },
        system,
    )
}

pub(super) fn of(node: &Node, system: &System) -> Result<Vec<String>> {
    let Some(dialect) = detect::dialect(&system.root)? else {
        return Ok(Vec::new());
    };
    if shutdown::were_ended(&system.root) {
        return Ok(Vec::new());
    }
    let mut lost = daemons::Daemons.check(node, dialect, system)?.todo;
    let vip = node.site.network.vip;
    if node.office == Office::Founder
        && node.net.has(vip)?
        && !Daemon::Master.runs(system.runner)?
    {
        lost.push(Daemon::Master.sentence("start"));
    }
    if node.net.answers(vip, ask::PORT) {
        lost.extend(mount::Mount.check(node, dialect, system)?.todo);
    }
    Ok(lost)
}

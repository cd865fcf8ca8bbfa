//! Finds the services that the steps set up and that have stopped since. The agent then runs
//! `cias run`.

use anyhow::Result;

use super::super::daemon::{Daemon, were_ended};
use super::super::{ask, detect};
use super::{Node, Part, daemons, mount};
use crate::host::system::System;
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;

/// Describes the work needed to bring back each stopped daemon and a lost mount. Empty if all
/// services were stopped on purpose, or if `MooseFS` is not installed.
///
/// The metadata server counts only on the node with the VIP, and the mount only while a metadata
/// server answers. Otherwise they could not be brought back now.
pub fn missing(
    site: &Site,
    identity: &NodeAddress,
    office: Office,
    system: &System,
) -> Result<Vec<String>> {
    of(&Node::new(site, identity, office), system)
}

pub(super) fn of(node: &Node, system: &System) -> Result<Vec<String>> {
    let Some(dialect) = detect::dialect(&system.root)? else {
        return Ok(Vec::new());
    };
    if were_ended(&system.root) {
        return Ok(Vec::new());
    }

    let mut repairs = daemons::Daemons.check(node, dialect, system)?.todo;
    let vip = node.site.network.vip;
    if node.office == Office::Founder
        && node.net.has(vip)?
        && !Daemon::Master.runs(system.runner)?
    {
        repairs.push(Daemon::Master.sentence("start"));
    }
    if node.net.answers(vip, ask::PORT) {
        repairs.extend(mount::Mount.check(node, dialect, system)?.todo);
    }
    Ok(repairs)
}

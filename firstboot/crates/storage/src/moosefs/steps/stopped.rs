//! Finds the services that the steps set up and that have stopped since. The agent then runs
//! `cias run`.

use anyhow::Result;
use cias_host::system::System;
use cias_state::node::Node;
use cias_state::role::MasterRole;

use super::{MooseFsNode, daemons, first_disk, mount};
use crate::moosefs::daemon::{MfsDaemon, services_were_stopped};
use crate::moosefs::{detect, open_mounts};

/// Describes the work needed to bring back each stopped daemon and a lost mount. Empty if all
/// services were stopped on purpose, or if `MooseFS` is not installed.
///
/// The metadata server counts only on the node with the VIP, and the mount only while a metadata
/// server answers. Otherwise they could not be brought back now.
pub fn needed_repairs(node: &Node, role: MasterRole, system: &System) -> Result<Vec<String>> {
    repairs_for(&MooseFsNode::new(node, role), system)
}

pub(super) fn repairs_for(node: &MooseFsNode, system: &System) -> Result<Vec<String>> {
    let Some(dialect) = detect::installed_dialect(&system.root)? else {
        return Ok(Vec::new());
    };
    if services_were_stopped(&system.root) {
        return Ok(Vec::new());
    }

    let mut repairs = daemons::check(node, dialect, system)?.todo;
    let vip = node.site.network.vip;
    if node.role == MasterRole::Founder
        && node.probe.has_address(vip)?
        && !MfsDaemon::Master.is_running(system.runner)?
    {
        repairs.push(MfsDaemon::Master.describe_action("start"));
    }
    if node.is_server_up() {
        repairs.extend(mount::check(node, dialect, system)?.todo);
        // This reads `/etc/pve`, which must not hold up a repair.
        if repairs.is_empty() && first_disk::has_arrived(node, dialect, system)? {
            repairs.push(first_disk::USE_FIRST_DISK.to_owned());
        }
        if repairs.is_empty() && open_mounts::are_exports_outdated(&system.root, &node.site)? {
            repairs.push("update whether mounts need a password".to_owned());
        }
    }
    Ok(repairs)
}

//! Keeps operations from breaking the Ceph and the ZFS replication that an administrator has set up.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_platform::ceph::{CEPH_CONF, CephDaemons};
use cias_platform::replication;

use super::local_node::{LocalNode, refused};
use crate::cluster::peers;

/// Refuses unless the node `name` is known to have no part in either, and so may go for good.
pub(super) fn require_node_unused(local_node: &LocalNode, name: &str) -> Result<()> {
    let remedy = format!("repair Ceph, or rename {CEPH_CONF} if you no longer use it");
    let daemons = read_ceph_daemons(local_node, &remedy)?.names_on(name);
    let jobs = replication::jobs_of_node(local_node.root, name)?;

    let mut reasons = Vec::new();
    if !daemons.is_empty() {
        reasons.push(format!(
            "{name} has Ceph's {}: take them out of Ceph first",
            daemons.join(", ")
        ));
    }
    if !jobs.is_empty() {
        reasons.push(format!(
            "{name} is the source or target of the replication jobs {}: move those guests off it, and then delete each job with \
             `pvesr delete ID`, adding --force if {name} is dead",
            jobs.join(", ")
        ));
    }
    if reasons.is_empty() {
        return Ok(());
    }
    Err(refused(reasons.join("; ")))
}

/// Refuses unless Ceph keeps working while this node is off. The other nodes in maintenance count
/// as off, too, because they may be powered off at any time.
pub(super) fn require_ceph_can_spare_this_node(local_node: &LocalNode) -> Result<()> {
    const REMEDY: &str = "`ceph status` shows more, and --force begins all the same";

    let me = &local_node.identity.name;
    let daemons = read_ceph_daemons(local_node, REMEDY)?;
    if daemons.names_on(me).is_empty() {
        return Ok(());
    }

    let peers = peers::all(local_node.root);
    let stopping: Vec<&str> = peers
        .iter()
        .filter(|peer| peer.name == *me || peer.in_maintenance)
        .map(|peer| peer.name.as_str())
        .filter(|name| !daemons.names_on(name).is_empty())
        .collect();
    let objection = daemons
        .objection_to_stop(local_node.system, &stopping)
        .map_err(|error| refusal_without_answer(error, REMEDY))?;
    match objection {
        None => Ok(()),
        Some(why) => Err(refused(format!(
            "Ceph cannot spare {}: {why}; {REMEDY}",
            stopping.join(" and ")
        ))),
    }
}

fn read_ceph_daemons(local_node: &LocalNode, remedy: &str) -> Result<CephDaemons> {
    CephDaemons::read(local_node.system).map_err(|error| refusal_without_answer(error, remedy))
}

fn refusal_without_answer(error: anyhow::Error, remedy: &str) -> anyhow::Error {
    if ErrorClass::of(&error) == ErrorClass::Interrupted {
        return error;
    }
    refused(format!(
        "Ceph may need the node, and cannot be asked ({error:#}): {remedy}"
    ))
}

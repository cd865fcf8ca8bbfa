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

    let mut reasons = Vec::new();
    if !daemons.is_empty() {
        reasons.push(format!(
            "{name} has Ceph's {}: take them out of Ceph first",
            daemons.join(", ")
        ));
    }
    reasons.extend(replication_obstacle(local_node, name)?);
    if reasons.is_empty() {
        return Ok(());
    }
    Err(refused(reasons.join("; ")))
}

fn replication_obstacle(local_node: &LocalNode, name: &str) -> Result<Option<String>> {
    let jobs = replication::jobs_of_node(local_node.root, name)?;
    if jobs.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "{name} is the source or target of the replication jobs {}: move those guests off it, and then delete each job with \
         `pvesr delete ID`, adding --force if {name} is dead",
        jobs.join(", ")
    )))
}

/// For a node that a rebuild has left out: refuses while it has a part in replication, because a
/// replica is newer than an archive. Ceph's daemons only get a line for the administrator: the node
/// is no member any more, and its guests would stay down until Ceph has recovered.
pub(super) fn check_lost_node(local_node: &LocalNode, name: &str) -> Result<Option<String>> {
    if let Some(why) = replication_obstacle(local_node, name)? {
        return Err(refused(why));
    }
    match CephDaemons::read(local_node.system).map(|daemons| daemons.names_on(name)) {
        Ok(daemons) if daemons.is_empty() => Ok(None),
        Ok(daemons) => Ok(Some(format!(
            "{name} had Ceph's {}: take them out of Ceph",
            daemons.join(", ")
        ))),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) => Ok(Some(format!(
            "Ceph cannot be asked ({error:#}): take any monitor or OSD of {name} out of it"
        ))),
    }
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

    let peers = peers::all(local_node.root)?;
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

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;

    use super::*;

    #[test]
    fn a_rebuild_stops_for_replication_and_names_the_daemons_of_ceph() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/b\n/etc/pve/nodes/b/\n/etc/pve/ceph.conf = x\n\
             /etc/pve/replication.cfg = local: 101-0\\n\\ttarget d\n",
        );
        mark_as_pve9(&tree.root());
        let check = |fake: &Pve9Fake, name| {
            check_lost_node(&LocalNode::example(&fake.on(tree.root())), name)
        };

        let ceph = Pve9Fake::default().prints("ceph", r#"{"mon":{},"osd":{"a":[3]}}"#);
        assert!(check(&ceph, "a").unwrap().unwrap().contains("osd.3"));
        assert_eq!(check(&ceph, "c").unwrap(), None);
        assert_fails(check(&ceph, "d"), ErrorClass::Refused, "101-0");

        let down = Pve9Fake::default().fails("ceph", 1, "timed out");
        assert!(check(&down, "c").unwrap().unwrap().contains("timed out"));
    }
}

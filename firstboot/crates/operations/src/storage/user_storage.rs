//! Keeps operations from breaking Ceph, or the ZFS replication that an administrator has set up.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::outcome::ErrorClass;
use cias_platform::ceph::{self, CEPH_CONF, CephDaemons, CephStatus, Osd, OsdMap};
use cias_platform::{capabilities, replication};
use cias_storage::ceph::noout;
use cias_storage::ceph::removal::NodeRemoval;

use crate::common::local_node::{LocalNode, refused};

const MAINTENANCE_REMEDY: &str = "`ceph status` shows more, and --force begins all the same";

/// How long a maintenance waits for clean placement groups, and how often it asks.
const CLEAN_TIMEOUT: Duration = Duration::from_mins(30);
const CLEAN_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How the node `name` gets out of the site's Ceph. Out of any other Ceph, the administrator must
/// have taken it.
pub(crate) fn plan_removal(
    local_node: &LocalNode,
    name: &str,
    is_dead: bool,
) -> Result<Option<NodeRemoval>> {
    if !local_node.storage().has_ceph() || !ceph::is_set_up(local_node.root)? {
        require_node_unused(local_node, name)?;
        return Ok(None);
    }
    if let Some(why) = replication_obstacle(local_node, name)? {
        return Err(refused(why));
    }
    let peers = peers::all(local_node.root)?;
    if !is_dead && let Some(other) = peers.iter().find(|it| it.in_maintenance && it.name != name) {
        return Err(refused(format!(
            "Ceph cannot count on {0}, which is in maintenance: end that with `cias maintenance off {0}`",
            other.name
        )));
    }
    let removal = NodeRemoval::plan(local_node.system, name, is_dead)
        .map_err(|error| refusal_without_answer(error, "bring most of its monitors back first"))?;
    Ok(Some(removal))
}

/// Refuses unless the node `name` is known to have no part in either, and so may go for good.
pub(crate) fn require_node_unused(local_node: &LocalNode, name: &str) -> Result<()> {
    let remedy = format!("repair Ceph, or rename {CEPH_CONF} if you no longer use it");
    let daemons = read_ceph_daemons(local_node, &remedy)?.names_on(name);

    let mut reasons = Vec::new();
    if !daemons.is_empty() {
        let advice = if local_node.storage().has_ceph() {
            "nothing is purged automatically"
        } else {
            "take them out of Ceph first"
        };
        reasons.push(format!(
            "{name} has Ceph's {}: {advice}",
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
pub(crate) fn check_lost_node(local_node: &LocalNode, name: &str) -> Result<Option<String>> {
    if let Some(why) = replication_obstacle(local_node, name)? {
        return Err(refused(why));
    }
    match CephDaemons::read(local_node.system).map(|daemons| daemons.names_on(name)) {
        Ok(daemons) if daemons.is_empty() => Ok(None),
        Ok(_) if local_node.storage().has_ceph() => {
            Ok(Some(format!("`cias remove {name}` takes it out of Ceph")))
        }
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
/// While Ceph is catching up, this waits for it, or says so if it `is_dry_run`.
pub(super) fn require_ceph_can_spare_this_node(
    local_node: &LocalNode,
    is_dry_run: bool,
) -> Result<()> {
    let me = &local_node.identity.name;
    let daemons = read_ceph_daemons(local_node, MAINTENANCE_REMEDY)?;
    if !daemons.has_any_on(me) {
        return Ok(());
    }

    if capabilities::of(local_node.root).manages_ceph && !daemons.osds_on(me).is_empty() {
        let check = || require_ceph_has_caught_up(local_node, &daemons);
        if is_dry_run {
            check()?;
        } else {
            local_node.retry(CLEAN_TIMEOUT, CLEAN_POLL_INTERVAL, check)?;
        }
    }

    let peers = peers::all(local_node.root)?;
    let stopping: Vec<&str> = peers
        .iter()
        .filter(|peer| peer.name == *me || peer.in_maintenance)
        .map(|peer| peer.name.as_str())
        .filter(|name| daemons.has_any_on(name))
        .collect();
    let objection = daemons
        .objection_to_stop(local_node.system, &stopping)
        .map_err(|error| refusal_without_answer(error, MAINTENANCE_REMEDY))?;
    match objection {
        None => Ok(()),
        Some(why) => Err(refused(format!(
            "Ceph cannot spare {}: {why}; {MAINTENANCE_REMEDY}",
            stopping.join(" and ")
        ))),
    }
}

/// Fails while waiting would bring more copies. With a manager, an OSD or a node missing it would
/// not, and Ceph's `ok-to-stop` decides alone: the maintenance may be for the repair.
fn require_ceph_has_caught_up(local_node: &LocalNode, daemons: &CephDaemons) -> Result<()> {
    let status = CephStatus::read(local_node.system)?;
    let Some(why) = status.why_not_clean().filter(|_| status.mgrmap.available) else {
        return Ok(());
    };

    let map = OsdMap::read(local_node.system)?;
    let mut returned = peers::all(local_node.root)?;
    returned.retain(|it| {
        !it.in_maintenance
            && it.name != local_node.identity.name
            && local_node.is_reachable(&it.name)
    });
    let flagged = noout::flagged_osds(local_node.root)?;
    let is_starting = |osd: &Osd| {
        flagged.contains(&osd.uuid)
            && returned
                .iter()
                .any(|it| daemons.host_of(osd.id) == Some(&it.name))
    };

    let needed = map.ids_where(|osd| osd.is_in() && !osd.has_never_run());
    let working = map.ids_where(|osd| osd.is_in() && (osd.is_up() || is_starting(osd)));
    let mut hosts = daemons.osd_hosts();
    hosts.retain(|host| daemons.osds_on(host).iter().any(|id| working.contains(id)));
    if working.len() < needed.len() || map.pools.iter().any(|pool| pool.size > hosts.len()) {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!("Ceph is catching up: {why}")))
}

fn read_ceph_daemons(local_node: &LocalNode, remedy: &str) -> Result<CephDaemons> {
    CephDaemons::read(local_node.system).map_err(|error| refusal_without_answer(error, remedy))
}

fn refusal_without_answer(error: anyhow::Error, remedy: &str) -> anyhow::Error {
    if matches!(
        ErrorClass::of(&error),
        ErrorClass::Interrupted | ErrorClass::Refused
    ) {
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
            "/etc/pve/local -> nodes/b\n/etc/pve/nodes/b/\n/etc/pve/ceph.conf = [mon.a]\n\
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

//! `cias maintenance --site`: suspends failover and the watchers on all nodes, for work on a
//! switch.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::ElectorView;
use cias_guests::takeover::site_maintenance;
use cias_host::outcome::{self, ErrorClass};
use cias_host::parallel;
use cias_platform::guests::ha;

use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::{disarm, request};

/// How long the nodes may take to confirm the change in their heartbeats.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The operation that disarms the HA manager. Any node may end it, so it names none.
const OPERATION: &str = "`cias maintenance on --site`";

const MAX_PARALLEL_REQUESTS: usize = 32;

/// Starts site maintenance on all reachable nodes, and returns once the switch may go off.
pub fn begin(local_node: &LocalNode) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    let view = local_node.wait_for_master()?;
    let (reachable, unreachable): (Vec<ClusterPeer>, Vec<ClusterPeer>) =
        peers::all(local_node.root)?
            .into_iter()
            .partition(|peer| view.is_reachable(&peer.name));

    // A node of an earlier version does not know this request. It refuses before any node has
    // changed.
    let replies = parallel::parallel_map(&reachable, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::IsInSiteMaintenance)
    });
    for reply in replies {
        reply?;
    }

    outcome::join_errors(set_on_nodes(local_node, &reachable, true))?;

    let what = "all nodes to confirm the maintenance";
    local_node.wait_for(what, CONFIRMATION_TIMEOUT, || {
        let view = ElectorView::read_fresh(local_node.root)?;
        let has_confirmed = |peer: &ClusterPeer| {
            view.heartbeats()
                .any(|(status, heartbeat)| status.name == peer.name && heartbeat.is_suspended)
        };
        reachable.iter().all(has_confirmed).then_some(())
    })?;

    // Otherwise each node with a guest of HA would be reset a minute after the switch goes off.
    disarm::disarm_nodes(local_node, &reachable, OPERATION)?;

    let mut done = OperationReport::from_steps([
        "the site is in maintenance until `cias maintenance off --site`",
        "no guest is frozen or taken over, no node is removed, and only a UPS can shut the site down",
    ]);
    if !ha::ha_manager_guests(local_node.root)?.is_empty() {
        done.steps.push(
            "ha-manager is disarmed: its guests run on, but cannot be started, stopped or moved"
                .to_owned(),
        );
    }
    for ClusterPeer { name, .. } in unreachable {
        done.follow_ups.push(format!(
            "{name} is unreachable, and is not covered: repeat this command when it is back"
        ));
    }
    Ok(done)
}

/// Ends site maintenance on all nodes. Needs neither a Master nor quorum.
pub fn end(local_node: &LocalNode) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    let peers = peers::all(local_node.root)?;
    let replies = set_on_nodes(local_node, &peers, false);

    // A node of an earlier version refuses the request, and was never in such a maintenance.
    let errors = replies
        .into_iter()
        .filter_map(Result::err)
        .filter(|error| ErrorClass::of(error) != ErrorClass::Refused);
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    if !errors.is_empty() {
        return Err(ErrorClass::TryLater.error(format!(
            "the maintenance has ended on all nodes but these; repeat the command when they are back: {}",
            errors.join("; ")
        )));
    }
    Ok(OperationReport::from_steps([
        "the site is not in maintenance",
    ]))
}

fn set_on_nodes(local_node: &LocalNode, nodes: &[ClusterPeer], is_on: bool) -> Vec<Result<()>> {
    parallel::parallel_map(nodes, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::SetSiteMaintenance(is_on))
    })
}

pub(crate) fn set_on_this_node(local_node: &LocalNode, is_on: bool) -> Result<()> {
    if is_on {
        return site_maintenance::begin(local_node.root);
    }
    // In this order, an interruption leaves no node disarmed outside a maintenance.
    let armed = disarm::arm_this_node(local_node, OPERATION);
    site_maintenance::end(local_node.root)?;
    armed
}

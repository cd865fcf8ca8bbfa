//! `cias leave`: this node hands over its guests, role and chunks, and leaves the cluster for good.

use anyhow::{Context, Result};
use cias_cluster::enrol::keys::CLUSTER_AUTHORIZED_KEYS;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::{database, remote, root_keys};
use cias_failover::shutdown;
use cias_guests::Plan;
use cias_guests::set_aside::{self, returned};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_master::keepalived;
use cias_platform::cluster::members::{self, Members};
use cias_platform::cluster::{conf, durability, ha_fencing, stack};
use cias_platform::pmxcfs::synthetic::LOCK_TIMEOUT;
use cias_platform::{capabilities, init};
use cias_state::pause::LEFT_MARKER;
use cias_storage::backup;

use super::forget::remove_keys;
use crate::common::disarm;
use crate::common::local_node::{Confirmation, LocalNode, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, RemovalNotice};
use crate::evacuation::{self, Evacuation, ha_placed};
use crate::maintenance;
use crate::storage::node_storage::StorageDeparture;

/// Leaves the cluster, and powers the server off unless it `stays_on`. `cias remove` on another node
/// has `shown` the plan for the guests already.
pub fn run(
    local_node: &LocalNode,
    extra_recipient: Option<String>,
    stays_on: bool,
    confirmation: Confirmation,
    shown: Option<&Plan>,
) -> Result<OperationReport> {
    let root = local_node.root;
    let name = &local_node.identity.name;
    let _lock = local_node.lock_operations()?;
    let ending = if stays_on {
        "runs on alone"
    } else {
        "is powered off"
    };
    let last_step =
        OperationReport::from_steps([format!("{name} leaves the cluster for good, and {ending}")]);

    if root.try_exists(LEFT_MARKER)? {
        // An earlier run has handed everything over, and only the departure remains.
        if !confirm(confirmation, &last_step, name)? {
            return Ok(last_step);
        }
    } else {
        require_others_can_carry_on(local_node)?;
        let storage = StorageDeparture::new(local_node)?;
        require_no_copies_set_aside(local_node)?;
        if confirmation != Confirmation::DryRun {
            evacuation::finish_earlier_moves(local_node)?;
        }
        let evacuation = Evacuation::plan_departure(local_node, shown)?;
        let mut storage_plan = storage.plan(local_node)?;
        storage_plan.follow_ups.extend(end_of_failover(local_node)?);
        let mut plan = evacuation.plan.clone();
        plan.append(storage_plan.clone());
        plan.append(last_step);
        if !confirm(confirmation, &plan, name)? {
            return Ok(plan);
        }

        let done =
            hand_everything_over(local_node, &evacuation, &storage, storage_plan.follow_ups)?;
        let notice = RemovalNotice {
            name: name.clone(),
            extra_recipient,
            report: done,
        };
        // From here on, the departure cannot be cancelled.
        files::write(&root.path(LEFT_MARKER), serde_json::to_vec(&notice)?, 0o600)?;
    }

    let notice = root
        .try_read_json(LEFT_MARKER)?
        .with_context(|| format!("reading {LEFT_MARKER}"))?;
    let mut done = leave_cluster(local_node, &notice)?;
    done.steps
        .push(format!("{name} has left the cluster, and {ending}"));

    if !stays_on {
        local_node.power_off()?;
    }
    Ok(done)
}

/// Where this node's guests would go.
pub(crate) fn plan_for_guests(local_node: &LocalNode) -> Result<Plan> {
    if local_node.root.try_exists(LEFT_MARKER)? {
        return Ok(Plan::default());
    }
    require_others_can_carry_on(local_node)?;
    Ok(Evacuation::plan_departure(local_node, None)?.guests)
}

/// Says so if the cluster has the votes for failover now, and lacks them with one node less.
pub(super) fn end_of_failover(local_node: &LocalNode) -> Result<Option<String>> {
    let network = &local_node.site.network;
    let cluster = conf::read_shared(local_node.root)?;

    let mut missing = Vec::new();
    if network.witness.is_none() {
        missing.push("a witness");
    }
    let has_qdevice = network.qdevice.is_some() || cluster.qdevice_votes > 0;
    if !has_qdevice && capabilities::of(local_node.root).has_ha_manager {
        missing.push("a QDevice");
    }

    let remedy = match cluster.nodes.len() {
        2 if missing.is_empty() => "add a node".to_owned(),
        3 if !missing.is_empty() => format!("add a node, or {}", missing.join(" and ")),
        _ => return Ok(None),
    };
    Ok(Some(format!(
        "this ends failover, because too few votes remain to restart the guests of a failed node: {remedy}"
    )))
}

/// Such a copy may be a guest's newest, and would leave with the server.
fn require_no_copies_set_aside(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    if let Some(leftover) = returned::leftovers(root, me, &[])?.first() {
        let why = format!(
            "the old disks of guest {} are about to be set aside on this node",
            leftover.id
        );
        return Err(ErrorClass::TryLater.error(why));
    }

    let copies = set_aside::on_node(local_node.system, me)?;
    if copies.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = copies.iter().map(|copy| copy.describe(root)).collect();
    Err(refused(format!(
        "{}; if you need nothing from those disks, delete them",
        lines.join("; ")
    )))
}

fn require_others_can_carry_on(local_node: &LocalNode) -> Result<()> {
    if local_node.refresh_peers()?.len() < 2 {
        return Err(refused("this is the only node of its cluster"));
    }
    if let Some(unreachable) = local_node.nodes_needed_for_majority()? {
        return Err(refused(format!(
            "the nodes that stay would have no majority: first power on or remove {unreachable}"
        )));
    }
    Ok(())
}

/// Moves guests, role and data to other nodes, and stops `MooseFS` on this one.
fn hand_everything_over(
    local_node: &LocalNode,
    evacuation: &Evacuation,
    storage: &StorageDeparture,
    follow_ups: Vec<String>,
) -> Result<OperationReport> {
    maintenance::mark_in_maintenance(
        local_node,
        &local_node.identity.name,
        &evacuation.guests.moves,
        request::StopConsent::NoGuest,
    )?;
    let mut done = ha_placed::execute_and_hand_over(local_node, evacuation)?;
    done.follow_ups = follow_ups;

    done.steps.extend(storage.execute(local_node)?);
    // The drain may take hours, in which guests or the Master's role may have come here. No plan
    // has shown those guests, so they stop the command.
    require_no_copies_set_aside(local_node)?;
    let rest = Evacuation::plan_departure(local_node, Some(&Plan::default()))?;
    done.append(rest.execute(local_node)?);

    root_keys::back_up(local_node.root)?;
    storage.confirm(local_node)?;
    shutdown::stop_services(local_node.system)?;
    Ok(done)
}

/// Stops every service that votes, has the Master forget this node, and starts an empty database.
fn leave_cluster(local_node: &LocalNode, notice: &RemovalNotice) -> Result<OperationReport> {
    let root = local_node.root;
    let system = local_node.system;
    disarm_nodes_that_lose_quorum(local_node)?;

    init::disable(system, keepalived::service::KEEPALIVED_SERVICE)?;
    keepalived::service::stop_keepalived(system)?;
    files::remove(&root.path(backup::step::GATEWAY_BACKUP_CRON.path))?;

    stack::withdraw_with_dependents(system)?;

    let others: Vec<ClusterPeer> = peers::all(root)?
        .into_iter()
        .filter(|peer| peer.name != notice.name)
        .collect();
    let mut done = notice.report.clone();
    if members::is_cluster_configured(root) {
        done = ask_to_be_forgotten(local_node, &others, notice)?;
        let saved = database::replace_database(system, "left", None)?;
        done.steps.push(format!("its old database is in {saved}"));
    }

    stack::start(system)?;
    root_keys::restore(root)?;
    for peer_keys in others.iter().filter_map(|peer| peer.keys.as_ref()) {
        remove_keys(local_node, CLUSTER_AUTHORIZED_KEYS, peer_keys)?;
    }
    durability::sync_pmxcfs(root)?;
    root_keys::remove_backup(root)?;
    peers::save(root, &[])?;
    ha_fencing::arm(system)?;
    Ok(done)
}

/// Disarms the HA manager on this node, and on the others if they have no quorum without this one.
/// The Master arms those again once it has forgotten this node.
fn disarm_nodes_that_lose_quorum(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let members = Members::read_unless_down(root, LOCK_TIMEOUT)?.unwrap_or_default();

    // After an earlier run, this node may have no vote any more, and the others may refuse its key.
    let is_voting = members.is_quorate_in(local_node.cluster_name());
    let stays = |name: &str| name != me && members.is_online(name);
    let do_others_lose_quorum = is_voting && !conf::read_shared(root)?.is_sure_of_quorum(stays);

    let mut nodes = peers::all(root)?;
    nodes.retain(|peer| peer.name == *me || (do_others_lose_quorum && stays(&peer.name)));
    let operation = disarm::operation_name("cias leave", me);
    disarm::disarm_nodes(local_node, &nodes, &operation)
}

/// Has the Master forget this node, by way of the first of the `others` that answers.
fn ask_to_be_forgotten(
    local_node: &LocalNode,
    others: &[ClusterPeer],
    notice: &RemovalNotice,
) -> Result<OperationReport> {
    let mut errors = Vec::new();
    for peer in others {
        match local_node.request(peer, request::ForgetNode(notice.clone())) {
            Ok(done) => return Ok(done),
            Err(error) => errors.push(error),
        }
    }

    if errors.is_empty() || is_forgotten(&errors) {
        return Ok(notice.report.clone());
    }
    let errors: Vec<String> = errors.iter().map(|error| format!("{error:#}")).collect();
    Err(ErrorClass::TryLater.error(format!(
        "this node has given all away, but the others still count it: {}; `cias leave` goes on",
        errors.join("; ")
    )))
}

/// Whether the `errors` of the requests to all other nodes show that an earlier run has succeeded.
///
/// This node's key is the last thing that the Master removes, and then no node accepts it. One
/// refusal proves nothing, because that node's sshd may be set up wrongly.
fn is_forgotten(errors: &[anyhow::Error]) -> bool {
    let has_any_answered = errors.iter().any(|error| !error.is::<remote::NoAnswer>());
    // The text is ssh's own, which exits with 255 for a node that is down, too.
    let refusals = errors
        .iter()
        .filter(|error| format!("{error:#}").contains("Permission denied (publickey"));
    !has_any_answered && refusals.count() * 2 > errors.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_forgotten_only_if_most_others_refuse_its_key_and_none_lets_it_in() {
        let unanswered = |why| {
            ErrorClass::TryLater
                .error(why)
                .context(remote::NoAnswer("b".into()))
        };
        let refusal = || unanswered("root@10.254.1.1: Permission denied (publickey,password).");
        let down = || unanswered("ssh: connect to host 10.254.1.2 port 22: No route to host");
        let read_only = || {
            anyhow::anyhow!(
                "c: writing /etc/pve/priv/cias/going/a: Permission denied (os error 13)"
            )
        };
        let relayed = || anyhow::anyhow!("c: {:#}", down());
        for (errors, wanted) in [
            (vec![refusal()], true),
            (vec![refusal(), refusal(), down()], true),
            (vec![refusal(), down()], false),
            (vec![read_only()], false),
            (vec![refusal(), refusal(), relayed()], false),
            (vec![refusal(), refusal(), read_only()], false),
        ] {
            assert_eq!(is_forgotten(&errors), wanted, "{errors:?}");
        }
    }
}

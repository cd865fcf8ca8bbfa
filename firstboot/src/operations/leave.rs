//! `cias leave`: this node hands over its guests, role and chunks, and leaves the cluster for good.

use anyhow::{Context, Result};
use cias_platform::init::{self, ServiceAction};

use super::evacuate::Evacuation;
use super::forget::forget_keys;
use super::member::{Manner, Member, confirm, refused};
use super::report::Outcome;
use super::request::{self, Farewell};
use super::watch::power;
use super::{drain, maintenance};
use crate::cluster::enrol::keys as shared_keys;
use crate::cluster::peers::{self, Peer};
use crate::cluster::{database, keys, members};
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::services::{self, Occasion};
use crate::services::{backup, keepalived};
use crate::state::pause::LEFT;

/// Leaves the cluster, and powers the server off unless it `stays_on`.
pub fn run(
    local_node: &Member,
    mail: Option<String>,
    stays_on: bool,
    confirmation: Manner,
) -> Result<Outcome> {
    let root = local_node.root;
    let name = &local_node.place.name;
    let _lock = local_node.lock()?;
    let ending = if stays_on {
        "runs on alone"
    } else {
        "is powered off"
    };
    let last_step = Outcome::of([format!("{name} leaves the cluster for good, and {ending}")]);

    if root.has(LEFT) {
        // An earlier run has handed everything over, and only the departure remains.
        if !confirm(confirmation, &last_step, name)? {
            return Ok(last_step);
        }
    } else {
        require_others_can_carry_on(local_node)?;
        let evacuation = Evacuation::plan(local_node, true)?;
        let drain_plan = drain::plan(local_node)?;
        let mut plan = evacuation.plan.clone();
        plan.add(drain_plan.clone());
        plan.add(last_step);
        if !confirm(confirmation, &plan, name)? {
            return Ok(plan);
        }

        let done = hand_everything_over(local_node, &evacuation, drain_plan)?;
        let notice = Farewell {
            name: name.clone(),
            mail,
            done,
        };
        // From here on, the departure cannot be cancelled.
        files::write(&root.path(LEFT), serde_json::to_vec(&notice)?, 0o600)?;
    }

    let notice = root.json(LEFT).with_context(|| format!("reading {LEFT}"))?;
    let mut done = depart(local_node, &notice)?;
    done.steps
        .push(format!("{name} has left the cluster, and {ending}"));

    if !stays_on {
        power::off(local_node)?;
    }
    Ok(done)
}

fn require_others_can_carry_on(local_node: &Member) -> Result<()> {
    if local_node.members()?.len() < 2 {
        return Err(refused("this is the only node of its cluster"));
    }
    if let Some(unreachable) = local_node.missed() {
        return Err(refused(format!(
            "the nodes that stay would have no majority: first power on or remove {unreachable}"
        )));
    }
    Ok(())
}

/// Moves guests, role and chunks to other nodes, and stops `MooseFS` on this one.
fn hand_everything_over(
    local_node: &Member,
    evacuation: &Evacuation,
    drain_plan: Outcome,
) -> Result<Outcome> {
    maintenance::mark(local_node, &local_node.place.name, &evacuation.trips)?;
    let mut done = evacuation.carry_out(local_node)?;
    done.left = drain_plan.left;

    drain::run(local_node)?;
    // The drain may take hours, in which guests or the Master's role may have come here.
    done.add(Evacuation::plan(local_node, true)?.carry_out(local_node)?);

    keys::keep(local_node.root)?;
    services::end(local_node.system, Occasion::Shutdown)?;
    Ok(done)
}

/// Stops every service that votes, has the Master forget this node, and starts an empty database.
fn depart(local_node: &Member, notice: &Farewell) -> Result<Outcome> {
    let root = local_node.root;
    let system = local_node.system;
    init::disable(system.runner, keepalived::service::SERVICE)?;
    keepalived::service::end(system)?;
    files::remove(&root.path(backup::step::CRON.path))?;

    // A script's error text does not matter here: the service may not be running or installed.
    init::force(system, "rgmanager", ServiceAction::Stop)?;
    init::force(system, "clvm", ServiceAction::Stop)?;
    cias_platform::cluster::stop_cman_and_withdraw_vote(system)?;

    let others: Vec<Peer> = peers::all(root)
        .into_iter()
        .filter(|peer| peer.name != notice.name)
        .collect();
    let mut done = notice.done.clone();
    if members::has_cluster(root) {
        done = take_leave(local_node, &others, notice)?;
        let saved = database::renew(system, "left", None)?;
        done.steps.push(format!("its old database is in {saved}"));
    }

    database::start(system)?;
    keys::restore(root)?;
    for peer_keys in others.iter().filter_map(|peer| peer.keys.as_ref()) {
        forget_keys(local_node, shared_keys::FILE, peer_keys)?;
    }
    crate::cluster::disk::sync(root)?;
    keys::forget(root)?;
    peers::keep(root, &[])?;
    Ok(done)
}

/// Has the Master forget this node, by way of the first of the `others` that answers.
fn take_leave(local_node: &Member, others: &[Peer], notice: &Farewell) -> Result<Outcome> {
    let mut errors = Vec::new();
    for peer in others {
        match local_node.order(peer, request::ForgetNode(notice.clone())) {
            Ok(done) => return Ok(done),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }

    // This node's key is the last thing that the Master removes. So if ssh refuses the key, an
    // earlier run has succeeded.
    if errors.is_empty()
        || errors
            .iter()
            .any(|error| error.contains("Permission denied"))
    {
        return Ok(notice.done.clone());
    }
    Err(Class::TryLater.error(format!(
        "this node has given all away, but the others still count it: {}; `cias leave` goes on",
        errors.join("; ")
    )))
}

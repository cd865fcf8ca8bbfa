//! `cias leave`: this node gives away all that it has, and leaves the cluster for good.

use anyhow::{Context, Result};

use super::evacuate::Evacuation;
use super::forget::{Farewell, forget_keys};
use super::member::{Manner, Member, Outcome, refused};
use super::order::Order;
use super::watch::power;
use super::{drain, maintenance};
use crate::cluster::enrol::keys as shared_keys;
use crate::cluster::peers::{self, Peer};
use crate::cluster::{daemons, database, keys, members};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::master::services::{self, Occasion};
use crate::services::{backup, keepalived};
use crate::state::pause::LEFT;

/// Leaves, and switches the machine off unless it `stays`.
pub fn run(member: &Member, mail: Option<String>, stays: bool, manner: Manner) -> Result<Outcome> {
    let root = member.root;
    let name = &member.place.name;
    let _lock = member.lock()?;
    let end = if stays {
        "runs on alone"
    } else {
        "is switched off"
    };
    let last = Outcome::of([format!("{name} leaves the cluster for good, and {end}")]);
    if !root.has(LEFT) {
        if member.members()?.len() < 2 {
            return Err(refused("this is the only node of its cluster"));
        }
        if let Some(silent) = member.missed() {
            return Err(refused(format!(
                "the nodes that stay would have no majority: first switch on or remove {silent}"
            )));
        }
        let evacuation = Evacuation::plan(member, true)?;
        let chunks = drain::plan(member)?;
        let mut plan = evacuation.plan.clone();
        plan.add(chunks.clone());
        plan.add(last);
        if !member.may_begin(manner, &plan, name)? {
            return Ok(plan);
        }
        maintenance::mark(member, name, &evacuation.trips)?;
        let mut done = evacuation.carry_out(member)?;
        done.left = chunks.left;
        drain::run(member)?;
        // Guests or the role may have come here in those hours.
        done.add(Evacuation::plan(member, true)?.carry_out(member)?);
        keys::keep(root)?;
        services::end(member.system, Occasion::Shutdown)?;
        files::write(
            &root.path(LEFT),
            serde_json::to_vec(&Farewell {
                name: name.clone(),
                mail,
                done,
            })?,
            0o600,
        )?;
    } else if !member.may_begin(manner, &last, name)? {
        return Ok(last);
    }
    let mut done = depart(
        member,
        &root.json(LEFT).with_context(|| format!("reading {LEFT}"))?,
    )?;
    done.steps
        .push(format!("{name} has left the cluster, and {end}"));
    if !stays {
        power::off(member)?;
    }
    Ok(done)
}

/// Ends all that votes, has the Master forget this node, and gives it an empty database.
fn depart(member: &Member, farewell: &Farewell) -> Result<Outcome> {
    let root = member.root;
    let system = member.system;
    system
        .runner
        .run(&Command::new("update-rc.d").args([keepalived::service::SERVICE, "disable"]))?;
    keepalived::service::end(system)?;
    files::remove(&root.path(backup::step::CRON.path))?;
    // With `remove` the others lower their quorum.
    for words in [
        &["rgmanager", "stop"][..],
        &["clvm", "stop"],
        &["cman", "stop", "remove"],
    ] {
        daemons::service(system, words)?;
    }
    let others: Vec<Peer> = peers::all(root)
        .into_iter()
        .filter(|peer| peer.name != farewell.name)
        .collect();
    let mut done = farewell.done.clone();
    if members::has_cluster(root) {
        done = take_leave(member, &others, farewell)?;
        done.steps.push(format!(
            "its old database is in {}",
            database::renew(system, "left", None)?
        ));
    }
    database::start(system)?;
    keys::restore(root)?;
    for gone in others.iter().filter_map(|peer| peer.keys.as_ref()) {
        forget_keys(member, shared_keys::FILE, gone)?;
    }
    crate::cluster::disk::sync(root)?;
    keys::forget(root)?;
    peers::keep(root, &[]).map(|()| done)
}

/// Has the Master forget this node, by way of the first of the `others` that answers.
fn take_leave(member: &Member, others: &[Peer], farewell: &Farewell) -> Result<Outcome> {
    let mut errors = Vec::new();
    for peer in others {
        match member.order(peer, Order::Forget(farewell.clone())) {
            Ok(done) => return Ok(done),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    // Its key is the last thing that the Master forgets, so an earlier run has got through.
    if errors.is_empty()
        || errors
            .iter()
            .any(|error| error.contains("Permission denied"))
    {
        return Ok(farewell.done.clone());
    }
    Err(Class::TryLater.error(format!(
        "this node has given all away, but the others still count it: {}; `cias leave` goes on",
        errors.join("; ")
    )))
}

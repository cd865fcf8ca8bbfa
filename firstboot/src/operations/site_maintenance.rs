//! `cias maintenance --site`: suspends failover and the watchers on all nodes, for work on a
//! switch.

use std::time::Duration;

use anyhow::Result;

use super::member::Member;
use super::report::Outcome;
use super::request;
use crate::cluster::peers::{self, Peer};
use crate::host::outcome::Class;
use crate::host::{crew, outcome};
use crate::master::guard::view::View;
use crate::master::guests::site_maintenance;

/// How long the nodes may take to confirm the change in their heartbeats.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

const PARALLEL: usize = 32;

/// Starts site maintenance on all reachable nodes, and returns once the switch may go off.
pub fn on(local_node: &Member) -> Result<Outcome> {
    let _lock = local_node.lock()?;
    let view = local_node.view()?;
    let (reachable, unreachable): (Vec<Peer>, Vec<Peer>) = peers::all(local_node.root)
        .into_iter()
        .partition(|peer| view.hears(&peer.name));

    // A node of an earlier version does not know this request. It refuses before any node has
    // changed.
    let replies = crew::each(&reachable, PARALLEL, |peer| {
        local_node.order(peer, request::IsInSiteMaintenance)
    });
    for reply in replies {
        reply?;
    }

    outcome::all(crew::each(&reachable, PARALLEL, |peer| {
        local_node.order(peer, request::SetSiteMaintenance(true))
    }))?;

    local_node.until(
        "all nodes to confirm the maintenance",
        CONFIRMATION_TIMEOUT,
        || {
            let view = View::read(local_node.root)?;
            let has_confirmed = |peer: &Peer| {
                view.hosts()
                    .any(|(status, heartbeat)| status.name == peer.name && heartbeat.is_suspended)
            };
            reachable.iter().all(has_confirmed).then_some(())
        },
    )?;

    let mut done = Outcome::of([
        "the site is in maintenance until `cias maintenance off --site`",
        "no guest is frozen or taken over, no node is removed, and only a UPS can shut the site down",
    ]);
    for Peer { name, .. } in unreachable {
        done.left.push(format!(
            "{name} is unreachable, and is not covered: repeat this command when it is back"
        ));
    }
    Ok(done)
}

/// Ends site maintenance on all nodes. Needs neither a Master nor quorum.
pub fn off(local_node: &Member) -> Result<Outcome> {
    let _lock = local_node.lock()?;
    let peers = peers::all(local_node.root);
    let answers = crew::each(&peers, PARALLEL, |peer| {
        local_node.order(peer, request::SetSiteMaintenance(false))
    });

    // A node of an earlier version refuses the request, and was never in such a maintenance.
    let errors = answers
        .into_iter()
        .filter_map(Result::err)
        .filter(|error| Class::of(error) != Class::Refused);
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    if !errors.is_empty() {
        return Err(Class::TryLater.error(format!(
            "the maintenance has ended on all nodes but these; repeat the command when they are back: {}",
            errors.join("; ")
        )));
    }
    Ok(Outcome::of(["the site is not in maintenance"]))
}

pub(super) fn set(local_node: &Member, is_on: bool) -> Result<()> {
    if is_on {
        site_maintenance::begin(local_node.root)
    } else {
        site_maintenance::end(local_node.root)
    }
}

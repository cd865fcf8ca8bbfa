//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes
//! the ledger.

use anyhow::Result;

use super::adopt;
use super::forget::{self, await_offline, entry};
use super::member::{Manner, Member, SETTLE, confirm, refused};
use super::report::Outcome;
use super::request::{self, Farewell, LeaveOptions};
use crate::cluster::enrol::{returning, store};
use crate::cluster::peers::{self, Keys};
use crate::cluster::{conf, liveness};
use crate::election::ledger::{Entry, State};
use crate::master::dead;
use crate::master::guard::view::{Certainty, Report};
use crate::master::guests::archive;
use crate::master::guests::carry::COPY;
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::moves::{self, Move, Way};
use crate::services::guests::own::Kind;
use crate::state::pause;

/// Removes the node with this name or address. A node that is reachable is asked to leave instead.
pub fn run(local_node: &Member, name_or_address: &str, confirmation: Manner) -> Result<Outcome> {
    pause::check(local_node.root)?;
    liveness::refuse_false_quorum(local_node.root)?;
    let Entry { place, state, .. } = entry(local_node, name_or_address)?;
    let name = &place.name;

    let is_alive = state == State::Member && local_node.view()?.hears(name);
    let executor = if is_alive {
        peers::find(local_node.root, name)?
    } else {
        local_node.master()?
    };
    let plan = if is_alive {
        local_node.order(&executor, request::Leave(LeaveOptions { is_dry_run: true }))?
    } else if state == State::Retired {
        Outcome::of([format!(
            "{name} is no member any more: what it has left behind is cleaned"
        )])
    } else {
        plan(local_node, name)?
    };
    if !confirm(confirmation, &plan, name)? {
        return Ok(plan);
    }

    log::info!(
        "{} does it; {} there shows how far it is",
        executor.name,
        super::member::LOG
    );
    let done = if is_alive {
        local_node.order(
            &executor,
            request::Leave(LeaveOptions { is_dry_run: false }),
        )?
    } else {
        local_node.order(&executor, request::RemoveDeadNode(name.clone()))?
    };
    peers::refresh(local_node.root, &local_node.place.name)?;
    Ok(done)
}

fn plan(local_node: &Member, name: &str) -> Result<Outcome> {
    let mut plan = Outcome::of([format!(
        "{name} is unreachable. MAKE SURE THAT IT IS OFF: a guest that runs twice destroys its disks"
    )]);

    for kind in Kind::ALL {
        for id in config::owned_of(local_node.root, name, kind)? {
            let guest = Config::read(local_node.root, &kind.file(name, id))?;
            if guest.disks == Disks::Shared {
                plan.steps.push(format!(
                    "guest {id} goes to another node, with its own disks"
                ));
                continue;
            }
            match adopt::own_archive(local_node, &guest) {
                Ok(found) => {
                    let source = archive::with_age(local_node.root, &found.path);
                    plan.steps.push(format!(
                        "guest {id} is RESTORED on another node from {source}"
                    ));
                    plan.steps
                        .extend(found.notes.iter().map(|note| format!("guest {id}: {note}")));
                }
                Err(error) => {
                    plan.left.push(format!(
                        "guest {id} has its disks on {name}, and no archive: {error:#}"
                    ));
                }
            }
        }
    }

    plan.steps.push(format!(
        "{name} is taken out of the cluster, and its address is never given again"
    ));
    Ok(plan)
}

/// On the Master: removes a node that is off.
pub(super) fn dead(local_node: &Member, name: &str) -> Result<Outcome> {
    let root = local_node.root;
    let _removal_lock = forget::turn(local_node)?;
    let entry = entry(local_node, name)?;
    let is_retired = entry.state == State::Retired;
    require_still_dead(local_node, name, is_retired)?;

    let mut guests_before = config::owned(root, name)?;
    guests_before.extend(config::owned_of(root, name, Kind::Container)?);
    if !is_retired && conf::nodes(root).iter().any(|node| node == name) {
        fail_guests_over(local_node, name)?;
    }
    let mut done = Outcome::default();
    for id in guests_before {
        if let Some((owner, _)) = config::find(root, id)
            && owner != name
        {
            done.steps.push(format!("guest {id} is on {owner}"));
        }
    }

    require_still_dead(local_node, name, is_retired)?;
    done.add(adopt::all(local_node, name)?);

    require_still_dead(local_node, name, is_retired)?;
    let root_key = Keys::of(root, name)
        .map(|keys| keys.root)
        .or(store::key_of(root, entry.machine)?);
    if !is_retired && let Some(root_key) = root_key {
        returning::allow(root, entry.machine, &root_key)?;
        done.left.push(format!(
            "{name} may join again as a new node: if it was stolen or given away, `cias rotate`"
        ));
    }

    let notice = Farewell {
        name: name.to_owned(),
        mail: None,
        done,
    };
    forget::run(local_node, &entry, notice, false)
}

/// Refuses if the node is back, or this one is no longer the Master. Guests may take hours to move,
/// so this is checked before each step that cannot be undone.
fn require_still_dead(local_node: &Member, name: &str, is_retired: bool) -> Result<()> {
    let view = local_node.view()?;
    let is_back = view.hears(name) && !is_retired;
    if !view.is_master || is_back {
        return Err(refused(format!(
            "{name} is heard again, or the Master has changed"
        )));
    }
    liveness::refuse_false_quorum(local_node.root)
}

/// Declares the node dead, and waits until the failover manager has moved its guests.
fn fail_guests_over(local_node: &Member, name: &str) -> Result<()> {
    let root = local_node.root;
    log::info!(
        "waits until {name} has been unreachable for long enough, and its guests have moved"
    );
    await_offline(local_node, name)?;

    dead::declare(&local_node.site, local_node.place.address, name)?;
    local_node.until("the failover manager", SETTLE, || {
        (Report::last(root).gone.get(name) == Some(&Certainty::Declared)).then_some(())
    })?;

    // A container on shared storage has left already, and if its new node has an earlier version,
    // that node never closes the move.
    let is_under_way =
        |open: &Move| open.from == name && (open.kind == Kind::Machine || open.way != Way::Shared);
    local_node.until("the guests", COPY, || {
        (!moves::open(root).iter().any(is_under_way)).then_some(())
    })
}

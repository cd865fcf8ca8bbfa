//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes the ledger.

use anyhow::Result;

use super::adopt;
use super::forget::{self, Farewell, await_offline, entry};
use super::member::{Manner, Member, Outcome, SETTLE, refused};
use super::order::Order;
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

/// Removes the node with this name or address. One that is heard leaves by itself.
pub fn run(member: &Member, typed: &str, manner: Manner) -> Result<Outcome> {
    pause::check(member.root)?;
    liveness::refuse_false_quorum(member.root)?;
    let Entry { place, state, .. } = entry(member, typed)?;
    let name = &place.name;
    let (doer, plan, order) = if state == State::Member && member.view()?.hears(name) {
        let peer = peers::find(member.root, name)?;
        let plan = member.order(&peer, Order::Leave { is_dry_run: true })?;
        (peer, plan, Order::Leave { is_dry_run: false })
    } else if state == State::Retired {
        let plan = Outcome::of([format!(
            "{name} is no member any more: what it has left behind is cleaned"
        )]);
        (member.master()?, plan, Order::Remove(name.clone()))
    } else {
        (
            member.master()?,
            plan(member, name)?,
            Order::Remove(name.clone()),
        )
    };
    if !member.may_begin(manner, &plan, name)? {
        return Ok(plan);
    }
    member.say(&format!(
        "{} does it; {} there shows how far it is",
        doer.name,
        super::member::LOG
    ));
    let done = member.order(&doer, order)?;
    peers::refresh(member.root, &member.place.name).map(|_| done)
}

fn plan(member: &Member, name: &str) -> Result<Outcome> {
    let mut plan = Outcome::of([format!(
        "{name} is silent. MAKE SURE THAT IT IS OFF: a guest that runs twice destroys its disks"
    )]);
    for kind in Kind::ALL {
        for id in config::owned_of(member.root, name, kind)? {
            let guest = Config::read(member.root, &kind.file(name, id))?;
            if guest.disks == Disks::Shared {
                plan.steps.push(format!(
                    "guest {id} goes to another node, with its own disks"
                ));
                continue;
            }
            match adopt::own_archive(member, &guest) {
                Ok(found) => {
                    let source = archive::with_age(member.root, &found.path);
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
pub(super) fn dead(member: &Member, name: &str) -> Result<Outcome> {
    let root = member.root;
    let _turn = forget::turn(member)?;
    let entry = entry(member, name)?;
    let is_retired = entry.state == State::Retired;
    // Guests may take hours to move, so this is asked before each step that cannot be undone.
    let require_silence = || {
        let view = member.view()?;
        if !view.is_master || view.hears(name) && !is_retired {
            return Err(refused(format!(
                "{name} is heard again, or the Master has changed"
            )));
        }
        liveness::refuse_false_quorum(root)
    };
    require_silence()?;
    let mut had = config::owned(root, name)?;
    had.extend(config::owned_of(root, name, Kind::Container)?);
    if !is_retired && conf::nodes(root).iter().any(|node| node == name) {
        member.say(&format!(
            "waits until {name} has been silent for long enough, and its guests have moved"
        ));
        await_offline(member, name)?;
        dead::declare(&member.site, member.place.address, name)?;
        member.until("the steward", SETTLE, || {
            (Report::last(root).gone.get(name) == Some(&Certainty::Declared)).then_some(())
        })?;
        // A container with a shared directory has left already, and a node of an earlier version never ends its move.
        let is_under_way = |each: &Move| {
            each.from == name && (each.kind == Kind::Machine || each.way != Way::Shared)
        };
        member.until("the guests", COPY, || {
            (!moves::open(root).iter().any(is_under_way)).then_some(())
        })?;
    }
    let moved = had.iter().filter_map(|id| {
        let (owner, _) = config::find(root, *id).filter(|(owner, _)| owner != name)?;
        Some(format!("guest {id} is on {owner}"))
    });
    let mut done = Outcome::of(moved);
    require_silence()?;
    done.add(adopt::all(member, name)?);
    require_silence()?;
    let key = Keys::of(root, name)
        .map(|keys| keys.root)
        .or(store::key_of(root, entry.machine)?);
    if let Some(key) = key.filter(|_| !is_retired) {
        returning::allow(root, entry.machine, &key)?;
        done.left.push(format!(
            "{name} may join again as a new node: if it was stolen or given away, `cias rotate`"
        ));
    }
    forget::run(
        member,
        &entry,
        Farewell {
            name: name.to_owned(),
            mail: None,
            done,
        },
        false,
    )
}

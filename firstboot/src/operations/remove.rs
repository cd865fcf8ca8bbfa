//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes the ledger.

use anyhow::Result;

use super::evacuate::{self, Arrival};
use super::forget::{self, Farewell, await_offline, entry};
use super::member::{Manner, Member, Outcome, SETTLE, refused};
use super::order::Order;
use crate::cluster::enrol::{returning, store};
use crate::cluster::peers::{self, Keys};
use crate::cluster::{conf, liveness};
use crate::election::ledger::{Entry, State};
use crate::host::files;
use crate::master::dead;
use crate::master::guard::view::{Certainty, Report};
use crate::master::guests::carry::COPY;
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::moves;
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
        let plan = Outcome::of([format!("{name} is no member any more: what it has left behind is cleaned")]);
        (member.master()?, plan, Order::Remove(name.clone()))
    } else {
        (member.master()?, plan(member, name)?, Order::Remove(name.clone()))
    };
    if !member.may_begin(manner, &plan, name)? {
        return Ok(plan);
    }
    member.say(&format!("{} does it; {} there shows how far it is", doer.name, super::member::LOG));
    let done = member.order(&doer, order)?;
    peers::refresh(member.root, &member.place.name).map(|_| done)
}

fn plan(member: &Member, name: &str) -> Result<Outcome> {
    let mut plan = Outcome::of([format!(
        "{name} is silent. MAKE SURE THAT IT IS OFF: a guest that runs twice destroys its disks"
    )]);
    for kind in Kind::ALL {
        for id in config::owned_of(member.root, name, kind)? {
            let is_shared = Config::read(member.root, &kind.file(name, id))?.disks == Disks::Shared;
            match config::archive(member.root, id).filter(|_| kind == Kind::Machine) {
                _ if is_shared => {
                    plan.steps.push(format!("guest {id} goes to another node, with its own disks"));
                }
                Some(archive) => {
                    plan.steps.push(format!("guest {id} is RESTORED on another node from {archive}"));
                }
                None => plan.left.push(format!("guest {id} has its disks on {name}, and no archive")),
            }
        }
    }
    plan.steps.push(format!("{name} is taken out of the cluster, and its address is never given again"));
    Ok(plan)
}

/// On the Master: removes a node that is off.
pub(super) fn dead(member: &Member, name: &str) -> Result<Outcome> {
    let (root, _turn, entry) = (member.root, forget::turn(member)?, entry(member, name)?);
    let is_retired = entry.state == State::Retired;
    // Guests may take hours to move, so this is asked before each step that cannot be undone.
    let require_silence = || {
        let view = member.view()?;
        if !view.is_master || view.hears(name) && !is_retired {
            return Err(refused(format!("{name} is heard again, or the Master has changed")));
        }
        liveness::refuse_false_quorum(root)
    };
    require_silence()?;
    let had = config::owned(root, name)?;
    if !is_retired && conf::nodes(root).iter().any(|node| node == name) {
        member.say(&format!("waits until {name} has been silent for long enough, and its guests have moved"));
        await_offline(member, name)?;
        dead::declare(&member.site, member.place.address, name)?;
        member.until("the steward", SETTLE, || {
            (Report::last(root).gone.get(name) == Some(&Certainty::Declared)).then_some(())
        })?;
        member.until("the guests", COPY, || {
            moves::open(root).iter().all(|each| each.from != name).then_some(())
        })?;
    }
    let moved = had.iter().filter_map(|id| {
        Some(format!("guest {id} is on {}", config::owner(root, *id).filter(|owner| owner != name)?))
    });
    let mut done = Outcome::of(moved);
    require_silence()?;
    done.add(adopt_guests(member, name)?);
    require_silence()?;
    let key = Keys::of(root, name).map(|keys| keys.root).or(store::key_of(root, entry.machine)?);
    if let Some(key) = key.filter(|_| !is_retired) {
        returning::allow(root, entry.machine, &key)?;
        done.left.push(format!(
            "{name} may join again as a new node: if it was stolen or given away, `cias rotate`"
        ));
    }
    forget::run(member, &entry, Farewell { name: name.to_owned(), mail: None, done }, false)
}

/// Gives the guests that the steward has left to living nodes: stopped ones, containers, those that found no room.
fn adopt_guests(member: &Member, name: &str) -> Result<Outcome> {
    let (root, mut done) = (member.root, Outcome::default());
    let mut nodes = evacuate::room(member, &member.view()?)?;
    for kind in Kind::ALL {
        let names = root.names(&format!("/etc/pve/nodes/{name}/{}", kind.folder()));
        // A restore that was cut short has left only the configuration that was set aside.
        let aside = names.iter().filter_map(|file| file.strip_suffix(".conf.dead")?.parse().ok());
        let aside: Vec<_> = aside
            .filter(|id| config::owner(root, *id).is_none())
            .map(|id| (id, config::aside(name, id)))
            .collect();
        for (id, file) in
            config::owned_of(root, name, kind)?.into_iter().map(|id| (id, kind.file(name, id))).chain(aside)
        {
            let guest = Config::read(root, &file)?;
            let is_shared = guest.disks == Disks::Shared;
            let archive = config::archive(root, id).filter(|_| !is_shared && kind == Kind::Machine);
            if !is_shared && archive.is_none() {
                continue;
            }
            let fit = (guest.starts_at_boot && !guest.has_devices)
                .then(|| nodes.choose(id, guest.memory).ok())
                .flatten();
            let starts = fit.is_some();
            let to = fit.or_else(|| nodes.choose(id, 0).ok()).unwrap_or_else(|| nodes.master.clone());
            let new = if is_shared { kind.file(&to, id) } else { config::aside(name, id) };
            if new != file {
                files::rename(&root.path(&file), &root.path(&new))?;
            }
            let from =
                archive.as_ref().map(|archive| format!(", RESTORED from {archive}")).unwrap_or_default();
            member.say(&format!("guest {id} goes to {to}{from}"));
            match member
                .order(&peers::find(root, &to)?, Order::Receive(Arrival { id, kind, archive, starts }))
            {
                Ok(()) => done
                    .steps
                    .push(format!("guest {id} is on {to}{from}{}", if starts { "" } else { ", and is off" })),
                Err(error) => done.left.push(format!("guest {id}: {error:#}")),
            }
        }
    }
    Ok(done)
}

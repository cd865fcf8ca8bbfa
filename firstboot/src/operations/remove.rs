//! `cias remove`: takes a node out of the cluster for good. The Master does it, as only it changes the ledger.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::evacuate::Arrival;
use super::leave::{Farewell, forget_keys};
use super::member::{Manner, Member, Outcome, SETTLE, refused};
use super::order::Order;
use crate::cluster::create::pvecm;
use crate::cluster::enrol::{keys, returning, store};
use crate::cluster::members::Members;
use crate::cluster::peers::{self, Keys};
use crate::cluster::{FOLDER, conf, credentials, disk, ledger_store, torn};
use crate::election::ledger::{Entry, State};
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::guard::view::{Certainty, Report};
use crate::master::guests::carry::COPY;
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::moves;
use crate::master::{dead, steward};
use crate::notify::{self, event};
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;
use crate::state::pause;

/// One node is removed at a time.
const LOCK: &str = "/run/cias/remove.lock";

fn entry(member: &Member, typed: &str) -> Result<Entry> {
    let ledger = ledger_store::read(member.root)?;
    ledger
        .entries()
        .find(|entry| peers::is_meant(typed, &entry.place.name, entry.place.address))
        .cloned()
        .ok_or_else(|| {
            Class::BadInput.error(format!(
                "found the node {typed:?}, wanted one of the cluster: {}",
                conf::nodes(member.root).join(", ")
            ))
        })
}

/// Removes the node with this name or address. One that is heard leaves by itself.
pub fn run(member: &Member, typed: &str, manner: Manner) -> Result<Outcome> {
    pause::check(member.root)?;
    let Entry { place, state, .. } = entry(member, typed)?;
    let name = &place.name;
    let (doer, plan, order) = if state == State::Member && member.view()?.hears(name) {
        let peer = peers::find(member.root, name)?;
        let plan = member.order(&peer, Order::Leave { is_dry_run: true })?;
        (peer, plan, Order::Leave { is_dry_run: false })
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
            match config::archive(member.root, id) {
                _ if is_shared => {
                    plan.steps.push(format!("guest {id} goes to another node, with its own disks"))
                }
                Some(archive) => {
                    plan.steps.push(format!("guest {id} is RESTORED on another node from {archive}"))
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
    let (root, _turn) = (member.root, files::lock_in_turn(&member.root.path(LOCK))?);
    let entry = entry(member, name)?;
    let view = member.view()?;
    if !view.is_master || view.hears(name) && entry.state != State::Retired {
        return Err(refused(format!("{name} is heard again, or the Master has changed")));
    }
    let had = config::owned(root, name)?;
    if conf::nodes(root).iter().any(|node| node == name) {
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
    done.add(adopt_guests(member, name)?);
    let key = Keys::of(root, name).map(|keys| keys.root).or(store::key_of(root, entry.machine)?);
    if let Some(key) = key.filter(|_| entry.state != State::Retired) {
        returning::allow(root, entry.machine, &key)?;
    }
    forget(
        member,
        &entry,
        (event::Kind::Removed, "was removed"),
        Farewell { name: name.to_owned(), mail: None, done },
    )
}

/// Forgets a node that has given all away. Any other member passes that on to the Master.
pub(super) fn departed(member: &Member, farewell: Farewell) -> Result<Outcome> {
    let master = member.master()?;
    if master.name != member.place.name {
        return member.order(&master, Order::Forget(farewell));
    }
    let _turn = files::lock_in_turn(&member.root.path(LOCK))?;
    await_offline(member, &farewell.name)?;
    forget(member, &entry(member, &farewell.name)?, (event::Kind::Left, "has left"), farewell)
}

fn await_offline(member: &Member, name: &str) -> Result<()> {
    let is_offline = || Members::read(member.root).ok()?.filter(|members| !members.is_online(name)).map(drop);
    member.until(&format!("Proxmox VE to count {name} as offline"), Duration::from_mins(1), is_offline)
}

/// Gives the guests that the steward has left to living nodes: stopped ones, containers, those that found no room.
fn adopt_guests(member: &Member, name: &str) -> Result<Outcome> {
    let (root, mut done) = (member.root, Outcome::default());
    let mut nodes = steward::room(root, &member.view()?, &[]);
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

/// Takes a node without guests out of all lists. Its folder goes last: as long as that is there, the mail is due.
fn forget(
    member: &Member,
    entry: &Entry,
    (kind, verb): (event::Kind, &str),
    farewell: Farewell,
) -> Result<Outcome> {
    let (root, Farewell { name, mail, mut done }) = (member.root, farewell);
    member.until("a quorum", SETTLE, || member.quorum())?;
    torn::undo(member.system)?;
    if conf::nodes(root).contains(&name) {
        let said = pvecm(member.system.runner, &["delnode", &name], |call| call)?;
        ensure!(!conf::nodes(root).contains(&name), "`pvecm delnode {name}` has not done it: {said}");
    }
    ledger_store::change(root, |ledger| Ok(ledger.set(entry.place.address, State::Retired)))?;
    done.steps.push(format!("{name} is no member any more, and {} is retired", entry.place.address));
    let folder = format!("/etc/pve/nodes/{name}");
    done.left.extend(clean(member, entry, &folder)?);
    if root.has(&folder) {
        let event = member.event(
            kind,
            &format!("{name} {verb}"),
            "see to what is left to you, if anything",
            &done.lines(),
        );
        notify::tell(member.system, &member.site, event.clone());
        if let Some(address) = mail.filter(|address| address != notify::mail::to(&member.site)) {
            done.left.extend(notify::mail_to(member.system, &member.site, address, event));
        }
        files::remove_folder(&root.path(&folder))?;
    }
    disk::sync(root)?;
    member.members().map(|_| done)
}

/// Cleans what a node leaves behind, and returns what it does not clean.
fn clean(member: &Member, entry: &Entry, folder: &str) -> Result<Vec<String>> {
    let (root, name, mut left) = (member.root, &entry.place.name, Vec::new());
    // The machine may be back as another node, with the same keys.
    if ledger_store::read(root)?.of(entry.machine).is_none() {
        let joined_with = store::key_of(root, entry.machine)?.map(|key| Keys { root: key, host: Vec::new() });
        match Keys::of(root, name).or(joined_with) {
            Some(own) => [keys::FILE, credentials::KNOWN]
                .iter()
                .try_for_each(|file| forget_keys(member, file, &own))?,
            None if root.has(folder) => {
                left.push(format!("its key is not known: take the line of root@{name} out of {}", keys::FILE))
            }
            None => {}
        }
    }
    let kept = format!("{FOLDER}/removed/{name}");
    for kind in Kind::ALL.map(Kind::folder) {
        for file in root.names(&format!("{folder}/{kind}")) {
            // pmxcfs takes any `NUMBER.conf` for a guest, wherever it lies.
            files::write_shared(
                &root.path(&format!("{kept}/{kind}-{file}")),
                std::fs::read(root.path(&format!("{folder}/{kind}/{file}")))?,
            )?;
        }
    }
    left.extend(
        root.names(&kept).iter().map(|file| format!("{kept}/{file} is of a guest whose disks are on {name}")),
    );
    files::remove(&root.path(&peers::maintenance(name)))?;
    for file in ["storage.cfg", "vzdump.cron", "cluster.conf"].map(|file| format!("/etc/pve/{file}")) {
        let text = root.attribute(&file).unwrap_or_default();
        left.extend(
            text.split([' ', ',', '\n', '"'])
                .any(|word| word == name)
                .then(|| format!("{file} still names {name}")),
        );
    }
    let server = Server::of(root, &member.site)?;
    let is_forgotten = || {
        server.forget(entry.place.address).ok()?;
        server.usage().ok()?.iter().all(|each| each.address != entry.place.address).then_some(())
    };
    if member.until("MooseFS", Duration::from_secs(30), is_forgotten).is_err() {
        left.push(format!("MooseFS still lists its chunkserver: run `cias remove {name}` again later"));
    }
    let missing = server.matrix(true).map(|matrix| matrix.missing()).unwrap_or_default();
    left.extend((missing > 0).then(|| {
        format!("{missing} chunks have no copy: they are back once its data disks are in another node")
    }));
    Ok(left)
}

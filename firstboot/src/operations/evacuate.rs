//! A living node gives its guests and the Master's role to the others.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::member::{Member, Outcome, refused};
use super::order::Order;
use crate::cluster::{conf, disk, peers};
use crate::facts::disks::human;
use crate::host::files;
use crate::host::runner::Command;
use crate::master::guard::view::View;
use crate::master::guests::carry::{self, COPY};
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::plan::Room;
use crate::master::{steward, switch};
use crate::services::guests::own::{self, Kind};
use crate::services::storage::schedule::GATEWAY;

/// The trip that is under way. Without it nobody would start a guest that was shut down for it.
const UNDER_WAY: &str = "/var/lib/cias/trip.json";

/// What a Gigabit port carries, in bytes a second.
const RATE: u64 = 100_000_000;

/// One guest's way to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trip {
    pub id: u32,
    pub kind: Kind,
    pub to: String,
}

/// What a guest's new node does with it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Arrival {
    pub id: u32,
    pub kind: Kind,
    /// It is made from this archive, unless it is there already.
    pub archive: Option<String>,
    pub starts: bool,
}

/// What is to be done.
pub struct Evacuation {
    /// The next Master, if this node is the present one.
    heir: Option<String>,
    pub trips: Vec<Trip>,
    /// The same for people.
    pub plan: Outcome,
}

/// A size with the time that it takes.
pub fn estimate(bytes: u64) -> String {
    let size = if bytes < 1_000_000_000 { format!("{} MB", bytes.div_ceil(1_000_000)) } else { human(bytes) };
    format!("{size}, about {}", humantime::format_duration(Duration::from_secs(bytes / RATE + 5)))
}

fn is_live(kind: Kind, guest: &Config) -> bool {
    kind == Kind::Machine && guest.disks == Disks::Shared
}

/// The free memory of the nodes that take guests. The guard does not know which containers run, so those count that
/// start at boot.
pub fn room(member: &Member, view: &View) -> Result<Room> {
    let (root, mut nodes) = (member.root, steward::room(member.root, view, &[]));
    for (name, free) in &mut nodes.free {
        for id in config::owned_of(root, name, Kind::Container)? {
            let container = Config::read(root, &Kind::Container.file(name, id))?;
            *free = free.saturating_sub(if container.starts_at_boot { container.memory } else { 0 });
        }
    }
    Ok(nodes)
}

/// The voter with the highest priority among the nodes that take guests.
fn heir(view: &View, nodes: &Room) -> Result<String> {
    let fit = view
        .living()
        .filter(|(id, card)| view.is_voter(*id) && card.priority > 0 && nodes.free.contains_key(&card.name));
    let best = fit.max_by_key(|(_, card)| (card.priority, Reverse(card.address)));
    best.map(|(_, card)| card.name.clone()).ok_or_else(|| {
        refused("this node is the Master, and no other one is heard that has a vote and a priority above 0")
    })
}

impl Evacuation {
    /// Finds a node for each guest that runs, the largest first, and for the others if it `takes_all`.
    pub fn plan(member: &Member, takes_all: bool) -> Result<Self> {
        let (root, me, view) = (member.root, &member.place.name, member.view()?);
        if let Some(old) = peers::all(root).iter().find(|peer| peer.keys.is_none() && view.hears(&peer.name))
        {
            return Err(refused(format!(
                "{} has joined just now, or has an earlier version of cias-firstboot: install this one there with `dpkg -i`",
                old.name
            )));
        }
        let mut nodes = room(member, &view)?;
        nodes.free.remove(me);
        let heir = (nodes.master == *me).then(|| heir(&view, &nodes)).transpose()?;
        nodes.master = heir.clone().unwrap_or(nodes.master);
        let (mut guests, resumed) = (Vec::new(), root.json::<Trip>(UNDER_WAY).map(|trip| trip.id));
        for kind in Kind::ALL {
            let running = own::running(member.system, kind)?;
            for id in config::owned_of(root, me, kind)? {
                guests.push((
                    id,
                    kind,
                    running.contains(&id) || resumed == Some(id),
                    Config::read(root, &kind.file(me, id))?,
                ));
            }
        }
        guests.retain(|(_, _, runs, _)| takes_all || *runs);
        guests.sort_by_key(|(id, .., guest)| (*id != GATEWAY, Reverse(guest.memory)));
        let (mut trips, mut plan, managed) = (Vec::new(), Outcome::default(), conf::managed_guests(root));
        for (id, kind, runs, guest) in guests {
            let placed = obstacle(id, &guest, &managed, resumed)
                .map_or_else(|| nodes.choose(id, if runs { guest.memory } else { 0 }), Err);
            let disks = guest.files.iter().filter(|_| guest.disks != Disks::Shared);
            let bytes = disks.filter_map(|file| root.path(file).metadata().ok()).map(|file| file.len()).sum();
            let way = match (runs, is_live(kind, &guest)) {
                (true, true) => format!("while it runs: {}", estimate(guest.memory << 20)),
                (true, false) => format!("and is SHUT DOWN meanwhile: {}", estimate(bytes)),
                (false, _) => format!("and stays off: {}", estimate(bytes)),
            };
            match placed {
                Ok(to) => {
                    plan.steps.push(format!("guest {id} goes to {to} {way}"));
                    trips.push(Trip { id, kind, to });
                }
                Err(why) => plan.left.push(format!("guest {id} cannot move: {why}")),
            }
        }
        if !plan.left.is_empty() {
            return Err(refused(plan.left.join("; ")));
        }
        plan.steps.extend(heir.iter().map(|heir| format!("{heir} becomes the Master")));
        Ok(Self { heir, trips, plan })
    }

    /// Moves the guests one by one, and then the role.
    pub fn carry_out(&self, member: &Member) -> Result<Outcome> {
        resume(member)?;
        let mut done = Outcome::default();
        for trip in &self.trips {
            if trip.id == GATEWAY && trip.kind == Kind::Machine {
                renew_archives(member)?;
            }
            send(member, trip)?;
            done.steps.push(format!("guest {} is on {}", trip.id, trip.to));
        }
        if let Some(heir) = &self.heir {
            switch::switch(member.root, Some(heir), true)?;
            done.steps.push(format!("{heir} is the Master"));
        }
        switch::release(member.root).map(|_| done)
    }
}

fn obstacle(id: u32, guest: &Config, managed: &BTreeSet<u32>, resumed: Option<u32>) -> Option<&'static str> {
    if guest.has_devices {
        Some("it uses a card or a disk of this machine")
    } else if managed.contains(&id) {
        Some("rgmanager decides where it runs: move it with `clusvcadm`")
    } else {
        (!guest.lock.is_empty() && resumed != Some(id))
            .then_some("it is locked, as during a backup: wait for its end, or ask `cias doctor`")
    }
}

/// Backs the gateway up, and has each node that is heard take the archive onto its own disk.
fn renew_archives(member: &Member) -> Result<()> {
    member.say("the gateway is backed up, and each node takes the archive");
    let options = ["-mode", "snapshot", "-compress", "0", "-storage", "mfs-backup"];
    member.system.runner.run(&Command::new("vzdump").arg(GATEWAY.to_string()).args(options).limit(COPY))?;
    let view = member.view()?;
    let mut heard = peers::all(member.root).into_iter().filter(|peer| view.hears(&peer.name));
    heard.try_for_each(|peer| member.order::<String>(&peer, Order::KeepGateway).map(drop))
}

/// Starts the guest of the last trip where it is now.
fn resume(member: &Member) -> Result<()> {
    let root = member.root;
    let Some(Trip { id, kind, .. }) = root.json(UNDER_WAY) else { return Ok(()) };
    let number = id.to_string();
    let migrates = |words: &[&str]| words.windows(2).any(|pair| pair == ["migrate", &number]);
    member.until("the last migration", COPY, || root.processes(migrates).is_empty().then_some(()))?;
    if let Some(owner) = peers::all(root).iter().find(|peer| root.has(&kind.file(&peer.name, id))) {
        member.order::<()>(owner, Order::Receive(Arrival { id, kind, archive: None, starts: true }))?;
    }
    files::remove(&root.path(UNDER_WAY))
}

/// Shuts a guest down, and ends it if it has not done so after two minutes.
pub fn shutdown(kind: Kind, id: u32) -> Command {
    kind.program()
        .args(["shutdown", &id.to_string(), "-timeout", "120", "-forceStop", "1"])
        .limit(Duration::from_mins(4))
}

/// Migrates a guest of this node. One that ran runs afterwards: here again, if it could not go.
pub fn send(member: &Member, trip: &Trip) -> Result<()> {
    let (root, runner, Trip { id, kind, to }) = (member.root, member.system.runner, trip);
    resume(member)?;
    if root.has(&kind.file(to, *id)) {
        return Ok(());
    }
    member.say(&format!("guest {id} goes to {to}"));
    let mut migrate = kind.program().args(["migrate", &id.to_string(), to]).limit(COPY);
    if own::running(member.system, *kind)?.contains(id) {
        files::write(&root.path(UNDER_WAY), serde_json::to_vec(trip)?, 0o600)?;
        if is_live(*kind, &Config::read(root, &kind.file(&member.place.name, *id))?) {
            migrate = migrate.args(["-online", "1"]);
        } else {
            runner.run(&shutdown(*kind, *id))?;
        }
    }
    let said = migrate.failure(&runner.output(&migrate)?);
    resume(member)?;
    ensure!(root.has(&kind.file(to, *id)), "guest {id} has not gone to {to}, and is here as before: {said}");
    disk::sync(root)
}

/// Restores or starts a guest on this node.
pub fn receive(member: &Member, arrival: &Arrival) -> Result<()> {
    let (system, me, Arrival { id, kind, archive, starts }) = (member.system, &member.place.name, arrival);
    if let Some(archive) = archive.as_ref().filter(|_| config::owner(member.root, *id).is_none()) {
        carry::restore(system, *id, archive)?;
    }
    if !starts || own::running(system, *kind)?.contains(id) {
        return Ok(());
    }
    match kind {
        Kind::Machine => carry::start(system, me, *id),
        Kind::Container => system.runner.run(&kind.program().args(["start", &id.to_string()])).map(drop),
    }
    .with_context(|| format!("starting guest {id}"))
}

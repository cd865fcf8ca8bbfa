//! A living node gives its guests and the Master's role to the others.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::member::{Member, Outcome, refused};
use super::migration::Migration;
use super::order::Order;
use crate::cluster::members::Members;
use crate::cluster::{conf, disk, peers};
use crate::facts::disks::human;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::master::guard::view::View;
use crate::master::guests::carry::{self, COPY};
use crate::master::guests::config::{self, Config};
use crate::master::guests::migration_target;
use crate::master::guests::plan::Room;
use crate::master::{steward, switch};
use crate::services::guests::own::{self, Kind};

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
    let size = if bytes < 1_000_000_000 {
        format!("{} MB", bytes.div_ceil(1_000_000))
    } else {
        human(bytes)
    };
    format!(
        "{size}, about {}",
        humantime::format_duration(Duration::from_secs(bytes / RATE + 5))
    )
}

/// The voter with the highest priority among the nodes that take guests.
fn heir(view: &View, nodes: &Room) -> Result<String> {
    let fit = view.living().filter(|(id, card)| {
        view.is_voter(*id) && card.priority > 0 && nodes.free.contains_key(&card.name)
    });
    let best = fit.max_by_key(|(_, card)| (card.priority, Reverse(card.address)));
    best.map(|(_, card)| card.name.clone()).ok_or_else(|| {
        refused("this node is the Master, and no other one is heard that has a vote and a priority above 0")
    })
}

impl Evacuation {
    /// Finds a node for each guest that runs, the largest first, and for the others if it `takes_all`.
    pub fn plan(member: &Member, takes_all: bool) -> Result<Self> {
        let root = member.root;
        let me = &member.place.name;
        let view = member.view()?;
        if let Some(old) = peers::all(root)
            .iter()
            .find(|peer| peer.keys.is_none() && view.hears(&peer.name))
        {
            return Err(refused(format!(
                "{} has joined just now, or has an earlier version of cias-firstboot: install this one there with `dpkg -i`",
                old.name
            )));
        }
        let mut nodes = steward::room(root, &view, &[]);
        nodes.free.remove(me);
        let heir = (nodes.master == *me)
            .then(|| heir(&view, &nodes))
            .transpose()?;
        nodes.master = heir.clone().unwrap_or(nodes.master);

        let mut trips = Vec::new();
        let mut plan = Outcome::default();
        let (guests, strays) = own_guests(member)?;
        for id in strays {
            plan.left.push(format!(
                "guest {id} runs here but belongs to another node: `cias doctor` tells more"
            ));
        }
        for guest in guests.iter().filter(|guest| takes_all || guest.is_running) {
            let id = guest.id;
            let migration = guest.inspect(member)?;
            let target = if migration.obstacles.is_empty() {
                choose_target(member, &mut nodes, guest, &migration)?
            } else {
                Err(migration.obstacles.clone())
            };

            match target {
                Ok(to) => {
                    let way = match (guest.is_running, migration.is_live) {
                        (true, true) => "while it runs",
                        (true, false) => "and is SHUT DOWN meanwhile",
                        (false, _) => "and stays off",
                    };
                    plan.steps.push(format!(
                        "guest {id} goes to {to} {way}: {}",
                        estimate(migration.bytes)
                    ));
                    trips.push(Trip {
                        id,
                        kind: guest.config.kind,
                        to,
                    });
                }
                Err(reasons) => {
                    plan.left.extend(
                        reasons
                            .iter()
                            .map(|why| format!("guest {id} cannot move: {why}")),
                    );
                }
            }
        }

        if !plan.left.is_empty() {
            return Err(refused(plan.left.join("; ")));
        }
        plan.steps
            .extend(heir.iter().map(|heir| format!("{heir} becomes the Master")));
        Ok(Self { heir, trips, plan })
    }

    /// Moves the guests one by one, and then the role.
    pub fn carry_out(&self, member: &Member) -> Result<Outcome> {
        resume(member)?;
        let mut done = Outcome::default();
        for trip in &self.trips {
            if Some(trip.id) == member.site.gateway_vm() && trip.kind == Kind::Machine {
                renew_archives(member, trip.id)?;
            }
            send(member, trip)?;
            done.steps
                .push(format!("guest {} is on {}", trip.id, trip.to));
        }
        if let Some(heir) = &self.heir {
            switch::switch(member.root, Some(heir), true)?;
            done.steps.push(format!("{heir} is the Master"));
        }
        switch::release(member.root).map(|_| done)
    }
}

/// A guest of this node.
struct OwnGuest {
    id: u32,
    config: Config,
    /// It runs, or was shut down for a migration that was cut short.
    is_running: bool,
    /// Its lock is that of such a migration.
    is_resumed: bool,
}

impl OwnGuest {
    /// What its migration involves, with all that speaks against it.
    fn inspect(&self, member: &Member) -> Result<Migration> {
        let mut migration = Migration::inspect(
            member.system,
            &member.place.name,
            self.id,
            &self.config,
            self.is_running,
        )?;
        if conf::managed_guests(member.root).contains(&self.id) {
            migration
                .obstacles
                .push("rgmanager decides where it runs: move it with `clusvcadm`".to_owned());
        }
        if !self.config.lock.is_empty() && !self.is_resumed {
            let lock = &self.config.lock;
            migration.obstacles.push(format!(
                "it is locked by a {lock}: wait for its end, or ask `cias doctor`"
            ));
        }
        Ok(migration)
    }
}

/// This node's guests, the gateway first and then the largest; and those that run here without being its own.
fn own_guests(member: &Member) -> Result<(Vec<OwnGuest>, BTreeSet<u32>)> {
    let root = member.root;
    let me = &member.place.name;
    let resumed = root.json::<Trip>(UNDER_WAY).map(|trip| trip.id);
    let mut guests = Vec::new();
    let mut strays = BTreeSet::new();
    for kind in Kind::ALL {
        let running = own::running(member.system, kind)?;
        let owned = config::owned_of(root, me, kind)?;
        strays.extend(
            running
                .difference(&owned)
                .filter(|id| resumed != Some(**id)),
        );
        for id in owned {
            let config = Config::read(root, &kind.file(me, id))?;
            let is_resumed = resumed == Some(id);
            guests.push(OwnGuest {
                id,
                config,
                is_running: running.contains(&id) || is_resumed,
                is_resumed,
            });
        }
    }

    let gateway = member.site.gateway_vm();
    guests.sort_by_key(|guest| (Some(guest.id) != gateway, Reverse(guest.config.memory)));
    Ok((guests, strays))
}

/// Reserves memory for a guest on the best node that can take it, or returns why each node cannot.
fn choose_target(
    member: &Member,
    nodes: &mut Room,
    guest: &OwnGuest,
    migration: &Migration,
) -> Result<Result<String, Vec<String>>> {
    let memory = if guest.is_running {
        guest.config.memory
    } else {
        0
    };
    let mut candidates = nodes.clone();
    let mut reasons = Vec::new();
    loop {
        let to = match candidates.choose(guest.id, memory) {
            Ok(to) => to,
            Err(why) if reasons.is_empty() => return Ok(Err(vec![why.to_owned()])),
            Err(_) => return Ok(Err(reasons)),
        };
        let free = candidates.free.remove(&to).unwrap_or_default();

        if let Some(reason) = objection_to_target(member, guest, migration, &to)? {
            reasons.push(reason);
        } else {
            nodes.free.insert(to.clone(), free);
            return Ok(Ok(to));
        }
    }
}

/// Why a guest cannot go to this node.
fn objection_to_target(
    member: &Member,
    guest: &OwnGuest,
    migration: &Migration,
    to: &str,
) -> Result<Option<String>> {
    if let Some(storage) = migration.storage_missing_on(to) {
        return Ok(Some(format!(
            "its storage {storage} is not available on {to}"
        )));
    }
    if !Members::read(member.root)?.is_some_and(|members| members.is_online(to)) {
        return Ok(Some(format!("{to} is offline in Proxmox VE")));
    }

    let target = peers::find(member.root, to)?;
    match migration_target::check(
        member.system,
        guest.config.kind,
        guest.id,
        &member.place.name,
        &target,
    ) {
        Err(error) if Class::of(&error) == Class::Refused => Ok(Some(format!("{error:#}"))),
        checked => checked.map(|()| None),
    }
}

/// Backs the gateway up, and has each node that is heard take the archive onto its own disk.
fn renew_archives(member: &Member, gateway: u32) -> Result<()> {
    member.say("the gateway is backed up, and each node takes the archive");
    let options = [
        "-mode",
        "snapshot",
        "-compress",
        "0",
        "-storage",
        "mfs-backup",
    ];
    member.system.runner.run(
        &Command::new("vzdump")
            .arg(gateway.to_string())
            .args(options)
            .limit(COPY),
    )?;
    let view = member.view()?;
    let mut heard = peers::all(member.root)
        .into_iter()
        .filter(|peer| view.hears(&peer.name));
    heard.try_for_each(|peer| member.order::<String>(&peer, Order::KeepGateway).map(drop))
}

/// Starts the guest of the last trip where it is now.
fn resume(member: &Member) -> Result<()> {
    let root = member.root;
    let Some(Trip { id, kind, .. }) = root.json(UNDER_WAY) else {
        return Ok(());
    };
    let number = id.to_string();
    let migrates = |words: &[&str]| words.windows(2).any(|pair| pair == ["migrate", &number]);
    member.until("the last migration", COPY, || {
        root.processes(migrates).is_empty().then_some(())
    })?;
    if let Some(owner) = peers::all(root)
        .iter()
        .find(|peer| root.has(&kind.file(&peer.name, id)))
    {
        member.order::<()>(
            owner,
            Order::Receive(Arrival {
                id,
                kind,
                archive: None,
                starts: true,
            }),
        )?;
    }
    files::remove(&root.path(UNDER_WAY))
}

/// Shuts a guest down, and ends it if it has not done so after two minutes.
pub fn shutdown(kind: Kind, id: u32) -> Command {
    kind.program()
        .args([
            "shutdown",
            &id.to_string(),
            "-timeout",
            "120",
            "-forceStop",
            "1",
        ])
        .limit(Duration::from_mins(4))
}

/// Migrates a guest of this node. One that ran runs afterwards: here again, if it could not go.
pub fn send(member: &Member, trip: &Trip) -> Result<()> {
    let root = member.root;
    let runner = member.system.runner;
    let Trip { id, kind, to } = trip;
    resume(member)?;
    if root.has(&kind.file(to, *id)) {
        return Ok(());
    }

    // Hours may have passed since the plan, and the way back from a maintenance has none.
    let config = Config::read(root, &kind.file(&member.place.name, *id))?;
    let is_running = own::running(member.system, *kind)?.contains(id);
    let guest = OwnGuest {
        id: *id,
        config,
        is_running,
        is_resumed: false,
    };
    let migration = guest.inspect(member)?;
    let mut obstacles = migration.obstacles.clone();
    obstacles.extend(objection_to_target(member, &guest, &migration, to)?);
    if !obstacles.is_empty() {
        return Err(refused(format!(
            "guest {id} cannot move: {}",
            obstacles.join("; ")
        )));
    }

    member.say(&format!("guest {id} goes to {to}"));
    let mut migrate = kind
        .program()
        .args(["migrate", &id.to_string(), to])
        .limit(COPY);
    if is_running {
        files::write(&root.path(UNDER_WAY), serde_json::to_vec(trip)?, 0o600)?;
        if migration.is_live {
            migrate = migrate.args(["-online", "1"]);
        } else {
            runner.run(&shutdown(*kind, *id))?;
        }
    }
    let said = migrate.failure(&runner.output(&migrate)?);
    resume(member)?;
    ensure!(
        root.has(&kind.file(to, *id)),
        "guest {id} has not gone to {to}, and is here as before: {said}"
    );
    disk::sync(root)
}

/// Restores or starts a guest on this node.
pub fn receive(member: &Member, arrival: &Arrival) -> Result<()> {
    let system = member.system;
    let me = &member.place.name;
    let Arrival {
        id,
        kind,
        archive,
        starts,
    } = arrival;
    if let Some(archive) = archive
        .as_ref()
        .filter(|_| config::owner(member.root, *id).is_none())
    {
        super::adopt::restore_for_older_master(member, *id, archive)?;
    }
    if !starts || own::running(system, *kind)?.contains(id) {
        return Ok(());
    }
    match kind {
        Kind::Machine => carry::start(system, me, *id),
        Kind::Container => system
            .runner
            .run(&kind.program().args(["start", &id.to_string()]))
            .map(drop),
    }
    .with_context(|| format!("starting guest {id}"))
}

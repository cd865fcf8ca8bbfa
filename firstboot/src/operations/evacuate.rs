//! Evacuates a live node: its guests and the Master's role move to other nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_platform::guests::commands;

use super::member::{Member, refused};
use super::migration::Migration;
use super::report::Outcome;
use super::request::{self, Arrival, Trip};
use crate::cluster::members::Members;
use crate::cluster::{conf, disk, peers};
use crate::facts::disks::human;
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::guard::view::View;
use crate::master::guests::carry::{self, COPY};
use crate::master::guests::config::{self, Config};
use crate::master::guests::migration_target;
use crate::master::guests::plan::Room;
use crate::master::{steward, switch};
use crate::services::guests::own::{self, Kind};

/// Records the running migration. After a crash, nothing else would restart a guest that was shut
/// down for it.
const UNDER_WAY: &str = "/var/lib/cias/trip.json";

const RATE: u64 = 100_000_000;

/// The plan for moving everything off this node.
pub struct Evacuation {
    /// The next Master, if this node is the present one.
    heir: Option<String>,
    pub trips: Vec<Trip>,
    /// The plan as it is shown.
    pub plan: Outcome,
}

/// A size, with the time that copying it takes.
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

/// The voter with the highest priority among the nodes that accept guests.
fn heir(view: &View, nodes: &Room) -> Result<String> {
    let candidates = view.living().filter(|(id, status)| {
        view.is_voter(*id) && status.priority > 0 && nodes.free.contains_key(&status.name)
    });
    let best = candidates.max_by_key(|(_, status)| (status.priority, Reverse(status.address)));
    best.map(|(_, status)| status.name.clone()).ok_or_else(|| {
        refused("this node is the Master, and no other one is heard that has a vote and a priority above 0")
    })
}

impl Evacuation {
    /// Finds a node for each running guest, the largest first. Stopped guests move only with
    /// `include_stopped`. Refuses if any of them cannot move.
    pub fn plan(local_node: &Member, include_stopped: bool) -> Result<Self> {
        let root = local_node.root;
        let me = &local_node.place.name;
        let view = local_node.view()?;
        if let Some(outdated) = peers::all(root)
            .iter()
            .find(|peer| peer.keys.is_none() && view.hears(&peer.name))
        {
            return Err(refused(format!(
                "{} has joined just now, or has an earlier version of cias-firstboot: install this one there with `dpkg -i`",
                outdated.name
            )));
        }

        let mut capacity = steward::capacity(root, &view, &[], local_node.site.gateway_vm());
        capacity.free.remove(me);
        let mut successor = None;
        if capacity.master == *me {
            let name = heir(&view, &capacity)?;
            capacity.master.clone_from(&name);
            successor = Some(name);
        }

        let mut trips = Vec::new();
        let mut plan = Outcome::default();
        let (guests, strays) = own_guests(local_node)?;
        for id in strays {
            plan.left.push(format!(
                "guest {id} runs here but belongs to another node: `cias doctor` tells more"
            ));
        }
        for guest in guests
            .iter()
            .filter(|guest| include_stopped || guest.is_running)
        {
            let id = guest.id;
            let migration = guest.inspect(local_node)?;
            let target = if migration.obstacles.is_empty() {
                choose_target(local_node, &mut capacity, guest, &migration)?
            } else {
                Err(migration.obstacles.clone())
            };

            match target {
                Ok(to) => {
                    let downtime = match (guest.is_running, migration.is_live) {
                        (true, true) => "while it runs",
                        (true, false) => "and is SHUT DOWN meanwhile",
                        (false, _) => "and stays off",
                    };
                    plan.steps.push(format!(
                        "guest {id} goes to {to} {downtime}: {}",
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
        if let Some(successor) = &successor {
            plan.steps.push(format!("{successor} becomes the Master"));
        }
        Ok(Self {
            heir: successor,
            trips,
            plan,
        })
    }

    /// Moves the guests one by one, and then the Master's role.
    pub fn carry_out(&self, local_node: &Member) -> Result<Outcome> {
        resume(local_node)?;
        let mut done = Outcome::default();

        for migration in &self.trips {
            if Some(migration.id) == local_node.site.gateway_vm() && migration.kind == Kind::Machine
            {
                renew_archives(local_node, migration.id)?;
            }
            send(local_node, migration)?;
            done.steps
                .push(format!("guest {} is on {}", migration.id, migration.to));
        }

        if let Some(successor) = &self.heir {
            switch::switch(local_node.root, Some(successor), true)?;
            done.steps.push(format!("{successor} is the Master"));
        }
        switch::release(local_node.root)?;
        Ok(done)
    }
}

/// A guest of this node.
struct OwnGuest {
    id: u32,
    config: Config,
    /// The guest runs, or was shut down for a migration that was interrupted.
    is_running: bool,
    /// The guest's migration was interrupted, which explains a lock on it.
    is_resumed: bool,
}

impl OwnGuest {
    /// What migrating this guest involves, and everything that prevents it.
    fn inspect(&self, local_node: &Member) -> Result<Migration> {
        let mut migration = Migration::inspect(
            local_node.system,
            &local_node.place.name,
            self.id,
            &self.config,
            self.is_running,
        )?;
        if conf::managed_guests(local_node.root).contains(&self.id) {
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

/// Returns this node's guests, the gateway VM first and then by size, and the IDs of stray guests,
/// which run here but belong to another node.
fn own_guests(local_node: &Member) -> Result<(Vec<OwnGuest>, BTreeSet<u32>)> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let resumed = root.json::<Trip>(UNDER_WAY).map(|migration| migration.id);

    let mut guests = Vec::new();
    let mut strays = BTreeSet::new();
    for kind in Kind::ALL {
        let running = own::running(local_node.system, kind)?;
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

    let gateway = local_node.site.gateway_vm();
    guests.sort_by_key(|guest| (Some(guest.id) != gateway, Reverse(guest.config.memory)));
    Ok((guests, strays))
}

/// Reserves memory for a guest on the best node that can take it, or returns why each node cannot.
fn choose_target(
    local_node: &Member,
    capacity: &mut Room,
    guest: &OwnGuest,
    migration: &Migration,
) -> Result<Result<String, Vec<String>>> {
    let memory = if guest.is_running {
        guest.config.memory
    } else {
        0
    };
    let mut candidates = capacity.clone();
    let mut reasons = Vec::new();
    loop {
        let to = match candidates.choose(guest.id, memory) {
            Ok(to) => to,
            Err(why) if reasons.is_empty() => return Ok(Err(vec![why.to_owned()])),
            Err(_) => return Ok(Err(reasons)),
        };
        let free = candidates.free.remove(&to).unwrap_or_default();

        if let Some(reason) = objection_to_target(local_node, guest, migration, &to)? {
            reasons.push(reason);
        } else {
            capacity.free.insert(to.clone(), free);
            return Ok(Ok(to));
        }
    }
}

/// Why a guest cannot go to this node.
fn objection_to_target(
    local_node: &Member,
    guest: &OwnGuest,
    migration: &Migration,
    to: &str,
) -> Result<Option<String>> {
    if let Some(storage) = migration.storage_missing_on(to) {
        return Ok(Some(format!(
            "its storage {storage} is not available on {to}"
        )));
    }
    if !Members::read(local_node.root)?.is_some_and(|members| members.is_online(to)) {
        return Ok(Some(format!("{to} is offline in Proxmox VE")));
    }

    let target = peers::find(local_node.root, to)?;
    match migration_target::check(
        local_node.system,
        guest.config.kind,
        guest.id,
        &local_node.place.name,
        &target,
    ) {
        Err(error) if Class::of(&error) == Class::Refused => Ok(Some(format!("{error:#}"))),
        checked => checked.map(|()| None),
    }
}

/// Backs the gateway VM up, and has each reachable node copy the archive to its own disk.
fn renew_archives(local_node: &Member, gateway: u32) -> Result<()> {
    log::info!("the gateway is backed up, and each node takes the archive");
    let backup = commands::back_up(gateway, "mfs-backup").limit(COPY);
    local_node.system.runner.run(&backup)?;

    let view = local_node.view()?;
    for peer in peers::all(local_node.root) {
        if view.hears(&peer.name) {
            local_node.order(&peer, request::KeepGatewayArchive)?;
        }
    }
    Ok(())
}

/// Waits for the recorded migration to end, and starts its guest on whichever node has it now.
fn resume(local_node: &Member) -> Result<()> {
    let root = local_node.root;
    let Some(Trip { id, kind, .. }) = root.json(UNDER_WAY) else {
        return Ok(());
    };

    let id_arg = id.to_string();
    let is_migration = |argv: &[&str]| argv.windows(2).any(|pair| pair == ["migrate", &id_arg]);
    local_node.until("the last migration", COPY, || {
        root.processes(is_migration).is_empty().then_some(())
    })?;

    if let Some(owner) = peers::all(root)
        .iter()
        .find(|peer| root.has(&kind.file(&peer.name, id)))
    {
        let arrival = Arrival {
            id,
            kind,
            archive: None,
            starts: true,
        };
        local_node.order(owner, request::ReceiveGuest(arrival))?;
    }
    files::remove(&root.path(UNDER_WAY))
}

/// Migrates a guest of this node. A running guest runs afterwards too: here, if the migration
/// failed.
pub fn send(local_node: &Member, planned: &Trip) -> Result<()> {
    let root = local_node.root;
    let runner = local_node.system.runner;
    let Trip { id, kind, to } = planned;
    resume(local_node)?;
    if root.has(&kind.file(to, *id)) {
        return Ok(());
    }

    // Check again: hours may have passed since the plan, and `cias maintenance off` makes no plan.
    let config = Config::read(root, &kind.file(&local_node.place.name, *id))?;
    let is_running = own::running(local_node.system, *kind)?.contains(id);
    let guest = OwnGuest {
        id: *id,
        config,
        is_running,
        is_resumed: false,
    };
    let migration = guest.inspect(local_node)?;
    let mut obstacles = migration.obstacles.clone();
    obstacles.extend(objection_to_target(local_node, &guest, &migration, to)?);
    if !obstacles.is_empty() {
        return Err(refused(format!(
            "guest {id} cannot move: {}",
            obstacles.join("; ")
        )));
    }

    log::info!("guest {id} goes to {to}");
    if is_running {
        files::write(&root.path(UNDER_WAY), serde_json::to_vec(planned)?, 0o600)?;
        if !migration.is_live {
            runner.run(&commands::shut_down_or_kill(*kind, *id))?;
        }
    }
    let migrate = if migration.is_live {
        commands::migrate_live(*kind, *id, to)
    } else {
        commands::migrate(*kind, *id, to)
    };
    let migrate = migrate.limit(COPY);

    // Where the configuration is afterwards decides, not the exit code.
    let failure = migrate.failure(&runner.output(&migrate)?);
    resume(local_node)?;
    ensure!(
        root.has(&kind.file(to, *id)),
        "guest {id} has not gone to {to}, and is here as before: {failure}"
    );
    disk::sync(root)
}

/// Restores or starts a guest on this node.
pub fn receive(local_node: &Member, arrival: &Arrival) -> Result<()> {
    let system = local_node.system;
    let me = &local_node.place.name;
    let Arrival {
        id,
        kind,
        archive,
        starts,
    } = arrival;
    if let Some(archive) = archive
        && config::owner(local_node.root, *id).is_none()
    {
        super::adopt::restore_for_older_master(local_node, *id, archive)?;
    }

    if !starts || own::running(system, *kind)?.contains(id) {
        return Ok(());
    }
    let context = || format!("starting guest {id}");
    match kind {
        Kind::Machine => carry::start(system, me, *id).with_context(context)?,
        Kind::Container => {
            system
                .runner
                .run(&commands::start(*kind, *id))
                .with_context(context)?;
        }
    }
    Ok(())
}

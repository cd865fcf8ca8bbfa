//! Evacuates a live node: its guests and the Master's role move to other nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_machine::facts::disks::format_gigabytes;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, durability, ha_fencing};
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::{GuestKind, commands, config, ha, local};

use super::local_node::{LocalNode, refused};
use super::migration::MigrationCheck;
use super::report::OperationReport;
use super::request::{self, GuestArrival, PlannedMigration};
use super::{guest_sync, ha_manager};
use crate::cluster::peers;
use crate::master::elector::view::ElectorView;
use crate::master::guests::move_steps::DISK_COPY_TIMEOUT;
use crate::master::guests::placement::ClusterCapacity;
use crate::master::guests::{ha_resources, migration_target, move_steps};
use crate::master::{failover, switch};
use crate::services::backup::from_peer;
use crate::services::moosefs::diskless::is_diskless;
use crate::services::storage::schedule::BackupStorages;

/// Records the running migration. After a crash, nothing else would restart a guest that was shut
/// down for it.
const MIGRATION_IN_PROGRESS: &str = "/var/lib/cias/trip.json";

const GIGABIT_BYTES_PER_SECOND: u64 = 100_000_000;

/// The plan for moving everything off this node.
pub(crate) struct Evacuation {
    /// The next Master, if this node is the present one.
    successor: Option<String>,
    pub(crate) migrations: Vec<PlannedMigration>,
    /// The plan as it is shown.
    pub(crate) plan: OperationReport,
}

/// A size, with the time that copying it takes.
pub(crate) fn size_and_duration(bytes: u64) -> String {
    let size = if bytes < 1_000_000_000 {
        format!("{} MB", bytes.div_ceil(1_000_000))
    } else {
        format_gigabytes(bytes)
    };
    format!(
        "{size}, about {}",
        humantime::format_duration(Duration::from_secs(bytes / GIGABIT_BYTES_PER_SECOND + 5))
    )
}

/// The voter with the highest priority among the nodes that accept guests.
fn choose_successor(view: &ElectorView, capacity: &ClusterCapacity) -> Result<String> {
    let candidates = view.reachable().filter(|(id, status)| {
        view.is_voter(*id) && status.priority > 0 && capacity.free_mib.contains_key(&status.name)
    });
    let best = candidates.max_by_key(|(_, status)| (status.priority, Reverse(status.address)));
    best.map(|(_, status)| status.name.clone()).ok_or_else(|| {
        refused("this node is the Master, and no other one is heard that has a vote and a priority above 0")
    })
}

impl Evacuation {
    /// Finds a node for each running guest, the largest first. Stopped guests move only with
    /// `include_stopped`. Refuses if any of them cannot move.
    pub(crate) fn plan(local_node: &LocalNode, include_stopped: bool) -> Result<Self> {
        let root = local_node.root;
        let me = &local_node.identity.name;
        let view = local_node.wait_for_master()?;
        if let Some(outdated) = peers::all(root)
            .iter()
            .find(|peer| peer.keys.is_none() && view.is_reachable(&peer.name))
        {
            return Err(refused(format!(
                "{} has joined just now, or has an earlier version of cias-firstboot: install this one there with `dpkg -i`",
                outdated.name
            )));
        }

        let mut capacity =
            failover::cluster_capacity(root, &view, &[], local_node.site.gateway_vm());
        capacity.free_mib.remove(me);
        let mut successor = None;
        if capacity.master == *me {
            let name = choose_successor(&view, &capacity)?;
            capacity.master.clone_from(&name);
            successor = Some(name);
        }

        let mut migrations = Vec::new();
        let mut plan = OperationReport::default();
        let (guests, strays) = own_guests(local_node)?;
        for id in strays {
            plan.follow_ups.push(format!(
                "guest {id} runs here but belongs to another node: `cias doctor` shows more"
            ));
        }
        for guest in guests
            .iter()
            .filter(|guest| include_stopped || guest.is_running)
        {
            let id = guest.id;
            let check = guest.inspect(local_node)?;
            let target = if check.obstacles.is_empty() {
                choose_target(local_node, &mut capacity, guest, &check)?
            } else {
                Err(check.obstacles.clone())
            };

            match target {
                Ok(to) => {
                    let downtime = match (guest.is_running, check.is_live) {
                        (true, true) => "while it runs",
                        (true, false) => "and is SHUT DOWN meanwhile",
                        (false, _) => "and stays off",
                    };
                    plan.steps.push(format!(
                        "guest {id} goes to {to} {downtime}: {}",
                        size_and_duration(check.bytes)
                    ));
                    migrations.push(PlannedMigration {
                        id,
                        kind: guest.config.kind,
                        to,
                    });
                }
                Err(reasons) => {
                    plan.follow_ups.extend(
                        reasons
                            .iter()
                            .map(|why| format!("guest {id} cannot move: {why}")),
                    );
                }
            }
        }

        if !plan.follow_ups.is_empty() {
            return Err(refused(plan.follow_ups.join("; ")));
        }
        if let Some(successor) = &successor {
            plan.steps.push(format!("{successor} becomes the Master"));
        }
        Ok(Self {
            successor,
            migrations,
            plan,
        })
    }

    /// Moves the guests one by one, and then the Master's role.
    pub(crate) fn execute(&self, local_node: &LocalNode) -> Result<OperationReport> {
        finish_last_migration(local_node)?;
        let mut done = OperationReport::default();

        for migration in &self.migrations {
            if Some(migration.id) == local_node.site.gateway_vm() && migration.kind == GuestKind::Vm
            {
                refresh_gateway_archives(local_node, migration.id)?;
            }
            migrate_guest(local_node, migration)?;
            done.steps
                .push(format!("guest {} is on {}", migration.id, migration.to));
        }

        if let Some(successor) = &self.successor {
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
    config: GuestConfig,
    /// The guest runs, or was shut down for a migration that was interrupted.
    is_running: bool,
    /// The guest's migration was interrupted, which explains a lock on it.
    is_resumed: bool,
}

impl OwnGuest {
    /// What migrating this guest involves, and everything that prevents it.
    fn inspect(&self, local_node: &LocalNode) -> Result<MigrationCheck> {
        let mut check = MigrationCheck::inspect(
            local_node.system,
            &local_node.identity.name,
            self.id,
            &self.config,
            self.is_running,
        )?;
        if conf::rgmanager_guests(local_node.root).contains(&self.id) {
            check
                .obstacles
                .push("rgmanager decides where it runs: move it with `clusvcadm`".to_owned());
        }
        if ha::ha_manager_guests(local_node.root).contains(&self.id)
            && let Some(operation) = ha_fencing::disarmed_by(local_node.root)
        {
            check.obstacles.push(format!(
                "only ha-manager may move it, which {operation} has disarmed: end that first"
            ));
        }
        if !self.config.lock.is_empty() && !self.is_resumed {
            let lock = &self.config.lock;
            check.obstacles.push(format!(
                "it is locked by a {lock}: wait for its end, or ask `cias doctor`"
            ));
        }
        Ok(check)
    }
}

/// Returns this node's guests, the gateway VM first and then by size, and the IDs of stray guests,
/// which run here but belong to another node.
fn own_guests(local_node: &LocalNode) -> Result<(Vec<OwnGuest>, BTreeSet<u32>)> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let resumed = root
        .read_json::<PlannedMigration>(MIGRATION_IN_PROGRESS)
        .map(|migration| migration.id);

    let mut guests = Vec::new();
    let mut strays = BTreeSet::new();
    for kind in GuestKind::ALL {
        let running = local::running_guests(local_node.system, kind)?;
        let owned = config::guests_of_node(root, me, kind)?;
        strays.extend(
            running
                .difference(&owned)
                .filter(|id| resumed != Some(**id)),
        );
        for id in owned {
            let config = GuestConfig::read(root, &kind.config_file(me, id))?;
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
    guests.sort_by_key(|guest| (Some(guest.id) != gateway, Reverse(guest.config.memory_mib)));
    Ok((guests, strays))
}

/// Reserves memory for a guest on the best node that can take it, or returns why each node cannot.
fn choose_target(
    local_node: &LocalNode,
    capacity: &mut ClusterCapacity,
    guest: &OwnGuest,
    check: &MigrationCheck,
) -> Result<Result<String, Vec<String>>> {
    let memory = if guest.is_running {
        guest.config.memory_mib
    } else {
        0
    };
    let mut candidates = capacity.clone();
    let mut reasons = Vec::new();
    loop {
        let to = match candidates.reserve(guest.id, memory) {
            Ok(to) => to,
            Err(why) if reasons.is_empty() => return Ok(Err(vec![why.to_owned()])),
            Err(_) => return Ok(Err(reasons)),
        };
        let free = candidates.free_mib.remove(&to).unwrap_or_default();

        if let Some(reason) = objection_to_target(local_node, guest, check, &to)? {
            reasons.push(reason);
        } else {
            capacity.free_mib.insert(to.clone(), free);
            return Ok(Ok(to));
        }
    }
}

/// Why a guest cannot go to this node.
fn objection_to_target(
    local_node: &LocalNode,
    guest: &OwnGuest,
    check: &MigrationCheck,
    to: &str,
) -> Result<Option<String>> {
    if let Some(storage) = check.storage_missing_on(to) {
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
        &local_node.identity.name,
        &target,
    ) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Refused => {
            Ok(Some(format!("{error:#}")))
        }
        checked => checked.map(|()| None),
    }
}

/// Backs the gateway VM up, and has each reachable node copy the archive to its own disk.
fn refresh_gateway_archives(local_node: &LocalNode, gateway: u32) -> Result<()> {
    log::info!("the gateway is backed up, and each node takes the archive");
    let storage = BackupStorages::new(is_diskless(local_node.root)).gateway;
    let backup = commands::back_up(gateway, storage).timeout(DISK_COPY_TIMEOUT);
    local_node.system.runner.run(&backup)?;
    from_peer::announce_own_archive(local_node.root)?;

    let view = local_node.wait_for_master()?;
    for peer in peers::all(local_node.root) {
        if view.is_reachable(&peer.name) {
            local_node.request(&peer, request::KeepGatewayArchive)?;
        }
    }
    Ok(())
}

/// Waits for the recorded migration to end, and starts its guest on whichever node has it now.
fn finish_last_migration(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let Some(PlannedMigration { id, kind, .. }) = root.read_json(MIGRATION_IN_PROGRESS) else {
        return Ok(());
    };

    let id_arg = id.to_string();
    let is_migration = |argv: &[&str]| argv.windows(2).any(|pair| pair == ["migrate", &id_arg]);
    local_node.wait_for("the last migration", DISK_COPY_TIMEOUT, || {
        root.find_processes(is_migration).is_empty().then_some(())
    })?;

    if let Some(owner) = peers::all(root)
        .iter()
        .find(|peer| root.exists(&kind.config_file(&peer.name, id)))
    {
        let arrival = GuestArrival {
            id,
            kind,
            archive: None,
            should_start: true,
        };
        local_node.request(owner, request::ReceiveGuest(arrival))?;
    }
    files::remove(&root.path(MIGRATION_IN_PROGRESS))
}

/// Migrates a guest of this node. A running guest runs afterwards too: here, if the migration
/// failed.
pub(crate) fn migrate_guest(local_node: &LocalNode, planned: &PlannedMigration) -> Result<()> {
    let root = local_node.root;
    let runner = local_node.system.runner;
    let PlannedMigration { id, kind, to } = planned;
    finish_last_migration(local_node)?;
    if root.exists(&kind.config_file(to, *id)) {
        return Ok(());
    }

    let _ha_lock = ha_resources::lock(root)?;

    // Check again: hours may have passed since the plan, and `cias maintenance off` makes no plan.
    let config = GuestConfig::read(root, &kind.config_file(&local_node.identity.name, *id))?;
    let is_running = local::running_guests(local_node.system, *kind)?.contains(id);
    let guest = OwnGuest {
        id: *id,
        config,
        is_running,
        is_resumed: false,
    };
    let check = guest.inspect(local_node)?;
    let mut obstacles = check.obstacles.clone();
    obstacles.extend(objection_to_target(local_node, &guest, &check, to)?);
    if !obstacles.is_empty() {
        return Err(refused(format!(
            "guest {id} cannot move: {}",
            obstacles.join("; ")
        )));
    }

    log::info!("guest {id} goes to {to}");
    if ha::ha_manager_guests(root).contains(id) {
        return ha_manager::migrate(local_node.system, planned);
    }
    if is_running {
        files::write(
            &root.path(MIGRATION_IN_PROGRESS),
            serde_json::to_vec(planned)?,
            0o600,
        )?;
        if !check.is_live {
            runner.run(&commands::shut_down_or_kill(*kind, *id))?;
        }
    }
    let migrate = if check.is_live {
        commands::migrate_live(*kind, *id, to)
    } else {
        commands::migrate(*kind, *id, to)
    };
    let migrate = migrate.timeout(DISK_COPY_TIMEOUT);

    // Where the configuration is afterwards decides, not the exit code.
    let failure = migrate.failure(&runner.output(&migrate)?);
    finish_last_migration(local_node)?;
    ensure!(
        root.exists(&kind.config_file(to, *id)),
        "guest {id} has not gone to {to}, and is here as before: {failure}"
    );
    durability::sync_pmxcfs(root)?;

    // The target has synced a running guest's disks before it started that guest.
    if !is_running {
        let arrival = GuestArrival {
            id: *id,
            kind: *kind,
            archive: None,
            should_start: false,
        };
        local_node.request(&peers::find(root, to)?, request::ReceiveGuest(arrival))?;
    }
    Ok(())
}

/// Restores a guest on this node if need be, syncs its local disks, and starts it if asked to.
pub(crate) fn receive_guest(local_node: &LocalNode, arrival: &GuestArrival) -> Result<()> {
    let system = local_node.system;
    let me = &local_node.identity.name;
    let GuestArrival {
        id,
        kind,
        archive,
        should_start,
    } = arrival;
    if let Some(archive) = archive
        && config::vm_owner(local_node.root, *id).is_none()
    {
        super::adopt::restore_for_older_master(local_node, *id, archive)?;
    }

    if local::running_guests(system, *kind)?.contains(id) {
        return Ok(());
    }

    // A failed sync is reported, but must not keep the guest down.
    let synced = guest_sync::sync_local_disks(local_node.root, &kind.config_file(me, *id))
        .with_context(|| format!("guest {id} is on {me}, but its disks may be incomplete"));
    if !should_start {
        return synced;
    }
    let context = || format!("starting guest {id}");
    match kind {
        GuestKind::Vm | GuestKind::Lxc => {
            move_steps::start(system, me, *id).with_context(context)?;
        }
        GuestKind::OpenVz => {
            system
                .runner
                .run(&commands::start(*kind, *id))
                .with_context(context)?;
        }
    }
    synced
}

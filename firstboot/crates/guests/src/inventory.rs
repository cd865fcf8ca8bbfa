//! Gathers what the planner needs to know of the nodes, and of the guests of a lost node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_host::system::Sysroot;
use cias_platform::cluster::liveness;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::{GuestKind, snippets};
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::{capabilities, pmxcfs, replication};

use crate::moves::{self, MoveRecord};
use crate::outlook::running;
use crate::restore::archive;
use crate::takeover::absence;
use crate::{Guest, GuestState, Inventory, TargetNode};

/// Which nodes count as targets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// Those that can start a guest at once.
    WithLease,
    /// Also those that wait for a lease, which they may get only once a node is declared dead.
    Reachable,
}

/// An inventory of the nodes that accept guests, without any guests yet.
pub fn of_nodes(root: &Sysroot, view: &ElectorView, targets: Targets) -> Result<Inventory> {
    let master = view.leader().map_or(&view.status, |(_, status)| status);
    let open_moves = moves::open(root)?;
    let all_bridges = bridges_of_any_node(root)?;
    let mut inventory = Inventory {
        master: master.name.clone(),
        ..Inventory::default()
    };

    for (host, heartbeat) in view.heartbeats() {
        let name = &host.name;
        let is_ready = (heartbeat.has_lease || targets == Targets::Reachable) && !host.is_leaving;
        // A node in maintenance is the Master only if the others have failed.
        let is_spared =
            *name != master.name && root.try_exists(&peers::maintenance_marker(name))?;
        if is_ready && !is_spared {
            let mut node = target_node(root, name, &all_bridges)?;
            let vms = running::vms_of(root, name, heartbeat);
            let used = used_memory(root, name, &vms, &open_moves);
            node.free_mib = heartbeat.memory_mib.saturating_sub(used);
            inventory.nodes.insert(name.clone(), node);
        }
    }
    Ok(inventory)
}

/// An inventory for moving `guest` to the node `name`, whatever memory that has left.
pub fn for_target(root: &Sysroot, guest: Guest, name: &str) -> Result<Inventory> {
    let node = target_node(root, name, &bridges_of_any_node(root)?)?;
    Ok(Inventory {
        master: name.to_owned(),
        nodes: [(name.to_owned(), node)].into(),
        guests: vec![guest],
    })
}

fn target_node(root: &Sysroot, name: &str, all_bridges: &BTreeSet<String>) -> Result<TargetNode> {
    let mut storages = config::read_storages(root)?;
    storages.retain(|_, storage| !storage.is_usable_on(name));
    let bridges = bridges_file(name).read(root)?;
    Ok(TargetNode {
        free_mib: 0,
        missing_storages: storages.into_keys().collect(),
        missing_bridges: bridges.map_or_default(|own| all_bridges - &own),
        snippets: snippets_file(name).read(root)?,
    })
}

/// A node may have published no list yet. A damaged one must not stop a failover either.
fn bridges_file(node: &str) -> JsonFile<BTreeSet<String>, Replaceable> {
    JsonFile::shared_at(pmxcfs::cias::node_bridges(node))
}

fn snippets_file(node: &str) -> JsonFile<BTreeSet<String>, Replaceable> {
    JsonFile::shared_at(pmxcfs::cias::node_snippets(node))
}

/// A name that no node lists is of a kind that we do not recognise, and keeps no guest from moving.
fn bridges_of_any_node(root: &Sysroot) -> Result<BTreeSet<String>> {
    let mut bridges = BTreeSet::new();
    for node in pmxcfs::node_names(root) {
        bridges.extend(bridges_file(&node).read_or_default(root)?);
    }
    Ok(bridges)
}

/// Tells the other nodes which bridges this one has. Needs quorum.
pub(crate) fn publish_bridges(root: &Sysroot, own_name: &str) -> Result<()> {
    // Open vSwitch does not mark its bridges, and the firewall has one for each NIC of a guest.
    let is_bridge = |name: &String| {
        name.starts_with("vmbr")
            || (root.exists(&format!("/sys/class/net/{name}/bridge")) && !name.starts_with("fwbr"))
    };
    let interfaces = root.try_list_dir("/sys/class/net")?;
    let bridges: BTreeSet<String> = interfaces.into_iter().filter(is_bridge).collect();

    // Without any bridge, the network is being restarted.
    let is_published = bridges_file(own_name).read(root)?.as_ref() == Some(&bridges);
    if bridges.is_empty() || is_published {
        return Ok(());
    }
    bridges_file(own_name).write(root, &bridges)
}

/// Tells the other nodes which snippets this one has on its local storages. Needs quorum.
pub fn publish_snippets(root: &Sysroot, own_name: &str) -> Result<()> {
    let file = snippets_file(own_name);
    let snippets = snippets::list_local(root)?;
    if file.read(root)?.as_ref() == Some(&snippets) || !liveness::is_writable(root) {
        return Ok(());
    }
    file.write(root, &snippets)
}

/// The memory in MiB of the guests that run on `node`, or are on their way to it. We add it up
/// ourselves, because the figures of Proxmox VE lag.
fn used_memory(
    root: &Sysroot,
    node: &str,
    running: &BTreeSet<u32>,
    open_moves: &[MoveRecord],
) -> u64 {
    let read = |file: &String| GuestConfig::read(root, file).ok();
    let mut memory = container_memory(root, node);
    for id in running {
        memory.extend(read(&config::vm_config_file(node, *id)).map(|vm| (*id, vm.memory_mib)));
    }

    for record in open_moves {
        let planned = &record.planned;
        if planned.to == node && !planned.stays_off {
            // The configuration passes through these places in this order, so a search cannot miss it.
            let files = [
                planned.old_config(),
                record.aside_file(),
                planned.new_config(),
            ];
            memory.extend(files.iter().find_map(read).map(|it| (it.id, it.memory_mib)));
        }
    }
    memory.values().sum()
}

/// The memory of a node's containers in MiB, by id. Heartbeats do not say which containers run, so
/// those that start at boot are counted.
pub(crate) fn container_memory(root: &Sysroot, node: &str) -> BTreeMap<u32, u64> {
    let ids = config::containers_of_node(root, node).unwrap_or_default();
    let kind = capabilities::of(root).container_kind;
    ids.iter()
        .filter_map(|id| GuestConfig::read(root, &kind.config_file(node, *id)).ok())
        .filter(|container| container.starts_at_boot)
        .map(|container| (container.id, container.memory_mib))
        .collect()
}

/// The guests of the lost node `name`, and those that it was restoring. One that was on its way to
/// run is [`GuestState::Down`]. The caller decides which of the others are.
pub fn stranded_guests(root: &Sysroot, name: &str, gateway: Option<u32>) -> Result<Vec<Guest>> {
    let open_moves = moves::open(root)?;
    let mut configs = Vec::new();

    for record in &open_moves {
        let planned = &record.planned;
        let is_restoring =
            planned.to == name && planned.method.is_restore() && record.notes.is_none();
        if is_restoring && record.owner(root)?.is_none() && root.try_exists(&record.aside_file())? {
            configs.push((
                planned.from.as_str(),
                GuestConfig::read(root, &record.aside_file())?,
            ));
        }
    }
    let being_restored: BTreeSet<u32> = configs.iter().map(|(_, config)| config.id).collect();
    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, name, kind)?.difference(&being_restored) {
            configs.push((name, GuestConfig::read(root, &kind.config_file(name, *id))?));
        }
    }

    let mut guests = Vec::new();
    for (node, config) in configs {
        let id = config.id;
        let mut guest = Guest::new(config, node, GuestState::Stopped);
        guest.is_gateway = gateway == Some(id);
        if open_moves
            .iter()
            .any(|open| open.planned.id == id && !open.planned.stays_off)
        {
            guest.state = GuestState::Down;
        }
        // These are restored onto the storage `local` where their own is missing.
        let has_fallback = guest.is_gateway || guest.config.kind == GuestKind::OpenVz;
        if has_fallback && guest.config.disk_sharing == DiskSharing::Local {
            guest.storages.clear();
        }
        guests.push(guest);
    }
    Ok(guests)
}

/// An inventory without archives for the node `name`, which the administrator says is off. Its
/// guests are to run if they ran at its last heartbeat, or start at boot.
pub fn of_dead_node(
    root: &Sysroot,
    view: &ElectorView,
    name: &str,
    gateway: Option<u32>,
) -> Result<Inventory> {
    let mut inventory = of_nodes(root, view, Targets::Reachable)?;
    inventory.nodes.remove(name);
    inventory.guests = stranded_guests(root, name, gateway)?;

    let last_running = absence::last_running_guests(view, name).unwrap_or_default();
    for guest in &mut inventory.guests {
        if guest.config.starts_at_boot || last_running.contains_key(&guest.config.id) {
            guest.state = GuestState::Down;
        }
    }
    Ok(inventory)
}

/// Finds the newest archive of a guest that is down and has a local disk. Only file names are read:
/// the restore checks the content.
pub fn look_up_archive(root: &Sysroot, guest: &mut Guest) {
    let GuestConfig {
        kind,
        id,
        disk_sharing,
        ..
    } = guest.config;
    if guest.state == GuestState::Down
        && disk_sharing != DiskSharing::Shared
        && let Some(path) = archive::newest(root, kind, id, guest.is_gateway)
    {
        // A replication job could also replace its replica with the restored disk.
        guest.archive = match replication::job_of_guest(root, id) {
            Ok(None) => Ok(path),
            Ok(Some(job)) => Err(format!(
                "its replica may be newer than its backup: move its configuration to a node with a \
                 replica, or allow a restore with `pvesr delete {job} --force`"
            )),
            Err(error) => Err(format!("it may have a newer replica: {error:#}")),
        };
    }
}

/// Such as "guest 101 (web)".
pub fn describe_guest(guest: &GuestConfig) -> String {
    match guest.name.as_str() {
        "" => format!("guest {}", guest.id),
        name => format!("guest {} ({name})", guest.id),
    }
}

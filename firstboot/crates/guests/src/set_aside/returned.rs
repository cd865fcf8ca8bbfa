//! What a returning node does about guests that were restored elsewhere while it was away: it shuts
//! its old copies down, and sets their disks aside.

use anyhow::Result;
use cias_cluster::ledger_store;
use cias_election::founder::ledger::LedgerState;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::pmxcfs::cias::REMOVED_NODES_DIR;

use super::{SetAsideCopy, superseded};
use crate::{moves, set_aside};

/// The configuration that a guest had on this node before it was taken for a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftoverConfig {
    pub id: u32,
    kind: GuestKind,
    file: String,
    /// The name that this server had at that time, if it has been removed and has joined again
    /// since.
    former_name: Option<String>,
}

/// The names under which this server was removed from the cluster.
pub(crate) fn former_names(root: &Sysroot, own_name: &str) -> Result<Vec<String>> {
    let ledger = ledger_store::read(root)?;
    let own = ledger
        .entries()
        .find(|entry| entry.identity.name == own_name && entry.state != LedgerState::Retired);
    let machine = own.map(|entry| entry.machine);

    let former = ledger
        .entries()
        .filter(|entry| entry.state == LedgerState::Retired && Some(entry.machine) == machine);
    let mut names: Vec<String> = former
        .map(|entry| entry.identity.name.clone())
        .filter(|name| name != own_name)
        .collect();
    // A server that has got its name back has no retired entry.
    if root.try_exists(&format!("{REMOVED_NODES_DIR}/{own_name}"))? {
        names.push(own_name.to_owned());
    }
    Ok(names)
}

/// The leftovers of this node, including those from when it had one of its `former_names`.
pub fn leftovers(
    root: &Sysroot,
    own_name: &str,
    former_names: &[String],
) -> Result<Vec<LeftoverConfig>> {
    let mut leftovers = Vec::new();
    for kind in GuestKind::ALL {
        for id in config::set_aside_guests(root, own_name, kind)? {
            leftovers.push(LeftoverConfig {
                id,
                kind,
                file: config::set_aside_file(kind, own_name, id),
                former_name: None,
            });
        }

        let prefix = format!("{}-", kind.dir_name());
        for former in former_names {
            let directory = format!("{REMOVED_NODES_DIR}/{former}");
            for name in root.try_list_dir(&directory)? {
                let id = name
                    .strip_prefix(&prefix)
                    .and_then(|rest| rest.strip_suffix(".conf.dead")?.parse().ok());
                if let Some(id) = id {
                    leftovers.push(LeftoverConfig {
                        id,
                        kind,
                        file: format!("{directory}/{name}"),
                        former_name: Some(former.clone()),
                    });
                }
            }
        }
    }
    Ok(leftovers)
}

/// Shuts the old copy of a guest down and sets it aside, as far as that is safe now. Returns the
/// copy once it is done. The caller has proven that `/etc/pve` is current.
pub(crate) fn retire_old_copy(
    system: &System,
    own_name: &str,
    leftover: &LeftoverConfig,
) -> Result<Option<SetAsideCopy>> {
    let root = &system.root;
    let LeftoverConfig {
        id,
        kind,
        file,
        former_name,
    } = leftover;
    let is_moving = || moves::find_open(root, *id).map(|open| open.is_some());
    let owner = config::find_guest(root, *id)?;

    match &owner {
        None if is_moving()? => return Ok(None),
        // A process or a disk of the guest may just be arriving here.
        Some((node, kind))
            if GuestConfig::read(root, &kind.config_file(node, *id))?.lock == "migrate" =>
        {
            return Ok(None);
        }
        _ => {}
    }

    let guest = GuestConfig::parse(
        *kind,
        *id,
        &root.read_text(file)?,
        &config::read_storages(root)?,
    );
    if owner.is_none_or(|(node, _)| node != own_name) {
        superseded::shut_down(system, &guest)?;
    }

    // The new node needs the configuration until its copy runs, and gives the guest back if that
    // fails.
    let _lock = set_aside::lock(root)?;
    if is_moving()? || !root.try_exists(file)? {
        return Ok(None);
    }

    let moved = match former_name {
        Some(former) => set_aside::files_moved_at_rejoin(root, former, &guest)?,
        None => Vec::new(),
    };
    let has_disks =
        !moved.is_empty() || !set_aside::abandoned_volumes(root, own_name, &guest)?.is_empty();
    if !has_disks && set_aside::unfinished_copy(root, own_name, *id)?.is_none() {
        files::remove(&root.path(file))?;
        return Ok(None);
    }

    let name = set_aside::name_for_copy(root, own_name, *id)?;
    set_aside::set_guest_aside(system, own_name, &name, &guest, file, moved).map(Some)
}

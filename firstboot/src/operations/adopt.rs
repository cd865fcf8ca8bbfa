//! Before a dead node is removed, hands its remaining guests to live nodes. Failover has left these
//! behind: stopped guests, and those for which no node had enough memory.

use anyhow::Result;
use cias_platform::pmxcfs;

use super::member::Member;
use super::report::Outcome;
use super::request::{self, Adoption, Arrival};
use crate::cluster::peers;
use crate::host::files;
use crate::host::outcome::Class;
use crate::master::guests::archive::{self, Archive, Chooser, Trigger};
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::plan::Room;
use crate::master::guests::restore::Restore;
use crate::master::guests::volume::Volume;
use crate::master::guests::{carry, moves};
use crate::master::steward;
use crate::services::guests::own::Kind;

/// The newest archive that belongs to `guest`; the error says why there is none.
pub(super) fn own_archive(local_node: &Member, guest: &Config) -> Result<Archive> {
    Chooser {
        system: local_node.system,
        guest,
        gateway: local_node.site.gateway_vm(),
        trigger: Trigger::Requested,
    }
    .own()
}

/// On the Master: finds a node for each guest of the dead node `from`.
pub(super) fn all(local_node: &Member, from: &str) -> Result<Outcome> {
    let root = local_node.root;
    let mut nodes = steward::capacity(root, &local_node.view()?, &[], local_node.site.gateway_vm());
    let mut done = Outcome::default();

    for kind in Kind::ALL {
        // An interrupted restore leaves only the configuration that was set aside.
        for id in config::put_aside(root, from, kind) {
            put_back(local_node, kind, from, id)?;
        }
        for id in config::owned_of(root, from, kind)? {
            let guest = Config::read(root, &kind.file(from, id))?;
            let adopted = adopt(local_node, &mut nodes, from, &guest);
            put_back(local_node, kind, from, id)?;
            match adopted {
                Ok(step) => done.steps.push(step),
                Err(error) => done.left.push(format!("guest {id}: {error:#}")),
            }
        }
    }
    Ok(done)
}

/// Gives the configuration that was set aside back to the dead node, unless another node has the
/// guest by now.
fn put_back(local_node: &Member, kind: Kind, from: &str, id: u32) -> Result<()> {
    let root = local_node.root;
    let aside = config::aside_of(kind, from, id);
    if root.has(&aside) && config::find(root, id).is_none() {
        files::rename(&root.path(&aside), &root.path(&kind.file(from, id)))?;
    }
    files::remove(&root.path(&moves::adoption_marker(kind, from, id)))
}

/// Chooses a node for one guest, has that node adopt it, and returns a line for the report.
fn adopt(local_node: &Member, nodes: &mut Room, from: &str, guest: &Config) -> Result<String> {
    let root = local_node.root;
    let &Config { id, kind, .. } = guest;
    let archive = if guest.disks == Disks::Shared {
        None
    } else {
        Some(own_archive(local_node, guest)?.path)
    };

    // A guest that fits nowhere still moves, but stays off.
    let may_start = guest.starts_at_boot && !guest.has_devices;
    let target_with_memory = if may_start {
        nodes.choose(id, guest.memory).ok()
    } else {
        None
    };
    let starts = target_with_memory.is_some();
    let to = target_with_memory
        .or_else(|| nodes.choose(id, 0).ok())
        .unwrap_or_else(|| nodes.master.clone());
    let peer = peers::find(root, &to)?;

    // A restore needs the guest's ID to be free, so the configuration is set aside for it.
    if archive.is_some() {
        pmxcfs::write_shared(&root.path(&moves::adoption_marker(kind, from, id)), "")?;
        files::rename(
            &root.path(&kind.file(from, id)),
            &root.path(&config::aside_of(kind, from, id)),
        )?;
    } else {
        moves::reassign(root, kind, id, from, &to)?;
    }

    log::info!("guest {id} goes to {to}");
    let arrival = Arrival {
        id,
        kind,
        archive,
        starts,
    };
    let adoption = Adoption {
        from: from.to_owned(),
        arrival: arrival.clone(),
    };
    match local_node.order(&peer, request::AdoptGuest(adoption)) {
        // An earlier version can start any guest, and restore a VM. The archive was matched above.
        Err(error)
            if is_older_version(&error) && (kind == Kind::Machine || arrival.archive.is_none()) =>
        {
            local_node.order(&peer, request::ReceiveGuest(arrival.clone()))?;
            Ok(sentence(local_node, &to, &arrival, &[]))
        }
        answer => answer,
    }
}

fn is_older_version(error: &anyhow::Error) -> bool {
    Class::of(error) == Class::Refused && error.to_string().contains("has an older version")
}

/// On the new node: restores and starts a guest as requested, and returns a line for the report.
pub(super) fn receive(local_node: &Member, adoption: Adoption) -> Result<String> {
    let me = &local_node.place.name;
    let Adoption { from, mut arrival } = adoption;
    let Arrival {
        id, kind, starts, ..
    } = arrival;

    let mut notes = Vec::new();
    if let Some(planned) = &arrival.archive {
        let restored = restore(local_node, &config::aside_of(kind, &from, id), planned)?;
        arrival.archive = Some(restored.path);
        notes = restored.notes;
    }
    notes.extend(carry::eject_missing_media(
        local_node.root,
        &kind.file(me, id),
    )?);

    if starts {
        carry::start(local_node.system, me, id)?;
    }
    Ok(sentence(local_node, me, &arrival, &notes))
}

/// Restores a VM for a Master of an earlier version, which does not name the dead node.
pub(super) fn restore_for_older_master(local_node: &Member, id: u32, archive: &str) -> Result<()> {
    let mut candidates: Vec<String> = pmxcfs::node_names(local_node.root)
        .iter()
        .map(|node| config::aside(node, id))
        .collect();
    candidates.retain(|file| local_node.root.has(file));
    let [previous] = &candidates[..] else {
        anyhow::bail!(
            "found {} earlier configurations of guest {id}, wanted one",
            candidates.len()
        );
    };

    restore(local_node, previous, archive)?;
    Ok(())
}

fn restore(local_node: &Member, previous_config: &str, planned_archive: &str) -> Result<Archive> {
    let restore = Restore {
        system: local_node.system,
        me: &local_node.place.name,
        previous: previous_config,
        is_lost: &Volume::is_local,
        gateway: local_node.site.gateway_vm(),
        trigger: Trigger::Requested,
    };
    restore.run(planned_archive)
}

fn sentence(local_node: &Member, node: &str, arrival: &Arrival, notes: &[String]) -> String {
    let restored = arrival.archive.as_ref().map(|path| {
        format!(
            ", RESTORED from {}",
            archive::with_age(local_node.root, path)
        )
    });
    let state = if arrival.starts { "" } else { ", and is off" };
    let mut parts = vec![format!(
        "guest {} is on {node}{}{state}",
        arrival.id,
        restored.unwrap_or_default()
    )];
    parts.extend_from_slice(notes);
    parts.join("; ")
}

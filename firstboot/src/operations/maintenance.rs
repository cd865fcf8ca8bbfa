//! `cias maintenance`: a node in maintenance accepts no guests, raises no alarm and is not removed.

use anyhow::Result;
use cias_platform::pmxcfs;

use super::evacuate::Evacuation;
use super::last_copies;
use super::member::Member;
use super::report::Outcome;
use super::request::{self, Trip};
use crate::cluster::{disk, peers};
use crate::host::files;
use crate::master::guests::config::Config;
use crate::master::guests::volume::Volume;
use crate::services::moosefs::conf::DRAINING;

/// Marks a node as in maintenance. The marker lists where its guests go, so that they can return.
pub(super) fn mark(local_node: &Member, name: &str, new_migrations: &[Trip]) -> Result<()> {
    let file = peers::maintenance(name);
    let mut migrations: Vec<Trip> = local_node.root.json(&file).unwrap_or_default();
    migrations.retain(|old| new_migrations.iter().all(|new| new.id != old.id));
    migrations.extend_from_slice(new_migrations);

    pmxcfs::write_shared(
        &local_node.root.path(&file),
        serde_json::to_vec(&migrations)?,
    )?;
    disk::sync(local_node.root)?;
    local_node.members()?;
    Ok(())
}

fn unmark(local_node: &Member, name: &str) -> Result<()> {
    files::remove(&local_node.root.path(&peers::maintenance(name)))?;
    local_node.members()?;
    Ok(())
}

/// The nodes that were in maintenance when the peers were last refreshed.
fn marked_nodes(local_node: &Member) -> Vec<String> {
    peers::all(local_node.root)
        .into_iter()
        .filter(|peer| peer.in_maintenance)
        .map(|peer| peer.name)
        .collect()
}

/// Starts maintenance on this node and migrates its guests away. Unless `is_forced`, no chunk may
/// depend on this node. If `node` names another node, which may be unreachable, it is only marked.
pub fn on(local_node: &Member, node: Option<&str>, is_forced: bool) -> Result<Outcome> {
    let _lock = local_node.lock()?;
    local_node.members()?;
    let name = peers::find(local_node.root, node.unwrap_or(&local_node.place.name))?.name;

    let mut done = Outcome::default();
    if name == local_node.place.name {
        done = evacuate_this_node(local_node, is_forced)?;
    } else {
        mark(local_node, &name, &[])?;
        if local_node.view()?.hears(&name) {
            done.left
                .push(format!("`cias maintenance on` on {name} moves its guests"));
        }
    }
    done.steps.push(format!(
        "{name} is in maintenance until `cias maintenance off`"
    ));
    Ok(done)
}

fn evacuate_this_node(local_node: &Member, is_forced: bool) -> Result<Outcome> {
    let name = &local_node.place.name;
    let mut done = Outcome::default();
    let mut evacuation = Evacuation::plan(local_node, false)?;
    let marked_before = marked_nodes(local_node);
    if !is_forced {
        let has_copied = last_copies::ensure_copied(local_node)?;
        if has_copied {
            done.steps.push(format!(
                "the chunks that only {name} had were copied to other nodes"
            ));
            // Copying has taken minutes, so the plan may be stale.
            evacuation = Evacuation::plan(local_node, false)?;
        }
    }
    mark(local_node, name, &evacuation.trips)?;

    // Another node may have begun its own maintenance meanwhile, and counted on this node's copies.
    let is_new = |other: &String| other != name && !marked_before.contains(other);
    if !is_forced && marked_nodes(local_node).iter().any(is_new) {
        let rechecked = last_copies::ensure_copied(local_node);
        if rechecked.is_err() && !marked_before.contains(name) {
            unmark(local_node, name)?;
        }
        rechecked?;
    }

    done.add(evacuation.carry_out(local_node)?);
    if let Some(unreachable) = local_node.missed() {
        done.left.push(format!(
            "leave {name} on until {unreachable} is back: the others have no majority"
        ));
    }
    Ok(done)
}

/// Ends maintenance, which also cancels an interrupted `cias leave`. All guests but the gateway VM
/// come back.
pub fn off(local_node: &Member, node: Option<&str>) -> Result<Outcome> {
    let root = local_node.root;
    let _lock = local_node.lock()?;
    let members = local_node.members()?;
    let name = peers::find(root, node.unwrap_or(&local_node.place.name))?.name;
    let file = peers::maintenance(&name);
    let mut done = Outcome::default();

    if name == local_node.place.name && root.has(DRAINING) {
        last_copies::end_drain(local_node)?;
    }

    let is_reachable = local_node.view()?.hears(&name);
    for Trip { id, kind, to } in root.json::<Vec<Trip>>(&file).unwrap_or_default() {
        // A guest that has moved on since stays where it is.
        let host = members
            .iter()
            .find(|peer| peer.name == to && root.has(&kind.file(&to, id)));
        let Some(host) = host else {
            continue;
        };
        if Some(id) == local_node.site.gateway_vm() {
            continue;
        }
        if !is_reachable {
            done.left.push(format!(
                "guest {id} stays on {to}, as {name} is unreachable"
            ));
            continue;
        }

        log::info!("guest {id} comes back from {to}");
        let guest = Config::read(root, &kind.file(&to, id))?;
        let has_local_files = guest.volumes.iter().any(Volume::is_local);
        let migration = Trip {
            id,
            kind,
            to: name.clone(),
        };
        let sent = if has_local_files {
            local_node.order(host, request::SendGuestWithoutOverwriting(migration))
        } else {
            local_node.order(host, request::SendGuest(migration))
        };
        match sent {
            Ok(()) => done.steps.push(format!("guest {id} is on {name}")),
            Err(error) => done
                .left
                .push(format!("guest {id} has not come back: {error:#}")),
        }
    }

    unmark(local_node, &name)?;
    done.steps.push(format!("{name} is not in maintenance"));
    Ok(done)
}

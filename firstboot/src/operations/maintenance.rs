//! `cias maintenance`: a node takes no guests, raises no alarm and is not removed.

use anyhow::Result;

use super::evacuate::{Evacuation, Trip};
use super::last_copies;
use super::member::{Member, Outcome};
use super::order::Order;
use crate::cluster::{disk, peers};
use crate::host::files;
use crate::master::guests::config::Config;
use crate::master::guests::volume::Volume;
use crate::services::moosefs::conf::DRAINING;

/// Marks a node. The mark has the trips of its guests, for their way back.
pub(super) fn mark(member: &Member, name: &str, more: &[Trip]) -> Result<()> {
    let file = peers::maintenance(name);
    let mut trips: Vec<Trip> = member.root.json(&file).unwrap_or_default();
    trips.retain(|old| more.iter().all(|new| new.id != old.id));
    files::write_shared(
        &member.root.path(&file),
        serde_json::to_vec(&[&trips, more].concat())?,
    )?;
    disk::sync(member.root)?;
    member.members().map(drop)
}

fn unmark(member: &Member, name: &str) -> Result<()> {
    files::remove(&member.root.path(&peers::maintenance(name)))?;
    member.members().map(drop)
}

/// The nodes that were in maintenance when the members were last read.
fn marked_nodes(member: &Member) -> Vec<String> {
    peers::all(member.root)
        .into_iter()
        .filter(|peer| peer.in_maintenance)
        .map(|peer| peer.name)
        .collect()
}

/// Begins it for this node, whose guests go. Unless it `is_forced`, no chunk may depend on this node. Another `node`,
/// which may be unreachable, is only marked.
pub fn on(member: &Member, node: Option<&str>, is_forced: bool) -> Result<Outcome> {
    let _lock = member.lock()?;
    member.members()?;
    let name = peers::find(member.root, node.unwrap_or(&member.place.name))?.name;
    let mut done = Outcome::default();
    if name == member.place.name {
        let mut evacuation = Evacuation::plan(member, false)?;
        let marked_before = marked_nodes(member);
        if !is_forced && last_copies::ensure_copied(member)? {
            done.steps.push(format!(
                "the chunks that only {name} had were copied to other nodes"
            ));
            // That has taken minutes.
            evacuation = Evacuation::plan(member, false)?;
        }

        mark(member, &name, &evacuation.trips)?;
        // Another node may have begun its own maintenance meanwhile, and counted on this node's copies.
        let is_new = |other: &String| *other != name && !marked_before.contains(other);
        if !is_forced
            && marked_nodes(member).iter().any(is_new)
            && let Err(refusal) = last_copies::ensure_copied(member)
        {
            if !marked_before.contains(&name) {
                unmark(member, &name)?;
            }
            return Err(refusal);
        }

        done.add(evacuation.carry_out(member)?);
        let warning =
            |silent| format!("leave {name} on until {silent} is back: the others have no majority");
        done.left.extend(member.missed().map(warning));
    } else {
        mark(member, &name, &[])?;
        done.left.extend(
            member
                .view()?
                .hears(&name)
                .then(|| format!("`cias maintenance on` on {name} moves its guests")),
        );
    }
    done.steps.push(format!(
        "{name} is in maintenance until `cias maintenance off`"
    ));
    Ok(done)
}

/// Ends it, and calls a `cias leave` off that was cut short. The guests come back, but for the gateway.
pub fn off(member: &Member, node: Option<&str>) -> Result<Outcome> {
    let root = member.root;
    let _lock = member.lock()?;
    let members = member.members()?;
    let name = peers::find(root, node.unwrap_or(&member.place.name))?.name;
    let file = peers::maintenance(&name);
    let mut done = Outcome::default();
    if name == member.place.name && root.has(DRAINING) {
        last_copies::end_drain(member)?;
    }
    let is_heard = member.view()?.hears(&name);
    for Trip { id, kind, to } in root.json::<Vec<Trip>>(&file).unwrap_or_default() {
        // One that has moved on since stays where it is.
        let host = members
            .iter()
            .find(|peer| peer.name == to && root.has(&kind.file(&to, id)));
        let Some(host) = host.filter(|_| Some(id) != member.site.gateway_vm()) else {
            continue;
        };
        if !is_heard {
            done.left
                .push(format!("guest {id} stays on {to}, as {name} is silent"));
            continue;
        }
        member.say(&format!("guest {id} comes back from {to}"));
        let guest = Config::read(root, &kind.file(&to, id))?;
        let has_local_files = guest.volumes.iter().any(Volume::is_local);
        let send = if has_local_files {
            Order::SendWithoutOverwriting
        } else {
            Order::Send
        };
        match member.order(
            host,
            send(Trip {
                id,
                kind,
                to: name.clone(),
            }),
        ) {
            Ok(()) => done.steps.push(format!("guest {id} is on {name}")),
            Err(error) => done
                .left
                .push(format!("guest {id} has not come back: {error:#}")),
        }
    }
    unmark(member, &name)?;
    done.steps.push(format!("{name} is not in maintenance"));
    Ok(done)
}

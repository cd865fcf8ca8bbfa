//! `cias maintenance`: a node takes no guests, raises no alarm and is not removed.

use anyhow::Result;

use super::evacuate::{Evacuation, Trip};
use super::member::{Member, Outcome};
use super::order::Order;
use crate::cluster::{disk, peers};
use crate::host::files;
use crate::services::moosefs::conf::DRAINING;
use crate::services::storage::schedule::GATEWAY;

/// Marks a node. The mark has the trips of its guests, for their way back.
pub(super) fn mark(member: &Member, name: &str, more: &[Trip]) -> Result<()> {
    let file = peers::maintenance(name);
    let mut trips: Vec<Trip> = member.root.json(&file).unwrap_or_default();
    trips.retain(|old| more.iter().all(|new| new.id != old.id));
    files::write_shared(&member.root.path(&file), serde_json::to_vec(&[&trips, more].concat())?)?;
    disk::sync(member.root)?;
    member.members().map(drop)
}

/// Begins it for this node, whose guests go. Another `node`, which may be silent, is only marked.
pub fn on(member: &Member, node: Option<&str>) -> Result<Outcome> {
    let _lock = member.lock()?;
    member.members()?;
    let name = peers::find(member.root, node.unwrap_or(&member.place.name))?.name;
    let mut done = Outcome::default();
    if name == member.place.name {
        let evacuation = Evacuation::plan(member, false)?;
        mark(member, &name, &evacuation.trips)?;
        done = evacuation.carry_out(member)?;
        let warning = |silent| format!("leave {name} on until {silent} is back: the others have no majority");
        done.left.extend(member.missed().map(warning));
    } else {
        mark(member, &name, &[])?;
        done.left.extend(
            member.view()?.hears(&name).then(|| format!("`cias maintenance on` on {name} moves its guests")),
        );
    }
    done.steps.push(format!("{name} is in maintenance until `cias maintenance off`"));
    Ok(done)
}

/// Ends it, and calls a `cias leave` off that was cut short. The guests come back, but for the gateway.
pub fn off(member: &Member, node: Option<&str>) -> Result<Outcome> {
    let (root, _lock, members) = (member.root, member.lock()?, member.members()?);
    let name = peers::find(root, node.unwrap_or(&member.place.name))?.name;
    let (file, mut done) = (peers::maintenance(&name), Outcome::default());
    if name == member.place.name && root.has(DRAINING) {
        files::remove(&root.path(DRAINING))?;
        member.converge()?;
    }
    let is_heard = member.view()?.hears(&name);
    for Trip { id, kind, to } in root.json::<Vec<Trip>>(&file).unwrap_or_default() {
        // One that has moved on since stays where it is.
        let host = members.iter().find(|peer| peer.name == to && root.has(&kind.file(&to, id)));
        let Some(host) = host.filter(|_| id != GATEWAY) else { continue };
        if !is_heard {
            done.left.push(format!("guest {id} stays on {to}, as {name} is silent"));
            continue;
        }
        member.say(&format!("guest {id} comes back from {to}"));
        match member.order(host, Order::Send(Trip { id, kind, to: name.clone() })) {
            Ok(()) => done.steps.push(format!("guest {id} is on {name}")),
            Err(error) => done.left.push(format!("{error:#}")),
        }
    }
    files::remove(&root.path(&file))?;
    member.members()?;
    done.steps.push(format!("{name} is not in maintenance"));
    Ok(done)
}

//! The Master removes a node that has been silent for long, unless a person must decide.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Look;
use crate::cluster::peers;
use crate::master::guard::view::{Certainty, Report, View};
use crate::master::guests::config::{self, Config, Disks};
use crate::notify::event;
use crate::operations::member::{Member, Outcome};
use crate::operations::remove;
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;

/// One silence of one node.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Silence {
    /// When it was first found.
    since: Duration,
    /// When the guard last heard the node. With another time it is another silence.
    heard: Option<Duration>,
    /// Another node was silent at the same time.
    had_company: bool,
    is_told: bool,
}

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let (member, mut done) = (look.member, Outcome::default());
    let Some(view) = View::read(member.root).filter(|view| view.is_master) else {
        look.note(&())?;
        return Ok(Outcome::of(["only an elected Master watches the nodes"]));
    };
    let all = member.members().unwrap_or_else(|_| peers::all(member.root));
    // A node of an earlier version has no guard, and is online all the same.
    let online = member.quorum().unwrap_or_default();
    let silent: Vec<_> =
        all.iter().filter(|peer| !view.hears(&peer.name) && !online.is_online(&peer.name)).collect();
    let (before, mut after): (BTreeMap<String, Silence>, _) = (look.recall(), BTreeMap::new());
    let term = Duration::from_mins(member.site.watch.minutes.into());
    for peer in &silent {
        let name = &peer.name;
        if peer.in_maintenance || term.is_zero() {
            done.steps.push(format!(
                "{name} is silent, and stays: {}",
                if term.is_zero() { "watch.minutes is 0" } else { "it is in maintenance" }
            ));
            continue;
        }
        let heard = view.peers.values().find(|other| other.card.name == *name).map(|other| other.heard);
        let known = before.get(name).copied().filter(|known| known.heard == heard);
        let mut silence =
            known.unwrap_or(Silence { since: look.now, heard, had_company: false, is_told: false });
        silence.had_company |= silent.len() > 1;
        if let Some(left) = (silence.since + term).checked_sub(look.now).filter(|left| !left.is_zero()) {
            done.steps
                .push(format!("{name} is silent, and has {} more minutes", left.as_secs().div_ceil(60)));
        } else if let Some(why) = objection(member, name, all.len(), silence)? {
            let (sentence, way_out) = (
                format!("{name} is silent, and is not removed: {why}"),
                format!("if it is off for good: `cias remove {name}`"),
            );
            if look.acts && !std::mem::replace(&mut silence.is_told, true) {
                member.tell(
                    event::Kind::NodesSilent,
                    &format!("{name} is silent"),
                    &way_out,
                    std::slice::from_ref(&sentence),
                );
            }
            done.add(Outcome { steps: vec![sentence], left: vec![way_out] });
        } else if look.acts {
            done.add(remove::dead(member, name)?);
        } else {
            done.steps.push(format!("{name} is removed"));
        }
        after.insert(name, silence);
    }
    look.note(&after)?;
    Ok(if silent.is_empty() { Outcome::of(["all nodes are heard"]) } else { done })
}

/// Why this one of `count` nodes is not removed by itself.
fn objection(member: &Member, name: &str, count: usize, silence: Silence) -> Result<Option<&'static str>> {
    let root = member.root;
    let machines = config::owned(root, name)?;
    let is_local = |id: &u32| {
        !Config::read(root, &config::file(name, *id)).is_ok_and(|guest| guest.disks == Disks::Shared)
    };
    let objections = [
        (count <= 2, "the site has only two nodes"),
        (silence.had_company, "several nodes were silent at once, as when a switch or a fuse fails"),
        (
            Report::last(root).gone.get(name).is_none_or(|gone| *gone == Certainty::Unsure),
            "its guests may still run, as no watchdog is known to have stopped them",
        ),
        (
            !config::owned_of(root, name, Kind::Container)?.is_empty(),
            "it has containers, which may still run",
        ),
        (
            !machines.is_empty() && !member.site.guests.restart(),
            "it has guests, and guests.takeover is \"leave\"",
        ),
        (machines.iter().any(is_local), "guests have their disks on it"),
        (
            Server::of(root, &member.site)?.matrix(true)?.missing() > 0,
            "it may have the only copy of some chunks",
        ),
    ];
    Ok(objections.into_iter().find_map(|(holds, why)| holds.then_some(why)))
}

//! The Master removes a node that has been silent for long, unless a person must decide.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Look;
use crate::cluster::peers;
use crate::master::guard::seat::Peer;
use crate::master::guard::view::{Certainty, Report, View};
use crate::master::guests::config::{self, Config, Disks};
use crate::notify::event;
use crate::operations::member::{Member, Outcome};
use crate::operations::{forget, remove};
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
    if look.acts {
        done.add(forget::resume(member)?);
    }
    let all = member.members().unwrap_or_else(|_| peers::all(member.root));
    let silent: Vec<_> = all.iter().filter(|peer| !member.hears(&peer.name)).collect();
    let (before, mut after): (BTreeMap<String, Silence>, _) = (look.recall(), BTreeMap::new());
    let term = Duration::from_mins(member.site.watch.minutes.into());
    for peer in &silent {
        let name = &peer.name;
        if peer.in_maintenance || term.is_zero() {
            let why = if term.is_zero() { "watch.minutes is 0" } else { "it is in maintenance" };
            done.steps.push(format!("{name} is silent, and stays: {why}"));
            continue;
        }
        let heard = last_word(&view, name).map(|other| other.heard);
        let known = before.get(name).copied().filter(|known| known.heard == heard);
        let mut silence =
            known.unwrap_or(Silence { since: look.begin(), heard, had_company: false, is_told: false });
        silence.had_company |= silent.len() > 1;
        let left = (silence.since + term).saturating_sub(look.now);
        if left.is_zero() {
            done.add(conclude(look, &view, name, all.len(), &mut silence));
        } else {
            let minutes = left.as_secs().div_ceil(60);
            done.steps.push(format!("{name} is silent, and has {minutes} more minutes"));
        }
        after.insert(name, silence);
    }
    look.note(&after)?;
    Ok(if done == Outcome::default() { Outcome::of(["all nodes are heard"]) } else { done })
}

/// What the guard has last heard of this node.
fn last_word<'v>(view: &'v View, name: &str) -> Option<&'v Peer> {
    view.peers.values().filter(|other| other.card.name == name).max_by_key(|other| other.heard)
}

/// Removes this one of `count` nodes, whose time is over. If that may not be or fails, one mail says why.
fn conclude(look: &Look, view: &View, name: &str, count: usize, silence: &mut Silence) -> Outcome {
    let member = look.member;
    let removed = objection(member, view, name, count, *silence).and_then(|objection| match objection {
        Some(objection) => anyhow::bail!(objection),
        None if look.acts => remove::dead(member, name),
        None => Ok(Outcome::of([format!("{name} is removed")])),
    });
    removed.unwrap_or_else(|why| {
        let done = Outcome {
            steps: vec![format!("{name} is silent, and is not removed: {why:#}")],
            left: vec![format!("if it is off for good: `cias remove {name}`")],
        };
        if look.acts && !std::mem::replace(&mut silence.is_told, true) {
            member.tell(event::Kind::NodesSilent, &format!("{name} is silent"), &done.left[0], &done.steps);
        }
        done
    })
}

/// Why the node is not removed without a person. What cannot be found out is an error, so that the node stays.
fn objection(
    member: &Member,
    view: &View,
    name: &str,
    count: usize,
    silence: Silence,
) -> Result<Option<&'static str>> {
    let root = member.root;
    let machines = config::owned(root, name)?;
    let is_local = |id: &u32| {
        !Config::read(root, &config::file(name, *id)).is_ok_and(|guest| guest.disks == Disks::Shared)
    };
    let is_unsure = Report::last(root).gone.get(name).is_none_or(|gone| *gone == Certainty::Unsure);
    let objections = [
        (count <= 2, "the site has only two nodes"),
        (silence.had_company, "several nodes were silent at once, as when a switch or a fuse fails"),
        (
            last_word(view, name).is_some_and(|other| other.card.is_leaving),
            "it was shut down in order, and may be meant to come back",
        ),
        (is_unsure, "its guests may still run, as no watchdog is known to have stopped them"),
        (
            !config::owned_of(root, name, Kind::Container)?.is_empty(),
            "it has containers, which may still run",
        ),
        (
            !machines.is_empty() && !member.site.guests.restart(),
            "it has guests, and guests.takeover is \"leave\"",
        ),
        (machines.iter().any(is_local), "guests have their disks on it"),
    ];
    if let Some((_, why)) = objections.into_iter().find(|(holds, _)| *holds) {
        return Ok(Some(why));
    }
    let missing = Server::of(root, &member.site)?.matrix(true)?.missing();
    Ok((missing > 0).then_some("it may have the only copy of some chunks"))
}

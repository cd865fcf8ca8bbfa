//! The role moves because a person says so: `cias switch`, `cias release`, `cias promote --alone`, a shutdown.

use std::io::BufRead;
use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::guard::halt::must_wait_before_power_off;
use super::guard::state::Phase;
use super::guard::view::{ALONE, View};
use super::guard::wire::{Card, Obstacle};
use super::role;
use super::steward::LOG;
use super::steward::channel::Channel;
use super::steward::serve::{Request, ask};
use crate::cluster::mismatch;
use crate::election::MachineId;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::host::{command, files};
use crate::services::keepalived::conf::MANUAL;
use crate::services::moosefs::{self, detect};
use crate::site::{Site, installed};
use crate::state::role::is_voting;

/// How long a takeover may take.
const TAKEOVER: Duration = Duration::from_mins(5);

/// How long a node that shuts down waits for the others to go on without it.
const LEAVE: Duration = Duration::from_secs(45);

/// How much longer it waits in a shutdown of the whole site, where another node may still be shutting guests down.
const SITE_SHUTDOWN: Duration = Duration::from_mins(4);

fn refused(why: &str) -> anyhow::Error {
    Class::Refused.error(format!(
        "the role is not moved, and nothing was changed: {why}"
    ))
}

/// Refuses on a node that takes no part in failover because of its packages.
fn refuse_package_mismatch(root: &Sysroot) -> Result<()> {
    mismatch::explanation(root).map_or(Ok(()), |why| Err(refused(&why)))
}

fn view(root: &Sysroot) -> Result<View> {
    if !is_voting(root) {
        return Err(refused(
            "the nodes do not vote yet, so that the founder stays the Master: `cias status` tells why",
        ));
    }
    View::read(root).ok_or_else(|| {
        Class::TryLater.error("the guard of this node is silent: `cias status` tells why")
    })
}

/// `cias switch`: makes the node with this name or address the Master, or else this one.
pub fn switch(root: &Sysroot, node: Option<&str>, is_forced: bool) -> Result<String> {
    command::logged(root, "cias switch", LOG, |system| {
        refuse_package_mismatch(root)?;
        let site = installed::load(root)?;
        if node.is_none() && !is_voting(root) {
            role::is_master(system, &site).map_err(|error| refused(&format!("{error:#}")))?;
            return Ok("this node is the Master already".to_owned());
        }
        let view = view(root)?;
        let (id, card) = find(&view, node)?;
        let name = if id == view.me {
            "this node"
        } else {
            &card.name
        };
        if card.phase == Phase::Master {
            return Ok(format!("{name} is the Master already"));
        }
        if let Some(why) = refusal_of_switch(&view, id) {
            return Err(refused(&why));
        }
        let doubts = if is_forced {
            Vec::new()
        } else {
            doubts(system, &site, &view, card)?
        };
        if !doubts.is_empty() {
            return Err(refused(&format!(
                "{}; --force switches all the same",
                doubts.join("; ")
            )));
        }
        release_all(&site, &view)?;
        system.log.say(&format!(
            "switch: {name} takes the addresses, and then the metadata"
        ));
        set_manual(&site, card, true)?;
        // A node that cannot take over must not go on taking the addresses from one that can.
        await_master(system, id, name).inspect_err(|_| drop(set_manual(&site, card, false)))?;
        Ok(format!(
            "{name} is the Master, and takes the role back after a failure until `cias release`"
        ))
    })
}

/// Why the node `id` cannot get the role, not even with `--force`.
pub(super) fn refusal_of_switch(view: &View, id: MachineId) -> Option<String> {
    let Some((_, card)) = view.living().find(|(other, _)| *other == id) else {
        return Some("that node is not heard".to_owned());
    };
    let name = if id == view.me {
        "this node"
    } else {
        &card.name
    };
    if !view.is_voter(id) || card.is_leaving {
        return Some(format!(
            "{name} has no vote, or shuts down: `cias status` there tells more"
        ));
    }
    card.obstacle
        .map(|obstacle| format!("{name} cannot be the Master: {}", obstacle.explanation()))
}

/// Why this node may not make itself the only voter.
pub(super) fn refusal_of_promote(view: &View) -> Option<String> {
    if let Some((_, card)) = view
        .leader()
        .filter(|(_, card)| card.phase == Phase::Master)
    {
        return Some(format!(
            "{} is the Master: `cias switch` moves the role",
            card.name
        ));
    }
    let cannot_save = view
        .card
        .obstacle
        .filter(|obstacle| *obstacle == Obstacle::CannotSave);
    cannot_save
        .map(|obstacle| format!("this node cannot be the Master: {}", obstacle.explanation()))
}

fn find<'v>(view: &'v View, node: Option<&str>) -> Result<(MachineId, &'v Card)> {
    let Some(node) = node else {
        return Ok((view.me, &view.card));
    };
    let nodes = || view.living().filter(|(_, card)| card.address.is_some());
    let name = node.split('.').next().unwrap_or(node);
    nodes()
        .find(|(_, card)| card.name.eq_ignore_ascii_case(name) || card.address == node.parse().ok())
        .ok_or_else(|| {
            let names: Vec<&str> = nodes().map(|(_, card)| &*card.name).collect();
            Class::BadInput.error(format!(
                "found the node {node:?}, wanted one that is heard now: {}",
                names.join(", ")
            ))
        })
}

/// What speaks against a switch to the node with this `card`.
fn doubts(system: &System, site: &Site, view: &View, card: &Card) -> Result<Vec<String>> {
    let mut doubts = Vec::new();
    if card.priority == 0 {
        doubts.push(format!(
            "{} has the priority 0, by site.toml or for its hardware",
            card.name
        ));
    }
    if view
        .leader()
        .is_none_or(|(_, leader)| leader.phase != Phase::Master)
    {
        doubts.push("no Master serves now that could hand over".to_owned());
        return Ok(doubts);
    }
    let dialect = detect::dialect(&system.root)?.context("MooseFS is not installed")?;
    let servers = moosefs::ask::chunkservers(
        dialect,
        SocketAddrV4::new(site.network.vip, moosefs::ask::PORT),
    )?;
    let away = servers.iter().filter(|server| !server.is_connected);
    doubts.extend(away.map(|server| format!("the chunkserver at {} is away", server.address)));
    Ok(doubts)
}

fn set_manual(site: &Site, card: &Card, is_manual: bool) -> Result<()> {
    let mut channel = Channel::connect(
        card.address.context("a witness has no keepalived")?,
        &site.secrets.key,
        &|_| true,
    )?;
    ask(&mut channel, &Request::Manual(is_manual))
        .with_context(|| format!("setting keepalived up on {}", card.name))
}

/// Waits for the end of this node's next takeover, which must succeed.
fn await_master(system: &System, id: MachineId, name: &str) -> Result<()> {
    let mut has_begun = false;
    let has_succeeded = await_until(system.runner, TAKEOVER, || {
        match View::read(&system.root)?
            .living()
            .find(|(other, _)| *other == id)
            .map(|(_, card)| card.phase)
        {
            Some(Phase::Master) => return Some(true),
            Some(Phase::Voter) | None if has_begun => return Some(false),
            phase => has_begun |= phase == Some(Phase::Taker),
        }
        None
    })?;
    ensure!(
        has_succeeded == Some(true),
        "{name} has not become the Master: {LOG} there tells why"
    );
    Ok(())
}

/// Gives each living node its own priority back, and returns the names of those that had another one.
fn release_all<'v>(site: &Site, view: &'v View) -> Result<Vec<&'v str>> {
    let manual = view.living().filter(|(_, card)| card.priority == MANUAL);
    manual
        .map(|(_, card)| set_manual(site, card, false).map(|()| &*card.name))
        .collect()
}

/// `cias release`: ends what `cias switch` has set.
pub fn release(root: &Sysroot) -> Result<String> {
    command::logged(root, "cias release", LOG, |_| {
        let site = installed::load(root)?;
        let names = if is_voting(root) {
            release_all(&site, &view(root)?)?.join(", ")
        } else {
            String::new()
        };
        Ok(if names.is_empty() {
            "no node that is heard has the priority of a switch by hand".to_owned()
        } else {
            format!("{names} has its own priority again")
        })
    })
}

/// `cias promote --alone`: makes this node the only voter, once the cluster's name was read from `answer`.
pub fn go_on_alone(root: &Sysroot, mut answer: impl BufRead) -> Result<String> {
    command::logged(root, "cias promote --alone", LOG, |system| {
        refuse_package_mismatch(root)?;
        let site = installed::load(root)?;
        let without_master = || {
            let view = view(root)?;
            match refusal_of_promote(&view) {
                Some(why) => Err(refused(&why)),
                None => Ok(view),
            }
        };
        without_master()?;
        let cluster = &site.site.cluster_name;
        eprintln!(
            "This node becomes the Master without a majority, with the freshest metadata that it can reach.\n\
             All that only the silent nodes have IS LOST: they set it aside when they return.\n\
             If they are only cut off, there are TWO MASTERS. Make sure that they are off.\n\
             Type the cluster's name, {cluster}, to go on:"
        );
        let mut typed = String::new();
        answer.read_line(&mut typed).context("reading the answer")?;
        if typed.trim() != cluster {
            return Err(refused(&format!(
                "found the answer {:?}, wanted {cluster}",
                typed.trim()
            )));
        }
        let view = without_master()?;
        if view.card.priority == 0 {
            set_manual(&site, &view.card, true)?;
        }
        files::write(&root.path(ALONE), "", 0o644)?;
        await_master(system, view.me, "this node")?;
        Ok("this node is the Master; each node that returns gets its vote back".to_owned())
    })
}

/// Waits until the others have taken this node off the list of voters, so that they keep their majority while it
/// is off. Its guard asks for that as soon as its services have ended.
///
/// In a shutdown of the whole site it keeps its vote, and waits until all nodes have ended their services.
pub(super) fn give_vote_back(system: &System) -> Result<()> {
    let is_needed =
        || View::read(&system.root).is_some_and(|view| must_wait_before_power_off(&view));
    let wait = |limit| await_until(system.runner, limit, || (!is_needed()).then_some(()));
    if wait(LEAVE)?.is_some() {
        return Ok(());
    }

    if !View::read(&system.root).is_some_and(|view| view.is_site_shutdown()) {
        system.log.say(
            "warning: no Master has taken this node's vote back, so that it counts as silent while it is off",
        );
    } else if wait(SITE_SHUTDOWN)?.is_none() {
        system.log.say("warning: the site shuts down, and this node goes off before all others have ended their services");
    }
    Ok(())
}

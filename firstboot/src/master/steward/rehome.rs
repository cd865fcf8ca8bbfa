//! What the Master does for the guests: it gives those of a dead node to the living, and fetches the gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};

use super::silence::{self, Gone};
use super::{Steward, locked};
use crate::cluster::members::Members;
use crate::cluster::{cman, conf, lone, peers};
use crate::election::MachineId;
use crate::host::clock;
use crate::host::runner::Host;
use crate::host::system::Sysroot;
use crate::host::wait::await_soon;
use crate::master::guard::message::Reign;
use crate::master::guard::view::View;
use crate::master::guests::carry::{line, part};
use crate::master::guests::config::{self, Config};
use crate::master::guests::life::{LIFE, WAIT};
use crate::master::guests::moves::{self, Move, Ownership, Way};
use crate::master::guests::plan::Room;
use crate::notify::{self, Event};
use crate::services::keepalived::conf::MANUAL;
use crate::services::moosefs::history::FIRST;
use crate::services::storage::schedule::GATEWAY;

/// What the Master has done. Without it things are tried and told once more.
#[derive(Default)]
pub(super) struct Rehoming {
    /// The nodes whose guests were seen to.
    handled: BTreeMap<String, Gone>,
    /// The last reign in which the gateway was here or was fetched. After that a person may move it.
    gateway: Reign,
    /// A line for each guest that stays down, until it is told.
    left: BTreeMap<u32, String>,
}

impl Rehoming {
    /// Does what is due.
    pub fn keep(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let Some(members) = Members::read(root)? else { return Ok(()) };
        locked(&steward.silence).see(&members, view.at);
        let gone = gone(steward, &members);
        let handled = gone.iter().filter(|(name, gone)| self.handled.get(*name) == Some(gone));
        locked(&steward.report).gone = handled.map(|(name, gone)| (name.clone(), gone.certainty())).collect();
        if !view.is_master {
            return Ok(());
        }
        if members.lacks_quorum_in(&steward.node.site.site.cluster_name)
            && silence::may_lower_quorum(&members, &gone)
        {
            return steward.logged(|system| lone::expect_one(system.runner));
        }
        steward.quorate_members()?;
        // The Master takes guests, too, once its own may run.
        for (name, gone) in gone.into_iter().filter(|_| view.guests.pulse.has_life) {
            if self.handled.get(&name) != Some(&gone) {
                self.evacuate(steward, view, &name, &gone)?;
                self.handled.insert(name, gone);
            }
        }
        let Some(view) = View::read(root).filter(|view| view.is_master) else { return Ok(()) };
        self.fetch_gateway(steward, &view)?;
        self.conclude(steward, &view)
    }

    /// Takes the guests that ran on the node `name`, and those that were on their way from or to it.
    fn evacuate(&mut self, steward: &Steward, view: &View, name: &str, gone: &Gone) -> Result<()> {
        let root = &steward.node.root;
        let (open, managed) = (moves::open(root), conf::managed_guests(root));
        let mut due = BTreeMap::new();
        for id in config::owned(root, name)?.difference(&managed) {
            let guest = Config::read(root, &config::file(name, *id))?;
            let has_run = gone.ran.as_ref().is_some_and(|ran| ran.contains(id));
            let is_wanted = guest.starts_at_boot && (gone.ran.is_none() || gone.declared.is_some());
            if has_run || is_wanted || open.iter().any(|each| each.id == *id) {
                due.insert(*id, (name, guest));
            }
        }
        for each in open.iter().filter(|each| each.to == name && config::owner(root, each.id).is_none()) {
            due.extend(
                Config::read(root, &config::aside(&each.from, each.id))
                    .map(|guest| (each.id, (&*each.from, guest))),
            );
        }
        let may_take = gone.declared.is_some() || gone.is_guarded && steward.node.site.guests.restart();
        let unsure = format!(
            "that node had no armed watchdog, or guests.takeover is \"leave\"; if it is off, say `cias dead {name}`"
        );
        let mut living = room(root, view, &open);
        for (id, (from, guest)) in due {
            match if may_take {
                living.place(id, &guest, || config::archive(root, id))
            } else {
                Err(&*unsure)
            } {
                Ok((to, way)) => {
                    let _turn = locked(&steward.owners);
                    ensure!(
                        self::gone(steward, &steward.proven_members()?).get(name) == Some(gone),
                        "{name} may be back"
                    );
                    Move { id, from: from.to_owned(), to, way, outcome: None }.take(root, guest.disks)?;
                }
                Err(why) => drop(self.left.insert(id, line(id, name, &format!("STAYS DOWN: {why}")))),
            }
        }
        Ok(())
    }

    /// Has a living node hand the gateway over, once in each reign but the first.
    fn fetch_gateway(&mut self, steward: &Steward, view: &View) -> Result<()> {
        let (root, reign) = (&steward.node.root, view.card.ballot.reign);
        let Some(from) = gateway_at(steward, view).filter(|_| reign > self.gateway.max(FIRST)) else {
            return Ok(());
        };
        if moves::all(root).iter().any(|each| each.id == GATEWAY) || !root.has(&config::file(from, GATEWAY)) {
            return Ok(());
        }
        if from != view.card.name && !conf::managed_guests(root).contains(&GATEWAY) {
            Move {
                id: GATEWAY,
                from: from.to_owned(),
                to: view.card.name.clone(),
                way: Way::Migrate,
                outcome: None,
            }
            .write(root)?;
        }
        self.gateway = reign;
        Ok(())
    }

    /// Tells the administrator once no living node is at work on a move, and empties the journal.
    fn conclude(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let is_up = |name: &str| view.hosts().any(|(card, pulse)| card.name == name && pulse.has_life);
        moves::forget_taken(root, is_up)?;
        let (ended, open): (Vec<_>, Vec<_>) =
            moves::all(root).into_iter().partition(|each| each.outcome.is_some());
        for each in &open {
            let has_part = |node| is_up(node) && part(root, node, each).is_some();
            if has_part(&each.from) || has_part(&each.to) {
                return Ok(());
            }
            // Its old node came back before it was taken, or a person has moved it.
            if config::owner(root, each.id).is_some_and(|owner| owner != each.to && is_up(&owner)) {
                each.remove(root)?;
            }
        }
        let mut lines: Vec<String> = ended
            .iter()
            .filter_map(|each| each.outcome.clone())
            .chain(std::mem::take(&mut self.left).into_values())
            .collect();
        if lines.is_empty() {
            return Ok(());
        }
        lines.sort();
        let (site, here, untold) = (&steward.node.site, notify::here(root), locked(&steward.untold).take());
        steward.notify(
            notify::tell,
            match untold {
                Some((reign, timeline)) => {
                    Event::master_moved(site, &here, reign, &[&timeline[..], &lines].concat())
                }
                None => Event::guests_moved(site, &here, &lines),
            },
        );
        steward.logged(|system| {
            for line in &lines {
                system.log.note(&format!("guests: {line}"));
            }
            ended.iter().try_for_each(|each| each.remove(root))
        })
    }
}

/// The nodes that are gone by the guard's present view: reading `/etc/pve` may have taken long.
fn gone(steward: &Steward, members: &Members) -> BTreeMap<String, Gone> {
    View::read(&steward.node.root)
        .map(|view| locked(&steward.silence).gone(&view, members))
        .unwrap_or_default()
}

/// The living node on which the gateway runs, if it goes with the role.
fn gateway_at<'v>(steward: &Steward, view: &'v View) -> Option<&'v str> {
    let (card, _) = view.hosts().find(|(_, pulse)| pulse.has_life && pulse.guests.contains(&GATEWAY))?;
    (steward.node.site.guests.restart() || view.card.priority == MANUAL).then_some(&card.name)
}

/// Will this new Master soon have something to tell of guests?
pub(super) fn is_expected(steward: &Steward, view: &View) -> bool {
    let mut silent =
        view.peers.values().filter(|peer| !peer.lives(view.at)).filter_map(|peer| peer.pulse.as_ref());
    // The last Master has seen to those that have been silent for long.
    silent.any(|(at, pulse)| !pulse.guests.is_empty() && *at + WAIT * 3 > view.at)
        || gateway_at(steward, view).is_some_and(|name| name != view.card.name)
}

/// The nodes that can take guests, less the memory of those that run there or are on their way.
pub fn room(root: &Sysroot, view: &View, open: &[Move]) -> Room {
    let fit = view.hosts().filter(|(card, pulse)| {
        pulse.has_life
            && !card.is_leaving
            && (card.name == view.card.name || !root.has(&peers::maintenance(&card.name)))
    });
    let free = fit.map(|(card, pulse)| {
        let coming = || open.iter().filter(|each| each.to == card.name);
        let ids: BTreeSet<u32> = pulse.guests.iter().copied().chain(coming().map(|each| each.id)).collect();
        let files = ids
            .iter()
            .map(|id| config::file(&card.name, *id))
            .chain(coming().map(|each| config::aside(&each.from, each.id)));
        let guests = files.filter_map(|file| Config::read(root, &file).ok());
        (card.name.clone(), guests.fold(pulse.memory, |free, guest| free.saturating_sub(guest.memory)))
    });
    Room { master: view.leader().map_or(&view.card, |(_, card)| card).name.clone(), free: free.collect() }
}

/// Tells a node whose life has ended which guests are its own. None of them is taken during its new life, because
/// this Master has heard it after it asked.
pub(super) fn ownership(steward: &Steward, node: MachineId) -> Result<Ownership> {
    let (root, asked) = (&steward.node.root, clock::monotonic());
    let name = await_soon(&Host::new(|_| ()), LIFE / 2, || {
        let view = View::read(root).filter(|view| view.leads.is_some())?;
        let (heard, card) = if node == view.me {
            (view.at, &view.card)
        } else {
            view.peers.get(&node).map(|peer| (peer.heard, &peer.card))?
        };
        (heard > asked).then(|| card.name.clone())
    })?
    .context("it is no longer the Master, or does not hear this node")?;
    // No caller queues up behind a hanging `/etc/pve`.
    let turn = await_soon(&Host::new(|_| ()), LIFE / 2, || steward.owners.try_lock().ok())?;
    let _turn = turn.context("its /etc/pve is busy")?;
    steward.proven_members()?;
    Ownership::read(root, &name)
}

/// Takes a person's word that this node is off; the error says what speaks against it.
pub(super) fn declare(steward: &Steward, name: &str) -> Result<()> {
    let root = &steward.node.root;
    let members = Members::read(root)?.context("/etc/pve is not mounted on the Master")?;
    let view = View::read(root).filter(|view| view.is_master).context("the Master changes just now")?;
    ensure!(!view.hears(name), "the Master hears the guard of {name}");
    ensure!(
        !cman::has_ended(root),
        "cman has ended on the Master, so it cannot tell who is online: `cias doctor`"
    );
    ensure!(
        !members.is_online(name),
        "Proxmox VE counts {name} as online, which it does for up to 22 s after its end"
    );
    locked(&steward.silence).declare(name, clock::monotonic());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::liveness::tests::{freeze, member};
    use crate::master::guard::state::Phase;
    use crate::master::guard::view::{self, Report, tests::alone};
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::state::role::VIEW;
    use crate::tree::cluster::put;

    #[test]
    fn a_master_whose_pmxcfs_is_frozen_tells_nobody_which_guests_are_theirs() {
        let tree = member();
        let root = tree.root();
        put(&root.path(&config::file("a", 101)), "memory: 32\n");
        // The Master must have heard the node after its question.
        let at = clock::monotonic() + Duration::from_mins(10);
        let view = View { at, leads: Some(Duration::ZERO), ..alone(Phase::Master) };
        view::publish(&root, VIEW, &view).unwrap();
        let steward = Steward::new(Node::example(tree.root()), &V3_0, Report::default());
        assert_eq!(ownership(&steward, view.me).unwrap().owned, [101].into());

        freeze(&root);
        let refusal = ownership(&steward, view.me).err().unwrap();
        assert!(refusal.to_string().contains("takes no writes"), "{refusal:#}");
    }
}

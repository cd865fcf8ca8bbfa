//! What the Master does for the guests: it gives those of a dead node to the living, and fetches the gateway.

mod answers;
mod mail;

pub(super) use answers::{confirm_untouched, declare, ownership, request_restore};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};

use self::mail::Outbox;
use super::{Steward, locked};
use crate::cluster::members::Members;
use crate::cluster::{conf, lone, peers};
use crate::host::system::Sysroot;
use crate::master::guard::message::Reign;
use crate::master::guard::view::{Certainty, View};
use crate::master::guests::config::{self, Config};
use crate::master::guests::moves::{self, Move, Way};
use crate::master::guests::plan::{self, Room};
use crate::master::guests::silence::{self, Gone, LocalGuests};
use crate::master::guests::takeover::{self, Candidate, Decision, Obstacle};
use crate::master::guests::terms::automatic_restore_delay;
use crate::master::guests::{archive, opt_out, site_maintenance, taken_from};
use crate::services::guests::own::Kind;
use crate::services::keepalived::conf::MANUAL;
use crate::services::moosefs::history::FIRST;
use crate::site::installed;

/// What the Master has done. Without it things are tried and told once more.
#[derive(Default)]
pub(super) struct Rehoming {
    /// The nodes whose guests were seen to.
    handled: BTreeMap<String, (Gone, Certainty)>,
    /// The last term in which the gateway was here or was fetched. After that a person may move it.
    gateway: Reign,
    outbox: Outbox,
}

/// A guest that belongs to a node that is gone, or was on its way to it.
struct Stranded {
    id: u32,
    /// The node in whose directory its configuration is.
    from: String,
    config: Config,
    /// Its move to that node, if it has one.
    open: Option<Move>,
}

impl Rehoming {
    /// Does what is due.
    pub fn keep(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let site = &steward.node.site;
        let Some(members) = Members::read(root)? else {
            return Ok(());
        };
        locked(&steward.silence).see(site, &members, view.at);
        if steward.quorate_members().is_ok() {
            taken_from::forget(root, |name| has_caught_up(root, view, name))?;
        }

        let mut gone = gone(steward, &members);
        if site_maintenance::is_on(root) {
            gone.retain(|_, gone| gone.declared.is_some());
        }
        self.handled
            .retain(|name, (handled, _)| gone.get(name) == Some(handled));
        self.outbox.forget_returned(|name| view.hears(name));
        locked(&steward.report).gone = self
            .handled
            .iter()
            .map(|(name, (_, certainty))| (name.clone(), *certainty))
            .collect();
        if !view.is_master {
            return Ok(());
        }

        if members.lacks_quorum_in(&site.site.cluster_name)
            && silence::may_lower_quorum(&members, &gone)
        {
            return steward.logged(|system| lone::expect_one(system.runner));
        }
        steward.quorate_members()?;

        // A failure is returned at the end, so that it delays no other guest and no mail.
        let mut result = Ok(());
        // The Master takes guests, too, once its own may run.
        for (name, gone) in gone.into_iter().filter(|_| view.guests.pulse.has_life) {
            if self.handled.contains_key(&name) {
                continue;
            }
            match self.evacuate(steward, view, &name, &gone) {
                Ok(certainty) => {
                    if gone.local_guests == LocalGuests::ToRestore {
                        locked(&steward.silence).note_restore_begun(&name, view.at);
                    }
                    self.handled.insert(name, (gone, certainty));
                }
                Err(error) => result = Err(error),
            }
        }

        let Some(view) = View::read(root).filter(|view| view.is_master) else {
            return result;
        };
        moves::forget_taken(root, |name| has_caught_up(root, &view, name))?;
        let fetched = self.fetch_gateway(steward, &view);
        self.outbox.send_if_due(steward, &view)?;
        result.and(fetched)
    }

    /// Takes the guests of the node `name` that may be taken now. Returns how sure it is that the others stop.
    fn evacuate(
        &mut self,
        steward: &Steward,
        view: &View,
        name: &str,
        gone: &Gone,
    ) -> Result<Certainty> {
        let root = &steward.node.root;
        let site = &steward.node.site;
        let open = moves::open(root);
        let is_in_maintenance = root.has(&peers::maintenance(name));
        let restore_delay =
            automatic_restore_delay(site, conf::nodes(root).len(), is_in_maintenance);
        let mut living = room(root, view, &open);

        let mut result = Ok(gone.certainty());
        for guest in stranded(root, name, &open)? {
            let Stranded {
                id,
                from,
                config,
                open,
            } = &guest;
            let candidate = Candidate {
                id: *id,
                config,
                was_arriving: open.is_some(),
            };
            // A restore that has not finished has nothing to lose, and its node cannot finish it without quorum.
            let decision = if from == name {
                takeover::decide(site, gone, restore_delay, &candidate)
            } else {
                Decision::Take
            };

            match decision {
                Decision::Ignore => {}
                Decision::Leave(obstacle) => {
                    if matches!(obstacle, Obstacle::NotFrozen | Obstacle::Unfenceable) {
                        result = result.map(|_| Certainty::Unsure);
                    }
                    self.outbox.add(name, *id, &obstacle.explain(name));
                }
                Decision::Take => {
                    match living.place(*id, config, || {
                        archive::newest(root, config.kind, *id, site.gateway_vm())
                    }) {
                        Ok((to, way)) => {
                            if let Err(error) = take(steward, name, gone, &guest, &to, way) {
                                result = Err(error.context(format!("taking guest {id}")));
                            }
                        }
                        Err(why) => self.outbox.add(name, *id, &format!("STAYS DOWN: {why}")),
                    }
                }
            }
        }
        result
    }

    /// Has a living node hand the gateway over, once in each term but the first.
    fn fetch_gateway(&mut self, steward: &Steward, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let reign = view.card.ballot.reign;
        let Some((id, from)) =
            gateway_at(steward, view).filter(|_| reign > self.gateway.max(FIRST))
        else {
            return Ok(());
        };
        if moves::all(root).iter().any(|each| each.id == id) || !root.has(&config::file(from, id)) {
            return Ok(());
        }

        if from != view.card.name && !conf::managed_guests(root).contains(&id) {
            Move::new(id, from, &view.card.name, Way::Migrate).write(root)?;
        }
        self.gateway = reign;
        Ok(())
    }
}

/// The guests of the node `name`, and those that it was restoring. rgmanager sees to its own.
fn stranded(root: &Sysroot, name: &str, open: &[Move]) -> Result<Vec<Stranded>> {
    let managed = conf::managed_guests(root);
    let mut guests = Vec::new();

    for kind in Kind::ALL {
        for id in config::owned_of(root, name, kind)?.difference(&managed) {
            let config = Config::read(root, &kind.file(name, *id))?;
            let open = open.iter().find(|each| each.id == *id).cloned();
            guests.push(Stranded {
                id: *id,
                from: name.to_owned(),
                config,
                open,
            });
        }
    }

    for each in open
        .iter()
        .filter(|each| each.to == name && config::find(root, each.id).is_none())
    {
        if let Ok(config) = Config::read(root, &config::aside_of(each.kind, &each.from, each.id)) {
            guests.push(Stranded {
                id: each.id,
                from: each.from.clone(),
                config,
                open: Some(each.clone()),
            });
        }
    }
    Ok(guests)
}

/// Gives a guest to the node `to`, unless the node `name` has shown itself since it was found to be `gone`.
fn take(
    steward: &Steward,
    name: &str,
    gone: &Gone,
    guest: &Stranded,
    to: &str,
    way: Way,
) -> Result<()> {
    let root = &steward.node.root;
    let site = &steward.node.site;
    let _owners = locked(&steward.owners);
    let members = steward.proven_members()?;
    let has_opted_out = opt_out::has(root, name);

    // `confirm_untouched` holds the same lock, so it either sees the note or has made this check fail.
    let silence = locked(&steward.silence);
    let view = View::read(root).context("the guard does not answer")?;
    let mut still_gone = silence.gone(site, &view, &members).remove(name);
    if let Some(still_gone) = &mut still_gone {
        still_gone.is_guarded &= !has_opted_out;
    }
    ensure!(still_gone.as_ref() == Some(gone), "{name} may be back");
    taken_from::note(root, name)?;
    drop(silence);

    let is_requested =
        gone.declared.is_some() || guest.open.as_ref().is_some_and(|open| open.is_requested);
    let new = Move {
        kind: guest.config.kind,
        is_requested,
        ..Move::new(guest.id, &guest.from, to, way)
    };
    new.take(root, guest.config.disks)
}

/// The nodes that are gone by the guard's present view: reading `/etc/pve` may have taken long.
fn gone(steward: &Steward, members: &Members) -> BTreeMap<String, Gone> {
    let root = &steward.node.root;
    let site = &steward.node.site;
    let Some(view) = View::read(root) else {
        return BTreeMap::new();
    };

    let mut all = locked(&steward.silence).gone(site, &view, members);
    for (name, gone) in &mut all {
        gone.is_guarded &= !opt_out::has(root, name);
    }
    all
}

/// Has this node a lease again, and only guests of its own? A rival Master's lease alone would prove nothing.
fn has_caught_up(root: &Sysroot, view: &View, name: &str) -> bool {
    let Some((_, pulse)) = view.hosts().find(|(card, _)| card.name == name) else {
        return false;
    };
    pulse.has_life && config::owned(root, name).is_ok_and(|owned| pulse.guests.is_subset(&owned))
}

/// The gateway VM and the living node on which it runs, if it goes with the role.
fn gateway_at<'v>(steward: &Steward, view: &'v View) -> Option<(u32, &'v str)> {
    let root = &steward.node.root;
    let site = &steward.node.site;
    let id = site.gateway_vm()?;
    let (card, _) = view
        .hosts()
        .find(|(_, pulse)| pulse.has_life && pulse.guests.contains(&id))?;

    let is_automatic = site.guests.restart() && !site_maintenance::is_on(root);
    (is_automatic || view.card.priority == MANUAL).then_some((id, &card.name))
}

/// Will this new Master soon have something to tell of guests?
pub(super) fn is_expected(steward: &Steward, view: &View) -> bool {
    let mut silent = view
        .peers
        .values()
        .filter(|peer| !peer.lives(view.at))
        .filter_map(|peer| peer.pulse.as_ref());
    // The last Master has seen to those that have been silent for long.
    let long = steward.node.site.guests.takeover_delay() * 3;
    silent.any(|(at, pulse)| !pulse.guests.is_empty() && *at + long > view.at)
        || gateway_at(steward, view).is_some_and(|(_, name)| name != view.card.name)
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
        let ids: BTreeSet<u32> = pulse
            .guests
            .iter()
            .copied()
            .chain(coming().map(|each| each.id))
            .collect();
        let files = ids
            .iter()
            .map(|id| config::file(&card.name, *id))
            .chain(coming().map(|each| config::aside_of(each.kind, &each.from, each.id)));
        let machines: u64 = files
            .filter_map(|file| Config::read(root, &file).ok())
            .map(|guest| guest.memory)
            .sum();
        let used = machines + plan::container_memory(root, &card.name);
        (card.name.clone(), pulse.memory.saturating_sub(used))
    });

    let master = view
        .leader()
        .map_or(&view.card, |(_, card)| card)
        .name
        .clone();
    let gateway = installed::load(root)
        .ok()
        .and_then(|site| site.gateway_vm());
    Room {
        master,
        gateway,
        free: free.collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::election::MachineId;
    use crate::host::clock;
    use crate::master::guard::seat::Peer;
    use crate::master::guard::state::Phase;
    use crate::master::guard::view::{self, Report, tests::alone};
    use crate::master::guard::wire::Card;
    use crate::master::guests::life::Pulse;
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::site::testing::{example_site, example_with};
    use crate::state::role::VIEW;
    use crate::tree::{Tree, cluster};

    #[test]
    fn an_old_heartbeat_is_not_trusted_once_its_node_has_opted_out() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 0), ("c", 1)]);
        let members = Members::read(&root).unwrap().unwrap();

        let pulse = Pulse {
            guests: [101].into(),
            is_guarded: true,
            ..Pulse::default()
        };
        let card = Card {
            name: "b".to_owned(),
            ..Card::default()
        };
        let peer = Peer {
            card,
            heard: Duration::ZERO,
            pulse: Some((Duration::ZERO, pulse)),
        };
        let view = View {
            at: clock::monotonic() + Duration::from_mins(10),
            leads: Some(Duration::ZERO),
            peers: [(MachineId([1; 16]), peer)].into(),
            ..alone(Phase::Master)
        };
        view::publish(&root, VIEW, &view).unwrap();
        let steward = Steward::new(Node::example(tree.root()), &V3_0, Report::default());

        for change in [
            "[guests]\ntakeover = \"leave\"\n",
            "[master]\nwatchdog = \"off\"\n",
        ] {
            opt_out::publish(&root, &example_with(change), "b").unwrap();
            assert!(!gone(&steward, &members)["b"].is_guarded, "{change}");

            opt_out::publish(&root, &example_site(), "b").unwrap();
            assert!(gone(&steward, &members)["b"].is_guarded, "{change}");
        }
    }
}

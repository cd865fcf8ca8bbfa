//! The Master's work on guests: it gives the guests of a dead node to the other nodes, and fetches
//! the gateway VM to its own node.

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
use crate::master::guests::opt_out::OptedOutNodes;
use crate::master::guests::plan::{self, Room};
use crate::master::guests::silence::{self, Gone, LocalGuests, Silence};
use crate::master::guests::takeover::{self, Candidate, Decision, Obstacle};
use crate::master::guests::terms::automatic_restore_delay;
use crate::master::guests::{archive, site_maintenance, taken_from};
use crate::services::guests::own::Kind;
use crate::services::keepalived::conf::MANUAL;
use crate::services::moosefs::history::FIRST;
use crate::site::Site;

/// What the Master has already done. If this is lost in a restart, steps are merely tried and
/// reported again.
#[derive(Default)]
pub(super) struct Rehoming {
    /// The lost nodes whose guests have been dealt with, and the state in which they were then.
    handled: BTreeMap<String, (Gone, Certainty)>,
    /// The last term in which the gateway was on this node or was fetched. Afterwards the
    /// administrator may move it.
    gateway: Reign,
    outbox: Outbox,
}

/// A guest that belongs to a lost node, or was on its way to one.
struct Stranded {
    id: u32,
    /// The node whose directory has the guest's configuration.
    from: String,
    config: Config,
    /// The guest's unfinished move to the lost node, if it has one.
    open: Option<Move>,
}

impl Rehoming {
    pub fn keep(&mut self, manager: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &manager.node.root;
        let site = &manager.node.site;
        let Some(members) = Members::read(root)? else {
            return Ok(());
        };

        // Every node keeps these records, because it may become the Master.
        locked(&manager.silence).see(site, &members, view.at);
        if manager.quorate_members().is_ok() {
            taken_from::forget(root, |name| has_caught_up(root, view, name))?;
        }

        let mut lost_nodes = current_lost_nodes(manager, &members);
        if site_maintenance::is_on(root) {
            lost_nodes.retain(|_, lost| lost.declared.is_some());
        }
        self.forget_changed_nodes(manager, view, &lost_nodes);
        if !view.is_master {
            return Ok(());
        }

        if members.lacks_quorum_in(&site.site.cluster_name)
            && silence::may_lower_quorum(&members, &lost_nodes)
        {
            return manager.logged(|system| {
                log::debug!(
                    "guests: the quorum is lowered, because the lost nodes cannot have one: {:?}",
                    lost_nodes.keys()
                );
                lone::expect_one(system.runner)
            });
        }
        manager.quorate_members()?;

        // The Master may receive guests, too, so it waits for its own lease. An error is returned
        // only at the end, so that it delays neither the gateway nor the mail.
        let evacuated = if view.guests.pulse.has_life {
            self.evacuate_all(manager, view, lost_nodes)
        } else {
            Ok(())
        };

        let Some(view) = View::read(root).filter(|view| view.is_master) else {
            return evacuated;
        };
        moves::forget_taken(root, |name| has_caught_up(root, &view, name))?;
        let fetched = self.fetch_gateway(manager, &view);
        self.outbox.send_if_due(manager, &view)?;
        evacuated.and(fetched)
    }

    /// Forgets the nodes that are back or whose state has changed, so that they are dealt with
    /// again, and puts the others into the report.
    fn forget_changed_nodes(
        &mut self,
        manager: &Steward,
        view: &View,
        lost_nodes: &BTreeMap<String, Gone>,
    ) {
        self.handled
            .retain(|name, (handled_as, _)| lost_nodes.get(name) == Some(handled_as));
        self.outbox.forget_returned(|name| view.hears(name));
        locked(&manager.report).gone = self
            .handled
            .iter()
            .map(|(name, (_, certainty))| (name.clone(), *certainty))
            .collect();
    }

    /// Evacuates each lost node that has not been dealt with yet. Returns the last error after all
    /// have been tried.
    fn evacuate_all(
        &mut self,
        manager: &Steward,
        view: &View,
        lost_nodes: BTreeMap<String, Gone>,
    ) -> Result<()> {
        let mut result = Ok(());
        for (name, lost) in lost_nodes {
            if self.handled.contains_key(&name) {
                continue;
            }

            match self.evacuate(manager, view, &name, &lost) {
                Ok(certainty) => {
                    if lost.local_guests == LocalGuests::ToRestore {
                        locked(&manager.silence).note_restore_begun(&name, view.at);
                    }
                    manager.note(&format!(
                        "guests: has dealt with {name}, which {}",
                        lost.describe()
                    ));
                    self.handled.insert(name, (lost, certainty));
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Takes those guests of the node `name` that may be taken now. Returns how certain it is that
    /// the others have stopped. A guest that cannot be taken does not hold up the rest.
    fn evacuate(
        &mut self,
        manager: &Steward,
        view: &View,
        name: &str,
        lost: &Gone,
    ) -> Result<Certainty> {
        let root = &manager.node.root;
        let site = &manager.node.site;
        let open_moves = moves::open(root);
        let is_in_maintenance = root.has(&peers::maintenance(name));
        let restore_delay =
            automatic_restore_delay(site, conf::nodes(root).len(), is_in_maintenance);
        let mut capacity = capacity(root, view, &open_moves, site.gateway_vm());

        let mut certainty = lost.certainty();
        let mut last_error = None;
        for guest in stranded(root, name, &open_moves)? {
            let id = guest.id;
            let decision = if guest.from == name {
                let candidate = Candidate {
                    id,
                    config: &guest.config,
                    was_arriving: guest.open.is_some(),
                };
                takeover::decide(site, lost, restore_delay, &candidate)
            } else {
                // The lost node was restoring this guest. An unfinished restore has nothing to
                // lose, and that node cannot finish it without quorum.
                Decision::Take
            };

            match decision {
                Decision::Ignore => {}
                Decision::Leave(obstacle) => {
                    if matches!(obstacle, Obstacle::NotFrozen | Obstacle::Unfenceable) {
                        certainty = Certainty::Unsure;
                    }
                    self.outbox.add(name, id, &obstacle.explain(name));
                }
                Decision::Take => {
                    let newest_archive =
                        || archive::newest(root, guest.config.kind, id, site.gateway_vm());
                    match capacity.place(id, &guest.config, newest_archive) {
                        Ok((target, way)) => {
                            if let Err(error) = take(manager, name, lost, &guest, &target, way) {
                                last_error = Some(error.context(format!("taking guest {id}")));
                            }
                        }
                        Err(why) => self.outbox.add(name, id, &format!("STAYS DOWN: {why}")),
                    }
                }
            }
        }

        match last_error {
            Some(error) => Err(error),
            None => Ok(certainty),
        }
    }

    /// Asks the node that runs the gateway VM to migrate it here, once in each term but the first.
    fn fetch_gateway(&mut self, manager: &Steward, view: &View) -> Result<()> {
        let root = &manager.node.root;
        let term = view.card.ballot.reign;
        if term <= self.gateway.max(FIRST) {
            return Ok(());
        }

        let Some((id, host)) = gateway_at(manager, view) else {
            return Ok(());
        };
        let is_moving = moves::all(root)
            .iter()
            .any(|guest_move| guest_move.id == id);
        if is_moving || !root.has(&config::file(host, id)) {
            return Ok(());
        }

        if host != view.card.name && !conf::managed_guests(root).contains(&id) {
            Move::new(id, host, &view.card.name, Way::Migrate).write(root)?;
            manager.note(&format!(
                "guests: the gateway VM {id} is fetched from {host}, as it follows the Master"
            ));
        }
        self.gateway = term;
        Ok(())
    }
}

/// The guests of the node `name`, and those that it was restoring. rgmanager takes care of its own
/// guests.
fn stranded(root: &Sysroot, name: &str, open: &[Move]) -> Result<Vec<Stranded>> {
    let rgmanager_guests = conf::managed_guests(root);
    let mut guests = Vec::new();

    for kind in Kind::ALL {
        for id in config::owned_of(root, name, kind)?.difference(&rgmanager_guests) {
            let config = Config::read(root, &kind.file(name, *id))?;
            let open = open.iter().find(|guest_move| guest_move.id == *id).cloned();
            guests.push(Stranded {
                id: *id,
                from: name.to_owned(),
                config,
                open,
            });
        }
    }

    for guest_move in open
        .iter()
        .filter(|guest_move| guest_move.to == name && config::find(root, guest_move.id).is_none())
    {
        if let Ok(config) = Config::read(
            root,
            &config::aside_of(guest_move.kind, &guest_move.from, guest_move.id),
        ) {
            guests.push(Stranded {
                id: guest_move.id,
                from: guest_move.from.clone(),
                config,
                open: Some(guest_move.clone()),
            });
        }
    }
    Ok(guests)
}

/// Gives a guest to the node `target`, unless the state of the node `name` is no longer `lost`.
fn take(
    manager: &Steward,
    name: &str,
    lost: &Gone,
    guest: &Stranded,
    target: &str,
    way: Way,
) -> Result<()> {
    let root = &manager.node.root;
    let ownership_lock = locked(&manager.owners);
    let members = manager.proven_members()?;
    ensure_still_lost_and_record(manager, &members, name, lost)?;

    let is_requested =
        lost.declared.is_some() || guest.open.as_ref().is_some_and(|open| open.is_requested);
    let new_move = Move {
        kind: guest.config.kind,
        is_requested,
        ..Move::new(guest.id, &guest.from, target, way)
    };
    new_move.take(root, guest.config.disks)?;
    drop(ownership_lock);

    manager.note(&format!(
        "guests: {} is given to {target}, because {name} {}",
        guest.id,
        lost.describe()
    ));
    Ok(())
}

/// The last check before a guest is taken from the node `name`. On success the node is recorded in
/// [`taken_from`].
fn ensure_still_lost_and_record(
    manager: &Steward,
    members: &Members,
    name: &str,
    lost: &Gone,
) -> Result<()> {
    let root = &manager.node.root;
    // `/etc/pve` may block, so it is read before the lock is taken.
    let opted_out = OptedOutNodes::read(root, members);

    // `confirm_no_guest_taken` holds the same lock, so either it sees the record, or the heartbeat
    // that it has waited for makes this check fail.
    let absences = locked(&manager.silence);
    let view = View::read(root).context("the election daemon does not answer")?;
    let lost_now = lost_nodes(&absences, &manager.node.site, &view, members, &opted_out);
    ensure!(lost_now.get(name) == Some(lost), "{name} may be back");
    taken_from::note(root, name)
}

/// The lost nodes by a new view, because reading `/etc/pve` may have taken long.
fn current_lost_nodes(manager: &Steward, members: &Members) -> BTreeMap<String, Gone> {
    let root = &manager.node.root;
    let opted_out = OptedOutNodes::read(root, members);
    let Some(view) = View::read(root) else {
        return BTreeMap::new();
    };

    lost_nodes(
        &locked(&manager.silence),
        &manager.node.site,
        &view,
        members,
        &opted_out,
    )
}

/// The lost nodes by name. One that has opted out does not count as fenced, whatever its last
/// heartbeat says.
fn lost_nodes(
    absences: &Silence,
    site: &Site,
    view: &View,
    members: &Members,
    opted_out: &OptedOutNodes,
) -> BTreeMap<String, Gone> {
    let mut nodes = absences.gone(site, view, members);
    for (name, lost) in &mut nodes {
        if opted_out.contains(name) {
            lost.is_guarded = false;
        }
    }
    nodes
}

/// Does the node `name` have a lease again, and run only its own guests? A lease alone proves
/// nothing, because it may be from a rival Master.
fn has_caught_up(root: &Sysroot, view: &View, name: &str) -> bool {
    let Some((_, heartbeat)) = view.hosts().find(|(host, _)| host.name == name) else {
        return false;
    };
    heartbeat.has_life
        && config::owned(root, name).is_ok_and(|owned| heartbeat.guests.is_subset(&owned))
}

/// The gateway VM's id and the reachable node that runs it, provided that it follows the Master.
fn gateway_at<'v>(manager: &Steward, view: &'v View) -> Option<(u32, &'v str)> {
    let root = &manager.node.root;
    let site = &manager.node.site;
    let id = site.gateway_vm()?;
    let (host, _) = view
        .hosts()
        .find(|(_, heartbeat)| heartbeat.has_life && heartbeat.guests.contains(&id))?;

    let is_automatic = site.guests.restart() && !site_maintenance::is_on(root);
    (is_automatic || view.card.priority == MANUAL).then_some((id, &host.name))
}

/// Will this new Master soon have something to report about guests?
pub(super) fn is_expected(manager: &Steward, view: &View) -> bool {
    // The previous Master has dealt with the nodes that have been unreachable for longer than this.
    let horizon = manager.node.site.guests.takeover_delay() * 3;
    let has_stranded_guests = view
        .peers
        .values()
        .filter(|peer| !peer.lives(view.at))
        .filter_map(|peer| peer.pulse.as_ref())
        .any(|(heard_at, heartbeat)| !heartbeat.guests.is_empty() && *heard_at + horizon > view.at);

    has_stranded_guests || gateway_at(manager, view).is_some_and(|(_, host)| host != view.card.name)
}

/// The nodes that can take guests, and their free memory. `gateway` is the id of the gateway VM.
pub fn capacity(root: &Sysroot, view: &View, open_moves: &[Move], gateway: Option<u32>) -> Room {
    let mut free = BTreeMap::new();
    for (host, heartbeat) in view.hosts() {
        let can_take_guests = heartbeat.has_life
            && !host.is_leaving
            && (host.name == view.card.name || !root.has(&peers::maintenance(&host.name)));
        if can_take_guests {
            let used = used_memory(root, &host.name, &heartbeat.guests, open_moves);
            free.insert(host.name.clone(), heartbeat.memory.saturating_sub(used));
        }
    }

    let master = view.leader().map_or(&view.card, |(_, status)| status);
    Room {
        master: master.name.clone(),
        gateway,
        free,
    }
}

/// The memory in MiB of the guests that run on `node`, or are on their way to it.
fn used_memory(root: &Sysroot, node: &str, running: &BTreeSet<u32>, open_moves: &[Move]) -> u64 {
    let mut ids = running.clone();
    let mut files = Vec::new();
    for arriving in open_moves.iter().filter(|guest_move| guest_move.to == node) {
        // The configuration is either on `node` already, or still set aside on the old node.
        ids.insert(arriving.id);
        files.push(config::aside_of(arriving.kind, &arriving.from, arriving.id));
    }
    files.extend(ids.iter().map(|id| config::file(node, *id)));

    let guests = files
        .iter()
        .filter_map(|file| Config::read(root, file).ok());
    guests.map(|guest| guest.memory).sum::<u64>() + plan::container_memory(root, node)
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
    use crate::master::guests::opt_out;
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

        let heartbeat = Pulse {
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
            pulse: Some((Duration::ZERO, heartbeat)),
        };
        let view = View {
            at: clock::monotonic() + Duration::from_mins(10),
            leads: Some(Duration::ZERO),
            peers: [(MachineId([1; 16]), peer)].into(),
            ..alone(Phase::Master)
        };
        view::publish(&root, VIEW, &view).unwrap();
        let manager = Steward::new(Node::example(tree.root()), &V3_0, Report::default());

        for change in [
            "[guests]\ntakeover = \"leave\"\n",
            "[master]\nwatchdog = \"off\"\n",
        ] {
            opt_out::publish(&root, &example_with(change), "b").unwrap();
            assert!(
                !current_lost_nodes(&manager, &members)["b"].is_guarded,
                "{change}"
            );

            opt_out::publish(&root, &example_site(), "b").unwrap();
            assert!(
                current_lost_nodes(&manager, &members)["b"].is_guarded,
                "{change}"
            );
        }
    }
}

//! The Master's work on guests: it gives the guests of a dead node to the other nodes, and fetches
//! the gateway VM to its own node.

pub(super) mod fenced_gateway;
pub(super) mod lease_recovery;
mod mail;
pub(super) mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use cias_cluster::peers;
use cias_cluster::voting::view::{ElectorView, FencingCertainty};
use cias_election::master::message::Term;
use cias_election::master::self_fencing::automatic_restore_delay;
use cias_guests::failover_context::lock;
use cias_guests::inventory::{self, Targets};
use cias_guests::moves::{self, MoveRecord};
use cias_guests::self_fencing::{ReasonToLeave, opt_out};
use cias_guests::takeover::absence::{self, AbsenceTracker, LocalGuestState, LostNode};
use cias_guests::takeover::{
    self, TakeoverCandidate, TakeoverDecision, site_maintenance, taken_from,
};
use cias_guests::{Guest, GuestMove, GuestState, Intent, Inventory, Plan, gateway, restore};
use cias_host::system::Sysroot;
use cias_master::keepalived::step::MANUAL_SWITCH_MARKER;
use cias_platform::capabilities;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, votes};
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::ha;
use cias_site::Site;
use cias_storage::moosefs::history::FIRST_TERM;

use self::mail::GuestMailQueue;
use super::FailoverManager;

/// What the Master has already done. If this is lost in a restart, steps are merely tried and
/// reported again.
#[derive(Default)]
pub(super) struct GuestTakeover {
    /// The lost nodes whose guests have been dealt with, and the state in which they were then.
    handled: BTreeMap<String, (LostNode, FencingCertainty)>,
    /// The last term in which the gateway was on this node or was fetched. Afterwards the
    /// administrator may move it.
    gateway_settled_in: Term,
    mail_queue: GuestMailQueue,
}

impl GuestTakeover {
    pub(crate) fn poll(
        &mut self,
        manager: &Arc<FailoverManager>,
        view: &ElectorView,
    ) -> Result<()> {
        let root = &manager.node.root;
        let site = &manager.node.site;
        let Some(members) = Members::read(root)? else {
            return Ok(());
        };

        // Every node keeps these records, because it may become the Master.
        lock(&manager.absences).observe_members(site, &members, view.written_at);
        if manager.recent_quorate_members().is_ok() {
            taken_from::forget(root, |name| has_caught_up(root, view, name))?;
        }

        let mut lost_nodes = current_lost_nodes(manager, &members);
        let is_suspended = site_maintenance::may_be_active(root);
        let is_left_to_ha = capabilities::of(root).has_ha_manager;
        // Where ha-manager fences, lowering the quorum by ourselves could give it two quorate sides.
        if is_suspended || is_left_to_ha {
            lost_nodes.retain(|_, lost| lost.declared_dead_at.is_some());
        }
        self.forget_changed_nodes(manager, view, &lost_nodes);
        if !view.is_master {
            return Ok(());
        }

        if members.lacks_quorum_in(&site.site.cluster_name)
            && absence::may_lower_quorum(&members, &lost_nodes)
        {
            return manager.with_log(|system| {
                log::debug!(
                    "guests: the quorum is lowered, because the lost nodes cannot have one: {:?}",
                    lost_nodes.keys()
                );
                votes::accept_present(system)
            });
        }
        manager.quorate_members()?;

        // The Master may receive guests, too, so it waits for its own lease. An error is returned
        // only at the end, so that it delays neither the gateway nor the mail.
        let evacuated = if view.fencing.heartbeat.has_lease {
            self.evacuate_all(manager, view, lost_nodes)
        } else {
            Ok(())
        };

        let Some(view) = ElectorView::read_fresh(root).filter(|view| view.is_master) else {
            return evacuated;
        };
        moves::forget_taken(root, |name| has_caught_up(root, &view, name))?;
        let fetched = self.fetch_gateway(manager, &view);
        self.mail_queue.send_if_due(manager, &view)?;
        evacuated.and(fetched)
    }

    /// Forgets the nodes that are back or whose state has changed, so that they are dealt with
    /// again, and puts the others into the report.
    fn forget_changed_nodes(
        &mut self,
        manager: &FailoverManager,
        view: &ElectorView,
        lost_nodes: &BTreeMap<String, LostNode>,
    ) {
        // The lock is held until the report is written, so that no new declaration comes between.
        let absences = lock(&manager.absences);
        self.handled.retain(|name, (handled_as, _)| {
            let is_declared_again = handled_as
                .declared_dead_at
                .is_some_and(|at| absences.is_declared_after(name, at));
            lost_nodes.get(name) == Some(handled_as) && !is_declared_again
        });
        self.mail_queue
            .forget_returned(|name| view.is_reachable(name));
        lock(&manager.report).lost_nodes = self
            .handled
            .iter()
            .map(|(name, (_, certainty))| (name.clone(), *certainty))
            .collect();
    }

    /// Evacuates each lost node that has not been dealt with yet. Returns the last error after all
    /// have been tried.
    fn evacuate_all(
        &mut self,
        manager: &FailoverManager,
        view: &ElectorView,
        lost_nodes: BTreeMap<String, LostNode>,
    ) -> Result<()> {
        let mut result = Ok(());
        for (name, lost) in lost_nodes {
            if self.handled.contains_key(&name) {
                continue;
            }

            match self.evacuate(manager, view, &name, &lost) {
                Ok(certainty) => {
                    if lost.local_guests == LocalGuestState::ToRestore {
                        lock(&manager.absences).record_restore_begun(&name, view.written_at);
                    }
                    manager.log_line(&format!(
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
        manager: &FailoverManager,
        view: &ElectorView,
        name: &str,
        lost: &LostNode,
    ) -> Result<FencingCertainty> {
        let root = &manager.node.root;
        let shown = lock(&manager.absences).shown_plans.get(name).cloned();
        let shown = shown.filter(|_| lost.declared_dead_at.is_some());
        let targets = if shown.is_some() {
            Targets::Reachable
        } else {
            Targets::WithLease
        };
        let (guests, certainty) = self.guests_to_take(manager, name, lost, shown.as_ref())?;

        let mut result = Ok(certainty);
        // Looking for an archive may take long, so those guests go first that need none.
        let (ready, rest) = guests.into_iter().partition(|guest| {
            shown.is_some() || guest.is_gateway || guest.config.disk_sharing == DiskSharing::Shared
        });
        for guests in [ready, rest] {
            let mut inventory = Inventory {
                guests,
                ..inventory::of_nodes(root, view, targets)?
            };
            let plan = if let Some(shown) = &shown {
                cias_guests::replan(&inventory, &Intent::FailOver, shown)
            } else {
                for guest in &mut inventory.guests {
                    inventory::look_up_archive(root, guest);
                }
                cias_guests::planner::plan(&inventory, &Intent::FailOver)
            };

            for refusal in &plan.refusals {
                self.mail_queue
                    .add(name, refusal.id, &format!("STAYS DOWN: {}", refusal.why()));
            }
            for Guest { config, .. } in &inventory.guests {
                if let Some(planned) = plan.move_of(config.id)
                    && let Err(error) =
                        take_guest(manager, name, lost, planned, config.disk_sharing)
                {
                    result = Err(error.context(format!("taking guest {}", config.id)));
                }
            }
        }
        result
    }

    /// The guests of the node `name` that are to run and certainly do not, and how certain it is
    /// that the others have stopped. Those that must stay are reported.
    fn guests_to_take(
        &mut self,
        manager: &FailoverManager,
        name: &str,
        lost: &LostNode,
        shown: Option<&Plan>,
    ) -> Result<(Vec<Guest>, FencingCertainty)> {
        let root = &manager.node.root;
        let site = &manager.node.site;
        let is_in_maintenance = root.try_exists(&peers::maintenance_marker(name))?;
        let restore_delay =
            automatic_restore_delay(site, conf::configured_nodes(root)?.len(), is_in_maintenance);
        let managed_by_ha = ha::managed_guests(root)?;

        let mut guests = Vec::new();
        let mut certainty = lost.certainty();
        for mut guest in inventory::stranded_guests(root, name, gateway::recorded_vm(root, site)?)?
        {
            let id = guest.config.id;
            let was_arriving = guest.state == GuestState::Down;
            let decision = if managed_by_ha.contains(&id) {
                TakeoverDecision::Ignore
            } else if shown.is_some_and(|plan| plan.move_of(id).is_some()) {
                TakeoverDecision::Take
            } else if guest.node == name {
                let candidate = TakeoverCandidate {
                    config: &guest.config,
                    is_gateway: guest.is_gateway,
                    was_arriving,
                };
                takeover::decide(site, lost, restore_delay, &candidate)
            } else if was_arriving {
                // The lost node was restoring this guest. An unfinished restore has nothing to
                // lose, and that node cannot finish it without quorum.
                TakeoverDecision::Take
            } else {
                TakeoverDecision::Ignore
            };

            match decision {
                TakeoverDecision::Ignore => {}
                TakeoverDecision::Leave(reason) => {
                    if matches!(
                        reason,
                        ReasonToLeave::NotFrozen | ReasonToLeave::Unfenceable
                    ) {
                        certainty = FencingCertainty::Unsure;
                    }
                    self.mail_queue.add(name, id, &reason.explain(name));
                }
                TakeoverDecision::Take => {
                    guest.state = GuestState::Down;
                    guests.push(guest);
                }
            }
        }
        Ok((guests, certainty))
    }

    /// Asks the node that runs the gateway VM to migrate it here, once in each term but the first.
    fn fetch_gateway(&mut self, manager: &FailoverManager, view: &ElectorView) -> Result<()> {
        let root = &manager.node.root;
        let term = view.status.ballot.term;
        if term <= self.gateway_settled_in.max(FIRST_TERM) {
            return Ok(());
        }

        let Some((id, host)) = locate_gateway(manager, view) else {
            return Ok(());
        };
        let file = config::vm_config_file(host, id);
        let is_gateway = gateway::recorded_vm(root, &manager.node.site)? == Some(id);
        if !is_gateway || moves::find(root, id)?.is_some() || !root.exists(&file) {
            return Ok(());
        }

        let own_name = &view.status.name;
        let is_handing_over = root.try_exists(&peers::maintenance_marker(own_name))?;
        if host != own_name && !is_handing_over && !ha::managed_guests(root)?.contains(&id) {
            let guest = Guest::new(GuestConfig::read(root, &file)?, host, GuestState::Running);
            let inventory = inventory::for_target(root, guest, own_name)?;
            let plan = cias_guests::planner::plan(&inventory, &Intent::MigrateTo(own_name.clone()));
            for refusal in plan.refusals {
                self.mail_queue
                    .add(host, id, &format!("STAYS THERE: {}", refusal.why()));
            }
            for planned in plan.moves {
                MoveRecord::automatic(planned).write(root)?;
                manager.log_line(&format!(
                    "guests: the gateway VM {id} is fetched from {host}, as it follows the Master"
                ));
            }
        }
        self.gateway_settled_in = term;
        Ok(())
    }
}

/// Begins a guest's move, unless the state of the node `name` is no longer `lost`.
fn take_guest(
    manager: &FailoverManager,
    name: &str,
    lost: &LostNode,
    planned: &GuestMove,
    disks: DiskSharing,
) -> Result<()> {
    let root = &manager.node.root;
    let GuestMove { id, kind, to, .. } = planned;
    let ownership_lock = lock(&manager.ownership_lock);
    let members = manager.proven_members()?;
    ensure_still_lost_and_record(manager, &members, name, lost)?;

    let unfinished_restore =
        moves::find_open(root, *id)?.filter(|open| open.planned.method.is_restore());
    if unfinished_restore.is_some() {
        restore::remove_placeholder(root, &kind.config_file(name, *id), *id)?;
    }
    let mut record = MoveRecord::automatic(planned.clone());
    record.is_requested =
        lost.declared_dead_at.is_some() || unfinished_restore.is_some_and(|open| open.is_requested);
    record.take_guest(root, disks)?;
    drop(ownership_lock);

    manager.log_line(&format!(
        "guests: {id} is given to {to}, because {name} {}",
        lost.describe()
    ));
    Ok(())
}

/// The last check before a guest is taken from the node `name`. On success the node is recorded in
/// [`taken_from`].
fn ensure_still_lost_and_record(
    manager: &FailoverManager,
    members: &Members,
    name: &str,
    lost: &LostNode,
) -> Result<()> {
    let root = &manager.node.root;
    // `/etc/pve` may block, so it is read before the lock is taken.
    let opted_out = opt_out::nodes(root, members);

    // `confirm_no_guest_taken` holds the same lock, so either it sees the record, or the heartbeat
    // that it has waited for makes this check fail.
    let absences = lock(&manager.absences);
    let view = ElectorView::read_fresh(root).context("the election daemon does not answer")?;
    let lost_now = lost_nodes(&absences, &manager.node.site, &view, members, &opted_out);
    ensure!(lost_now.get(name) == Some(lost), "{name} may be back");
    taken_from::record(root, name)
}

/// The lost nodes by a new view, because reading `/etc/pve` may have taken long.
fn current_lost_nodes(manager: &FailoverManager, members: &Members) -> BTreeMap<String, LostNode> {
    let root = &manager.node.root;
    let opted_out = opt_out::nodes(root, members);
    let Some(view) = ElectorView::read_fresh(root) else {
        return BTreeMap::new();
    };

    lost_nodes(
        &lock(&manager.absences),
        &manager.node.site,
        &view,
        members,
        &opted_out,
    )
}

/// The lost nodes by name. One that has opted out does not count as fenced, whatever its last
/// heartbeat says.
fn lost_nodes(
    absences: &AbsenceTracker,
    site: &Site,
    view: &ElectorView,
    members: &Members,
    opted_out: &BTreeSet<String>,
) -> BTreeMap<String, LostNode> {
    let mut nodes = absences.lost_nodes(site, view, members);
    for (name, lost) in &mut nodes {
        if opted_out.contains(name) {
            lost.is_fenced = false;
        }
    }
    nodes
}

/// Does the node `name` have a lease again, and run only its own guests? A lease alone proves
/// nothing, because it may be from a rival Master.
fn has_caught_up(root: &Sysroot, view: &ElectorView, name: &str) -> bool {
    let Some((_, heartbeat)) = view.heartbeats().find(|(host, _)| host.name == name) else {
        return false;
    };
    heartbeat.has_lease
        && config::vms_of_node(root, name).is_ok_and(|owned| heartbeat.guests.is_subset(&owned))
}

/// The id that a gateway VM has and the reachable node that runs such a VM, provided that a gateway
/// follows the Master. Does not read `/etc/pve`.
fn locate_gateway<'v>(manager: &FailoverManager, view: &'v ElectorView) -> Option<(u32, &'v str)> {
    let root = &manager.node.root;
    let site = &manager.node.site;
    let id = site.gateway_vm()?;
    let (host, _) = view
        .heartbeats()
        .find(|(_, heartbeat)| heartbeat.has_lease && heartbeat.guests.contains(&id))?;

    let is_automatic = site.guests.restarts_elsewhere() && !site_maintenance::may_be_active(root);
    (is_automatic || root.exists(MANUAL_SWITCH_MARKER)).then_some((id, &host.name))
}

/// Will this new Master soon have something to report about guests?
pub(super) fn will_report_guests(manager: &FailoverManager, view: &ElectorView) -> bool {
    // The previous Master has dealt with the nodes that have been unreachable for longer than this.
    let horizon = manager.node.site.guests.takeover_delay() * 3;
    let has_stranded_guests = view
        .peers
        .values()
        .filter(|peer| !peer.is_reachable(view.written_at))
        .filter_map(|peer| peer.heartbeat.as_ref())
        .any(|(heard_at, heartbeat)| {
            !heartbeat.guests.is_empty() && *heard_at + horizon > view.written_at
        });

    (has_stranded_guests && capabilities::of(&manager.node.root).fences_guests)
        || locate_gateway(manager, view).is_some_and(|(_, host)| host != view.status.name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cias_cluster::testing::voting::single_voter_view;
    use cias_cluster::voting::node::VotingNode;
    use cias_cluster::voting::view::{self, FailoverReport};
    use cias_election::founder::MachineId;
    use cias_election::master::guest_lease::Heartbeat;
    use cias_election::master::participant::ElectionPeer;
    use cias_election::master::state::ElectorPhase;
    use cias_election::master::wire::PeerStatus;
    use cias_host::clock;
    use cias_host::testing::{Tree, cluster};
    use cias_site::testing::{example_site, example_with};
    use cias_state::role::ELECTOR_VIEW_FILE;
    use cias_storage::moosefs::dialect::V3_0;

    use super::*;

    #[test]
    fn an_old_heartbeat_is_not_trusted_once_its_node_has_opted_out() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 0), ("c", 1)]);
        let members = Members::read(&root).unwrap().unwrap();

        let heartbeat = Heartbeat {
            guests: [101].into(),
            is_fenced: true,
            ..Heartbeat::default()
        };
        let status = PeerStatus {
            name: "b".to_owned(),
            ..PeerStatus::default()
        };
        let peer = ElectionPeer {
            status,
            last_heard: Duration::ZERO,
            heartbeat: Some((Duration::ZERO, heartbeat)),
        };
        let view = ElectorView {
            written_at: clock::monotonic() + Duration::from_mins(10),
            leading_since: Some(Duration::ZERO),
            peers: [(MachineId([1; 16]), peer)].into(),
            ..single_voter_view(ElectorPhase::Master)
        };
        view::publish(&root, ELECTOR_VIEW_FILE, &view).unwrap();
        let manager = FailoverManager::new(
            VotingNode::example(tree.root()),
            Some(&V3_0),
            FailoverReport::default(),
        );

        for change in [
            "[guests]\ntakeover = \"leave\"\n",
            "[master]\nwatchdog = \"off\"\n",
        ] {
            opt_out::publish(&root, &example_with(change), "b").unwrap();
            assert!(
                !current_lost_nodes(&manager, &members)["b"].is_fenced,
                "{change}"
            );

            opt_out::publish(&root, &example_site(), "b").unwrap();
            assert!(
                current_lost_nodes(&manager, &members)["b"].is_fenced,
                "{change}"
            );
        }
    }
}

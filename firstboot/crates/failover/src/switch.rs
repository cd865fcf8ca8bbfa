//! Moves the Master role by hand: `cias switch`, `cias release` and `cias promote --alone`.

use std::io::BufRead;
use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cias_cluster::networks::links;
use cias_cluster::voting::view::{ElectorView, PROMOTE_ALONE_REQUEST};
use cias_cluster::{ledger_store, mismatch, peers};
use cias_election::founder::MachineId;
use cias_election::master::message::Term;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::{CampaignObstacle, PeerStatus};
use cias_guests::failover_context::MASTER_LOG;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::prompt::wrong_confirmation;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::keepalived::suspension;
use cias_master::role;
use cias_platform::command;
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;
use cias_site::{Site, installed};
use cias_state::role::is_voting;
use cias_state::shared_storage::SharedStorage;
use cias_storage::moosefs::{self, detect};

use crate::{rpc, succession};

const TAKEOVER_TIMEOUT: Duration = Duration::from_mins(5);

fn refused(why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "the role is not moved, and nothing was changed: {why}"
    ))
}

/// Refuses on a node that takes no part in failover because of its packages.
fn refuse_package_mismatch(root: &Sysroot) -> Result<()> {
    match mismatch::explanation(root) {
        Some(why) => Err(refused(&why)),
        None => Ok(()),
    }
}

fn current_view(root: &Sysroot) -> Result<ElectorView> {
    if !is_voting(root) {
        return Err(refused(
            "the nodes do not vote yet, so the founder stays the Master: `cias status` shows why",
        ));
    }
    ElectorView::read_fresh(root).ok_or_else(|| {
        ErrorClass::TryLater
            .error("the election daemon of this node does not answer: `cias status` shows why")
    })
}

/// `cias switch`: makes the node with this name or address the Master. The default is this node.
pub fn switch(root: &Sysroot, node: Option<&str>, is_forced: bool) -> Result<String> {
    command::logged(root, "cias switch", MASTER_LOG, |system| {
        refuse_package_mismatch(root)?;
        let site = installed::load(root)?;
        if node.is_none() && !is_voting(root) {
            role::ensure_is_master(system, &site)
                .map_err(|error| refused(&format!("{error:#}")))?;
            return Ok("this node is the Master already".to_owned());
        }

        let view = current_view(root)?;
        let (id, target) = find_target(&view, node)?;
        let name = if id == view.me {
            "this node"
        } else {
            &target.name
        };
        if target.phase == ElectorPhase::Master {
            return Ok(format!("{name} is the Master already"));
        }

        if let Some(why) = refusal_of_switch(&view, id) {
            return Err(refused(&why));
        }
        if !is_forced {
            let objections = objections_to_switch(system, &site, &view, target)?;
            if !objections.is_empty() {
                return Err(refused(&format!(
                    "{}; --force switches all the same",
                    objections.join("; ")
                )));
            }
        }

        reset_manual_priorities(&site, &view)?;
        log::info!("switch: {name} takes the addresses, and then the metadata");
        set_manual_priority(&site, target, true)?;
        if let Err(error) = wait_for_takeover(system, &view, id, name) {
            // A node that cannot take over must not keep taking the addresses from one that can.
            if let Err(reset_error) = set_manual_priority(&site, target, false) {
                log::warn!("switch: {name} keeps its raised priority: {reset_error:#}");
            }
            return Err(error);
        }
        Ok(format!(
            "{name} is the Master, and takes the role back after a failure until `cias release`"
        ))
    })
}

/// Why the node `id` cannot get the role, not even with `--force`.
pub(crate) fn refusal_of_switch(view: &ElectorView, id: MachineId) -> Option<String> {
    let Some((_, target)) = view.reachable().find(|(other, _)| *other == id) else {
        return Some("that node is not heard".to_owned());
    };
    let name = if id == view.me {
        "this node"
    } else {
        &target.name
    };

    if !view.is_voter(id) || target.is_leaving {
        return Some(format!(
            "{name} has no vote, or shuts down: `cias status` there shows more"
        ));
    }
    if suspension::differs_from_master(view, target.vrrp_checksum) {
        return Some(format!(
            "{name} has another VRRP password or router ID than the Master: finish the \
             `cias rotate` or `cias site apply` that has changed it"
        ));
    }
    target
        .obstacle
        .map(|obstacle| format!("{name} cannot be the Master: {}", obstacle.explanation()))
}

/// Why this node may not make itself the only voter.
pub(crate) fn refusal_of_promote(view: &ElectorView) -> Option<String> {
    if let Some(leader) = serving_master(view) {
        return Some(format!(
            "{} is the Master: `cias switch` moves the role",
            leader.name
        ));
    }

    match view.status.obstacle {
        Some(obstacle @ CampaignObstacle::CannotSave) => Some(format!(
            "this node cannot be the Master: {}",
            obstacle.explanation()
        )),
        _ => None,
    }
}

fn find_target<'v>(
    view: &'v ElectorView,
    node: Option<&str>,
) -> Result<(MachineId, &'v PeerStatus)> {
    let Some(node) = node else {
        return Ok((view.me, &view.status));
    };

    let nodes = || {
        view.reachable()
            .filter(|(_, status)| status.address.is_some())
    };
    let name = node.split('.').next().unwrap_or(node);
    nodes()
        .find(|(_, status)| {
            status.name.eq_ignore_ascii_case(name) || status.address == node.parse().ok()
        })
        .ok_or_else(|| {
            let names: Vec<&str> = nodes().map(|(_, status)| &*status.name).collect();
            ErrorClass::BadInput.error(format!(
                "{node:?} is not among the nodes that are reachable now: {}",
                names.join(", ")
            ))
        })
}

/// The objections to a switch to `target`, which `--force` overrides.
fn objections_to_switch(
    system: &System,
    site: &Site,
    view: &ElectorView,
    target: &PeerStatus,
) -> Result<Vec<String>> {
    let mut objections = Vec::new();
    if target.priority == 0 {
        objections.push(format!(
            "{} has the priority 0, by site.toml, by `cias setup` or for its hardware",
            target.name
        ));
    }

    let members = peers::all_or_warn(&system.root);
    if members
        .iter()
        .any(|peer| peer.name == target.name && peer.in_maintenance)
    {
        objections.push(format!("{} is in maintenance", target.name));
    }

    if serving_master(view).is_none() {
        objections.push("no Master serves now that could hand over".to_owned());
        return Ok(objections);
    }

    if !SharedStorage::of(&system.root, site).has_moosefs() {
        return Ok(objections);
    }
    let dialect = detect::installed_dialect(&system.root)?.context("MooseFS is not installed")?;
    let servers = moosefs::protocol::list_chunkservers(
        dialect,
        SocketAddrV4::new(site.network.vip, moosefs::protocol::MASTER_CLIENT_PORT),
    )?;
    // A removed node does not come back. Without the ledger, every chunkserver counts.
    let ledger = ledger_store::read(&system.root).unwrap_or_default();
    let away = servers
        .iter()
        .filter(|server| !server.is_connected && !ledger.is_retired(server.address));
    objections.extend(away.map(|server| format!("the chunkserver at {} is away", server.address)));
    Ok(objections)
}

/// Gives the keepalived of `target` the priority that beats all others, or its own priority back.
fn set_manual_priority(site: &Site, target: &PeerStatus, is_manual: bool) -> Result<()> {
    let address = target.address.context("a witness has no keepalived")?;
    rpc::Client::connect(address, &site.secrets.key, &|_| true)?
        .set_manual_priority(is_manual)
        .with_context(|| format!("setting keepalived up on {}", target.name))
}

/// Follows the election until a node with the raised priority has the role, or will not get it.
struct TakeoverWatch {
    node: MachineId,
    /// The term of the Master that is to hand over, or 0 if there was none.
    former_term: Term,
    has_begun: bool,
}

impl TakeoverWatch {
    fn new(node: MachineId, view: &ElectorView) -> Self {
        Self {
            node,
            former_term: serving_master(view).map_or(0, |it| it.ballot.term),
            has_begun: false,
        }
    }

    /// `None` while the outcome is open. An error is the reason for a failure.
    fn outcome(&mut self, view: &ElectorView) -> Option<Result<(), String>> {
        let status = view.reachable().find(|(id, _)| *id == self.node);
        let phase = status.map(|(_, status)| status.phase);
        self.has_begun |= phase == Some(ElectorPhase::TakingOver);
        match phase {
            Some(ElectorPhase::Master) => return Some(Ok(())),
            Some(ElectorPhase::Voter) | None if self.has_begun => {
                return Some(Err(format!("{MASTER_LOG} there shows why")));
            }
            _ if status.is_some_and(|(_, it)| it.shutdown.is_some()) => {
                return Some(Err("it shuts down".to_owned()));
            }
            _ => {}
        }

        // The raised priority still preempts a new Master that has an ordinary one.
        let winner = serving_master(view).filter(|it| it.ballot.term > self.former_term)?;
        let is_raised = |status: &PeerStatus| status.priority == MANUAL_SWITCH_PRIORITY;
        let may_preempt = status.is_some_and(|(_, it)| is_raised(it)) && !is_raised(winner);
        (!may_preempt).then(|| Err(format!("{} has taken the role meanwhile", winner.name)))
    }
}

fn serving_master(view: &ElectorView) -> Option<&PeerStatus> {
    let (_, leader) = view.leader()?;
    (leader.phase == ElectorPhase::Master).then_some(leader)
}

/// Waits for the end of the next takeover by the node `id`, whose priority was raised after the
/// view `before`. Fails unless it succeeds.
pub(crate) fn wait_for_takeover(
    system: &System,
    before: &ElectorView,
    id: MachineId,
    name: &str,
) -> Result<()> {
    let mut watch = TakeoverWatch::new(id, before);
    let outcome = Wait::new(system.runner, TAKEOVER_TIMEOUT).until_some(|| {
        Ok(ElectorView::read_fresh(&system.root).and_then(|view| watch.outcome(&view)))
    })?;
    outcome
        .unwrap_or_else(|| Err(format!("{MASTER_LOG} there shows why")))
        .map_err(|why| anyhow!("{name} has not become the Master: {why}"))
}

/// Moves the role to `successor` for an evacuation. That node raises and resets its own priority,
/// so none stays raised if this process dies.
pub fn hand_over(root: &Sysroot, successor: &str) -> Result<()> {
    release(root)?;
    let view = current_view(root)?;
    let (id, target) = find_target(&view, Some(successor))?;
    if let Some(why) = refusal_of_switch(&view, id) {
        return Err(refused(&why));
    }
    let keep_waiting = |waited| {
        waited < TAKEOVER_TIMEOUT
            && ElectorView::read_last(root).is_some_and(|view| view.is_reachable(successor))
    };

    // ONLY-FOR-0.5.0: such a successor gives up after 15 s, which large metadata exceed.
    if let Err(error) = succession::ask_to_take_over(root, target, &keep_waiting) {
        log::info!("{successor} has not taken the role yet: {error:#}");
        switch(root, Some(successor), true)?;
        release(root)?;
    }
    Ok(())
}

/// Gives each reachable node its own priority back, and returns the names of those that had another
/// one.
fn reset_manual_priorities<'v>(site: &Site, view: &'v ElectorView) -> Result<Vec<&'v str>> {
    let mut released = Vec::new();
    for (_, status) in view.reachable() {
        if status.priority == MANUAL_SWITCH_PRIORITY {
            set_manual_priority(site, status, false)?;
            released.push(status.name.as_str());
        }
    }
    Ok(released)
}

/// `cias release`: undoes the priority that `cias switch` has set.
pub fn release(root: &Sysroot) -> Result<String> {
    command::logged(root, "cias release", MASTER_LOG, |_| {
        let site = installed::load(root)?;
        let names = if is_voting(root) {
            reset_manual_priorities(&site, &current_view(root)?)?.join(", ")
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

/// `cias promote --alone`: makes this node the only voter. The administrator confirms by typing the
/// cluster's name.
pub fn promote_alone(root: &Sysroot, input: impl BufRead) -> Result<String> {
    command::logged(root, "cias promote --alone", MASTER_LOG, |system| {
        refuse_package_mismatch(root)?;
        let site = installed::load(root)?;
        view_if_promotable(root)?;

        let cluster = &site.site.cluster_name;
        eprintln!(
            "This node becomes the Master without a majority, with the freshest metadata that it can reach.\n\
             All that only the unreachable nodes have IS LOST: they set it aside when they return.\n\
             If they are only cut off, there are TWO MASTERS. Make sure that they are off.\n\
             Type the cluster's name, {cluster}, to go on:"
        );
        if let Some(why) = wrong_confirmation(input, cluster, str::eq)? {
            return Err(refused(&format!("not confirmed: {why}")));
        }

        // The prompt may have been open for a long time.
        let view = view_if_promotable(root)?;
        if view.status.priority == 0 {
            set_manual_priority(&site, &view.status, true)?;
        }
        files::write(&root.path(PROMOTE_ALONE_REQUEST), "", 0o644)?;
        wait_for_takeover(system, &view, view.me, "this node")?;
        Ok("this node is the Master; each node that returns gets its vote back".to_owned())
    })
}

fn view_if_promotable(root: &Sysroot) -> Result<ElectorView> {
    let view = current_view(root)?;
    links::refuse_if_online(root, |node| !view.is_reachable(node))?;
    match refusal_of_promote(&view) {
        Some(why) => Err(refused(&why)),
        None => Ok(view),
    }
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::master::participant::ElectionPeer;

    use super::*;

    /// The view of a voter with `own_priority`, whose Master `b` has `priority` in this `term`.
    fn view(own_priority: u8, term: Term, priority: u8) -> ElectorView {
        let mut view = single_voter_view(ElectorPhase::Voter);
        view.status.priority = own_priority;
        let mut status = PeerStatus {
            name: "b".to_owned(),
            phase: ElectorPhase::Master,
            priority,
            ..PeerStatus::default()
        };
        status.ballot.term = term;
        let master = ElectionPeer {
            status,
            last_heard: view.written_at,
            heartbeat: None,
        };
        view.peers.insert(MachineId([1; 16]), master);
        view
    }

    #[test]
    fn no_switch_goes_to_a_node_with_other_vrrp_settings_than_the_master() {
        let mut view = view(50, 2, 50);
        for peer in view.peers.values_mut() {
            peer.status.vrrp_checksum = Some(1);
        }
        for (own, is_refused) in [(Some(1), false), (None, false), (Some(2), true)] {
            view.status.vrrp_checksum = own;
            assert_eq!(refusal_of_switch(&view, view.me).is_some(), is_refused);
        }
    }

    #[test]
    fn a_switch_has_lost_once_there_is_a_new_master_that_it_cannot_preempt() {
        let lost = Some(Err("b has taken the role meanwhile".to_owned()));
        for (now, wanted) in [
            (view(50, 2, 254), None),
            (view(254, 3, 50), None),
            (view(254, 3, 254), lost.clone()),
            (view(50, 3, 50), lost),
            (single_voter_view(ElectorPhase::Master), Some(Ok(()))),
        ] {
            let mut watch = TakeoverWatch::new(now.me, &view(50, 2, 254));
            assert_eq!(watch.outcome(&now), wanted);
        }
    }
}

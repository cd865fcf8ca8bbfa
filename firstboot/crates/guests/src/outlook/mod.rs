//! What becomes of each guest if its node dies (docs/concepts/guests.md#would-a-guest-survive).
//!
//! [`restarter`] asks whoever would restart the guest, and the planner says whether another node
//! could run it. No storage is touched and no quorum is needed, so this works during a failure too.

pub mod fate;
pub(crate) mod ha_rules;
mod restarter;
pub mod running;
#[cfg(test)]
mod size_tests;

use std::collections::BTreeMap;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::guest_lease::MAX_GUESTS_PER_HEARTBEAT;
use cias_host::system::Sysroot;
use cias_platform::cluster::conf;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::replication;
use cias_site::Site;

use self::restarter::Restarter;
use crate::inventory::{self, Targets};
use crate::{Guest, GuestState, Intent, Inventory, TargetNode, gateway, moves};

pub use self::fate::{Fate, GuestOutlook, Obstacle, ObstacleKind, name_guests};
pub use self::fate::{list_guests, read_guest_name};

/// Every guest of the cluster, by id, each for the loss of its own node.
pub fn of_cluster(root: &Sysroot, site: &Site) -> Result<Vec<GuestOutlook>> {
    let root = &root.caching();
    let view = ElectorView::read_fresh(root);
    let forecast = Forecast::read(root, site, view.as_ref())?;
    let mut outlooks = Vec::new();
    for node in conf::read_shared(root)?.node_names() {
        outlooks.extend(forecast.for_loss_of(&node)?);
    }
    outlooks.sort_by_key(|outlook| outlook.id);
    Ok(outlooks)
}

/// Sentences that say which guests of the dead `node` restart, and why the others do not.
pub fn describe_loss(root: &Sysroot, site: &Site, node: &str) -> Vec<String> {
    // ha-manager may move a guest's configuration between its listing and its reading.
    let read = || fates_after_loss(root, site, node);
    match read().or_else(|_| read()) {
        Ok(fates) => fate::describe(&fates, |id| read_guest_name(root, id)),
        Err(error) => vec![format!("what becomes of its guests is unknown: {error:#}")],
    }
}

/// Includes the guests that have left the dead `node` already.
fn fates_after_loss(root: &Sysroot, site: &Site, node: &str) -> Result<BTreeMap<u32, Fate>> {
    let root = &root.caching();
    let view = ElectorView::read_fresh(root);
    let mut fates = BTreeMap::new();
    let forecast = Forecast::read(root, site, view.as_ref())?;
    for outlook in forecast.for_loss_of(node)? {
        fates.insert(outlook.id, outlook.fate);
    }
    for id in running::RunningGuests::read(root, view.as_ref(), node)?.ids() {
        if let Some((owner, kind)) = config::find_guest(root, id)?
            && owner != node
        {
            let guest = GuestConfig::read(root, &kind.config_file(&owner, id))?;
            fates.insert(id, forecast.after_move(&guest, node, &owner)?);
        }
    }
    Ok(fates)
}

/// Why `guest` may fail to start on the node `name`.
fn risk_on(guest: &Guest, name: &str, node: &TargetNode) -> Option<String> {
    let mut snippets = guest.config.snippets.iter();
    let unverified = snippets.find(|it| it.is_local && node.snippets.is_none());
    crate::objection(guest, name, node)
        .or(unverified.map(|it| format!("its snippet {} may not exist on {name}", it.name)))
}

struct Forecast<'a> {
    root: &'a Sysroot,
    view: Option<&'a ElectorView>,
    gateway: Option<u32>,
    restarter: Restarter<'a>,
    /// The nodes that accept guests; `None` without a view.
    targets: Option<Inventory>,
}

impl<'a> Forecast<'a> {
    fn read(root: &'a Sysroot, site: &'a Site, view: Option<&'a ElectorView>) -> Result<Self> {
        let targets = view.map(|view| inventory::of_nodes(root, view, Targets::Reachable));
        Ok(Self {
            root,
            view,
            gateway: gateway::recorded_vm(root, site)?,
            restarter: Restarter::read(root, site, view)?,
            targets: targets.transpose()?,
        })
    }

    /// A guest's lasting obstacles come before those of the moment, so that its warning stays the
    /// same through a reboot or a maintenance.
    fn for_loss_of(&self, node: &str) -> Result<Vec<GuestOutlook>> {
        let running = running::RunningGuests::read(self.root, self.view, node)?;
        let mut outlooks = Vec::new();
        let mut movable = Vec::new();
        for mut guest in inventory::stranded_guests(self.root, node, self.gateway)? {
            let is_to_run = guest.state == GuestState::Down
                || running.contains(&guest.config)
                || self.restarter.keeps_running(guest.config.id);
            let fate = if is_to_run {
                self.fate_by_settings(&guest)?
            } else {
                Fate::Off
            };
            let can_move = matches!(fate, Fate::Restarts | Fate::NeedsRestore(_));
            outlooks.push(GuestOutlook::new(&guest, fate));

            if can_move {
                guest.state = GuestState::Down;
                // `Fate::NeedsRestore` promises no backup, because a search for one could hang.
                guest.archive = Ok(String::new());
                movable.push(guest);
            }
        }

        let mut fates = self.restarter.fates_by_copies(&movable);
        fates.extend(self.restarter.fates_by_ceph(node, &movable)?);
        fates.extend(self.restarter.fates_by_state(node, &movable)?);
        fates.extend(self.fates_by_placement(node, movable));
        for outlook in &mut outlooks {
            if let Some(fate) = fates.remove(&outlook.id) {
                outlook.fate = fate;
            }
        }
        Ok(outlooks)
    }

    fn fate_by_settings(&self, guest: &Guest) -> Result<Fate> {
        let id = guest.config.id;
        let fate = self.restarter.fate_by_settings(guest)?;
        if matches!(fate, Fate::Restarts | Fate::NeedsRestore(_)) && self.is_unannounced(guest) {
            return Ok(Fate::StaysDown(Obstacle::new(
                ObstacleKind::Setting,
                format!("only the first {MAX_GUESTS_PER_HEARTBEAT} VMs of a node fail over"),
                "move it to another node",
            )));
        }
        if matches!(fate, Fate::NeedsRestore(_))
            && replication::job_of_guest(self.root, id)?.is_some()
        {
            return Ok(Fate::StaysDown(Obstacle::new(
                ObstacleKind::Setting,
                "it has a replica, which only ha-manager starts",
                format!("make it an HA resource with `ha-manager add {id}`"),
            )));
        }
        Ok(fate)
    }

    /// Whether the Master, which restarts only the VMs that a heartbeat has named, would miss this one.
    fn is_unannounced(&self, guest: &Guest) -> bool {
        let heartbeat = self
            .view
            .and_then(|view| running::last_heartbeat(view, &guest.node));
        !self.restarter.is_ha_manager()
            && heartbeat.is_some_and(|it| running::is_omitted(it, guest.config.id))
    }

    /// The fates of those `guests` of the node `lost` that the other nodes may be unable to run.
    fn fates_by_placement(&self, lost: &str, mut guests: Vec<Guest>) -> BTreeMap<u32, Fate> {
        let mut fates = BTreeMap::new();
        let Some(mut inventory) = self.targets.clone() else {
            return fates;
        };
        for guest in &mut guests {
            let choice = self
                .restarter
                .choice(lost, guest.config.id)
                .unwrap_or_default();
            guest.objections = choice.objections;
            if let Some(obstacle) = choice.doubt {
                fates.insert(guest.config.id, Fate::Uncertain(obstacle));
            }
        }

        // A takeover places the guests that need an archive last.
        guests.sort_by_key(|it| !it.is_gateway && it.config.disk_sharing != DiskSharing::Shared);
        inventory.guests = guests;
        inventory.nodes.remove(lost);
        if inventory.master == lost {
            inventory.master = self.likely_successor(lost).unwrap_or_default();
        }

        for refusal in crate::planner::plan(&inventory, &Intent::FailOver).refusals {
            let remedy = "add memory or a node, or give guests less";
            let obstacle = Obstacle::new(ObstacleKind::Memory, refusal.why(), remedy);
            // ha-manager starts a guest on a full node too.
            let fate = if self.restarter.is_ha_manager() {
                Fate::Uncertain(obstacle)
            } else {
                Fate::StaysDown(obstacle)
            };
            fates.insert(refusal.id, fate);
        }

        let remedy = if self.restarter.is_ha_manager() {
            "change that on the other nodes, or in the guest's settings or HA rules"
        } else {
            "change that on the other nodes, or in the guest's settings"
        };
        let lack = |cause| Obstacle::new(ObstacleKind::Placement, cause, remedy);
        // ha-manager chooses a node without regard to its storages and bridges.
        if self.restarter.is_ha_manager() {
            for guest in &inventory.guests {
                let nodes = inventory.nodes.iter();
                let mut allowed = nodes.filter(|(name, _)| !guest.objections.contains_key(*name));
                if let Some(why) = allowed.find_map(|(name, it)| risk_on(guest, name, it)) {
                    let cause = format!("{why}, which ha-manager may choose");
                    fates.insert(guest.config.id, Fate::Uncertain(lack(cause)));
                }
            }
        }

        // What the planner refuses even with unlimited memory has another cause.
        for node in inventory.nodes.values_mut() {
            node.free_mib = u64::MAX;
        }
        for refusal in crate::planner::plan(&inventory, &Intent::FailOver).refusals {
            fates.insert(refusal.id, Fate::StaysDown(lack(refusal.why())));
        }
        fates
    }

    /// The fate of a guest that has gone from the dead node `lost` to `owner`.
    fn after_move(&self, guest: &GuestConfig, lost: &str, owner: &str) -> Result<Fate> {
        let is_running = || -> Result<bool> {
            Ok(running::RunningGuests::read(self.root, self.view, owner)?.contains(guest))
        };

        // ha-manager also moves a guest to a node that lacks its storage, bridge or snippet, and
        // needs some rounds to give up there.
        let stranded = Guest::new(guest.clone(), lost, GuestState::Down);
        let target = self.targets.as_ref().and_then(|it| it.nodes.get(owner));
        if self.restarter.keeps_running(guest.id)
            && target.is_some_and(|node| crate::objection(&stranded, owner, node).is_some())
            && !is_running()?
            && let Some((_, fate)) = self.fates_by_placement(lost, vec![stranded]).pop_first()
        {
            return Ok(fate);
        }

        let obstacle =
            |cause| Obstacle::new(ObstacleKind::Circumstance, cause, "see `cias doctor`");
        let is_left_to_ha =
            self.restarter.keeps_running(guest.id) && !self.restarter.has_given_up(owner, guest.id);
        let is_up_or_starting =
            is_left_to_ha || moves::find_open(self.root, guest.id)?.is_some() || is_running()?;

        Ok(if !is_up_or_starting {
            Fate::Uncertain(obstacle(format!(
                "it has moved to {owner}, and does not run there"
            )))
        } else if is_left_to_ha || guest.disk_sharing == DiskSharing::Shared {
            Fate::Restarts
        } else {
            Fate::NeedsRestore(obstacle(format!("{owner} has taken it from a backup")))
        })
    }

    fn likely_successor(&self, master: &str) -> Option<String> {
        let view = self.view?;
        let others = view.reachable().filter(|(_, it)| it.name != master);
        let (_, successor) = others
            .max_by_key(|(id, it)| (view.reason_not_to_succeed(*id, it).is_none(), it.priority))?;
        Some(successor.name.clone())
    }
}

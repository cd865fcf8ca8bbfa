//! Whether anybody would try to restart a guest: ha-manager on Proxmox VE 9, and the Master on 3.2.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::self_fencing::automatic_restore_delay;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_platform::cluster::conf::{self, ClusterConf};
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::DiskSharing;
use cias_platform::guests::ha::{self, HaResource};
use cias_platform::guests::ha_rules::HaRules;
use cias_platform::guests::ha_status::{ARM_COMMAND, DISARMED_CAUSE, HaStatus};
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_platform::{capabilities, pmxcfs};
use cias_site::Site;
use cias_status_page::readings::Reading;
use cias_status_page::snapshot::CephStorage;
use cias_storage::backup::stop_mode::StopModeJobs;
use serde_json::Value;

use super::ObstacleKind::{self, Circumstance, Setting, Unarmed};
use super::ha_rules::{HaChoice, HaPlacement, guest_of};
use super::{Fate, Obstacle, running};
use crate::Guest;
use crate::ha::ha_resources::{self, MIN_VOTES};
use crate::self_fencing::{ReasonToLeave, fencing_class, opt_out};
use crate::takeover::absence::{LocalGuestState, LostNode};
use crate::takeover::{self, TakeoverCandidate, TakeoverDecision, site_maintenance};

/// The active HA manager writes its status every ten seconds, and is replaced within three minutes.
const MAX_HA_STATUS_AGE_SECONDS: u64 = 300;

pub(super) struct Restarter<'a> {
    root: &'a Sysroot,
    site: &'a Site,
    view: Option<&'a ElectorView>,
    cluster: ClusterConf,
    members: Members,
    /// `None` where the Master restarts guests.
    ha: Option<HaManager>,
}

struct HaManager {
    resources: BTreeMap<u32, HaResource>,
    rules: HaRules,
    status: HaStatus,
    is_active: bool,
    stop_mode_jobs: StopModeJobs,
}

impl HaManager {
    fn read(root: &Sysroot) -> Result<Self> {
        let status = root.try_read_json::<Value>(&pmxcfs::path("ha/manager_status"))?;
        let written_at = status.and_then(|status| status["timestamp"].as_u64());
        Ok(Self {
            resources: ha::resources(root)?,
            rules: HaRules::read(root)?,
            status: HaStatus::read(root),
            is_active: written_at
                .is_some_and(|at| clock::unix_now().saturating_sub(at) < MAX_HA_STATUS_AGE_SECONDS),
            stop_mode_jobs: StopModeJobs::read(root)?,
        })
    }
}

fn stays_down(kind: ObstacleKind, cause: impl Into<String>, remedy: impl Into<String>) -> Fate {
    Fate::StaysDown(Obstacle::new(kind, cause, remedy))
}

fn uncertain(kind: ObstacleKind, cause: impl Into<String>, remedy: impl Into<String>) -> Fate {
    Fate::Uncertain(Obstacle::new(kind, cause, remedy))
}

fn takeover_is_off() -> Fate {
    stays_down(
        ObstacleKind::Site,
        "the site has `guests.takeover = \"leave\"`",
        "remove that key with `cias site apply`",
    )
}

fn gateway_is_restored() -> Fate {
    Fate::NeedsRestore(Obstacle::new(
        Setting,
        "the Master restores the gateway VM from its backup once the node is fenced",
        "run `cias backup-gateway` after you change the VM by hand",
    ))
}

impl<'a> Restarter<'a> {
    pub(super) fn read(
        root: &'a Sysroot,
        site: &'a Site,
        view: Option<&'a ElectorView>,
    ) -> Result<Self> {
        pmxcfs::require_mounted(root)?;
        let has_ha_manager = capabilities::of(root).has_ha_manager;
        Ok(Self {
            root,
            site,
            view,
            cluster: conf::read_shared(root)?,
            members: Members::read(root)?.unwrap_or_default(),
            ha: has_ha_manager.then(|| HaManager::read(root)).transpose()?,
        })
    }

    pub(super) fn is_ha_manager(&self) -> bool {
        self.ha.is_some()
    }

    /// Whether ha-manager starts the guest whenever it does not run.
    pub(super) fn keeps_running(&self, id: u32) -> bool {
        let resource = self.ha.as_ref().and_then(|ha| ha.resources.get(&id));
        resource.is_some_and(|resource| resource.is_to_run)
    }

    /// Whether ha-manager no longer tries to start this guest of `node`.
    pub(super) fn has_given_up(&self, node: &str, id: u32) -> bool {
        let mut failed = self
            .ha
            .iter()
            .flat_map(|ha| ha.status.failed_resources(node));
        failed.any(|resource| guest_of(resource) == Some(id))
    }

    /// The fates of those `guests` whose disks may be lost with their node.
    pub(super) fn fates_by_copies(&self, guests: &[Guest]) -> BTreeMap<u32, Fate> {
        let is_on_moosefs = |path: &String| Path::new(path).starts_with(MOOSEFS_MOUNT_POINT);
        let remedy = "raise `moosefs.goal`";
        let fate = uncertain(Circumstance, "MooseFS keeps only one copy", remedy);
        guests
            .iter()
            .filter(|it| {
                self.site.moosefs.goal == 1 && it.config.disk_paths.iter().any(is_on_moosefs)
            })
            .map(|it| (it.config.id, fate.clone()))
            .collect()
    }

    /// The fates of those `guests` whose pool in Ceph would block without their `node`. Only the
    /// Master asks Ceph.
    pub(super) fn fates_by_ceph(
        &self,
        node: &str,
        guests: &[Guest],
    ) -> Result<BTreeMap<u32, Fate>> {
        let Some(ceph) = Reading::<CephStorage>::read_last(self.root).filter(Reading::is_fresh)
        else {
            return Ok(BTreeMap::new());
        };
        let mut pools = ceph.value.pools;
        pools.retain(|pool| pool.needed_nodes.contains(node));
        let mut blocked = cias_platform::guests::config::read_storages(self.root)?;
        blocked.retain(|_, storage| {
            // A storage with monitors of its own belongs to another Ceph.
            let is_ours = storage.kind == "rbd" && !storage.properties.contains_key("monhost");
            let pool = storage.property("pool").unwrap_or("rbd");
            is_ours && pools.iter().any(|it| it.name == pool)
        });

        let cause = format!("Ceph has too few copies or monitors without {node}");
        let fate = uncertain(Circumstance, cause, "see `ceph status`");
        let mut fates = BTreeMap::new();
        for Guest { config, .. } in guests {
            let mut storages = config.volumes.iter().filter_map(|it| it.storage.as_ref());
            if storages.any(|name| blocked.contains_key(name)) {
                fates.insert(config.id, fate.clone());
            }
        }
        Ok(fates)
    }

    /// Where ha-manager may take the guest `id` of the node `lost`; `None` without an ha-manager.
    pub(super) fn choice(&self, lost: &str, id: u32) -> Option<HaChoice> {
        let ha = self.ha.as_ref()?;
        let placement = HaPlacement {
            rules: &ha.rules,
            status: &ha.status,
            members: &self.members,
            nodes: self.cluster.node_names(),
            lost,
        };
        Some(placement.for_running(id))
    }

    /// The fate of a running guest if the cluster is in good order, and another node can run it.
    pub(super) fn fate_by_settings(&self, guest: &Guest) -> Result<Fate> {
        match &self.ha {
            Some(ha) => self.ask_ha_manager(ha, guest),
            None => Ok(self.ask_master(guest)),
        }
    }

    fn ask_ha_manager(&self, ha: &HaManager, guest: &Guest) -> Result<Fate> {
        let config = &guest.config;
        let id = config.id;
        if self.cluster.total_votes() < MIN_VOTES {
            let remedy = "use three nodes, or two and a QDevice";
            return Ok(stays_down(
                ObstacleKind::Site,
                "ha-manager needs three votes",
                remedy,
            ));
        }

        if !self.cluster.could_have_quorum(|name| name != guest.node) {
            let cause = format!("corosync has no quorum without {}", guest.node);
            return Ok(stays_down(
                ObstacleKind::Site,
                cause,
                "give each node one vote",
            ));
        }

        let resource = ha.resources.get(&id);
        match resource {
            Some(resource) if resource.is_ignored => {
                let remedy = format!("run `ha-manager set {id} --state started`");
                return Ok(stays_down(
                    Setting,
                    "its HA resource has the state `ignored`",
                    remedy,
                ));
            }
            // A state that CIAS does not know may keep the guest running.
            Some(resource) if !resource.is_to_run && ha.rules.unknown_about(id).is_none() => {
                return Ok(Fate::Off);
            }
            // The administrator may have replicated the volume, or mapped the device.
            Some(resource) if !resource.is_ours => {
                return Ok(
                    ha_resources::tie_to_node(config).map_or(Fate::Restarts, Fate::Uncertain)
                );
            }
            _ => {}
        }

        if !self.site.guests.restarts_elsewhere() {
            return Ok(takeover_is_off());
        }
        if guest.is_gateway {
            return Ok(gateway_is_restored());
        }
        let conflict = ha_resources::conflict(self.root, &ha.stop_mode_jobs, &guest.node, config)?;
        if let Some(obstacle) = ha_resources::exclusion(config).or(conflict) {
            return Ok(Fate::StaysDown(obstacle));
        }
        if resource.is_none() && ha_resources::was_removed_by_hand(self.root, &guest.node, config)?
        {
            let remedy = format!("run `ha-manager add {id}`");
            return Ok(stays_down(
                Setting,
                "its HA resource was removed by hand",
                remedy,
            ));
        }
        Ok(Fate::Restarts)
    }

    /// Puts the takeover's own question, for a node that is fenced and has just been lost.
    fn ask_master(&self, guest: &Guest) -> Fate {
        let config = &guest.config;
        if self.cluster.rgmanager_guests.contains(&config.id) {
            return uncertain(Circumstance, "it is left to rgmanager", "see `clustat`");
        }
        let nodes = self.cluster.nodes.len();
        let is_small =
            nodes + usize::from(self.site.network.witness.is_some()) < MIN_VOTES as usize;
        if is_small && !self.has_master_without(&guest.node) {
            let remedy = "use three nodes, or two and a witness";
            return stays_down(ObstacleKind::Site, "a takeover needs three votes", remedy);
        }
        if !self.site.guests.restarts_elsewhere() {
            return takeover_is_off();
        }

        let restore_delay = automatic_restore_delay(self.site, nodes, false);
        let class = fencing_class(config, guest.is_gateway, restore_delay);
        let lost = LostNode {
            last_heard: Duration::ZERO,
            running_guests: Some([(config.id, class)].into()),
            is_fenced: self.site.master.wants_watchdog(),
            local_guests: LocalGuestState::MayRun,
            declared_dead_at: None,
        };
        let candidate = TakeoverCandidate {
            config,
            is_gateway: guest.is_gateway,
            was_arriving: false,
        };
        match takeover::decide(self.site, &lost, restore_delay, &candidate) {
            TakeoverDecision::Ignore => Fate::Off,
            TakeoverDecision::Take if config.disk_sharing == DiskSharing::Shared => Fate::Restarts,
            TakeoverDecision::Take => gateway_is_restored(),
            TakeoverDecision::Leave(reason) => fate_when_left(reason),
        }
    }

    /// The fates of those `guests` of `node` that the cluster's present state would keep down.
    pub(super) fn fates_by_state(
        &self,
        node: &str,
        guests: &[Guest],
    ) -> Result<BTreeMap<u32, Fate>> {
        if let Some(fate) = self.fate_of_all(node)? {
            return Ok(guests
                .iter()
                .map(|it| (it.config.id, fate.clone()))
                .collect());
        }
        let mut fates = BTreeMap::new();
        let Some(ha) = &self.ha else {
            return Ok(fates);
        };

        let protected = ha.status.protected_resources(self.root, node);
        let protected: BTreeSet<u32> = protected.iter().filter_map(|it| guest_of(it)).collect();
        for Guest {
            config, is_gateway, ..
        } in guests
        {
            let id = config.id;
            let is_protected = protected.contains(&id)
                || ha.status.is_moving(config.kind, id)
                || (*is_gateway && !protected.is_empty());
            let fate = if let Some(unknown) = ha.status.unknown_about(id) {
                uncertain(
                    ObstacleKind::Site,
                    format!("CIAS does not know {unknown}"),
                    "see `ha-manager status`, and look for a newer release of CIAS",
                )
            } else if is_protected && ha.is_active {
                continue;
            } else if *is_gateway {
                let cause = format!("{node} runs no HA resource, so nothing fences it");
                stays_down(
                    Circumstance,
                    cause,
                    "run a protected guest there, or `cias dead` after a failure",
                )
            } else if self.has_given_up(node, id) {
                stays_down(
                    Circumstance,
                    "ha-manager has given up on it",
                    "see `cias doctor`",
                )
            } else {
                let cause = format!("ha-manager has not taken charge on {node}");
                uncertain(Unarmed, cause, "if that lasts, see `ha-manager status`")
            };
            fates.insert(id, fate);
        }
        Ok(fates)
    }

    /// What keeps every guest of `node` from restarting just now.
    fn fate_of_all(&self, node: &str) -> Result<Option<Fate>> {
        if site_maintenance::read(self.root)? {
            let remedy = "run `cias maintenance off --site`";
            return Ok(Some(stays_down(
                Circumstance,
                "the site is in maintenance",
                remedy,
            )));
        }
        if self.ha.as_ref().is_some_and(|ha| ha.status.is_disarmed()) {
            let remedy = format!("run `{ARM_COMMAND}`");
            return Ok(Some(stays_down(Circumstance, DISARMED_CAUSE, remedy)));
        }
        let Some(view) = self.view else {
            let cause = "the election daemon does not answer";
            return Ok(Some(uncertain(Circumstance, cause, "see `cias doctor`")));
        };

        let stays = |name: &str| name != node && self.members.is_online(name);
        if self.is_ha_manager() && !self.cluster.could_have_quorum(stays) {
            let cause = format!("{}the other nodes have no quorum", self.condition(node));
            return Ok(Some(stays_down(
                Circumstance,
                cause,
                "bring the missing nodes back",
            )));
        }
        if !self.has_master_without(node) {
            let condition = self.condition(node);
            let cause = format!("{condition}the other nodes can elect no Master");
            let obstacle = Obstacle::new(Circumstance, cause, "see `cias doctor`");
            // ha-manager needs no Master, but MooseFS does.
            return Ok(Some(if self.is_ha_manager() {
                Fate::Uncertain(obstacle)
            } else {
                Fate::StaysDown(obstacle)
            }));
        }

        let is_fenced = running::last_heartbeat(view, node).is_some_and(|it| it.is_fenced)
            && !opt_out::may_have_opted_out(self.root, node);
        if !self.is_ha_manager() && !is_fenced {
            let cause = format!("{node} has no armed watchdog");
            return Ok(Some(stays_down(
                Unarmed,
                cause,
                "if that lasts, see `cias status` there",
            )));
        }
        Ok(None)
    }

    /// Begins a cause that does not hold yet, because `node` is still up while others are missing.
    fn condition(&self, node: &str) -> &'static str {
        let names = self.cluster.node_names();
        let missing = names.iter().filter(|it| !self.members.is_online(it));
        match (self.members.is_online(node), missing.count()) {
            (false, _) | (_, 0) => "",
            (true, 1) => "if a second node fails, ",
            (true, _) => "if one more node fails, ",
        }
    }

    fn has_master_without(&self, node: &str) -> bool {
        let Some(view) = self.view else {
            return false;
        };
        let others = || view.reachable().filter(|(_, it)| it.name != node);
        let ids = others().map(|(id, _)| id).collect();
        let are_majority = view.is_majority(&ids);
        let does_master_stay = view.leader().is_some_and(|(_, it)| it.name != node);
        let has_successor = others().any(|(id, it)| view.reason_not_to_take_over(id, it).is_none());
        are_majority && (does_master_stay || has_successor)
    }
}

fn fate_when_left(reason: ReasonToLeave) -> Fate {
    let move_disks = "move its disks to MooseFS or NFS";
    match reason {
        ReasonToLeave::NotFenced => stays_down(
            ObstacleKind::Site,
            "the site has turned the watchdog off",
            "change `master.watchdog`",
        ),
        ReasonToLeave::Container => stays_down(
            Setting,
            "an OpenVZ container cannot be fenced",
            "use a VM, or run `cias dead` after a failure",
        ),
        ReasonToLeave::Device => stays_down(
            Setting,
            "it uses a PCI device or a disk of its node",
            "remove that from the guest",
        ),
        ReasonToLeave::Unfenceable | ReasonToLeave::NotFrozen => stays_down(
            Setting,
            "its node cannot be fenced from its storage",
            move_disks,
        ),
        ReasonToLeave::LocalDisk(None) => stays_down(Setting, "it has a local disk", move_disks),
        ReasonToLeave::LocalDisk(Some(delay)) => {
            let minutes = delay.as_secs() / 60;
            let cause = format!(
                "it has a local disk, and is restored after {minutes} min if it has a backup"
            );
            Fate::NeedsRestore(Obstacle::new(Setting, cause, move_disks))
        }
    }
}

//! A stand-in for the failover manager's work on guests, and for Proxmox VE, which starts them at
//! boot.
//!
//! The decisions are the real ones of `cias-guests`. This file reads and writes the simulated
//! `/etc/pve` for them.

mod hosting;

use std::collections::BTreeMap;
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::master::self_fencing::automatic_restore_delay;
use cias_guests::takeover::absence::{self, AbsenceTracker, LostNode};
use cias_guests::takeover::{self, TakeoverCandidate, TakeoverDecision};
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_site::RestoreTime;

use super::ClusterSimulation;
use crate::elector::simulate::group::{ServerSet, WITNESS_INDEX, server_name};
use crate::elector::simulate::machine::GuestState;

/// Each node begins with one guest on shared storage and one on a local disk. Node 0's have these
/// ids.
const FIRST_SHARED_GUEST: u32 = 101;
const FIRST_LOCAL_GUEST: u32 = 111;

/// How long a guest's firmware runs before it touches a disk or the network. A guest that Proxmox
/// VE starts on a node without a lease is frozen only at the daemon's next tick.
const FIRMWARE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct GuestManager {
    absences: AbsenceTracker,
    /// The last of the guests that Proxmox VE has started in this boot.
    started_up_to: u32,
    /// When each guest was last started.
    started: BTreeMap<u32, Duration>,
    next_classification: Duration,
}

fn is_local(guest: u32) -> bool {
    guest >= FIRST_LOCAL_GUEST
}

fn config(guest: u32) -> GuestConfig {
    let disks = if is_local(guest) {
        DiskSharing::Local
    } else {
        DiskSharing::Shared
    };
    GuestConfig {
        id: guest,
        disk_sharing: disks,
        starts_at_boot: true,
        ..GuestConfig::default()
    }
}

/// The node of each guest when a run begins.
pub(super) fn first_owners(members: ServerSet) -> BTreeMap<u32, usize> {
    (FIRST_SHARED_GUEST..)
        .zip(members.nodes())
        .chain((FIRST_LOCAL_GUEST..).zip(members.nodes()))
        .collect()
}

impl ClusterSimulation<'_> {
    /// Called once a second.
    pub(super) fn manage_guests(&mut self, index: usize) {
        if self.has_quorum(index) {
            self.servers[index].boot.machine.report.members =
                Some(self.servers[index].disk.cluster_files.members.ids());
        }
        if self.servers[index].boot.shutdown.is_none() {
            self.start_at_boot(index);
        }

        let Some(view) = self.servers[index]
            .fresh_view(self.now)
            .filter(|view| view.voter_set.is_some())
        else {
            return;
        };
        self.relocate_guests(index, &view);
        self.host_guests(index, &view);
    }

    /// Does the storage of this guest answer on this node?
    fn has_storage(&self, index: usize, guest: u32) -> bool {
        is_local(guest)
            || self
                .master()
                .is_some_and(|master| self.can_talk(index, master))
    }

    fn start_guest(&mut self, index: usize, guest: u32) {
        self.record(index, format_args!("starts guest {guest}"));
        self.servers[index]
            .boot
            .machine
            .guests
            .entry(guest)
            .or_insert(GuestState::Running);
        self.servers[index]
            .boot
            .guest_manager
            .started
            .insert(guest, self.now);
    }

    /// Has this guest been started so recently that it cannot have done anything yet?
    pub(super) fn is_starting(&self, index: usize, guest: u32) -> bool {
        self.servers[index]
            .boot
            .guest_manager
            .started
            .get(&guest)
            .is_some_and(|since| self.now < *since + FIRMWARE_TIME)
    }

    /// Proxmox VE waits for quorum, and then starts one guest after the other. It knows nothing of
    /// leases.
    fn start_at_boot(&mut self, index: usize) {
        let server = &self.servers[index];
        let mut remaining = server
            .disk
            .cluster_files
            .owners
            .range(server.boot.guest_manager.started_up_to..);
        let next = remaining
            .find(|(_, owner)| **owner == index)
            .map(|(guest, _)| *guest);
        if server.boot.guest_manager.started_up_to == u32::MAX || !self.has_quorum(index) {
            return;
        }

        match next {
            None => self.servers[index].boot.guest_manager.started_up_to = u32::MAX,
            Some(guest) if self.has_storage(index, guest) => {
                self.start_guest(index, guest);
                self.servers[index].boot.guest_manager.started_up_to = guest + 1;
            }
            Some(_) => {}
        }
    }

    /// The Master's part: gives the guests of lost nodes to other nodes.
    fn relocate_guests(&mut self, index: usize, view: &ElectorView) {
        let Some(members) = self.members(index) else {
            return;
        };
        let site = self.site_of(index);
        self.servers[index]
            .boot
            .guest_manager
            .absences
            .observe_members(site, &members, view.written_at);
        self.forget_taken(index, view);
        if !view.is_master {
            return;
        }

        let mut lost = self.servers[index]
            .boot
            .guest_manager
            .absences
            .lost_nodes(site, view, &members);
        if self.plan.has_ha_manager {
            lost.retain(|_, lost| lost.declared_dead_at.is_some());
        }
        if !self.claims_quorum(index) && absence::may_lower_quorum(&members, &lost) {
            self.record(index, format_args!("runs `pvecm expected 1`"));
            self.servers[index].boot.corosync.expects_one = true;
        }
        if !self.has_quorum(index) || !view.fencing.heartbeat.has_lease {
            return;
        }

        for node in 0..WITNESS_INDEX {
            if let Some(lost) = lost.get(server_name(node)) {
                self.evacuate(index, view, node, lost);
            }
        }
    }

    fn evacuate(&mut self, index: usize, view: &ElectorView, node: usize, lost: &LostNode) {
        let site = self.site_of(index);
        let files = &self.servers[index].disk.cluster_files;
        let restore_delay = automatic_restore_delay(site, files.members.count(), false);
        let may_take = |guest: &u32| {
            let config = config(*guest);
            let candidate = TakeoverCandidate {
                config: &config,
                is_gateway: false,
                was_arriving: files.open_moves.contains(guest),
            };
            takeover::decide(site, lost, restore_delay, &candidate) == TakeoverDecision::Take
        };
        let due: Vec<u32> = files.guests_of(node).filter(may_take).collect();

        let can_host = |node: &usize| {
            view.heartbeats().any(|(status, heartbeat)| {
                status.name == server_name(*node) && heartbeat.has_lease && !status.is_leaving
            })
        };
        for guest in due {
            let hosts: Vec<usize> = (0..WITNESS_INDEX).filter(can_host).collect();
            let Some(to) = self.rng.choice(hosts) else {
                return;
            };

            self.record(
                index,
                format_args!(
                    "gives guest {guest} of {} to {}",
                    server_name(node),
                    server_name(to)
                ),
            );
            self.servers[index].disk.taken_from.set(node, true);
            self.change_files(index, |files| {
                files.owners.insert(guest, to);
                files.open_moves.insert(guest);
                files.taken.insert((node, guest));
            });
        }
    }

    /// Forgets what was taken from each node that has a lease again, and only guests of its own.
    fn forget_taken(&mut self, index: usize, view: &ElectorView) {
        let disk = &self.servers[index].disk;
        let is_nothing_taken = disk.taken_from.count() == 0 && disk.cluster_files.taken.is_empty();
        if is_nothing_taken || !self.has_quorum(index) {
            return;
        }

        let caught_up = ServerSet::matching(|node| {
            let is_own = |guest: &u32| disk.cluster_files.owners.get(guest) == Some(&node);
            view.heartbeats().any(|(status, heartbeat)| {
                status.name == server_name(node)
                    && heartbeat.has_lease
                    && heartbeat.guests.iter().all(is_own)
            })
        });
        let has_stale_entries = disk
            .cluster_files
            .taken
            .iter()
            .any(|(node, _)| caught_up.contains(*node));
        self.servers[index].disk.taken_from = disk.taken_from.without(caught_up);
        if has_stale_entries && view.is_master {
            self.change_files(index, |files| {
                files.taken.retain(|(node, _)| !caught_up.contains(*node));
            });
        }
    }

    /// `cias dead`. Returns false if the Master refuses it.
    pub(super) fn declare_dead(&mut self, node: usize) -> bool {
        let Some(master) = self.master() else {
            return false;
        };
        let Some(members) = self.members(master) else {
            return false;
        };
        let server = &mut self.servers[master];
        let Some(view) = server.fresh_view(self.now) else {
            return false;
        };
        if absence::ensure_no_sign_of_life(&view, &members, server_name(node)).is_err() {
            return false;
        }

        let clock = server.clock(self.now);
        server.disk.taken_from.set(node, true);
        server
            .boot
            .guest_manager
            .absences
            .declare_dead(server_name(node), clock);
        true
    }

    /// Names a guest that is frozen although nothing speaks against its running.
    pub(super) fn needlessly_frozen(&self, master: Option<usize>) -> Option<String> {
        let is_reachable =
            |one: usize, other: usize| self.is_healthy(other) && self.can_talk(one, other);
        let can_ask = |index: usize, master: usize| {
            let members = self.servers[master].disk.cluster_files.members;
            let vouches = |node: usize| {
                is_reachable(index, node) && !self.servers[node].disk.taken_from.contains(index)
            };
            is_reachable(index, master)
                && (self.has_quorum(master)
                    || (members.nodes().all(vouches) && self.was_never_removed()))
        };
        let is_never_restored = |index: usize, guest: u32| {
            let is_at_home = (FIRST_LOCAL_GUEST..)
                .zip(0..WITNESS_INDEX)
                .any(|home| home == (guest, index));
            let was_taken = self
                .servers
                .iter()
                .any(|server| server.disk.cluster_files.taken.contains(&(index, guest)));
            is_at_home && !was_taken && self.plan.restore == RestoreTime::Auto
        };

        for index in (0..WITNESS_INDEX).filter(|index| self.is_healthy(*index)) {
            for (guest, state) in &self.servers[index].boot.machine.guests {
                if *state == GuestState::Frozen
                    && (master.is_some_and(|master| can_ask(index, master))
                        || is_never_restored(index, *guest))
                {
                    return Some(format!(
                        "guest {guest} stays frozen on {}",
                        server_name(index)
                    ));
                }
            }
        }
        None
    }

    /// Without quorum, a node may not know that another one has left, and waits for it.
    fn was_never_removed(&self) -> bool {
        (0..WITNESS_INDEX)
            .all(|node| self.installed.contains(node) || self.servers[node].disk.votes.is_none())
    }
}

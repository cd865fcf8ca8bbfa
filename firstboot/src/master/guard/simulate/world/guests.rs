//! A stand-in of the failover manager's work on guests, and of Proxmox VE, which starts them at boot.
//!
//! The decisions are the real ones of `master::guests`. This file reads and writes the simulated `/etc/pve` for them.

mod hosting;

use std::collections::BTreeMap;
use std::time::Duration;

use super::World;
use crate::master::guard::simulate::group::{Group, WITNESS, name};
use crate::master::guard::simulate::machine::GuestState;
use crate::master::guard::view::View;
use crate::master::guests::config::{Config, Disks};
use crate::master::guests::silence::{self, Gone, Silence};
use crate::master::guests::takeover::{self, Candidate, Decision};
use crate::site::RestoreTime;
use cias_election::master::terms::automatic_restore_delay;

/// Each node begins with a guest on shared storage and one on a local disk. Those of node 0 have these numbers.
const FIRST_SHARED: u32 = 101;
const FIRST_LOCAL: u32 = 111;

/// How long a guest's firmware runs before it touches a disk or the network. A guest that Proxmox VE starts on a
/// node without a lease is frozen only at the daemon's next look.
const FIRMWARE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::master::guard::simulate) struct GuestManager {
    silence: Silence,
    /// The last of the guests that Proxmox VE has started in this boot.
    started_up_to: u32,
    /// When each guest was last started.
    started: BTreeMap<u32, Duration>,
    next_classification: Duration,
}

fn is_local(guest: u32) -> bool {
    guest >= FIRST_LOCAL
}

fn config(guest: u32) -> Config {
    let disks = if is_local(guest) {
        Disks::Local
    } else {
        Disks::Shared
    };
    Config {
        id: guest,
        disks,
        starts_at_boot: true,
        ..Config::default()
    }
}

/// The node of each guest when a run begins.
pub(super) fn first_owners(members: Group) -> BTreeMap<u32, usize> {
    (FIRST_SHARED..)
        .zip(members.nodes())
        .chain((FIRST_LOCAL..).zip(members.nodes()))
        .collect()
}

impl World<'_> {
    /// Due each second.
    pub(super) fn manage_guests(&mut self, at: usize) {
        if self.has_quorum(at) {
            self.servers[at].boot.machine.report.members =
                Some(self.servers[at].disk.cluster_files.members.ids());
        }
        if self.servers[at].boot.shutdown.is_none() {
            self.start_at_boot(at);
        }

        let Some(view) = self.servers[at]
            .fresh_view(self.now)
            .filter(|view| view.roster.is_some())
        else {
            return;
        };
        self.rehome(at, &view);
        self.host_guests(at, &view);
    }

    /// Does the storage of this guest answer on this node?
    fn has_storage(&self, at: usize, guest: u32) -> bool {
        is_local(guest)
            || self
                .master()
                .is_some_and(|master| self.can_talk(at, master))
    }

    fn start_guest(&mut self, at: usize, guest: u32) {
        self.note(at, format_args!("starts guest {guest}"));
        self.servers[at]
            .boot
            .machine
            .guests
            .entry(guest)
            .or_insert(GuestState::Running);
        self.servers[at]
            .boot
            .guest_manager
            .started
            .insert(guest, self.now);
    }

    /// Has this guest been started so recently that it cannot have done anything yet?
    pub(super) fn is_starting(&self, at: usize, guest: u32) -> bool {
        self.servers[at]
            .boot
            .guest_manager
            .started
            .get(&guest)
            .is_some_and(|since| self.now < *since + FIRMWARE_TIME)
    }

    /// Proxmox VE waits for quorum, and then starts one guest after the other. It knows nothing of leases.
    fn start_at_boot(&mut self, at: usize) {
        let server = &self.servers[at];
        let mut rest = server
            .disk
            .cluster_files
            .owners
            .range(server.boot.guest_manager.started_up_to..);
        let next = rest
            .find(|(_, owner)| **owner == at)
            .map(|(guest, _)| *guest);
        if server.boot.guest_manager.started_up_to == u32::MAX || !self.has_quorum(at) {
            return;
        }

        match next {
            None => self.servers[at].boot.guest_manager.started_up_to = u32::MAX,
            Some(guest) if self.has_storage(at, guest) => {
                self.start_guest(at, guest);
                self.servers[at].boot.guest_manager.started_up_to = guest + 1;
            }
            Some(_) => {}
        }
    }

    /// What `steward::rehome` does.
    fn rehome(&mut self, at: usize, view: &View) {
        let Some(members) = self.members(at) else {
            return;
        };
        let site = self.site_of(at);
        self.servers[at]
            .boot
            .guest_manager
            .silence
            .see(site, &members, view.at);
        self.forget_taken(at, view);
        if !view.is_master {
            return;
        }

        let gone = self.servers[at]
            .boot
            .guest_manager
            .silence
            .gone(site, view, &members);
        if !self.claims_quorum(at) && silence::may_lower_quorum(&members, &gone) {
            self.note(at, format_args!("runs `pvecm expected 1`"));
            self.servers[at].boot.corosync.expects_one = true;
        }
        if !self.has_quorum(at) || !view.guests.pulse.has_life {
            return;
        }

        for node in 0..WITNESS {
            if let Some(gone) = gone.get(name(node)) {
                self.evacuate(at, view, node, gone);
            }
        }
    }

    fn evacuate(&mut self, at: usize, view: &View, node: usize, gone: &Gone) {
        let site = self.site_of(at);
        let files = &self.servers[at].disk.cluster_files;
        let restore_delay = automatic_restore_delay(site, files.members.count(), false);
        let may_take = |guest: &u32| {
            let config = config(*guest);
            let candidate = Candidate {
                id: *guest,
                config: &config,
                was_arriving: files.open_moves.contains(guest),
            };
            takeover::decide(site, gone, restore_delay, &candidate) == Decision::Take
        };
        let due: Vec<u32> = files.guests_of(node).filter(may_take).collect();

        let has_room = |node: &usize| {
            view.hosts()
                .any(|(card, pulse)| card.name == name(*node) && pulse.has_life && !card.is_leaving)
        };
        for guest in due {
            let hosts: Vec<usize> = (0..WITNESS).filter(has_room).collect();
            let Some(to) = self.rng.choice(hosts) else {
                return;
            };

            self.note(
                at,
                format_args!("gives guest {guest} of {} to {}", name(node), name(to)),
            );
            self.servers[at].disk.taken_from.set(node, true);
            self.change_files(at, |files| {
                files.owners.insert(guest, to);
                files.open_moves.insert(guest);
                files.taken.insert((node, guest));
            });
        }
    }

    /// Forgets what was taken from each node that has a lease again, and only guests of its own.
    fn forget_taken(&mut self, at: usize, view: &View) {
        let disk = &self.servers[at].disk;
        if disk.taken_from.count() == 0 && disk.cluster_files.taken.is_empty()
            || !self.has_quorum(at)
        {
            return;
        }

        let caught_up = Group::of(|node| {
            let is_own = |guest: &u32| disk.cluster_files.owners.get(guest) == Some(&node);
            view.hosts().any(|(card, pulse)| {
                card.name == name(node) && pulse.has_life && pulse.guests.iter().all(is_own)
            })
        });
        let has_news = disk
            .cluster_files
            .taken
            .iter()
            .any(|(node, _)| caught_up.has(*node));
        self.servers[at].disk.taken_from = disk.taken_from.without(caught_up);
        if has_news && view.is_master {
            self.change_files(at, |files| {
                files.taken.retain(|(node, _)| !caught_up.has(*node))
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
        if silence::refuse_living(&view, &members, name(node)).is_err() {
            return false;
        }

        let clock = server.clock(self.now);
        server.disk.taken_from.set(node, true);
        server.boot.guest_manager.silence.declare(name(node), clock);
        true
    }

    /// Names a guest that is frozen although nothing speaks against its running.
    pub(super) fn needlessly_frozen(&self, master: Option<usize>) -> Option<String> {
        let is_in_touch =
            |one: usize, other: usize| self.is_healthy(other) && self.can_talk(one, other);
        let can_ask = |at: usize, master: usize| {
            let members = self.servers[master].disk.cluster_files.members;
            let vouches =
                |node: usize| is_in_touch(at, node) && !self.servers[node].disk.taken_from.has(at);
            is_in_touch(at, master)
                && (self.has_quorum(master)
                    || members.nodes().all(vouches) && self.was_never_removed())
        };
        let is_never_restored = |at: usize, guest: u32| {
            let is_at_home = (FIRST_LOCAL..)
                .zip(0..WITNESS)
                .any(|home| home == (guest, at));
            let was_taken = self
                .servers
                .iter()
                .any(|server| server.disk.cluster_files.taken.contains(&(at, guest)));
            is_at_home && !was_taken && self.plan.restore == RestoreTime::Auto
        };

        for at in (0..WITNESS).filter(|at| self.is_healthy(*at)) {
            for (guest, state) in &self.servers[at].boot.machine.guests {
                if *state == GuestState::Frozen
                    && (master.is_some_and(|master| can_ask(at, master))
                        || is_never_restored(at, *guest))
                {
                    return Some(format!("guest {guest} stays frozen on {}", name(at)));
                }
            }
        }
        None
    }

    /// Without quorum, a node may not know that another one has left, and waits for it.
    fn was_never_removed(&self) -> bool {
        (0..WITNESS).all(|node| self.installed.has(node) || self.servers[node].disk.votes.is_none())
    }
}

//! A stand-in for what the failover manager does for a node's own guests.

use std::collections::BTreeSet;
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::master::self_fencing::{self, FencingClass, FencingPolicy};
use cias_guests::moves::GuestOwnership;
use cias_guests::self_fencing::fencing_class;
use cias_guests::takeover::ownership_check::{
    self, OwnershipAction, OwnershipReply, PresentGuests,
};

use super::{ClusterSimulation, config, is_local};
use crate::elector::simulate::group::{ServerSet, machine_id, server_index, server_name};

/// How often the guests are classified while none starts or stops.
const CLASSIFICATION_INTERVAL: Duration = Duration::from_secs(10);

impl ClusterSimulation<'_> {
    pub(super) fn host_guests(&mut self, index: usize, view: &ElectorView) {
        self.classify(index, view);
        if !view.fencing.heartbeat.has_lease {
            self.regain_lease(index, view);
            return;
        }

        for guest in &view.fencing.frozen {
            if self.has_storage(index, *guest) {
                let clock = self.servers[index].clock(self.now);
                self.servers[index]
                    .boot
                    .machine
                    .report
                    .hosted
                    .storage_answered
                    .insert(*guest, clock);
            }
        }
        if !view.status.is_leaving {
            self.start_arrivals(index, view);
        }
    }

    /// Tells the daemon which guests it need not freeze at once.
    fn classify(&mut self, index: usize, view: &ElectorView) {
        let boot = &self.servers[index].boot;
        let is_unchanged = boot
            .machine
            .guests
            .keys()
            .eq(&view.fencing.heartbeat.guests);
        if is_unchanged && self.now < boot.guest_manager.next_classification {
            return;
        }

        let files = &self.servers[index].disk.cluster_files;
        let restore_delay = self_fencing::automatic_restore_delay(
            self.site_of(index),
            files.members.count(),
            false,
        );
        let local_grace = restore_delay.map(self_fencing::local_grace);
        let classify = |guest| (guest, fencing_class(&config(guest), false, local_grace));
        let guests = files
            .guests_of(index)
            .map(classify)
            .filter(|(_, class)| *class != FencingClass::Movable)
            .collect();
        let has_majority =
            self.has_quorum(index) && boot.corosync.ring.count() * 2 > files.members.count();

        let server = &mut self.servers[index];
        let clock = server.clock(self.now);
        let hosted = &mut server.boot.machine.report.hosted;
        hosted.policy = FencingPolicy {
            guests,
            local_grace: local_grace.unwrap_or_default(),
            ..FencingPolicy::default()
        };
        if has_majority {
            hosted.quorate_at = clock;
        }
        server.boot.guest_manager.next_classification = self.now + CLASSIFICATION_INTERVAL;
    }

    /// Gets the node's lease back, once it has no guest of another node.
    fn regain_lease(&mut self, index: usize, view: &ElectorView) {
        let Some(master) = view.leader().map(|(id, _)| server_index(id)) else {
            return;
        };
        let leads = self.servers[master]
            .fresh_view(self.now)
            .is_some_and(|own| own.leading_since.is_some());

        if leads && self.answers_requests(master, index) && self.has_quorum(master) {
            let present = PresentGuests {
                vms: self.servers[index]
                    .boot
                    .machine
                    .guests
                    .keys()
                    .copied()
                    .collect(),
                frozen: view.fencing.frozen.clone(),
                ..PresentGuests::default()
            };
            let answer = self.ownership(master, index);
            match ownership_check::decide(&answer, &present, false) {
                OwnershipAction::Wait(_) => return,
                OwnershipAction::Reset(_) => {
                    return self
                        .power_off(index, "resets itself, because guests were taken from it");
                }
                // A guest that is disconnected from the network serves nobody, just like one that
                // is killed.
                OwnershipAction::Resume { kill, disconnect } => {
                    let guests = &mut self.servers[index].boot.machine.guests;
                    guests.retain(|guest, _| !kill.contains(guest) && !disconnect.contains(guest));
                }
            }

            let listed_here = self.servers[index]
                .disk
                .cluster_files
                .guests_of(index)
                .collect();
            if !ownership_check::stale_guests(&answer, &listed_here).is_empty() {
                return;
            }
        } else if !self.do_all_members_vouch(index, view) {
            return;
        }

        let server = &mut self.servers[index];
        server.boot.machine.report.ownership_confirmed_at = Some(server.clock(self.now));
    }

    /// A failover manager answers a request about a node once its daemon has heard that node again.
    fn answers_requests(&self, server: usize, asker: usize) -> bool {
        let hears = self.servers[server]
            .fresh_view(self.now)
            .is_some_and(|view| view.is_reachable(server_name(asker)));
        hears && self.can_talk(server, asker)
    }

    fn ownership(&self, master: usize, node: usize) -> OwnershipReply {
        let files = &self.servers[master].disk.cluster_files;
        let owned: BTreeSet<u32> = files.guests_of(node).collect();
        let lost = files
            .taken
            .iter()
            .filter(|(from, guest)| *from == node && !owned.contains(guest));
        let (superseded, taken) = lost
            .map(|(_, guest)| *guest)
            .partition(|guest| is_local(*guest));
        OwnershipReply {
            ownership: GuestOwnership {
                owned,
                taken,
                superseded,
            },
            starting: BTreeSet::new(),
        }
    }

    /// Does every node that could have been the Master say that it has taken no guest from this
    /// one?
    fn do_all_members_vouch(&self, index: usize, view: &ElectorView) -> bool {
        let members = self.servers[index].boot.machine.report.members.as_ref();
        let known = ServerSet::matching(|node| {
            let is_member = members.is_some_and(|members| members.contains(&machine_id(node)));
            node == index
                || is_member
                || view.peers.contains_key(&machine_id(node))
                || view.is_voter(machine_id(node))
        });
        let runs_elsewhere = view
            .heartbeats()
            .skip(1)
            .any(|(_, heartbeat)| !heartbeat.guests.is_disjoint(&view.fencing.frozen));

        let vouches = |node: usize| {
            view.is_reachable(server_name(node))
                && self.answers_requests(node, index)
                && !self.servers[node].disk.taken_from.contains(index)
        };
        !runs_elsewhere && known.nodes().all(vouches)
    }

    /// Starts the guests that the Master has given to this node.
    fn start_arrivals(&mut self, index: usize, view: &ElectorView) {
        let files = &self.servers[index].disk.cluster_files;
        let arrivals: Vec<u32> = files
            .open_moves
            .iter()
            .copied()
            .filter(|guest| files.owners[guest] == index)
            .collect();

        for guest in arrivals {
            let runs_elsewhere = view
                .heartbeats()
                .skip(1)
                .any(|(_, heartbeat)| heartbeat.runs(guest));
            if !runs_elsewhere && self.has_quorum(index) && self.has_storage(index, guest) {
                self.start_guest(index, guest);
                self.change_files(index, |files| {
                    files.open_moves.remove(&guest);
                });
            }
        }
    }
}

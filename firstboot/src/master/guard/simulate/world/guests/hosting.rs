//! A stand-in for what the failover manager does for a node's own guests.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{World, config, is_local};
use crate::master::guard::simulate::group::{Group, id, name, number};
use crate::master::guard::view::View;
use crate::master::guests::comparison::{self, Action, Answer, Present};
use crate::master::guests::moves::Ownership;
use cias_election::master::terms::{self, Handling, Terms};

/// How often the guests are classified while none starts or stops.
const CLASSIFICATION_INTERVAL: Duration = Duration::from_secs(10);

impl World<'_> {
    pub(super) fn host_guests(&mut self, index: usize, view: &View) {
        self.classify(index, view);
        if !view.guests.pulse.has_life {
            self.revive(index, view);
            return;
        }

        for guest in &view.guests.frozen {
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
        if !view.card.is_leaving {
            self.start_arrivals(index, view);
        }
    }

    /// Tells the daemon which guests it need not freeze at once.
    fn classify(&mut self, index: usize, view: &View) {
        let boot = &self.servers[index].boot;
        let is_unchanged = boot.machine.guests.keys().eq(&view.guests.pulse.guests);
        if is_unchanged && self.now < boot.guest_manager.next_classification {
            return;
        }

        let files = &self.servers[index].disk.cluster_files;
        let restore_delay =
            terms::automatic_restore_delay(self.site_of(index), files.members.count(), false);
        let local_grace = restore_delay.map(terms::local_grace);
        let handling = |guest| (guest, Handling::of(&config(guest), false, local_grace));
        let guests = files
            .guests_of(index)
            .map(handling)
            .filter(|(_, handling)| *handling != Handling::Movable)
            .collect();
        let has_majority =
            self.has_quorum(index) && boot.corosync.ring.count() * 2 > files.members.count();

        let server = &mut self.servers[index];
        let clock = server.clock(self.now);
        let hosted = &mut server.boot.machine.report.hosted;
        hosted.terms = Terms {
            guests,
            local_grace: local_grace.unwrap_or_default(),
            ..Terms::default()
        };
        if has_majority {
            hosted.quorate_at = clock;
        }
        server.boot.guest_manager.next_classification = self.now + CLASSIFICATION_INTERVAL;
    }

    /// Gets the node's lease back, once it has no guest of another node.
    fn revive(&mut self, index: usize, view: &View) {
        let Some(master) = view.leader().map(|(id, _)| number(id)) else {
            return;
        };
        let leads = self.servers[master]
            .fresh_view(self.now)
            .is_some_and(|own| own.leads.is_some());

        if leads && self.answers_requests(master, index) && self.has_quorum(master) {
            let present = Present {
                machines: self.servers[index]
                    .boot
                    .machine
                    .guests
                    .keys()
                    .copied()
                    .collect(),
                frozen: view.guests.frozen.clone(),
                ..Present::default()
            };
            let answer = self.ownership(master, index);
            match comparison::compare(&answer, &present, false) {
                Action::Wait(_) => return,
                Action::Reset(_) => {
                    return self
                        .power_off(index, "resets itself, because guests were taken from it");
                }
                // A guest that is disconnected from the network serves nobody, just like one that
                // is killed.
                Action::Resume { kill, disconnect } => {
                    let guests = &mut self.servers[index].boot.machine.guests;
                    guests.retain(|guest, _| !kill.contains(guest) && !disconnect.contains(guest));
                }
            }

            let listed_here = self.servers[index]
                .disk
                .cluster_files
                .guests_of(index)
                .collect();
            if !comparison::outdated(&answer, &listed_here).is_empty() {
                return;
            }
        } else if !self.do_all_members_vouch(index, view) {
            return;
        }

        let server = &mut self.servers[index];
        server.boot.machine.report.revived = Some(server.clock(self.now));
    }

    /// A failover manager answers a request about a node once its daemon has heard that node again.
    fn answers_requests(&self, server: usize, asker: usize) -> bool {
        let hears = self.servers[server]
            .fresh_view(self.now)
            .is_some_and(|view| view.hears(name(asker)));
        hears && self.can_talk(server, asker)
    }

    fn ownership(&self, master: usize, node: usize) -> Answer {
        let files = &self.servers[master].disk.cluster_files;
        let owned: BTreeSet<u32> = files.guests_of(node).collect();
        let lost = files
            .taken
            .iter()
            .filter(|(from, guest)| *from == node && !owned.contains(guest));
        let (superseded, taken) = lost
            .map(|(_, guest)| *guest)
            .partition(|guest| is_local(*guest));
        Answer {
            ownership: Ownership {
                owned,
                taken,
                superseded,
            },
            starting: BTreeSet::new(),
        }
    }

    /// Does every node that could have been the Master say that it has taken no guest from this
    /// one?
    fn do_all_members_vouch(&self, index: usize, view: &View) -> bool {
        let members = self.servers[index].boot.machine.report.members.as_ref();
        let known = Group::of(|node| {
            let is_member = members.is_some_and(|members| members.contains(&id(node)));
            node == index
                || is_member
                || view.peers.contains_key(&id(node))
                || view.is_voter(id(node))
        });
        let runs_elsewhere = view
            .hosts()
            .skip(1)
            .any(|(_, heartbeat)| !heartbeat.guests.is_disjoint(&view.guests.frozen));

        let vouches = |node: usize| {
            view.hears(name(node))
                && self.answers_requests(node, index)
                && !self.servers[node].disk.taken_from.has(index)
        };
        !runs_elsewhere && known.nodes().all(vouches)
    }

    /// Starts the guests that the Master has given to this node.
    fn start_arrivals(&mut self, index: usize, view: &View) {
        let files = &self.servers[index].disk.cluster_files;
        let arrivals: Vec<u32> = files
            .open_moves
            .iter()
            .copied()
            .filter(|guest| files.owners[guest] == index)
            .collect();

        for guest in arrivals {
            let runs_elsewhere = view
                .hosts()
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

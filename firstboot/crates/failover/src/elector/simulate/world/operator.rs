//! A stand-in for the administrator, who heeds the commands' warnings: only a node that is really
//! off is declared dead or left behind by `cias promote --alone`.

use std::time::Duration;

use cias_cluster::voting::view::PROMOTE_ALONE_REQUEST;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::is_forced_between;
use cias_election::master::wire::ShutdownScope;
use cias_storage::moosefs::history::FIRST_TERM;

use super::guests::first_owners;
use super::{ActiveFault, ClusterFiles, ClusterSimulation};
use crate::elector::shutdown::must_wait_before_power_off;
use crate::elector::simulate::group::{SERVER_COUNT, ServerSet, WITNESS_INDEX, machine_id};
use crate::elector::simulate::plan::{AdminCommand, Fault, StepAction};
use crate::elector::simulate::server::SimulatedDisk;
use crate::switch::{refusal_of_promote, refusal_of_switch};

/// How long a node that shuts down waits for the others to take its vote back.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a node waits during a shutdown of the whole site.
const SITE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(285);

impl ClusterSimulation<'_> {
    pub(super) fn install_first_servers(&mut self) {
        let members = ServerSet::matching(|index| index < self.plan.initial_nodes);
        let owners = first_owners(members);
        for index in members.nodes() {
            let disk = &mut self.servers[index].disk;
            disk.histories = vec![FIRST_TERM];
            disk.cluster_files = ClusterFiles {
                members,
                owners: owners.clone(),
                ..ClusterFiles::default()
            };
        }
        self.installed = members;
        self.installed.set(WITNESS_INDEX, self.plan.has_witness);
    }

    /// Runs the commands that are due. One that is refused is tried again until its time is over.
    pub(super) fn run_commands(&mut self) {
        for step in std::mem::take(&mut self.pending_steps) {
            let mut is_done = false;
            if let StepAction::Command(command) = step.action
                && step.from <= self.now
            {
                if self.now >= step.until {
                    continue;
                }
                if let Some(index) = self.targets(step.target).nodes().next() {
                    is_done = self.run_command(command, index);
                }
            }
            if !is_done {
                self.pending_steps.push(step);
            }
        }
    }

    /// Returns false if the command is refused.
    fn run_command(&mut self, command: AdminCommand, index: usize) -> bool {
        let is_done = match command {
            AdminCommand::Switch => self.switch(index),
            AdminCommand::Release => self.release(index),
            AdminCommand::PromoteAlone => self.promote_alone(index),
            AdminCommand::Dead => !self.servers[index].boot.is_on && self.declare_dead(index),
            AdminCommand::Remove => self.remove(index),
            AdminCommand::Join => self.join(index),
        };
        if is_done {
            self.record(index, format_args!("command {command:?} is accepted"));
        }
        is_done
    }

    fn switch(&mut self, index: usize) -> bool {
        let Some(view) = self.servers[index].fresh_view(self.now) else {
            return false;
        };
        let has_other_master = view
            .leader()
            .is_some_and(|(id, status)| id != view.me && status.phase == ElectorPhase::Master);
        if !has_other_master || refusal_of_switch(&view, view.me).is_some() {
            return false;
        }
        self.release(index);
        self.servers[index].disk.is_manual = true;
        true
    }

    fn release(&mut self, index: usize) -> bool {
        for node in 0..WITNESS_INDEX {
            if self.can_talk(index, node) {
                self.servers[node].disk.is_manual = false;
            }
        }
        self.servers[index].boot.is_on
    }

    fn promote_alone(&mut self, index: usize) -> bool {
        let Some(view) = self.servers[index].fresh_view(self.now) else {
            return false;
        };
        let is_off_or_heard = |other: usize| {
            let is_heard = view.reachable().any(|(id, _)| id == machine_id(other));
            !self.servers[other].boot.is_on || (is_heard && self.can_talk(index, other))
        };
        if view.voter_set.is_none()
            || refusal_of_promote(&view).is_some()
            || view.status.shutdown.is_some()
            || !(0..SERVER_COUNT).all(is_off_or_heard)
        {
            return false;
        }

        // Servers that run and are a majority need no promotion, and could elect a rival at the
        // same moment.
        let running = ServerSet::matching(|other| self.servers[other].boot.is_on);
        if running
            .servers()
            .any(|other| self.could_outvote(other, running))
        {
            return false;
        }
        self.servers[index]
            .boot
            .machine
            .requests
            .insert(PROMOTE_ALONE_REQUEST);
        self.liveness.promotion = Some((
            index,
            self.servers[index]
                .disk
                .voter_set()
                .map(|voter_set| voter_set.version),
        ));
        true
    }

    /// Are the servers of the group more than half of the voters that this server knows?
    fn could_outvote(&self, index: usize, group: ServerSet) -> bool {
        self.servers[index]
            .disk
            .voter_set()
            .is_some_and(|voter_set| {
                let voters = group
                    .servers()
                    .filter(|server| voter_set.voters.contains(machine_id(*server)));
                voters.count() * 2 > voter_set.voters.count()
            })
    }

    /// After `cias promote --alone`, servers that know nothing of it must not return in such
    /// numbers that they are a majority among themselves. No program could keep them from electing
    /// a second Master.
    pub(super) fn must_stay_off(&self, index: usize) -> bool {
        let Some((promoted, before)) = self.liveness.promotion else {
            return false;
        };
        let version = |server: usize| {
            self.servers[server]
                .disk
                .voter_set()
                .map(|voter_set| voter_set.version)
        };
        let term = |server: usize| version(server).map_or(0, |(term, _)| term);
        let is_unaware = |server: usize| {
            version(promoted) == before || is_forced_between(term(server), term(promoted))
        };

        let unaware = ServerSet::matching(|server| {
            is_unaware(server) && (server == index || self.servers[server].boot.is_on)
        });
        index != promoted
            && unaware.contains(index)
            && unaware
                .servers()
                .any(|server| self.could_outvote(server, unaware))
    }

    /// The Master, if it can change `/etc/pve`.
    fn quorate_master(&self) -> Option<usize> {
        self.master().filter(|master| self.has_quorum(*master))
    }

    /// `cias remove` of a node that is off and has no guest left.
    fn remove(&mut self, index: usize) -> bool {
        let Some(master) = self.quorate_master() else {
            return false;
        };
        let has_guests = self.servers[master]
            .disk
            .cluster_files
            .guests_of(index)
            .next()
            .is_some();
        if self.servers[index].boot.is_on || !self.installed.contains(index) || has_guests {
            return false;
        }
        self.change_files(master, |files| files.members.set(index, false));
        self.installed.set(index, false);
        true
    }

    /// Refused while the server still is a voter: a real installation takes far longer than the
    /// Master needs to take a removed node's vote away.
    fn join(&mut self, index: usize) -> bool {
        let Some(master) = self.quorate_master() else {
            return false;
        };
        let was_voter = self.servers[master]
            .disk
            .voter_set()
            .is_some_and(|voter_set| voter_set.voters.contains(machine_id(index)));
        if self.installed.contains(index) || was_voter {
            return false;
        }

        self.change_files(master, |files| files.members.set(index, true));
        let SimulatedDisk {
            histories,
            cluster_files,
            ..
        } = &self.servers[master].disk;
        let disk = SimulatedDisk {
            histories: histories.clone(),
            cluster_files: cluster_files.clone(),
            ..SimulatedDisk::default()
        };
        self.servers[index].disk = disk;
        self.installed.set(index, true);
        for ActiveFault { fault, victims, .. } in &mut self.faults {
            if matches!(fault, Fault::PowerCut | Fault::Shutdown) {
                victims.set(index, false);
            }
        }
        true
    }

    /// init enters runlevel 0. The guests take some seconds to shut down.
    pub(super) fn begin_shutdown(&mut self, index: usize) {
        let boot = &mut self.servers[index].boot;
        if boot.is_on && boot.shutdown.is_none() {
            boot.shutdown = Some(self.now + Duration::from_secs(self.rng.u64(..8)));
            boot.machine.shutdown = Some(ShutdownScope::Node);
        }
    }

    /// Ends the services, upon which the daemon gives the node's vote back, and then powers off.
    pub(super) fn continue_shutdown(&mut self, index: usize) {
        let server = &mut self.servers[index];
        let Some(waited) = server
            .boot
            .shutdown
            .and_then(|ended| self.now.checked_sub(ended))
        else {
            return;
        };
        if !server.boot.machine.report.is_leaving {
            server.boot.machine.guests.clear();
            server.boot.metadata.is_running = false;
            server.boot.machine.report.is_leaving = true;
            self.record(index, format_args!("has ended its services"));
            return;
        }

        let is_needed = server.fresh_view(self.now).is_some_and(|view| {
            let timeout = if view.is_site_shutdown() {
                SITE_SHUTDOWN_TIMEOUT
            } else {
                LEAVE_TIMEOUT
            };
            waited < timeout && must_wait_before_power_off(&view)
        });
        if !is_needed {
            self.power_off(index, "has shut down");
        }
    }
}

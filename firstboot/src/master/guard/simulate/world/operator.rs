//! A stand-in of the administrator, who heeds the warnings of the commands: only a node that is really off is
//! called dead or left behind by `cias promote --alone`.

use std::time::Duration;

use super::guests::first_owners;
use super::{ClusterFiles, World};
use crate::master::guard::halt::must_wait_before_power_off;
use crate::master::guard::simulate::group::{Group, SERVERS, WITNESS, id};
use crate::master::guard::simulate::plan::{Action, Command, Fault};
use crate::master::guard::simulate::server::Disk;
use crate::master::guard::view::ALONE;
use crate::master::switch::{refusal_of_promote, refusal_of_switch};
use crate::services::moosefs::history::FIRST;
use cias_election::master::roster::is_forced_between;
use cias_election::master::state::Phase;
use cias_election::master::wire::Halt;

/// How long a node that shuts down waits for the others to take its vote back.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long it waits in a shutdown of the whole site.
const SITE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(285);

impl World<'_> {
    pub(super) fn install_first_servers(&mut self) {
        let members = Group::of(|at| at < self.plan.first_nodes);
        let owners = first_owners(members);
        for at in members.nodes() {
            let disk = &mut self.servers[at].disk;
            disk.histories = vec![FIRST];
            disk.cluster_files = ClusterFiles {
                members,
                owners: owners.clone(),
                ..ClusterFiles::default()
            };
        }
        self.installed = members;
        self.installed.set(WITNESS, self.plan.has_witness);
    }

    /// Runs the commands that are due. One that is refused is tried again until its time is over.
    pub(super) fn run_commands(&mut self) {
        for step in std::mem::take(&mut self.waiting) {
            let is_done = match step.action {
                Action::Command(command) if step.from <= self.now => {
                    let target = self.targets(step.target).nodes().next();
                    self.now >= step.until || target.is_some_and(|at| self.run_command(command, at))
                }
                _ => false,
            };
            if !is_done {
                self.waiting.push(step);
            }
        }
    }

    /// Returns false if the command is refused.
    fn run_command(&mut self, command: Command, at: usize) -> bool {
        let is_done = match command {
            Command::Switch => self.switch(at),
            Command::Release => self.release(at),
            Command::PromoteAlone => self.promote_alone(at),
            Command::Dead => !self.servers[at].boot.is_on && self.declare_dead(at),
            Command::Remove => self.remove(at),
            Command::Join => self.join(at),
        };
        if is_done {
            self.note(at, format_args!("command {command:?} is accepted"));
        }
        is_done
    }

    fn switch(&mut self, at: usize) -> bool {
        let Some(view) = self.servers[at].fresh_view(self.now) else {
            return false;
        };
        let has_other_master = view
            .leader()
            .is_some_and(|(id, card)| id != view.me && card.phase == Phase::Master);
        if !has_other_master || refusal_of_switch(&view, view.me).is_some() {
            return false;
        }
        self.release(at);
        self.servers[at].disk.is_manual = true;
        true
    }

    fn release(&mut self, at: usize) -> bool {
        for node in 0..WITNESS {
            if self.can_talk(at, node) {
                self.servers[node].disk.is_manual = false;
            }
        }
        self.servers[at].boot.is_on
    }

    fn promote_alone(&mut self, at: usize) -> bool {
        let Some(view) = self.servers[at].fresh_view(self.now) else {
            return false;
        };
        let is_off_or_heard = |other: usize| {
            let is_heard = view.living().any(|(living, _)| living == id(other));
            !self.servers[other].boot.is_on || is_heard && self.can_talk(at, other)
        };
        if view.roster.is_none()
            || refusal_of_promote(&view).is_some()
            || view.card.halt.is_some()
            || !(0..SERVERS).all(is_off_or_heard)
        {
            return false;
        }

        // Servers that run and are a majority need no promotion, and could elect a rival at the same moment.
        let running = Group::of(|other| self.servers[other].boot.is_on);
        if running
            .servers()
            .any(|other| self.could_outvote(other, running))
        {
            return false;
        }
        self.servers[at].boot.machine.requests.insert(ALONE);
        self.progress.promotion = Some((
            at,
            self.servers[at].disk.roster().map(|roster| roster.version),
        ));
        true
    }

    /// Are the servers of the group more than half of the voters that this server knows?
    fn could_outvote(&self, at: usize, group: Group) -> bool {
        self.servers[at].disk.roster().is_some_and(|roster| {
            let voters = group
                .servers()
                .filter(|server| roster.voters.has(id(*server)));
            voters.count() * 2 > roster.voters.count()
        })
    }

    /// After `cias promote --alone`, servers that know nothing of it must not return in such numbers that they
    /// are a majority among themselves. No program could keep them from electing a second Master.
    pub(super) fn must_stay_off(&self, at: usize) -> bool {
        let Some((promoted, before)) = self.progress.promotion else {
            return false;
        };
        let version = |server: usize| {
            self.servers[server]
                .disk
                .roster()
                .map(|roster| roster.version)
        };
        let term = |server: usize| version(server).map_or(0, |(term, _)| term);
        let is_unaware = |server: usize| {
            version(promoted) == before || is_forced_between(term(server), term(promoted))
        };

        let unaware = Group::of(|server| {
            is_unaware(server) && (server == at || self.servers[server].boot.is_on)
        });
        at != promoted
            && unaware.has(at)
            && unaware
                .servers()
                .any(|server| self.could_outvote(server, unaware))
    }

    /// The Master, if it can change `/etc/pve`.
    fn quorate_master(&self) -> Option<usize> {
        self.master().filter(|master| self.has_quorum(*master))
    }

    /// `cias remove` of a node that is off and has no guest left.
    fn remove(&mut self, at: usize) -> bool {
        let Some(master) = self.quorate_master() else {
            return false;
        };
        let has_guests = self.servers[master]
            .disk
            .cluster_files
            .guests_of(at)
            .next()
            .is_some();
        if self.servers[at].boot.is_on || !self.installed.has(at) || has_guests {
            return false;
        }
        self.change_files(master, |files| files.members.set(at, false));
        self.installed.set(at, false);
        true
    }

    /// An installation takes far longer than the Master needs to take the vote of a removed node.
    fn join(&mut self, at: usize) -> bool {
        let Some(master) = self.quorate_master() else {
            return false;
        };
        let was_voter = self.servers[master]
            .disk
            .roster()
            .is_some_and(|roster| roster.voters.has(id(at)));
        if self.installed.has(at) || was_voter {
            return false;
        }

        self.change_files(master, |files| files.members.set(at, true));
        let Disk {
            histories,
            cluster_files,
            ..
        } = &self.servers[master].disk;
        let disk = Disk {
            histories: histories.clone(),
            cluster_files: cluster_files.clone(),
            ..Disk::default()
        };
        self.servers[at].disk = disk;
        self.installed.set(at, true);
        for (fault, victims, _) in &mut self.faults {
            if matches!(fault, Fault::PowerCut | Fault::Shutdown) {
                victims.set(at, false);
            }
        }
        true
    }

    /// init enters runlevel 0. The guests take some seconds to shut down.
    pub(super) fn begin_shutdown(&mut self, at: usize) {
        let boot = &mut self.servers[at].boot;
        if boot.is_on && boot.shutdown.is_none() {
            boot.shutdown = Some(self.now + Duration::from_secs(self.rng.u64(..8)));
            boot.machine.halt = Some(Halt::Node);
        }
    }

    /// Ends the services, upon which the daemon gives the node's vote back, and then powers off.
    pub(super) fn continue_shutdown(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let Some(waited) = server
            .boot
            .shutdown
            .and_then(|ended| self.now.checked_sub(ended))
        else {
            return;
        };
        if !server.boot.machine.report.is_leaving {
            server.boot.machine.guests.clear();
            server.boot.metadata.runs = false;
            server.boot.machine.report.is_leaving = true;
            self.note(at, format_args!("has ended its services"));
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
            self.power_off(at, "has shut down");
        }
    }
}

//! Gives the daemons their turns, and applies their effects.

use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::master::guest_lease::WATCHDOG_TIMEOUT;
use cias_election::master::votes_file::PersistentState;
use nix::sys::signal::Signal;

use super::{ClusterSimulation, SECOND};
use crate::elector::daemon::ElectionDaemon;
use crate::elector::simulate::group::{SERVER_COUNT, machine_id, server_name};
use crate::elector::simulate::machine::{DaemonEffect, GuestState};
use crate::elector::simulate::plan::Fault;

/// The CPU time of one tick of the daemon, which determines how often it ticks.
const TICK_CPU_TIME: Duration = Duration::from_millis(5);

impl ClusterSimulation<'_> {
    /// Lets the daemon read its frames and tick, unless it is still busy with the last call.
    pub(super) fn run_daemon(&mut self, index: usize) {
        let now = self.now;
        if self.suffers(index, Fault::DaemonKilled)
            && self.servers[index].boot.daemon.is_some()
            && self.rng.u8(..20) == 0
        {
            let server = &mut self.servers[index];
            server.kill_daemon();
            server.boot.respawn = Some(now + SECOND);
        }

        if self.servers[index]
            .boot
            .respawn
            .is_some_and(|due| due <= now)
        {
            let site = self.site_of(index);
            self.servers[index].boot.respawn = None;
            self.servers[index].boot.machine.has_ha_manager = self.plan.has_ha_manager;
            if let Err(error) = self.servers[index].start_daemon(site, now, self.plan.defect) {
                self.restart_daemon(index, &error);
            }
        }
        if self.servers[index].boot.daemon.is_none() || self.suffers(index, Fault::DaemonStalls) {
            return;
        }

        let stall = self.noise().max_stall;
        let is_read_only = self.suffers(index, Fault::ReadOnlyDisk);
        let mut timeline = self.servers[index].boot.machine.timeline.borrow_mut();
        if timeline.now > now {
            return;
        }
        timeline.now = now;
        timeline.longest_stall = stall;
        timeline.flush_time = self.plan.flush_time;
        timeline.is_read_only = is_read_only;
        drop(timeline);

        if self.servers[index].boot.machine.is_ending
            && self.servers[index].with_daemon(|daemon| daemon.may_end()) == Some(true)
        {
            let server = &mut self.servers[index];
            server.kill_daemon();
            server.boot.machine.is_ending = false;
            server.boot.respawn = Some(now);
            return;
        }

        let is_tick_due = self.read_frames(index);
        let server = &mut self.servers[index];
        if is_tick_due || now >= server.boot.next_tick {
            match server.with_daemon(ElectionDaemon::tick) {
                Some(Ok(view)) => server.boot.next_tick = now + view.tick_interval(TICK_CPU_TIME),
                Some(Err(error)) => self.restart_daemon(index, &error),
                None => {}
            }
        }
        self.apply_effects(index);
    }

    /// Applies the daemon's effects that are due by now.
    pub(super) fn apply_effects(&mut self, index: usize) {
        loop {
            let server = &mut self.servers[index];
            let next = server
                .boot
                .machine
                .timeline
                .borrow_mut()
                .effects
                .pop_front_if(|(due, _)| *due <= self.now);
            let Some((time, effect)) = next else { return };
            if self.plan.has_ha_manager
                && matches!(
                    effect,
                    DaemonEffect::Signal(..) | DaemonEffect::FeedWatchdog
                )
            {
                return self.fail(format_args!(
                    "{} touches a guest or the watchdog beside ha-manager",
                    server_name(index)
                ));
            }

            match effect {
                DaemonEffect::Save(votes) => self.save_votes(index, *votes),
                DaemonEffect::Publish(view) => {
                    self.record_phase_change(index, &view);
                    self.servers[index].boot.view = Some(view);
                }
                DaemonEffect::Send(to, body) => self.send(index, to, &body),
                DaemonEffect::Firewall(change) => {
                    let clock = server.clock(time);
                    server.boot.kernel.apply(change, clock, self.plan.defect);
                }
                DaemonEffect::Signal(guest, signal) => self.signal_guest(index, guest, signal),
                DaemonEffect::FeedWatchdog => {
                    server.boot.kernel.reset_at = Some(server.clock(time) + WATCHDOG_TIMEOUT);
                }
                DaemonEffect::DisarmWatchdog => server.boot.kernel.reset_at = None,
            }
        }
    }

    fn save_votes(&mut self, index: usize, state: PersistentState) {
        let last = self.servers[index].disk.votes.take();
        if last
            .as_ref()
            .is_none_or(|last| last.voter_set != state.voter_set)
        {
            let voters: Vec<usize> = (0..SERVER_COUNT)
                .filter(|server| state.voter_set.voters.contains(machine_id(*server)))
                .collect();
            self.record(
                index,
                format_args!(
                    "has the voters {voters:?} of version {:?}",
                    state.voter_set.version
                ),
            );
        }

        let ballot = state.ballot;
        self.servers[index].disk.votes = Some(state);
        if let Some(to) = self.servers[index].voted_for()
            && last.is_none_or(|last| last.ballot != ballot)
        {
            self.record(
                index,
                format_args!("votes for {} in term {}", server_name(to), ballot.term),
            );
        }
    }

    fn record_phase_change(&mut self, index: usize, view: &ElectorView) {
        let phase = view.status.phase;
        if self.servers[index]
            .boot
            .view
            .as_ref()
            .is_some_and(|last| last.status.phase != phase)
        {
            self.record(index, format_args!("is {phase:?}"));
        }
    }

    fn signal_guest(&mut self, index: usize, guest: u32, signal: Signal) {
        let wanted = if signal == Signal::SIGCONT {
            GuestState::Running
        } else {
            GuestState::Frozen
        };
        if let Some(state) = self.servers[index].boot.machine.guests.get_mut(&guest)
            && *state != wanted
        {
            *state = wanted;
            self.record(index, format_args!("guest {guest} is {wanted:?}"));
        }
    }

    /// A daemon that fails is restarted after a pause. Only a failing disk excuses the failure.
    pub(super) fn restart_daemon(&mut self, index: usize, error: &anyhow::Error) {
        if !self.suffers(index, Fault::ReadOnlyDisk) {
            self.fail(format_args!(
                "the daemon of {} fails: {error:#}",
                server_name(index)
            ));
        }
        self.apply_effects(index);
        self.servers[index].kill_daemon();
        self.servers[index].boot.respawn = Some(self.now + 2 * SECOND);
    }
}

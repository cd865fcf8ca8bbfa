//! Gives the daemons their turns, and brings about what they do.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::{SECOND, World};
use crate::master::guard::process::Process;
use crate::master::guard::simulate::group::{SERVERS, id, name};
use crate::master::guard::simulate::machine::{Effect, GuestState};
use crate::master::guard::simulate::plan::Fault;
use crate::master::guard::view::View;
use cias_election::master::life::WATCHDOG;
use cias_election::master::memory::Memory;

/// The processor time of one look of the daemon, from which follows how often it looks.
const LOOK_TIME: Duration = Duration::from_millis(5);

impl World<'_> {
    /// Lets the daemon read its frames and look, unless it is still busy with the last call.
    pub(super) fn run_daemon(&mut self, at: usize) {
        let now = self.now;
        if self.suffers(at, Fault::DaemonKilled)
            && self.servers[at].boot.daemon.is_some()
            && self.rng.u8(..20) == 0
        {
            let server = &mut self.servers[at];
            server.kill_daemon();
            server.boot.respawn = Some(now + SECOND);
        }
        let site = self.site_of(at);
        if self.servers[at]
            .boot
            .respawn
            .take_if(|due| *due <= now)
            .is_some()
            && let Err(error) = self.servers[at].start_daemon(site, now, self.plan.defect)
        {
            self.restart_daemon(at, &error);
        }
        if self.servers[at].boot.daemon.is_none() || self.suffers(at, Fault::DaemonStalls) {
            return;
        }

        let stall = self.noise().stall;
        let is_read_only = self.suffers(at, Fault::ReadOnlyDisk);
        let mut timeline = self.servers[at].boot.machine.timeline.borrow_mut();
        if timeline.now > now {
            return;
        }
        timeline.now = now;
        timeline.longest_stall = stall;
        timeline.is_read_only = is_read_only;
        drop(timeline);

        if self.servers[at].boot.machine.is_ending
            && self.servers[at].call(|process| process.may_end()) == Some(true)
        {
            let server = &mut self.servers[at];
            server.kill_daemon();
            server.boot.machine.is_ending = false;
            server.boot.respawn = Some(now);
            return;
        }

        let is_news = self.read_frames(at);
        let server = &mut self.servers[at];
        if is_news || now >= server.boot.next_look {
            match server.call(Process::look) {
                Some(Ok(view)) => server.boot.next_look = now + view.pause(LOOK_TIME),
                Some(Err(error)) => self.restart_daemon(at, &error),
                None => {}
            }
        }
        self.apply_effects(at);
    }

    /// Brings about what the daemon has done by now.
    pub(super) fn apply_effects(&mut self, at: usize) {
        loop {
            let server = &mut self.servers[at];
            let next = server
                .boot
                .machine
                .timeline
                .borrow_mut()
                .effects
                .pop_front_if(|(due, _)| *due <= self.now);
            let Some((time, effect)) = next else { return };
            match effect {
                Effect::Save(votes) => self.save_votes(at, *votes),
                Effect::Publish(view) => {
                    self.note_view(at, &view);
                    self.servers[at].boot.view = Some(view);
                }
                Effect::Send(to, body) => self.send(at, to, &body),
                Effect::Filter(change) => {
                    let clock = server.clock(time);
                    server.boot.kernel.apply(change, clock, self.plan.defect);
                }
                Effect::Signal(guest, signal) => self.signal_guest(at, guest, signal),
                Effect::FeedWatchdog => {
                    server.boot.kernel.reset_at = Some(server.clock(time) + WATCHDOG)
                }
                Effect::DisarmWatchdog => server.boot.kernel.reset_at = None,
            }
        }
    }

    fn save_votes(&mut self, at: usize, memory: Memory) {
        let last = self.servers[at].disk.votes.take();
        if last
            .as_ref()
            .is_none_or(|last| last.roster != memory.roster)
        {
            let voters: Vec<usize> = (0..SERVERS)
                .filter(|server| memory.roster.voters.has(id(*server)))
                .collect();
            self.note(
                at,
                format_args!(
                    "has the voters {voters:?} of version {:?}",
                    memory.roster.version
                ),
            );
        }

        let ballot = memory.ballot;
        self.servers[at].disk.votes = Some(memory);
        if let Some(to) = self.servers[at].voted_for()
            && last.is_none_or(|last| last.ballot != ballot)
        {
            self.note(
                at,
                format_args!("votes for {} in term {}", name(to), ballot.reign),
            );
        }
    }

    fn note_view(&mut self, at: usize, view: &View) {
        let phase = view.card.phase;
        if self.servers[at]
            .boot
            .view
            .as_ref()
            .is_some_and(|last| last.card.phase != phase)
        {
            self.note(at, format_args!("is {phase:?}"));
        }
    }

    fn signal_guest(&mut self, at: usize, guest: u32, signal: Signal) {
        let wanted = if signal == Signal::SIGCONT {
            GuestState::Running
        } else {
            GuestState::Frozen
        };
        if let Some(state) = self.servers[at].boot.machine.guests.get_mut(&guest)
            && *state != wanted
        {
            *state = wanted;
            self.note(at, format_args!("guest {guest} is {wanted:?}"));
        }
    }

    /// A daemon that fails starts again after a pause. It may fail only if its disk does.
    pub(super) fn restart_daemon(&mut self, at: usize, error: &anyhow::Error) {
        if !self.suffers(at, Fault::ReadOnlyDisk) {
            self.fail(format_args!("the daemon of {} fails: {error:#}", name(at)));
        }
        self.apply_effects(at);
        self.servers[at].kill_daemon();
        self.servers[at].boot.respawn = Some(self.now + 2 * SECOND);
    }
}

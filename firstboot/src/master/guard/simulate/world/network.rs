//! A stand-in for the network, which loses and delays frames, and for the channel's handshake.
//!
//! The real handshake signs and encodes each frame, which would take most of a run's time.

use std::collections::VecDeque;
use std::time::Duration;

use super::World;
use crate::election::MachineId;
use crate::master::guard::simulate::group::{Group, SERVERS, id};
use crate::master::guard::simulate::machine::{Body, Effect};
use crate::master::guard::simulate::plan::Fault;
use cias_election::master::message::{Message, NO_TERM};
use cias_election::master::timing::Timing;

/// How many frames a socket holds while nobody reads it.
const SOCKET_FRAMES: usize = 100;

struct Frame {
    arrival: Duration,
    from: usize,
    /// When the sender's daemon started, which distinguishes its runs.
    run: Duration,
    body: Body,
}

/// A daemon's socket, and what the daemon knows about the senders.
#[derive(Default)]
pub(in crate::master::guard::simulate) struct Inbox {
    started: Duration,
    frames: VecDeque<Frame>,
    /// For each sender, the run whose frames are trusted, and when the last one was read.
    believed: [Option<(Duration, Duration)>; SERVERS],
}

impl Inbox {
    pub fn new(started: Duration) -> Self {
        Self {
            started,
            ..Self::default()
        }
    }
}

impl World<'_> {
    /// Works out who receives whose frames, after a fault or a server has come or gone.
    pub(super) fn connect(&mut self) {
        for from in 0..SERVERS {
            self.receivers[from] = Group::of(|to| {
                let are_on = self.servers[from].boot.is_on && self.servers[to].boot.is_on;
                are_on && (from == to || !self.is_blocked(from, to))
            });
        }
    }

    fn is_blocked(&self, from: usize, to: usize) -> bool {
        let sender_faults = [Fault::Cut, Fault::Mute, Fault::ApartFrom(to)];
        let receiver_faults = [
            Fault::Cut,
            Fault::Deaf,
            Fault::ApartFrom(from),
            Fault::DeafTo(from),
        ];
        sender_faults.iter().any(|fault| self.suffers(from, *fault))
            || receiver_faults.iter().any(|fault| self.suffers(to, *fault))
    }

    /// Can the programs of two servers have a connection?
    pub(super) fn can_talk(&self, one: usize, other: usize) -> bool {
        let is_connected = self.receivers[one].has(other) && self.receivers[other].has(one);
        is_connected && !self.suffers(one, Fault::Hang) && !self.suffers(other, Fault::Hang)
    }

    /// Does each server of the group hear each other one?
    pub(super) fn is_connected(&self, group: Group) -> bool {
        group
            .servers()
            .all(|server| self.receivers[server].includes(group))
    }

    pub(super) fn send(&mut self, from: usize, to: Option<MachineId>, body: &Body) {
        if let Body::Letter(envelope) = body
            && let Message::Vote { reign, .. } = envelope.message
            && reign != NO_TERM
        {
            self.servers[from].boot.has_taken_part = true;
        }

        let noise = self.noise();
        let run = self.servers[from].boot.inbox.started;
        for receiver in self.receivers[from].servers() {
            if receiver == from
                || to.is_some_and(|to| to != id(receiver))
                || self.rng.f64() < noise.loss
            {
                continue;
            }
            let arrival = self.now + noise.delay * self.rng.u32(..=100) / 100;
            let frames = &mut self.servers[receiver].boot.inbox.frames;
            if frames.len() < SOCKET_FRAMES {
                frames.push_back(Frame {
                    arrival,
                    from,
                    run,
                    body: body.clone(),
                });
            }
        }
    }

    /// Hands the frames that have arrived to the daemon. Returns whether a tick is due at once.
    pub(super) fn read_frames(&mut self, index: usize) -> bool {
        let now = self.now;
        let is_recent = |then: Duration| now.saturating_sub(then) < Timing::default().silent;
        let mut is_tick_due = false;

        while let Some(frame) = self.servers[index]
            .boot
            .inbox
            .frames
            .pop_front_if(|frame| frame.arrival <= now)
        {
            let server = &mut self.servers[index];
            let sender = id(frame.from);
            let trusted = &mut server.boot.inbox.believed[frame.from];
            match frame.body {
                Body::Challenge(time) => {
                    server
                        .boot
                        .machine
                        .add(Effect::Send(Some(sender), Body::Proof(time)));
                }
                Body::Proof(time) if is_recent(time) => *trusted = Some((frame.run, now)),
                Body::Proof(_) => {}
                body if trusted.is_some_and(|(run, last)| run == frame.run && is_recent(last)) => {
                    *trusted = Some((frame.run, now));
                    match server.hear(sender, body) {
                        Ok(is_due) => is_tick_due |= is_due,
                        Err(error) => self.restart_daemon(index, &error),
                    }
                }
                _ => server
                    .boot
                    .machine
                    .add(Effect::Send(Some(sender), Body::Challenge(now))),
            }
        }
        is_tick_due
    }
}

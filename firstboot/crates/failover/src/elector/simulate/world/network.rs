//! A stand-in for the network, which loses and delays frames, and for the channel's handshake.
//!
//! The real handshake signs and encodes each frame, which would take most of a run's time.

use std::collections::VecDeque;
use std::time::Duration;

use cias_election::founder::MachineId;
use cias_election::master::message::{ElectionMessage, NO_TERM};
use cias_election::master::timing::ElectorTiming;

use super::ClusterSimulation;
use crate::elector::simulate::group::{SERVER_COUNT, ServerSet, machine_id};
use crate::elector::simulate::machine::{DaemonEffect, SimulatedFrame};
use crate::elector::simulate::plan::Fault;

/// How many frames a socket holds while nobody reads it.
const SOCKET_FRAMES: usize = 100;

struct QueuedFrame {
    arrival: Duration,
    from: usize,
    /// When the sender's daemon started, which distinguishes its runs.
    sender_started: Duration,
    body: SimulatedFrame,
}

/// A daemon's socket, and what the daemon knows about the senders.
#[derive(Default)]
pub(crate) struct Inbox {
    started: Duration,
    frames: VecDeque<QueuedFrame>,
    /// For each sender, the run whose frames are trusted, and when the last one was read.
    trusted: [Option<(Duration, Duration)>; SERVER_COUNT],
}

impl Inbox {
    pub(crate) fn new(started: Duration) -> Self {
        Self {
            started,
            ..Self::default()
        }
    }
}

impl ClusterSimulation<'_> {
    /// Works out who receives whose frames, after a fault or a server has come or gone.
    pub(super) fn update_connectivity(&mut self) {
        for from in 0..SERVER_COUNT {
            self.receivers[from] = ServerSet::matching(|to| {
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
        let is_connected =
            self.receivers[one].contains(other) && self.receivers[other].contains(one);
        is_connected && !self.suffers(one, Fault::Hang) && !self.suffers(other, Fault::Hang)
    }

    /// Does each server of the group hear each other one?
    pub(super) fn is_connected(&self, group: ServerSet) -> bool {
        group
            .servers()
            .all(|server| self.receivers[server].is_superset(group))
    }

    pub(super) fn send(&mut self, from: usize, to: Option<MachineId>, body: &SimulatedFrame) {
        if let SimulatedFrame::Envelope(envelope) = body
            && let ElectionMessage::Vote { term, .. } = envelope.message
            && term != NO_TERM
        {
            self.servers[from].boot.has_taken_part = true;
        }

        let noise = self.noise();
        let run = self.servers[from].boot.inbox.started;
        for receiver in self.receivers[from].servers() {
            if receiver == from
                || to.is_some_and(|to| to != machine_id(receiver))
                || self.rng.f64() < noise.loss
            {
                continue;
            }
            let arrival = self.now + noise.max_delay * self.rng.u32(..=100) / 100;
            let frames = &mut self.servers[receiver].boot.inbox.frames;
            if frames.len() < SOCKET_FRAMES {
                frames.push_back(QueuedFrame {
                    arrival,
                    from,
                    sender_started: run,
                    body: body.clone(),
                });
            }
        }
    }

    /// Hands the frames that have arrived to the daemon. Returns whether a tick is due at once.
    pub(super) fn read_frames(&mut self, index: usize) -> bool {
        let now = self.now;
        let is_recent =
            |then: Duration| now.saturating_sub(then) < ElectorTiming::default().peer_timeout;
        let mut is_tick_due = false;

        while let Some(frame) = self.servers[index]
            .boot
            .inbox
            .frames
            .pop_front_if(|frame| frame.arrival <= now)
        {
            let server = &mut self.servers[index];
            let sender = machine_id(frame.from);
            let trusted = &mut server.boot.inbox.trusted[frame.from];
            match frame.body {
                SimulatedFrame::Challenge(time) => {
                    server.boot.machine.queue_effect(DaemonEffect::Send(
                        Some(sender),
                        SimulatedFrame::Proof(time),
                    ));
                }
                SimulatedFrame::Proof(time) if is_recent(time) => {
                    *trusted = Some((frame.sender_started, now));
                }
                SimulatedFrame::Proof(_) => {}
                body if trusted
                    .is_some_and(|(run, last)| run == frame.sender_started && is_recent(last)) =>
                {
                    *trusted = Some((frame.sender_started, now));
                    match server.deliver(sender, body) {
                        Ok(is_due) => is_tick_due |= is_due,
                        Err(error) => self.restart_daemon(index, &error),
                    }
                }
                _ => server.boot.machine.queue_effect(DaemonEffect::Send(
                    Some(sender),
                    SimulatedFrame::Challenge(now),
                )),
            }
        }
        is_tick_due
    }
}

//! Counts what the real election daemons send while no node can become the Master. These clusters
//! are larger than those of the simulation, and have no faults.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use cias_cluster::voting::view::CALM_TICK_INTERVAL;
use cias_election::founder::{MachineId, random_nonces};
use cias_election::master::guest_lease::GUEST_LEASE;
use cias_election::master::participant::Participant;
use cias_election::master::voter_set::{MAX_VOTERS, VoterSet};
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::ElectorChannel;
use cias_site::{NodeIdentity, Site};

use super::machine::{DaemonEffect, SimulatedFrame, SimulatedMachine};
use crate::elector::daemon::ElectionDaemon;
use crate::elector::environment::DaemonEnvironment;

struct TestNode<'s> {
    id: MachineId,
    daemon: ElectionDaemon<'s, SimulatedMachine>,
}

impl<'s> TestNode<'s> {
    /// A voting node whose guest lease has just been granted. It never gets the VIP.
    fn new(number: u8, count: u8, site: &'s Site, identity: &'s NodeIdentity) -> Self {
        let mut machine = SimulatedMachine::default();
        machine.clock.speed = 1000;
        machine.timeline.borrow_mut().rng.seed(number.into());
        let now = machine.now();
        machine.report.ownership_confirmed_at = Some(now);

        let id_of = |number| MachineId([number; 16]);
        let id = id_of(number);
        let save = Box::new(|_: &_| Ok(()));
        let nonces = random_nonces().unwrap();
        let mut participant = Participant::new(id, None, save, None, false, nonces, now);
        let voter_set = VoterSet {
            cluster_id: 7,
            version: (1, 1),
            founder: id_of(0),
            voters: VoteWeights::new((0..count).map(id_of).take(MAX_VOTERS), id_of(0)),
            is_forced: false,
            sole_copy: None,
        };
        participant.adopt_voter_set(voter_set).unwrap();

        Self {
            id,
            daemon: ElectionDaemon::new(site, identity, machine, participant, None).unwrap(),
        }
    }

    fn take_sent_frame(&self) -> Option<SentFrame> {
        let mut timeline = self.daemon.environment.timeline.borrow_mut();
        loop {
            if let (_, DaemonEffect::Send(to, body)) = timeline.effects.pop_front()? {
                return Some(SentFrame {
                    from: self.id,
                    to,
                    body,
                });
            }
        }
    }

    fn receive(&mut self, frame: &SentFrame) {
        if frame.from == self.id || frame.to.is_some_and(|to| to != self.id) {
            return;
        }
        match frame.body.clone() {
            SimulatedFrame::Envelope(envelope) => {
                let envelope = Rc::unwrap_or_clone(envelope);
                self.daemon.receive_envelope(frame.from, envelope).unwrap();
            }
            SimulatedFrame::Lease(message) => {
                let message = Rc::unwrap_or_clone(message);
                self.daemon
                    .receive_lease_message(frame.from, message)
                    .unwrap();
            }
            _ => unreachable!("the handshake is not the daemon's"),
        }
    }
}

struct SentFrame {
    from: MachineId,
    to: Option<MachineId>,
    body: SimulatedFrame,
}

impl SentFrame {
    fn encoded_length(&self) -> usize {
        let nonces = random_nonces().unwrap();
        let mut channel = ElectorChannel::new(&"a".repeat(64), self.from, nonces).unwrap();
        let encoded = match &self.body {
            SimulatedFrame::Envelope(body) => channel.encode_envelope(self.to, (**body).clone()),
            SimulatedFrame::Lease(body) => channel.encode_lease_message(self.to, (**body).clone()),
            _ => unreachable!("the handshake is not the daemon's"),
        };
        encoded.unwrap().len()
    }
}

/// Runs `count` nodes for a second longer than their first guest lease. All must keep a lease.
/// Returns the frames of that last second.
fn run_without_master(count: u8) -> Vec<SentFrame> {
    let site = cias_site::defaults();
    let identity = NodeIdentity {
        address: Ipv4Addr::new(10, 254, 1, 10),
        name: "pve-rack-a-1-10".to_owned(),
        fqdn: String::new(),
    };
    let mut nodes: Vec<TestNode> = (0..count)
        .map(|number| TestNode::new(number, count, &site, &identity))
        .collect();

    let mut last_frames = Vec::new();
    let mut now = Duration::ZERO;
    while now < GUEST_LEASE + Duration::from_secs(1) {
        for node in &mut nodes {
            node.daemon.environment.timeline.borrow_mut().now = now;
            let has_lease = node.daemon.tick().unwrap().fencing.heartbeat.has_lease;
            assert!(has_lease, "{count} nodes: {}", node.id);
        }
        while let Some(frame) = nodes.iter().find_map(TestNode::take_sent_frame) {
            for node in &mut nodes {
                node.receive(&frame);
            }
            if now >= GUEST_LEASE {
                last_frames.push(frame);
            }
        }
        now += CALM_TICK_INTERVAL;
    }
    last_frames
}

#[test]
fn without_a_master_frames_and_bytes_grow_linearly_with_the_nodes() {
    for count in [3, 5, 15, 32, 128] {
        let frames = run_without_master(count);
        let bytes: usize = frames.iter().map(SentFrame::encoded_length).sum();

        let traffic = format!("{count} nodes: {} frames, {bytes} bytes", frames.len());
        println!("{traffic}");
        assert!(frames.len() <= 3 * usize::from(count), "{traffic}");
        assert!(bytes <= 2000 * usize::from(count), "{traffic}");
    }
}

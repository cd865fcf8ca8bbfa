use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::founder::Nonce;

const SECOND: Duration = Duration::from_secs(1);

/// Some servers on a network that loses nothing and takes no time.
struct TestNetwork {
    servers: Vec<FounderElection>,
    nonces: Arc<AtomicU64>,
    now: Duration,
    events: Vec<(usize, DiscoveryEvent)>,
    /// All frames, in their order.
    frames: Vec<DiscoveryFrame>,
}

impl TestNetwork {
    fn new() -> Self {
        let nonces = Arc::new(AtomicU64::new(1));
        Self {
            servers: Vec::new(),
            nonces,
            now: Duration::ZERO,
            events: Vec::new(),
            frames: Vec::new(),
        }
    }

    /// Powers a server on. Its id is its position in the list, counted from 1.
    fn power_on(&mut self, priority: u8, change: impl Fn(&mut OwnProfile)) -> usize {
        let index = self.servers.len();
        let mut me = OwnProfile {
            id: MachineId([u8::try_from(index + 1).unwrap(); 16]),
            may_create_cluster: priority > 0,
            priority,
            progress: FounderProgress::Nothing,
            hardware: HardwareId::default(),
            release: "3.2".into(),
        };
        change(&mut me);
        let nonces = self.nonces.clone();
        let next_nonce = Box::new(move || Nonce(nonces.fetch_add(1, Ordering::SeqCst)));
        let mut server = FounderElection::new(
            me,
            DiscoveryTiming::default(),
            next_nonce,
            index as u64,
            self.now,
        );
        server.set_carrier(true, self.now);
        self.servers.push(server);
        index
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = |index: &usize| self.servers[*index].next_tick();
            let Some(next) = (0..self.servers.len())
                .min_by_key(due)
                .filter(|index| due(index) <= end)
            else {
                break;
            };
            self.now = self.servers[next].next_tick().max(self.now);
            let events = self.servers[next].tick(self.now);
            self.handle_events(next, events);
        }
        self.now = end;
    }

    fn handle_events(&mut self, from: usize, events: Vec<DiscoveryEvent>) {
        for event in events {
            if let DiscoveryEvent::Send(frame) = &event {
                self.frames.push(frame.clone());
                for to in (0..self.servers.len()).filter(|to| *to != from) {
                    let events = self.servers[to].receive(frame, self.now);
                    self.handle_events(to, events);
                }
            }
            self.events.push((from, event));
        }
    }

    fn phases(&self) -> Vec<DiscoveryPhase> {
        self.servers
            .iter()
            .map(|server| server.rank().phase)
            .collect()
    }

    fn has_reported(&self, index: usize, wanted: &DiscoveryEvent) -> bool {
        self.events
            .iter()
            .any(|(from, event)| *from == index && event == wanted)
    }

    fn was_asked(&self, index: usize) -> bool {
        let mut events = self.events.iter();
        events.any(|(by, event)| {
            *by == index && matches!(event, DiscoveryEvent::IdentityRequested(_))
        })
    }

    fn serve(&mut self, index: usize) {
        self.servers[index].set_progress(FounderProgress::Founded);
        let events = self.servers[index].set_member(true, self.now);
        self.handle_events(index, events);
    }
}

#[test]
fn a_lone_server_becomes_founder_after_a_whole_period_with_carrier_and_not_before() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.servers[0].set_carrier(false, network.now);
    network.run(300 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Listening],
        "without carrier nothing is known"
    );
    network.servers[0].set_carrier(true, network.now);
    network.run(59 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Listening]);
    network.run(3 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Claiming]);
    network.run(11 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Founder]);
    assert!(network.has_reported(0, &DiscoveryEvent::Elected));
}

#[test]
fn a_claim_does_not_stand_by_the_silence_of_a_switch_port_that_just_got_its_link_back() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.run(65 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Claiming]);
    network.servers[0].set_carrier(false, network.now);
    network.run(20 * SECOND);
    network.servers[0].set_carrier(true, network.now);
    network.run(45 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Claiming],
        "nobody could object"
    );
    network.run(20 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Founder]);
}

#[test]
fn the_highest_priority_wins_and_the_highest_id_breaks_a_tie() {
    for (priorities, founder) in [
        (&[50, 60, 40][..], 1),
        (&[50, 50, 50], 2),
        (&[0, 1, 0], 1),
        (&[101, 100, 100], 0),
    ] {
        let mut network = TestNetwork::new();
        for priority in priorities {
            network.power_on(*priority, |_| ());
        }
        network.run(90 * SECOND);
        let mut wanted = vec![DiscoveryPhase::Candidate; priorities.len()];
        wanted[founder] = DiscoveryPhase::Founder;
        assert_eq!(network.phases(), wanted, "{priorities:?}");
    }
}

#[test]
fn a_claim_stands_against_a_better_machine_that_comes_later() {
    let mut network = TestNetwork::new();
    network.power_on(10, |_| ());
    network.run(64 * SECOND);
    network.power_on(90, |_| ());
    network.run(40 * SECOND);
    assert_eq!(network.phases()[0], DiscoveryPhase::Founder);
    network.run(40 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Founder, DiscoveryPhase::Candidate]
    );
}

#[test]
fn a_founder_that_dies_is_replaced_after_a_whole_period() {
    let mut network = TestNetwork::new();
    network.power_on(10, |_| ());
    network.power_on(90, |_| ());
    network.run(90 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Candidate, DiscoveryPhase::Founder]
    );
    network.servers.pop();
    network.run(80 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Candidate],
        "it may only be slow"
    );
    network.run(60 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Founder]);
}

#[test]
fn a_founder_that_has_settled_is_waited_for_while_it_reboots() {
    let mut network = TestNetwork::new();
    network.power_on(60, |_| ());
    network.power_on(50, |_| ());
    network.run(75 * SECOND);
    network.servers[0].set_progress(FounderProgress::Settled);
    network.run(10 * SECOND);
    network.servers.remove(0);
    network.run(280 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Candidate],
        "a server may take minutes to boot"
    );
    network.run(120 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Founder],
        "it is replaced in the end"
    );
}

#[test]
fn recorded_frames_delay_an_election_and_do_not_decide_it() {
    let mut network = TestNetwork::new();
    network.power_on(90, |_| ());
    network.run(100 * SECOND);
    let recorded: Vec<DiscoveryFrame> = network.frames.clone();
    let mut network = TestNetwork {
        nonces: network.nonces,
        now: network.now,
        ..TestNetwork::new()
    };
    network.power_on(10, |me| me.id = MachineId([77; 16]));
    for frame in recorded.iter().cycle().take(3 * 75) {
        let events = network.servers[0].receive(frame, network.now);
        network.handle_events(0, events);
        network.run(SECOND / 3);
    }
    network.run(20 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Founder]);
}

#[test]
fn an_unproved_machine_holds_the_claim_until_it_had_its_time_to_answer() {
    let mut network = TestNetwork::new();
    network.power_on(90, |_| ());
    network.run(2 * SECOND);
    let recorded = network.frames[0].clone();
    let mut network = TestNetwork {
        nonces: network.nonces,
        ..TestNetwork::new()
    };
    network.power_on(10, |me| me.id = MachineId([77; 16]));
    network.run(58 * SECOND);
    let events = network.servers[0].receive(&recorded, network.now);
    network.handle_events(0, events);
    network.run(10 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Candidate],
        "nobody and not heard yet are different"
    );
    let challenged = network
        .frames
        .iter()
        .rev()
        .find_map(|frame| match &frame.body {
            FrameBody::Hello(hello) => Some(hello.challenged.clone()),
            _ => None,
        });
    assert_eq!(challenged, Some(vec![MachineId([1; 16])]));
    network.run(30 * SECOND);
    assert_eq!(network.phases(), [DiscoveryPhase::Founder]);
}

#[test]
fn a_masters_offer_is_taken_once_and_only_if_it_answers() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |me| me.hardware.serial = Some("S".into()));
    network.run(20 * SECOND);
    let pending = network
        .events
        .iter()
        .rev()
        .find_map(|(_, event)| match event {
            DiscoveryEvent::IdentityRequested(pending) => Some(pending.clone()),
            _ => None,
        });
    let pending = pending.unwrap();
    assert_eq!(pending.request.hardware.serial.as_deref(), Some("S"));
    let offer = IdentityOffer {
        to: pending.from,
        echo: pending.nonce,
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        master: [10, 254, 0, 254].into(),
        host_key: "k".into(),
        time: 0,
    };
    let now = network.now;
    let stale = network.servers[0].offer(
        IdentityOffer {
            echo: Nonce(0),
            ..offer.clone()
        },
        now,
    );
    assert_eq!(network.servers[1].receive(&stale, now), []);
    assert_eq!(network.servers[1].counters().stale, 1);
    let other = network.servers[0].offer(
        IdentityOffer {
            to: MachineId([9; 16]),
            ..offer.clone()
        },
        now,
    );
    assert_eq!(network.servers[1].receive(&other, now), []);
    let frame = network.servers[0].offer(offer.clone(), now);
    let events = network.servers[1].receive(&frame, now);
    assert_eq!(
        events,
        [
            DiscoveryEvent::PhaseChanged(DiscoveryPhase::Offered),
            DiscoveryEvent::Offered(offer)
        ]
    );
    assert!(
        network.servers[1].receive(&frame, now).is_empty(),
        "it is taken once"
    );
}

#[test]
fn a_flood_of_recorded_frames_does_not_keep_a_server_from_its_identity() {
    let mut network = TestNetwork::new();
    network.power_on(60, |_| ());
    network.run(75 * SECOND);
    network.serve(0);
    network.frames.clear();
    network.run(20 * SECOND);
    let old = std::mem::take(&mut network.frames);
    network.run(10 * SECOND);
    let new = network.power_on(50, |_| ());
    for round in 0..300 {
        let events = network.servers[new].receive(&old[round % old.len()], network.now);
        network.handle_events(new, events);
        network.run(SECOND / 20);
    }
    let asked = network
        .events
        .iter()
        .any(|(from, event)| *from == 0 && matches!(event, DiscoveryEvent::IdentityRequested(_)));
    assert!(
        asked,
        "its requests must repeat a number that the Master drew a moment ago"
    );
}

#[test]
fn a_recorded_request_gets_no_identity() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |_| ());
    network.run(20 * SECOND);
    let is_request = |frame: &&DiscoveryFrame| matches!(frame.body, FrameBody::Request(_));
    let request = network.frames.iter().find(is_request).unwrap().clone();
    network.servers.pop();
    network.run(6 * SECOND);
    assert_eq!(network.servers[0].receive(&request, network.now), []);
    assert_eq!(network.servers[0].counters().stale, 1);
}

#[test]
fn the_lower_of_two_founders_yields_if_it_has_nothing_to_lose_and_otherwise_stops() {
    use FounderProgress::{Founded, Nothing, Settled};
    for (first, second, wanted) in [
        // Two founders, each with its progress and whether it serves, and their final phases. The
        // second has the higher id.
        (
            (Nothing, false),
            (Nothing, false),
            [DiscoveryPhase::Candidate, DiscoveryPhase::Founder],
        ),
        (
            (Settled, false),
            (Nothing, false),
            [DiscoveryPhase::Founder, DiscoveryPhase::Candidate],
        ),
        (
            (Founded, false),
            (Settled, false),
            [DiscoveryPhase::Founder, DiscoveryPhase::Stopped],
        ),
        (
            (Founded, false),
            (Founded, false),
            [DiscoveryPhase::Stopped, DiscoveryPhase::Founder],
        ),
        (
            (Founded, true),
            (Founded, false),
            [DiscoveryPhase::Serving, DiscoveryPhase::Stopped],
        ),
        (
            (Founded, true),
            (Founded, true),
            [DiscoveryPhase::Serving, DiscoveryPhase::Serving],
        ),
    ] {
        let mut a = TestNetwork::new();
        let mut b = TestNetwork::new();
        a.power_on(50, |_| ());
        b.power_on(50, |me| me.id = MachineId([2; 16]));
        let mut network = TestNetwork::new();
        for (mut alone, (progress, serves)) in [(a, first), (b, second)] {
            alone.nonces = Arc::new(AtomicU64::new(
                1_000_000 * (network.servers.len() as u64 + 1),
            ));
            alone.run(100 * SECOND);
            assert_eq!(alone.phases(), [DiscoveryPhase::Founder]);
            alone.servers[0].set_progress(progress);
            if serves {
                alone.serve(0);
            }
            network.servers.append(&mut alone.servers);
        }
        network.now = 100 * SECOND;
        network.run(20 * SECOND);
        assert_eq!(network.phases(), wanted, "{first:?} {second:?}");
        for (index, other) in [(0, 2), (1, 1)] {
            let other = MachineId([other; 16]);
            let times = network
                .events
                .iter()
                .filter(|said| **said == (index, DiscoveryEvent::Rival(other)))
                .count();
            let steps_back = network.has_reported(index, &DiscoveryEvent::Stopped(other))
                || network.has_reported(index, &DiscoveryEvent::Yielded(other));
            // The founder that continues may never hear of one that became a candidate again.
            let knows = times == 1 || steps_back || wanted.contains(&DiscoveryPhase::Candidate);
            assert!(
                times <= 1 && knows,
                "{first:?} {second:?}: {index} told {times} times"
            );
        }
    }
}

#[test]
fn a_server_that_yields_neither_asks_nor_claims_until_its_setup_has_ended() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.run(100 * SECOND);
    network.power_on(90, |_| ());
    network.serve(1);
    network.run(20 * SECOND);
    assert!(
        !network
            .frames
            .iter()
            .any(|frame| matches!(frame.body, FrameBody::Request(_)))
    );
    network.servers.truncate(1);
    for (is_stopping, phase) in [
        (true, DiscoveryPhase::Candidate),
        (false, DiscoveryPhase::Founder),
    ] {
        network.servers[0].set_setup_stopping(is_stopping);
        network.run(400 * SECOND);
        assert_eq!(network.phases(), [phase]);
    }
}

#[test]
fn a_founder_that_comes_back_leaves_a_serving_master_alone() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |me| me.progress = FounderProgress::Founded);
    network.run(100 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Serving, DiscoveryPhase::Stopped]
    );
    assert!(
        !network
            .frames
            .iter()
            .any(|frame| matches!(frame.body, FrameBody::Request(_))),
        "it has an identity"
    );
}

#[test]
fn servers_notice_when_none_of_them_may_create_a_cluster() {
    let mut network = TestNetwork::new();
    network.power_on(0, |_| ());
    network.power_on(0, |_| ());
    network.run(70 * SECOND);
    assert!(
        network
            .servers
            .iter()
            .all(|server| server.has_no_possible_founder(network.now))
    );
    assert_eq!(network.servers[0].peer_count(), 1);
    for (carrier, seconds, is_hopeless) in [(false, 30, false), (true, 45, false), (true, 20, true)]
    {
        network.servers[0].set_carrier(carrier, network.now);
        network.run(seconds * SECOND);
        assert_eq!(
            network.servers[0].has_no_possible_founder(network.now),
            is_hopeless,
            "{carrier} for {seconds} s"
        );
    }
    network.power_on(1, |_| ());
    network.run(10 * SECOND);
    assert!(!network.servers[0].has_no_possible_founder(network.now));
}

#[test]
fn a_server_that_was_forbidden_to_create_a_cluster_stays_a_candidate_when_the_master_is_gone() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |_| ());
    network.run(30 * SECOND);

    network.servers[1].forbid_cluster_creation();
    network.servers.remove(0);
    network.run(1200 * SECOND);

    assert_eq!(network.phases(), [DiscoveryPhase::Candidate]);
    assert!(network.servers[0].has_no_possible_founder(network.now));
}

#[test]
fn a_member_keeps_others_from_creating_a_cluster() {
    let mut network = TestNetwork::new();
    network.power_on(1, |_| ());
    let events = network.servers[0].set_member(false, network.now);
    network.handle_events(0, events);
    network.power_on(100, |_| ());
    network.run(300 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Member, DiscoveryPhase::Candidate]
    );
}

#[test]
fn reflected_frames_are_no_duplicate_id_but_another_server_with_the_same_id_is() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.run(60 * SECOND);
    for old in network.frames.clone() {
        let now = network.now;
        assert_eq!(network.servers[0].receive(&old, now), []);
    }
    assert_eq!(network.servers[0].counters().duplicate_id, 0);
    network.power_on(50, |me| me.id = MachineId([1; 16]));
    network.run(10 * SECOND);
    assert!(
        network.has_reported(0, &DiscoveryEvent::DuplicateId)
            && network.has_reported(1, &DiscoveryEvent::DuplicateId)
    );
    assert_eq!(
        network
            .events
            .iter()
            .filter(|(_, event)| *event == DiscoveryEvent::DuplicateId)
            .count(),
        2,
        "told once"
    );
}

mod existing_cluster;
mod identity;
mod other_site;

use super::*;
use crate::founder::Nonce;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const SECOND: Duration = Duration::from_secs(1);

/// Some servers on a network that loses nothing and takes no time.
struct Wire {
    machines: Vec<ElectionState>,
    nonces: Arc<AtomicU64>,
    now: Duration,
    said: Vec<(usize, Output)>,
    /// All frames, in their order.
    heard: Vec<Frame>,
}

impl Wire {
    fn new() -> Self {
        let nonces = Arc::new(AtomicU64::new(1));
        Self {
            machines: Vec::new(),
            nonces,
            now: Duration::ZERO,
            said: Vec::new(),
            heard: Vec::new(),
        }
    }

    /// Powers a server on. Its id is its position in the list, counted from 1.
    fn add(&mut self, priority: u8, change: impl Fn(&mut Me)) -> usize {
        let index = self.machines.len();
        let mut me = Me {
            id: MachineId([u8::try_from(index + 1).unwrap(); 16]),
            may_found: priority > 0,
            priority,
            progress: Progress::Nothing,
            who: HardwareId::default(),
            release: "3.2".into(),
        };
        change(&mut me);
        let nonces = self.nonces.clone();
        let draw = Box::new(move || Nonce(nonces.fetch_add(1, Ordering::SeqCst)));
        let mut machine = ElectionState::new(me, Timing::default(), draw, index as u64, self.now);
        machine.set_carrier(true, self.now);
        self.machines.push(machine);
        index
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = |index: &usize| self.machines[*index].due();
            let Some(next) = (0..self.machines.len())
                .min_by_key(due)
                .filter(|index| due(index) <= end)
            else {
                break;
            };
            self.now = self.machines[next].due().max(self.now);
            let events = self.machines[next].tick(self.now);
            self.take(next, events);
        }
        self.now = end;
    }

    fn take(&mut self, from: usize, events: Vec<Output>) {
        for output in events {
            if let Output::Send(frame) = &output {
                self.heard.push(frame.clone());
                for to in (0..self.machines.len()).filter(|to| *to != from) {
                    let events = self.machines[to].receive(frame, self.now);
                    self.take(to, events);
                }
            }
            self.said.push((from, output));
        }
    }

    fn phases(&self) -> Vec<Phase> {
        self.machines
            .iter()
            .map(|machine| machine.rank().phase)
            .collect()
    }

    fn has_said(&self, index: usize, wanted: &Output) -> bool {
        self.said
            .iter()
            .any(|(from, output)| *from == index && output == wanted)
    }

    fn serve(&mut self, index: usize) {
        self.machines[index].set_progress(Progress::Founded);
        let events = self.machines[index].set_member(true, self.now);
        self.take(index, events);
    }
}

#[test]
fn one_machine_founds_after_a_whole_period_with_carrier_and_not_before() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.machines[0].set_carrier(false, network.now);
    network.run(300 * SECOND);
    assert_eq!(
        network.phases(),
        [Phase::Listening],
        "without carrier nothing is known"
    );
    network.machines[0].set_carrier(true, network.now);
    network.run(59 * SECOND);
    assert_eq!(network.phases(), [Phase::Listening]);
    network.run(3 * SECOND);
    assert_eq!(network.phases(), [Phase::Claiming]);
    network.run(11 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder]);
    assert!(network.has_said(0, &Output::Elected));
}

#[test]
fn a_claim_does_not_stand_by_the_silence_of_a_switch_port_that_just_got_its_link_back() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.run(65 * SECOND);
    assert_eq!(network.phases(), [Phase::Claiming]);
    network.machines[0].set_carrier(false, network.now);
    network.run(20 * SECOND);
    network.machines[0].set_carrier(true, network.now);
    network.run(45 * SECOND);
    assert_eq!(network.phases(), [Phase::Claiming], "nobody could object");
    network.run(20 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder]);
}

#[test]
fn of_several_the_highest_priority_founds_and_of_equals_the_highest_id() {
    for (priorities, founder) in [
        (&[50, 60, 40][..], 1),
        (&[50, 50, 50], 2),
        (&[0, 1, 0], 1),
        (&[101, 100, 100], 0),
    ] {
        let mut network = Wire::new();
        for priority in priorities {
            network.add(*priority, |_| ());
        }
        network.run(90 * SECOND);
        let mut wanted = vec![Phase::Candidate; priorities.len()];
        wanted[founder] = Phase::Founder;
        assert_eq!(network.phases(), wanted, "{priorities:?}");
    }
}

#[test]
fn a_claim_stands_against_a_better_machine_that_comes_later() {
    let mut network = Wire::new();
    network.add(10, |_| ());
    network.run(64 * SECOND);
    network.add(90, |_| ());
    network.run(40 * SECOND);
    assert_eq!(network.phases()[0], Phase::Founder);
    network.run(40 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder, Phase::Candidate]);
}

#[test]
fn a_founder_that_dies_is_replaced_after_a_whole_period() {
    let mut network = Wire::new();
    network.add(10, |_| ());
    network.add(90, |_| ());
    network.run(90 * SECOND);
    assert_eq!(network.phases(), [Phase::Candidate, Phase::Founder]);
    network.machines.pop();
    network.run(80 * SECOND);
    assert_eq!(network.phases(), [Phase::Candidate], "it may only be slow");
    network.run(60 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder]);
}

#[test]
fn a_founder_that_has_settled_is_waited_for_while_it_reboots() {
    let mut network = Wire::new();
    network.add(60, |_| ());
    network.add(50, |_| ());
    network.run(75 * SECOND);
    network.machines[0].set_progress(Progress::Settled);
    network.run(10 * SECOND);
    network.machines.remove(0);
    network.run(280 * SECOND);
    assert_eq!(
        network.phases(),
        [Phase::Candidate],
        "a server may take minutes to boot"
    );
    network.run(120 * SECOND);
    assert_eq!(
        network.phases(),
        [Phase::Founder],
        "it is replaced in the end"
    );
}

#[test]
fn recorded_frames_delay_an_election_and_do_not_decide_it() {
    let mut network = Wire::new();
    network.add(90, |_| ());
    network.run(100 * SECOND);
    let recorded: Vec<Frame> = network.heard.clone();
    let mut network = Wire {
        nonces: network.nonces,
        now: network.now,
        ..Wire::new()
    };
    network.add(10, |me| me.id = MachineId([77; 16]));
    for frame in recorded.iter().cycle().take(3 * 75) {
        let events = network.machines[0].receive(frame, network.now);
        network.take(0, events);
        network.run(SECOND / 3);
    }
    network.run(20 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder]);
}

#[test]
fn an_unproved_machine_holds_the_claim_until_it_had_its_time_to_answer() {
    let mut network = Wire::new();
    network.add(90, |_| ());
    network.run(2 * SECOND);
    let recorded = network.heard[0].clone();
    let mut network = Wire {
        nonces: network.nonces,
        ..Wire::new()
    };
    network.add(10, |me| me.id = MachineId([77; 16]));
    network.run(58 * SECOND);
    let events = network.machines[0].receive(&recorded, network.now);
    network.take(0, events);
    network.run(10 * SECOND);
    assert_eq!(
        network.phases(),
        [Phase::Candidate],
        "nobody and not heard yet are different"
    );
    let asks = network
        .heard
        .iter()
        .rev()
        .find_map(|frame| match &frame.body {
            Body::Hello(hello) => Some(hello.asks.clone()),
            _ => None,
        });
    assert_eq!(asks, Some(vec![MachineId([1; 16])]));
    network.run(30 * SECOND);
    assert_eq!(network.phases(), [Phase::Founder]);
}

#[test]
fn a_masters_offer_is_taken_once_and_only_if_it_answers() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.serve(0);
    network.add(90, |me| me.who.serial = Some("S".into()));
    network.run(20 * SECOND);
    let asking = network
        .said
        .iter()
        .rev()
        .find_map(|(_, output)| match output {
            Output::Asked(asking) => Some(asking.clone()),
            _ => None,
        });
    let asking = asking.unwrap();
    assert_eq!(asking.request.who.serial.as_deref(), Some("S"));
    let offer = Offer {
        to: asking.from,
        echo: asking.nonce,
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        master: [10, 254, 0, 254].into(),
        host_key: "k".into(),
        time: 0,
    };
    let now = network.now;
    let stale = network.machines[0].offer(
        Offer {
            echo: Nonce(0),
            ..offer.clone()
        },
        now,
    );
    assert!(network.machines[1].receive(&stale, now).is_empty());
    assert_eq!(network.machines[1].counters().stale, 1);
    let other = network.machines[0].offer(
        Offer {
            to: MachineId([9; 16]),
            ..offer.clone()
        },
        now,
    );
    assert!(network.machines[1].receive(&other, now).is_empty());
    let frame = network.machines[0].offer(offer.clone(), now);
    let events = network.machines[1].receive(&frame, now);
    assert_eq!(
        events,
        [Output::Phase(Phase::Offered), Output::Offered(offer)]
    );
    assert!(
        network.machines[1].receive(&frame, now).is_empty(),
        "it is taken once"
    );
}

#[test]
fn a_flood_of_recorded_frames_does_not_keep_a_server_from_its_place() {
    let mut network = Wire::new();
    network.add(60, |_| ());
    network.run(75 * SECOND);
    network.serve(0);
    network.heard.clear();
    network.run(20 * SECOND);
    let old = std::mem::take(&mut network.heard);
    network.run(10 * SECOND);
    let new = network.add(50, |_| ());
    for round in 0..300 {
        let events = network.machines[new].receive(&old[round % old.len()], network.now);
        network.take(new, events);
        network.run(SECOND / 20);
    }
    let asked = network
        .said
        .iter()
        .any(|(from, output)| *from == 0 && matches!(output, Output::Asked(_)));
    assert!(
        asked,
        "its requests must repeat a number that the Master drew a moment ago"
    );
}

#[test]
fn a_recorded_request_gets_no_place() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.serve(0);
    network.add(90, |_| ());
    network.run(20 * SECOND);
    let is_request = |frame: &&Frame| matches!(frame.body, Body::Request(_));
    let request = network.heard.iter().find(is_request).unwrap().clone();
    network.machines.pop();
    network.run(6 * SECOND);
    assert!(
        network.machines[0]
            .receive(&request, network.now)
            .is_empty()
    );
    assert_eq!(network.machines[0].counters().stale, 1);
}

#[test]
fn when_two_founders_meet_who_has_nothing_to_lose_yields_and_else_the_other_stops() {
    use Progress::{Founded, Nothing, Settled};
    for (first, second, wanted) in [
        // Two founders, each with its progress and whether it serves, and their final phases. The
        // second has the higher id.
        (
            (Nothing, false),
            (Nothing, false),
            [Phase::Candidate, Phase::Founder],
        ),
        (
            (Settled, false),
            (Nothing, false),
            [Phase::Founder, Phase::Candidate],
        ),
        (
            (Founded, false),
            (Settled, false),
            [Phase::Founder, Phase::Stopped],
        ),
        (
            (Founded, false),
            (Founded, false),
            [Phase::Stopped, Phase::Founder],
        ),
        (
            (Founded, true),
            (Founded, false),
            [Phase::Serving, Phase::Stopped],
        ),
        (
            (Founded, true),
            (Founded, true),
            [Phase::Serving, Phase::Serving],
        ),
    ] {
        let mut a = Wire::new();
        let mut b = Wire::new();
        a.add(50, |_| ());
        b.add(50, |me| me.id = MachineId([2; 16]));
        let mut network = Wire::new();
        for (mut alone, (progress, serves)) in [(a, first), (b, second)] {
            alone.nonces = Arc::new(AtomicU64::new(
                1_000_000 * (network.machines.len() as u64 + 1),
            ));
            alone.run(100 * SECOND);
            assert_eq!(alone.phases(), [Phase::Founder]);
            alone.machines[0].set_progress(progress);
            if serves {
                alone.serve(0);
            }
            network.machines.append(&mut alone.machines);
        }
        network.now = 100 * SECOND;
        network.run(20 * SECOND);
        assert_eq!(network.phases(), wanted, "{first:?} {second:?}");
        for (index, other) in [(0, 2), (1, 1)] {
            let other = MachineId([other; 16]);
            let times = network
                .said
                .iter()
                .filter(|said| **said == (index, Output::Rival(other)))
                .count();
            let steps_back = network.has_said(index, &Output::Stopped(other))
                || network.has_said(index, &Output::Yielded(other));
            // The founder that continues may never hear of one that became a candidate again.
            let knows = times == 1 || steps_back || wanted.contains(&Phase::Candidate);
            assert!(
                times <= 1 && knows,
                "{first:?} {second:?}: {index} told {times} times"
            );
        }
    }
}

#[test]
fn who_yields_neither_asks_nor_claims_before_what_it_began_has_ended() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.run(100 * SECOND);
    network.add(90, |_| ());
    network.serve(1);
    network.run(20 * SECOND);
    assert!(
        !network
            .heard
            .iter()
            .any(|frame| matches!(frame.body, Body::Request(_)))
    );
    network.machines.truncate(1);
    for (in_doubt, phase) in [(true, Phase::Candidate), (false, Phase::Founder)] {
        network.machines[0].set_in_doubt(in_doubt);
        network.run(400 * SECOND);
        assert_eq!(network.phases(), [phase]);
    }
}

#[test]
fn a_founder_that_comes_back_leaves_a_serving_master_alone() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.serve(0);
    network.add(90, |me| me.progress = Progress::Founded);
    network.run(100 * SECOND);
    assert_eq!(network.phases(), [Phase::Serving, Phase::Stopped]);
    assert!(
        !network
            .heard
            .iter()
            .any(|frame| matches!(frame.body, Body::Request(_))),
        "it has an identity"
    );
}

#[test]
fn where_nobody_may_found_they_know_it() {
    let mut network = Wire::new();
    network.add(0, |_| ());
    network.add(0, |_| ());
    network.run(70 * SECOND);
    assert!(
        network
            .machines
            .iter()
            .all(|machine| machine.is_hopeless(network.now))
    );
    assert_eq!(network.machines[0].heard(), 1);
    for (carrier, seconds, is_hopeless) in [(false, 30, false), (true, 45, false), (true, 20, true)]
    {
        network.machines[0].set_carrier(carrier, network.now);
        network.run(seconds * SECOND);
        assert_eq!(
            network.machines[0].is_hopeless(network.now),
            is_hopeless,
            "{carrier} for {seconds} s"
        );
    }
    network.add(1, |_| ());
    network.run(10 * SECOND);
    assert!(!network.machines[0].is_hopeless(network.now));
}

#[test]
fn a_member_keeps_others_from_founding() {
    let mut network = Wire::new();
    network.add(1, |_| ());
    let events = network.machines[0].set_member(false, network.now);
    network.take(0, events);
    network.add(100, |_| ());
    network.run(300 * SECOND);
    assert_eq!(network.phases(), [Phase::Member, Phase::Candidate]);
}

#[test]
fn own_frames_that_come_back_are_not_a_twin_and_a_machine_of_the_same_name_is() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.run(60 * SECOND);
    for old in network.heard.clone() {
        let now = network.now;
        assert!(network.machines[0].receive(&old, now).is_empty());
    }
    assert_eq!(network.machines[0].counters().twins, 0);
    network.add(50, |me| me.id = MachineId([1; 16]));
    network.run(10 * SECOND);
    assert!(network.has_said(0, &Output::Twin) && network.has_said(1, &Output::Twin));
    assert_eq!(
        network
            .said
            .iter()
            .filter(|(_, output)| *output == Output::Twin)
            .count(),
        2,
        "told once"
    );
}

#[path = "identity_tests.rs"]
mod identity;

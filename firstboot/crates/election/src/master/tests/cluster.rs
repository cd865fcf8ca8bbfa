//! A cluster in which each node runs the election of this release or of ca2d6a9.
//! Stand-ins play the wire, keepalived and the takeover. The voter set is fixed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{SECONDS, counter, id, letter, memory, released, seat};
use crate::founder::MachineId;
use crate::master::memory::Memory;
use crate::master::message::{Ballot, Message, Reign};
use crate::master::seat::{Membership, Seat};
use crate::master::state::{Output, Phase, Start};
use crate::master::timing::Timing;
use crate::master::wire::Letter;

const STEP: Duration = Duration::from_millis(100);

enum Election {
    Released(Box<released::guard::Guard>),
    Current(Box<Seat>),
}

/// Calls a method that the state machines of both releases have.
macro_rules! call {
    ($node:expr, $($call:tt)*) => {
        match $node {
            Election::Released(guard) => guard.$($call)*,
            Election::Current(seat) => seat.guard.$($call)*,
        }
    };
}

struct Node {
    election: Election,
    has_vip: bool,
    /// When the node's keepalived last heard a holder of the VIP, or could not have taken it.
    last_advert: Duration,
    rests_until: Duration,
}

pub struct Cluster {
    /// Pairs of sender and receiver between which no frame passes.
    pub blocked: BTreeSet<(u8, u8)>,
    nodes: Vec<Node>,
    memory: Memory,
    now: Duration,
    wire: VecDeque<(u8, u8, Letter)>,
    winners: BTreeMap<Reign, u8>,
}

impl Cluster {
    /// One node for each letter of `releases`: `o` is the old release, `n` the new one. Node 0 is
    /// the Master.
    pub fn new(releases: &str) -> Self {
        let memory = memory(u8::try_from(releases.len()).unwrap());
        let node = |(number, release): (u8, char)| {
            let priority = 50 - number;
            let election = if release == 'n' {
                let mut seat = seat(number, memory.clone(), false);
                seat.guard.set_priority(priority);
                Election::Current(Box::new(seat))
            } else {
                let start = Start {
                    me: id(number),
                    priority,
                    voters: memory.roster.voters.clone(),
                    ballot: memory.ballot,
                    serves: (number == 0).then_some(1),
                    is_boot: false,
                    timing: Timing::default(),
                    draw: counter(),
                };
                Election::Released(Box::new(released::guard::Guard::new(start, Duration::ZERO)))
            };
            Node {
                election,
                has_vip: number == 0,
                last_advert: Duration::ZERO,
                rests_until: Duration::ZERO,
            }
        };

        let mut cluster = Self {
            blocked: BTreeSet::new(),
            nodes: (0..).zip(releases.chars()).map(node).collect(),
            memory,
            now: Duration::ZERO,
            wire: VecDeque::new(),
            winners: BTreeMap::from([(1, 0)]),
        };
        cluster.run(SECONDS(10));
        assert_eq!(
            (cluster.master(), cluster.ballot(0).reign),
            (Some(0), 1),
            "{releases}"
        );
        cluster
    }

    pub fn numbers(&self) -> std::ops::Range<u8> {
        0..u8::try_from(self.nodes.len()).unwrap()
    }

    fn node(&mut self, number: u8) -> &mut Node {
        &mut self.nodes[usize::from(number)]
    }

    fn election(&self, number: u8) -> &Election {
        &self.nodes[usize::from(number)].election
    }

    pub fn ballot(&self, number: u8) -> Ballot {
        call!(self.election(number), ballot())
    }

    fn leads(&self, number: u8) -> bool {
        call!(self.election(number), leads(self.now))
    }

    pub fn master(&self) -> Option<u8> {
        self.numbers()
            .find(|at| self.leads(*at) && call!(self.election(*at), phase()) == Phase::Master)
    }

    /// Is there a Master for which all nodes vote?
    pub fn is_unanimous(&self) -> bool {
        self.master().is_some_and(|master| {
            self.numbers()
                .all(|at| self.ballot(at) == self.ballot(master))
        })
    }

    /// Blocks all frames to this node.
    pub fn deafen(&mut self, number: u8) {
        self.blocked
            .extend(self.numbers().map(|other| (other, number)));
    }

    /// Blocks all frames to and from this node.
    pub fn cut_off(&mut self, number: u8) {
        self.blocked.extend(
            self.numbers()
                .flat_map(|other| [(other, number), (number, other)]),
        );
    }

    /// Lets time pass. Panics if two nodes have a majority at once, or win the same term.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            for number in self.numbers() {
                self.keepalived(number);
                self.tick(number);
            }
            while let Some((from, to, letter)) = self.wire.pop_front() {
                self.deliver(from, to, letter);
            }

            let leaders: Vec<u8> = self.numbers().filter(|at| self.leads(*at)).collect();
            assert!(
                leaders.len() <= 1,
                "the nodes {leaders:?} lead at {:?}",
                self.now
            );
        }
    }

    fn keepalived(&mut self, number: u8) {
        let now = self.now;
        let is_heard = |other: &u8| *other != number && !self.blocked.contains(&(*other, number));
        let best_holder = self
            .numbers()
            .filter(is_heard)
            .find(|at| self.nodes[usize::from(*at)].has_vip);
        let must_yield = best_holder.is_some_and(|holder| holder < number) && !self.leads(number);
        let may_have_vip = call!(self.election(number), may_have_address(now));

        let node = self.node(number);
        if !may_have_vip || now < node.rests_until || must_yield {
            (node.has_vip, node.last_advert) = (false, now);
        } else if best_holder.is_some() {
            node.last_advert = now;
        } else if now > node.last_advert + SECONDS(3) + STEP * 2 * u32::from(number) {
            node.has_vip = true;
        }
    }

    fn tick(&mut self, number: u8) {
        let now = self.now;
        let members: BTreeSet<MachineId> = self.numbers().map(id).collect();
        if let Election::Current(seat) = &mut self.node(number).election {
            let membership = Membership {
                members: Some(&members),
                has_witness: false,
                is_site_shutdown: false,
            };
            if seat.is_new_term_due(membership, now) {
                let actions = seat.guard.resign("a new term is due", now);
                self.carry_out(number, actions);
            }
        }

        let term = self.ballot(number).reign;
        let node = self.node(number);
        let phase = call!(&node.election, phase());
        let mut actions = call!(&mut node.election, restored(term, &members, now));
        actions.extend(call!(&mut node.election, tick(now, node.has_vip)));
        // The daemon broadcasts every change of its status at once.
        if phase != call!(&node.election, phase()) {
            actions.push(Output::Tell(Message::Hello));
        }
        self.carry_out(number, actions);
    }

    fn deliver(&mut self, from: u8, to: u8, letter: Letter) {
        let now = self.now;
        let actions = match &mut self.node(to).election {
            Election::Current(seat) => seat.hear(id(from), letter, true, now).unwrap(),
            Election::Released(guard) => guard.hear(
                id(from),
                released::pass_through::<released::Letter, _>(&letter).message,
                now,
            ),
        };
        self.carry_out(to, actions);
    }

    fn carry_out(&mut self, number: u8, actions: Vec<Output>) {
        let now = self.now;
        for output in actions {
            match output {
                Output::Stamp(_) => {
                    let actions = call!(&mut self.node(number).election, stamped(now));
                    self.carry_out(number, actions);
                }
                Output::Save(_) => {
                    if let Election::Current(seat) = &mut self.node(number).election {
                        seat.save().unwrap();
                    }
                }
                Output::Tell(message) => self.send(number, None, message),
                Output::Answer(to, message) => self.send(number, Some(to), message),
                Output::TakeOver(term) => {
                    assert_eq!(self.winners.insert(term, number), None, "term {term}");
                }
                Output::StopAddress => self.node(number).rests_until = Duration::MAX,
                Output::StartAddress => self.node(number).rests_until = Duration::ZERO,
                Output::RestAddress => {
                    self.node(number).rests_until = now + Timing::default().candidate_rest;
                }
                Output::Open(_) | Output::Close | Output::Admit(_) | Output::End => {}
            }
        }
    }

    fn send(&mut self, from: u8, to: Option<MachineId>, message: Message) {
        let letter = match self.election(from) {
            Election::Current(seat) => seat.letter(seat.card(), message),
            Election::Released(guard) => {
                let mut letter = letter(&self.memory, message);
                (letter.card.phase, letter.card.ballot) = (guard.phase(), guard.ballot());
                letter
            }
        };
        for other in self.numbers() {
            if other != from
                && to.is_none_or(|to| to == id(other))
                && !self.blocked.contains(&(from, other))
            {
                self.wire.push_back((from, other, letter.clone()));
            }
        }
    }
}

//! One run: the servers, the network, and the rules that must hold at every moment.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use super::node::Node;
use super::plan::{Loose, Plan};
use super::wire::{Agenda, Event, is_in};
use crate::founder::MachineId;
use crate::founder::frame::{Body, Frame};
use crate::founder::ledger::Ledger;
use crate::founder::output::Output;
use crate::founder::rank::Phase;

/// All nodes must have settled this long after the plan's last event. A lost founder is replaced,
/// and the new one serves, within five minutes; replayed frames may delay that a little.
const PATIENCE: Duration = Duration::from_mins(15);

/// The limit for a run in which nothing fails.
const QUIET: Duration = Duration::from_mins(7);

/// How long after a partition two founders may still not have met.
const MEETING: Duration = Duration::from_mins(3);

/// The most frames of each kind that the simulated attacker records.
const MOST_RECORDED: usize = 500;

/// The attacker only replays frames older than this. No nonce stays valid so long.
const OLD: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub nodes: usize,
    /// Nothing failed in this run.
    pub quiet: bool,
    /// All servers were powered on within a second.
    pub together: bool,
    /// From the last boot until all had settled.
    pub settled: Option<Duration>,
    /// The number of frames sent.
    pub frames: u64,
    /// The first rule that was broken.
    pub broken: Option<String>,
    /// What happened, if the run was traced.
    pub events: Vec<String>,
}

/// The members of a cluster share one ledger.
#[derive(Default)]
pub(super) struct Cluster {
    pub ledger: Ledger,
    /// The current Master, or the last one.
    pub master: Option<usize>,
}

pub(super) struct World<'a> {
    pub plan: &'a Plan,
    pub rng: fastrand::Rng,
    pub now: Duration,
    pub nodes: Vec<Node>,
    by_id: BTreeMap<MachineId, usize>,
    pub agenda: Agenda,
    pub clusters: Vec<Cluster>,
    /// Which server accepted the offer of an address, by cluster and address.
    pub given: BTreeMap<(usize, Ipv4Addr), usize>,
    /// The frames that the attacker recorded: those of leaders, then the others.
    recorded: [Vec<(Duration, Rc<Frame>)>; 2],
    frames: u64,
    broken: Option<String>,
    events: Option<Vec<String>>,
}

/// Does one run, and records its events if `traced`.
pub(super) fn run(plan: &Plan, traced: bool) -> Outcome {
    let mut world = World::new(plan, traced);
    let settled = world.go();
    let last_boot = plan.boots.iter().max().copied().unwrap_or_default();
    Outcome {
        seed: plan.seed,
        nodes: plan.boots.len(),
        quiet: plan.is_quiet(),
        together: plan.is_together(),
        settled: settled.map(|at| at.saturating_sub(last_boot)),
        frames: world.frames,
        broken: world.broken,
        events: world.events.unwrap_or_default(),
    }
}

impl<'a> World<'a> {
    fn new(plan: &'a Plan, traced: bool) -> Self {
        let nodes: Vec<Node> = plan
            .priorities
            .iter()
            .enumerate()
            .map(|(number, priority)| Node::new(number, *priority))
            .collect();
        let by_id = nodes.iter().map(|node| (node.id(), node.number)).collect();

        let mut queue = Agenda::default();
        for (node, at) in plan.boots.iter().enumerate() {
            queue.add(
                *at,
                Event::Boot {
                    node,
                    reinstalled: false,
                },
            );
        }
        for (index, crash) in plan.crashes.iter().enumerate() {
            queue.add(crash.at, Event::Crash(index));
        }
        if let Some(Loose { node, from, to }) = plan.loose {
            queue.add(from, Event::Cable { node, is_in: false });
            queue.add(to, Event::Cable { node, is_in: true });
        }
        // A moment later, so that it comes after all other events of that time.
        queue.add(plan.calm_after() + Duration::from_millis(1), Event::Calm);
        if let Some(pause) = plan.replay {
            queue.add(pause, Event::Replay);
        }

        Self {
            plan,
            rng: fastrand::Rng::with_seed(plan.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            now: Duration::ZERO,
            nodes,
            by_id,
            agenda: queue,
            clusters: Vec::new(),
            given: BTreeMap::new(),
            recorded: [Vec::new(), Vec::new()],
            frames: 0,
            broken: None,
            events: traced.then(Vec::new),
        }
    }

    /// Runs until all nodes have settled, and returns when that was.
    fn go(&mut self) -> Option<Duration> {
        let end = self.plan.calm_after()
            + if self.plan.is_quiet() {
                QUIET
            } else {
                PATIENCE
            };

        while let Some((at, event)) = self.agenda.next() {
            self.now = at;
            if at > end {
                self.fail(&format!("not all have settled after {}", clock(end)));
            }

            let may_have_settled = !matches!(
                event,
                Event::Portion { .. } | Event::Again { .. } | Event::Replay
            );
            self.happen(event);
            if self.broken.is_some() {
                return None;
            }

            if may_have_settled
                && at >= self.plan.calm_after()
                && self.nodes.iter().all(|node| self.has_settled(node))
            {
                return Some(at);
            }
        }
        self.fail("nothing happens any more");
        None
    }

    fn has_settled(&self, node: &Node) -> bool {
        let Some(election) = &node.machine else {
            return true;
        };
        match election.rank().phase {
            Phase::Serving | Phase::Offered | Phase::Member => true,
            Phase::Stopped => !self.plan.is_quiet(),
            _ => {
                let nobody_may_create = self.plan.priorities.iter().all(|priority| *priority == 0);
                (election.is_hopeless(self.now) && nobody_may_create) || self.is_orphan(node)
            }
        }
    }

    /// Is this server right to wait for an administrator? It is if no server is left that may
    /// create a cluster, or if all that is left of a cluster is nodes that wait for it. No server
    /// may decide that.
    fn is_orphan(&self, node: &Node) -> bool {
        let live = || self.nodes.iter().filter(|other| other.machine.is_some());
        let cluster_exists =
            live().any(|other| matches!(other.phase(), Some(Phase::Offered | Phase::Member)));
        let nobody_may_create = live().all(|other| other.priority == 0);
        let no_leader = !live().any(Node::is_founder);
        let waits = matches!(node.phase(), Some(Phase::Candidate));
        !self.plan.is_quiet() && waits && no_leader && (cluster_exists || nobody_may_create)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Boot { node, reinstalled } => self.boot(node, reinstalled),
            Event::Crash(index) => self.crash(index),
            Event::Cable { node, is_in } => {
                self.tell(
                    node,
                    if is_in {
                        "has its cable back"
                    } else {
                        "loses its cable"
                    },
                );
                self.nodes[node].plug(is_in, self.plan, self.now);
            }
            Event::Tick { node, boot } => self.tick(node, boot),
            Event::Step { node, boot } => self.step(node, boot),
            Event::Takeover { cluster } => self.take_over(cluster),
            Event::Portion {
                frame,
                sender,
                portion: batch,
            } => self.arrive(&frame, sender, batch),
            Event::Again {
                frame,
                node,
                sender,
            } => self.deliver(&frame, node, sender),
            Event::Replay => self.replay(),
            Event::Calm => {}
        }
    }

    fn tick(&mut self, index: usize, boot: u32) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.boot != boot || node.ticks != Some(now) {
            return;
        }

        node.ticks = None;
        let events = node.machine.as_mut().map(|election| election.tick(now));
        self.carry_out(index, events.unwrap_or_default());
        self.wake(index);
    }

    /// Schedules the server's next tick, unless an earlier one is scheduled.
    pub(super) fn wake(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        let Some(due) = node
            .machine
            .as_ref()
            .map(|election| election.due().max(now))
        else {
            return;
        };
        if node.ticks.is_none_or(|ticks| due < ticks) {
            node.ticks = Some(due);
            self.agenda.add(
                due,
                Event::Tick {
                    node: index,
                    boot: node.boot,
                },
            );
        }
    }

    /// The attacker cannot sign, but replays a recorded frame: mostly a leader's, which has the
    /// most effect.
    fn replay(&mut self) {
        let kind = usize::from(self.rng.u8(0..4) == 0);
        let is_old = |at: Duration| self.now.saturating_sub(at) > OLD;
        let old = self.recorded[kind]
            .iter()
            .filter(|(at, _)| is_old(*at))
            .map(|(_, frame)| frame.clone());
        let old: Vec<Rc<Frame>> = old.collect();
        if let Some(frame) = self.rng.choice(old) {
            self.agenda
                .send(&frame, None, self.now, self.plan.delay, &mut self.rng);
        }
        if let Some(pause) = self.plan.replay {
            self.agenda.add(self.now + pause, Event::Replay);
        }
    }

    fn arrive(&mut self, frame: &Rc<Frame>, sender: Option<usize>, batch: usize) {
        for index in 0..self.nodes.len() {
            if sender == Some(index)
                || !is_in(index, batch, frame)
                || self.nodes[index].machine.is_none()
            {
                continue;
            }
            if self.rng.f64() < self.plan.loss {
                continue;
            }
            if self.rng.f64() < self.plan.twice {
                let late = self.now + self.plan.delay.mul_f64(self.rng.f64());
                self.agenda.add(
                    late,
                    Event::Again {
                        frame: frame.clone(),
                        node: index,
                        sender,
                    },
                );
            }
            self.deliver(frame, index, sender);
        }
    }

    fn deliver(&mut self, frame: &Frame, index: usize, sender: Option<usize>) {
        if let (Some(cut), Some(from)) = (self.plan.cut, sender)
            && (cut.from..cut.to).contains(&self.now)
            && (from < cut.below) != (index < cut.below)
        {
            return;
        }

        let now = self.now;
        if !self.nodes[index].is_heard(now) {
            return;
        }
        let Some(election) = &mut self.nodes[index].machine else {
            return;
        };

        let due = election.due();
        let events = election.receive(frame, now);
        let sooner = election.due() < due;
        if !events.is_empty() {
            self.carry_out(index, events);
        }
        if sooner {
            self.wake(index);
        }
    }

    pub(super) fn carry_out(&mut self, index: usize, events: Vec<Output>) {
        for output in events {
            match output {
                Output::Send(frame) => self.send(index, frame),
                Output::Phase(phase) => {
                    self.tell(index, &format!("is {} now", phase.name()));
                    if phase == Phase::Founder && !self.nodes[index].is_heard(self.now) {
                        self.fail(&format!(
                            "node {index} becomes the founder while nothing passes its switch port"
                        ));
                    }
                    self.check_founders();
                }
                Output::Elected => self.begin_founding(index),
                Output::Asked(asking) => self.answer(index, &asking),
                Output::Offered(offer) => self.take_place(index, offer),
                Output::Yielded(other) => {
                    self.tell_of(index, "is to yield to", other);
                    self.end_founding(index);
                }
                Output::Stopped(other) => self.tell_of(index, "stops for", other),
                Output::Rival(other) => self.tell_of(index, "has a rival:", other),
                Output::Retired(reason) => {
                    self.fail(&format!("node {index} lost its address: {reason}"));
                }
                Output::Refused(reason, _) => self.tell(index, &format!("is refused: {reason}")),
                Output::MasterMoved(_) => self.tell(index, "has another Master"),
                Output::Confirmed => self.tell(index, "has its address confirmed"),
                Output::Twin => self.fail(&format!("node {index} met itself")),
            }
        }
    }

    pub(super) fn send(&mut self, index: usize, frame: Frame) {
        self.frames += 1;
        if !self.nodes[index].is_heard(self.now) {
            return;
        }
        let frame = Rc::new(frame);

        if self.plan.replay.is_some() {
            let leads = matches!(&frame.body, Body::Hello(hello) if hello.rank.is_founder());
            let slot = self.rng.usize(0..MOST_RECORDED);
            let recorded = &mut self.recorded[usize::from(!leads)];
            match recorded.get_mut(slot) {
                Some(old) => *old = (self.now, frame.clone()),
                None => recorded.push((self.now, frame.clone())),
            }
        }

        self.agenda.send(
            &frame,
            Some(index),
            self.now,
            self.plan.delay,
            &mut self.rng,
        );
        let leads = matches!(&frame.body, Body::Hello(hello) if hello.rank.is_founder());
        if leads && self.plan.replay.is_some() && self.plan.shadows {
            self.shadow(&frame);
        }
    }

    /// Replays an old frame of the same sender to all, right behind a new one.
    fn shadow(&mut self, new: &Frame) {
        let is_old = |at: Duration| self.now.saturating_sub(at) > OLD;
        let old = self.recorded[0]
            .iter()
            .filter(|(at, frame)| is_old(*at) && frame.from == new.from);
        let old = self
            .rng
            .choice(old.map(|(_, frame)| frame.clone()).collect::<Vec<_>>());
        if let Some(old) = old {
            let behind = self.now + self.plan.delay + Duration::from_millis(1);
            self.agenda
                .send(&old, None, behind, Duration::ZERO, &mut self.rng);
        }
    }

    fn check_founders(&mut self) {
        let founders: Vec<usize> = self
            .nodes
            .iter()
            .filter(|node| node.is_founder())
            .map(|node| node.number)
            .collect();
        let apart = self.plan.apart();
        let may_be_two =
            apart.is_some_and(|(from, to)| self.now >= from && self.now < to + MEETING);
        let all_serve = founders
            .iter()
            .all(|index| self.nodes[*index].phase() == Some(Phase::Serving));
        let were_apart = apart.is_some_and(|(from, _)| self.now >= from);
        let is_excused = may_be_two || (were_apart && all_serve);
        if founders.len() > 1 && !is_excused {
            self.fail(&format!("nodes {founders:?} are founders at the same time"));
        }
    }

    fn tell_of(&mut self, index: usize, what: &str, other: MachineId) {
        let name = self
            .by_id
            .get(&other)
            .map_or("nobody".to_owned(), |other| format!("node {other}"));
        self.tell(index, &format!("{what} {name}"));
    }

    pub(super) fn tell(&mut self, index: usize, what: &str) {
        if let Some(events) = &mut self.events {
            events.push(format!("{} node {index} {what}", clock(self.now)));
        }
    }

    pub(super) fn fail(&mut self, what: &str) {
        if let Some(events) = &mut self.events {
            events.push(format!("{} {what}", clock(self.now)));
        }
        self.broken.get_or_insert_with(|| what.to_owned());
    }
}

/// Minutes and seconds since the run began.
fn clock(at: Duration) -> String {
    format!(
        "{:>3}:{:02}.{:03}",
        at.as_secs() / 60,
        at.as_secs() % 60,
        at.subsec_millis()
    )
}

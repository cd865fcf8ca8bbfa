//! One run: nodes, the wire between them, and what must hold at every moment.

mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::node::{Node, Server, Task, id};
use super::plan::{Defect, Fault, Plan, Trouble, Victim};
use crate::election::MachineId;
use crate::master::guard::message::{Message, Reign};
use crate::master::guard::state::{Output, Phase};
use crate::master::guard::voters::Voters;

/// The time between two looks at all nodes.
const STEP: Duration = Duration::from_millis(20);

/// How often the guard looks at the time and at keepalived.
const TICK: Duration = Duration::from_millis(100);

/// Clients can write again this long after the last trouble: 2 minutes for the last Master to return, and one
/// for what was begun meanwhile.
const PATIENCE: Duration = Duration::from_mins(3);

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// How long nobody could write after the Master alone had lost power.
    pub gap: Option<Duration>,
    /// The first rule that was broken.
    pub broken: Option<String>,
    /// What happened, if the run was traced.
    pub events: Vec<String>,
}

struct World<'a> {
    plan: &'a Plan,
    rng: fastrand::Rng,
    now: Duration,
    nodes: Vec<Node>,
    voters: Voters,
    /// What is under way, by the time of its arrival.
    wire: BTreeMap<(Duration, u64), (usize, usize, Message)>,
    sent: u64,
    /// Troubles that have begun, with those who suffer.
    troubles: Vec<(Trouble, Vec<usize>)>,
    waiting: Vec<Trouble>,
    /// The last reign in which a client wrote, and when it last did.
    written: (Reign, Duration),
    broken: Option<String>,
    events: Option<Vec<String>>,
}

/// Does one run, and records its events if `traced`.
pub(super) fn run(plan: &Plan, traced: bool) -> Outcome {
    let mut rng = fastrand::Rng::with_seed(!plan.seed);
    let mut world = World {
        plan,
        now: Duration::ZERO,
        nodes: (0..plan.nodes).map(|number| Node::new(number, plan.nodes, &mut rng)).collect(),
        rng,
        voters: Voters::new((0..plan.nodes).map(id), id(0)),
        wire: BTreeMap::new(),
        sent: 0,
        troubles: Vec::new(),
        waiting: plan.troubles.clone(),
        written: (0, Duration::ZERO),
        broken: None,
        events: traced.then(Vec::new),
    };
    for node in &mut world.nodes {
        node.power_on(Duration::ZERO);
    }
    let calm = plan.calm_after();
    while world.broken.is_none() && world.written.1 <= calm {
        world.step();
        if world.now > calm + PATIENCE {
            world.fail("nobody can write long after the last trouble");
        }
    }
    let gap = plan.is_measured.then(|| world.written.1.saturating_sub(calm));
    let World { broken, events, .. } = world;
    Outcome { seed: plan.seed, nodes: plan.nodes, gap, broken, events: events.unwrap_or_default() }
}

impl World<'_> {
    fn step(&mut self) {
        self.now += STEP;
        self.begin_troubles();
        self.deliver();
        for at in 0..self.nodes.len() {
            if !self.nodes[at].is_on || self.suffers(at, Fault::Hang) {
                continue;
            }
            self.keepalived(at);
            if let Some((_, is_boot)) = self.nodes[at].respawn.take_if(|(due, _)| *due <= self.now) {
                let seed = self.rng.u64(..);
                self.nodes[at].start_guard(self.plan.nodes, is_boot, self.now, seed, self.plan.defect);
            }
            if self.nodes[at].guard.is_some() && self.suffers(at, Fault::Kill) && self.rng.u8(0..50) == 0 {
                self.nodes[at].kill();
                self.nodes[at].respawn = Some((self.now + Duration::from_secs(1), false));
            }
            self.restore(at);
            if !self.suffers(at, Fault::Stall) {
                self.guard(at);
            }
        }
        self.judge();
    }

    fn begin_troubles(&mut self) {
        let now = self.now;
        let over: Vec<_> = self.troubles.extract_if(.., |(trouble, _)| trouble.to <= now).collect();
        for (trouble, victims) in over {
            for at in victims.into_iter().filter(|_| trouble.fault == Fault::Power) {
                if !self.nodes[at].is_on && !self.suffers(at, Fault::Power) {
                    self.tell(at, "is switched on");
                    self.nodes[at].power_on(now);
                }
            }
        }
        let begun: Vec<Trouble> = self.waiting.extract_if(.., |trouble| trouble.from <= now).collect();
        for trouble in begun {
            let victims: Vec<usize> = match trouble.victim {
                Victim::Node(at) => vec![at],
                Victim::All => (0..self.nodes.len()).collect(),
                Victim::Master => self.master().into_iter().collect(),
            };
            for at in &victims {
                self.tell(*at, &format!("suffers until {}: {:?}", seconds(trouble.to), trouble.fault));
                let node = &mut self.nodes[*at];
                match trouble.fault {
                    Fault::Power => node.power_off(self.plan.defect),
                    Fault::Keepalived if node.vrrp.runs.is_some() => {
                        node.vrrp.start(now + Duration::from_secs(1));
                    }
                    _ => {}
                }
            }
            self.troubles.push((trouble, victims));
        }
    }

    /// The node that clients use.
    fn master(&self) -> Option<usize> {
        let is_master =
            |node: &&Node| node.guard.as_ref().is_some_and(|guard| guard.phase() == Phase::Master);
        self.nodes.iter().find(is_master).map(|node| node.number)
    }

    fn suffers(&self, at: usize, fault: Fault) -> bool {
        self.troubles.iter().any(|(trouble, victims)| trouble.fault == fault && victims.contains(&at))
    }

    /// VRRP as keepalived does it: nobody takes an address back, and of two holders the better one stays.
    fn keepalived(&mut self, at: usize) {
        let now = self.now;
        let node = &mut self.nodes[at];
        if node.vrrp.runs.is_none_or(|since| since > now) {
            return;
        }
        if now >= node.vrrp.next_check {
            node.vrrp.next_check = now + Duration::from_secs(2);
            let (when, may) = node.verdict;
            let is_good = may && now.saturating_sub(when) < Duration::from_secs(3);
            node.vrrp.refusals = if is_good { 0 } else { node.vrrp.refusals.saturating_add(1) };
        }
        if node.vrrp.refusals >= 2 {
            node.vrrp.has_address = false;
            node.vrrp.heard = now;
            return;
        }
        let skew = Duration::from_millis(u64::from(255 - node.priority) * 1000 / 256);
        if !node.vrrp.has_address && now.saturating_sub(node.vrrp.heard) > Duration::from_secs(3) + skew {
            node.vrrp.has_address = true;
            node.vrrp.next_advert = now;
            self.tell(at, "has the role's address");
        }
        if self.nodes[at].vrrp.has_address && now >= self.nodes[at].vrrp.next_advert {
            self.nodes[at].vrrp.next_advert = now + Duration::from_secs(1);
            for other in (0..self.nodes.len()).filter(|other| *other != at) {
                if self.reaches(at, other) && !self.suffers(other, Fault::Hang) {
                    let is_better = self.nodes[at].priority > self.nodes[other].priority;
                    let vrrp = &mut self.nodes[other].vrrp;
                    if !vrrp.has_address || is_better {
                        (vrrp.has_address, vrrp.heard) = (false, now);
                    }
                }
            }
        }
    }

    /// The restore ends once the metadata of a majority was compared, and the others follow the new Master.
    fn restore(&mut self, at: usize) {
        let now = self.now;
        if let Some((reign, until)) = self.nodes[at].restore
            && until <= now
        {
            let others: Vec<usize> = (0..self.nodes.len()).filter(|other| self.talk(at, *other)).collect();
            if self.voters.is_majority(&others.iter().map(|other| id(*other)).collect()) {
                let best = others.iter().map(|other| self.nodes[*other].data).max().unwrap_or_default();
                self.tell(at, &format!("has restored the metadata of reign {best} for reign {reign}"));
                if best < self.written.0 {
                    self.fail(&format!("node {at} misses what was written in reign {}", self.written.0));
                }
                let node = &mut self.nodes[at];
                (node.restore, node.data) = (None, reign);
                node.server = Some(Server { reign, is_admitted: false });
            }
        }
        let Some(server) = self.nodes[at].server else { return };
        if !self.nodes[at].answers(now, self.plan.defect) {
            return;
        }
        for other in 0..self.nodes.len() {
            if self.nodes[other].data != server.reign && self.talk(at, other) && self.rng.u8(0..50) == 0 {
                self.nodes[other].data = server.reign;
            }
        }
    }

    /// The guard's process: one thing after the other, and it may stand still in between.
    fn guard(&mut self, at: usize) {
        while self.nodes[at].busy <= self.now && self.nodes[at].guard.is_some() {
            let now = self.now;
            let clock = self.nodes[at].clock(now);
            if let Some(task) = self.nodes[at].tasks.pop_front() {
                self.carry_out(at, task);
                self.pause(at);
                continue;
            }
            let copies = self.copies(at);
            let node = &mut self.nodes[at];
            let Some(guard) = &mut node.guard else { return };
            let before = guard.phase();
            let out = if let Some((from, message)) = node.inbox.pop_front() {
                guard.hear(id(from), message, clock)
            } else if node.next_tick <= now {
                node.next_tick = now + TICK;
                let mut out = guard.tick(clock, node.vrrp.has_address);
                if let Some(server) = node.server.filter(|server| !server.is_admitted) {
                    out.extend(guard.restored(server.reign, &copies, clock));
                }
                // As in a switch by hand, a node that has lost the address gives its votes back.
                if self.plan.resigns && guard.serves().is_some() && !node.vrrp.has_address {
                    out.extend(guard.resign(clock));
                }
                node.verdict = (now, guard.may_have_address(clock));
                out
            } else {
                return;
            };
            let after = guard.phase();
            node.tasks.extend(out.into_iter().map(Task::Do));
            if before != after {
                self.tell(at, &format!("is {after:?}"));
            }
            self.pause(at);
        }
    }

    /// The guard's process stands still, now and then.
    fn pause(&mut self, at: usize) {
        if self.rng.u8(0..200) == 0 {
            let until = self.now + self.plan.pause.mul_f64(self.rng.f64());
            self.nodes[at].busy = self.nodes[at].busy.max(until);
        }
    }

    /// The nodes that have the metadata of this node's server.
    fn copies(&self, at: usize) -> BTreeSet<MachineId> {
        if self.plan.defect == Some(Defect::NoCopy) {
            return self.nodes.iter().map(|node| id(node.number)).collect();
        }
        let reign = self.nodes[at].data;
        let have = self.nodes.iter().filter(|node| node.data == reign && self.talk(at, node.number));
        have.map(|node| id(node.number)).collect()
    }

    fn carry_out(&mut self, at: usize, task: Task) {
        let (now, clock) = (self.now, self.nodes[at].clock(self.now));
        let others = 0..self.nodes.len();
        let node = &mut self.nodes[at];
        match task {
            Task::Stamped => {
                let out = node.guard.as_mut().map(|guard| guard.stamped(clock)).unwrap_or_default();
                out.into_iter().rev().for_each(|output| node.tasks.push_front(Task::Do(output)));
            }
            Task::Do(Output::Stamp(slot)) => {
                (node.kernel.words[slot], node.kernel.stamps[slot]) = (false, Some(clock));
                node.tasks.push_front(Task::Stamped);
            }
            Task::Do(Output::Save(ballot)) => {
                node.ballot = ballot;
                node.busy = now + Duration::from_millis(self.rng.u64(5..50));
            }
            Task::Do(Output::Tell(message)) => others.for_each(|other| self.send(at, other, message)),
            Task::Do(Output::Answer(to, message)) => {
                let to = others.into_iter().find(|other| id(*other) == to);
                if let Some(to) = to {
                    self.send(at, to, message);
                }
            }
            Task::Do(Output::Open(slot)) => {
                node.kernel.words[slot] = true;
                if self.plan.defect == Some(Defect::TermFromAnswer) {
                    node.kernel.stamps[slot] = Some(clock);
                }
            }
            Task::Do(Output::Close) => node.kernel.words.fill(false),
            Task::Do(Output::TakeOver(reign)) => {
                let until = now + Duration::from_millis(self.rng.u64(300..2500));
                node.restore = Some((reign, until));
            }
            Task::Do(Output::Admit(reign)) => {
                node.server = Some(Server { reign, is_admitted: true });
                self.tell(at, &format!("serves in reign {reign}"));
            }
            Task::Do(Output::End) => (node.server, node.restore) = (None, None),
            Task::Do(Output::StopAddress) => node.vrrp.stop(),
            Task::Do(Output::StartAddress) if node.vrrp.runs.is_some() => {}
            Task::Do(Output::StartAddress) => node.vrrp.start(now),
            Task::Do(Output::RestAddress) => node.vrrp.start(now + Duration::from_secs(15)),
        }
    }

    /// Clients on all nodes write wherever they are let in, and two nodes never let them in.
    fn judge(&mut self) {
        let answer = |node: &&Node| {
            node.answers(self.now, self.plan.defect) && !self.suffers(node.number, Fault::Hang)
        };
        let open: Vec<usize> = self.nodes.iter().filter(answer).map(|node| node.number).collect();
        if open.len() > 1 {
            self.fail(&format!("the metadata servers of the nodes {open:?} answer at the same time"));
        }
        for at in open {
            let node = &self.nodes[at];
            let Some(server) = node.server.filter(|server| server.is_admitted && node.vrrp.has_address)
            else {
                continue;
            };
            if server.reign < self.written.0 {
                self.fail(&format!(
                    "node {at} serves in reign {}, after reign {}",
                    server.reign, self.written.0
                ));
            }
            self.written = (server.reign, self.now);
        }
    }

    fn tell(&mut self, at: usize, what: &str) {
        let line = format!("{} node {at} {what}", seconds(self.now));
        if let Some(events) = &mut self.events {
            events.push(line);
        }
    }

    fn fail(&mut self, what: &str) {
        if let Some(events) = &mut self.events {
            events.push(format!("{} {what}", seconds(self.now)));
        }
        self.broken.get_or_insert_with(|| what.to_owned());
    }
}

fn seconds(at: Duration) -> String {
    if at == Duration::MAX { "the end".to_owned() } else { format!("{:>8.2}", at.as_secs_f64()) }
}

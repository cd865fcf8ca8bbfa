//! One run: the servers, the network, and the rules that must hold at every moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use super::events::{EventQueue, SimulationEvent, is_in_batch};
use super::node::SimulatedNode;
use super::plan::{LooseCable, RunPlan};
use crate::founder::MachineId;
use crate::founder::frame::{DiscoveryFrame, FrameBody};
use crate::founder::ledger::Ledger;
use crate::founder::output::DiscoveryEvent;
use crate::founder::rank::DiscoveryPhase;

/// All nodes must have settled this long after the plan's last event. A lost founder is replaced,
/// and the new one serves, within five minutes; replayed frames may delay that a little.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(15);

/// The limit for a run in which nothing fails.
const QUIET_SETTLE_TIMEOUT: Duration = Duration::from_mins(7);

/// How long after a partition two founders may still not have met.
const FOUNDERS_MEET_TIMEOUT: Duration = Duration::from_mins(3);

/// The most frames of each kind that the simulated attacker records.
const MAX_RECORDED_FRAMES: usize = 500;

/// The attacker only replays frames older than this. No nonce stays valid so long.
const MIN_REPLAY_AGE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct RunOutcome {
    pub seed: u64,
    pub nodes: usize,
    /// Nothing failed in this run.
    pub(crate) is_quiet: bool,
    /// All servers were powered on within a second.
    pub(crate) booted_together: bool,
    /// From the last boot until all had settled.
    pub(crate) settle_time: Option<Duration>,
    /// The servers have settled in more than one cluster.
    pub(crate) is_split: bool,
    /// The number of frames sent.
    pub frames: u64,
    /// The first rule that was broken.
    pub violation: Option<String>,
    /// What happened, if the run was traced.
    pub events: Vec<String>,
}

/// The members of a cluster share one ledger.
#[derive(Default)]
pub(super) struct SimulatedCluster {
    pub(crate) ledger: Ledger,
    /// The current Master, or the last one.
    pub(crate) master: Option<usize>,
    /// Its founder was installed with the edited site file.
    pub(crate) has_edited_site: bool,
}

pub(super) struct Simulation<'a> {
    pub(crate) plan: &'a RunPlan,
    pub(crate) rng: fastrand::Rng,
    pub(crate) now: Duration,
    pub(crate) nodes: Vec<SimulatedNode>,
    pub(crate) by_id: BTreeMap<MachineId, usize>,
    pub(crate) queue: EventQueue,
    pub(crate) clusters: Vec<SimulatedCluster>,
    /// Which server accepted the offer of an address, by cluster and address.
    pub(crate) assigned: BTreeMap<(usize, Ipv4Addr), usize>,
    /// The frames that the attacker recorded: those of leaders, then the others.
    recorded: [Vec<(Duration, Rc<DiscoveryFrame>)>; 2],
    frames: u64,
    violation: Option<String>,
    events: Option<Vec<String>>,
}

/// Does one run, and records its events if `traced`.
pub(super) fn run(plan: &RunPlan, traced: bool) -> RunOutcome {
    let mut world = Simulation::new(plan, traced);
    let settled = world.run_until_settled();
    let last_boot = plan.boots.iter().max().copied().unwrap_or_default();
    RunOutcome {
        seed: plan.seed,
        nodes: plan.boots.len(),
        is_quiet: plan.is_quiet(),
        booted_together: plan.boots_together(),
        settle_time: settled.map(|at| at.saturating_sub(last_boot)),
        is_split: settled.is_some() && world.clusters_in_use().len() > 1,
        frames: world.frames,
        violation: world.violation,
        events: world.events.unwrap_or_default(),
    }
}

impl<'a> Simulation<'a> {
    fn new(plan: &'a RunPlan, traced: bool) -> Self {
        let nodes: Vec<SimulatedNode> = plan
            .priorities
            .iter()
            .enumerate()
            .map(|(number, priority)| SimulatedNode::new(number, *priority))
            .collect();
        let by_id = nodes.iter().map(|node| (node.id(), node.number)).collect();

        let mut queue = EventQueue::default();
        for (node, at) in plan.boots.iter().enumerate() {
            queue.add(
                *at,
                SimulationEvent::Boot {
                    node,
                    reinstalled: false,
                },
            );
        }
        for (index, crash) in plan.crashes.iter().enumerate() {
            queue.add(crash.at, SimulationEvent::Crash(index));
        }
        if let Some(LooseCable { node, from, to }) = plan.loose_cable {
            queue.add(
                from,
                SimulationEvent::Cable {
                    node,
                    is_plugged: false,
                },
            );
            queue.add(
                to,
                SimulationEvent::Cable {
                    node,
                    is_plugged: true,
                },
            );
        }
        // A moment later, so that it comes after all other events of that time.
        queue.add(
            plan.last_event() + Duration::from_millis(1),
            SimulationEvent::PlanEnded,
        );
        if let Some(pause) = plan.replay_interval {
            queue.add(pause, SimulationEvent::Replay);
        }

        Self {
            plan,
            rng: fastrand::Rng::with_seed(plan.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            now: Duration::ZERO,
            nodes,
            by_id,
            queue,
            clusters: Vec::new(),
            assigned: BTreeMap::new(),
            recorded: [Vec::new(), Vec::new()],
            frames: 0,
            violation: None,
            events: traced.then(Vec::new),
        }
    }

    /// Runs until all nodes have settled, and returns when that was.
    fn run_until_settled(&mut self) -> Option<Duration> {
        let timeout = if self.plan.is_quiet() {
            QUIET_SETTLE_TIMEOUT
        } else {
            SETTLE_TIMEOUT
        };
        let end = self.plan.last_event() + timeout;

        while let Some((at, event)) = self.queue.pop() {
            self.now = at;
            if at > end {
                self.fail(&format!("not all have settled after {}", format_time(end)));
            }

            let may_have_settled = !matches!(
                event,
                SimulationEvent::Delivery { .. }
                    | SimulationEvent::Duplicate { .. }
                    | SimulationEvent::Replay
            );
            self.handle(event);
            if self.violation.is_some() {
                return None;
            }

            if may_have_settled
                && at >= self.plan.last_event()
                && self.nodes.iter().all(|node| self.has_settled(node))
            {
                self.check_cluster_count();
                return Some(at);
            }
        }
        self.fail("nothing happens any more");
        None
    }

    fn has_settled(&self, node: &SimulatedNode) -> bool {
        let Some(election) = &node.election else {
            return true;
        };
        match election.rank().phase {
            DiscoveryPhase::Serving if self.is_alone(node) => {
                self.nodes.iter().filter(|other| other.is_founder()).count() == 1
            }
            DiscoveryPhase::Offered if self.plan.story.is_some() => {
                self.has_master(node.disk.cluster)
            }
            DiscoveryPhase::Serving | DiscoveryPhase::Offered | DiscoveryPhase::Member => true,
            DiscoveryPhase::Stopped => !self.plan.is_quiet() && !self.is_alone(node),
            _ => {
                let nobody_may_create = self.plan.priorities.iter().all(|priority| *priority == 0);
                (election.has_no_possible_founder(self.now) && nobody_may_create)
                    || self.is_orphan(node)
            }
        }
    }

    fn clusters_in_use(&self) -> BTreeSet<usize> {
        let running = self.nodes.iter().filter(|node| node.election.is_some());
        running.filter_map(|node| node.disk.cluster).collect()
    }

    fn check_cluster_count(&mut self) {
        let clusters = self.clusters_in_use();
        if clusters.len() > 1 && self.plan.must_leave_one_cluster() {
            self.fail(&format!(
                "the site is split for good into the clusters {clusters:?}"
            ));
        }
    }

    /// Is this server right to wait for an administrator? It is if no server is left that may
    /// create a cluster, or if all that is left of a cluster is nodes that wait for it. No server
    /// may decide that. In a story the administrator acts, so no server may be left waiting.
    fn is_orphan(&self, node: &SimulatedNode) -> bool {
        let live = || self.nodes.iter().filter(|other| other.election.is_some());
        let cluster_exists = live().any(|other| {
            matches!(
                other.phase(),
                Some(DiscoveryPhase::Offered | DiscoveryPhase::Member)
            )
        });
        let nobody_may_create = live()
            .filter_map(|other| other.election.as_ref())
            .all(|election| !election.rank().may_create_cluster);
        let no_leader = !live().any(SimulatedNode::is_founder);
        let waits = matches!(node.phase(), Some(DiscoveryPhase::Candidate));
        let may_wait = !self.plan.is_quiet() && self.plan.story.is_none();
        may_wait && waits && no_leader && (cluster_exists || nobody_may_create)
    }

    fn handle(&mut self, event: SimulationEvent) {
        match event {
            SimulationEvent::Boot { node, reinstalled } => self.boot(node, reinstalled),
            SimulationEvent::Crash(index) => self.crash(index),
            SimulationEvent::Cable { node, is_plugged } => {
                self.record(
                    node,
                    if is_plugged {
                        "has its cable back"
                    } else {
                        "loses its cable"
                    },
                );
                self.nodes[node].plug(is_plugged, self.plan, self.now);
            }
            SimulationEvent::Tick { node, boot } => self.tick(node, boot),
            SimulationEvent::Step { node, boot } => self.step(node, boot),
            SimulationEvent::Takeover { cluster } => self.take_over(cluster),
            SimulationEvent::Delivery {
                frame,
                sender,
                batch,
            } => self.deliver_batch(&frame, sender, batch),
            SimulationEvent::Duplicate {
                frame,
                node,
                sender,
            } => self.deliver(&frame, node, sender),
            SimulationEvent::Replay => self.replay(),
            SimulationEvent::PlanEnded => {}
        }
    }

    fn tick(&mut self, index: usize, boot: u32) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.boot_count != boot || node.next_tick != Some(now) {
            return;
        }

        node.next_tick = None;
        // The default gateway answers as soon as the switch port forwards.
        if node.is_connected(now)
            && let Some(election) = &mut node.election
        {
            election.set_forwarding(now);
        }
        let events = node.election.as_mut().map(|election| election.tick(now));
        self.handle_events(index, events.unwrap_or_default());
        self.give_way_if_alone(index);
        self.start_over_if_advised(index);
        self.schedule_tick(index);
    }

    /// Schedules the server's next tick, unless an earlier one is scheduled.
    pub(super) fn schedule_tick(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        let Some(due) = node
            .election
            .as_ref()
            .map(|election| election.next_tick().max(now))
        else {
            return;
        };
        if node.next_tick.is_none_or(|scheduled| due < scheduled) {
            node.next_tick = Some(due);
            self.queue.add(
                due,
                SimulationEvent::Tick {
                    node: index,
                    boot: node.boot_count,
                },
            );
        }
    }

    /// The attacker cannot sign, but replays a recorded frame: mostly a leader's, which has the
    /// most effect.
    fn replay(&mut self) {
        let kind = usize::from(self.rng.u8(0..4) == 0);
        let is_old = |at: Duration| self.now.saturating_sub(at) > MIN_REPLAY_AGE;
        let old = self.recorded[kind]
            .iter()
            .filter(|(at, _)| is_old(*at))
            .map(|(_, frame)| frame.clone());
        let old: Vec<Rc<DiscoveryFrame>> = old.collect();
        if let Some(frame) = self.rng.choice(old) {
            self.queue
                .broadcast(&frame, None, self.now, self.plan.max_delay, &mut self.rng);
        }
        if let Some(pause) = self.plan.replay_interval {
            self.queue.add(self.now + pause, SimulationEvent::Replay);
        }
    }

    fn deliver_batch(&mut self, frame: &Rc<DiscoveryFrame>, sender: Option<usize>, batch: usize) {
        for index in 0..self.nodes.len() {
            if sender == Some(index)
                || !is_in_batch(index, batch, frame)
                || self.nodes[index].election.is_none()
            {
                continue;
            }
            if self.rng.f64() < self.plan.loss {
                continue;
            }
            if self.rng.f64() < self.plan.duplication {
                let late = self.now + self.plan.max_delay.mul_f64(self.rng.f64());
                self.queue.add(
                    late,
                    SimulationEvent::Duplicate {
                        frame: frame.clone(),
                        node: index,
                        sender,
                    },
                );
            }
            self.deliver(frame, index, sender);
        }
    }

    fn deliver(&mut self, frame: &DiscoveryFrame, index: usize, sender: Option<usize>) {
        if let (Some(partition), Some(from)) = (self.plan.partition, sender)
            && (partition.from..partition.to).contains(&self.now)
            && (from < partition.split_at) != (index < partition.split_at)
        {
            return;
        }

        let now = self.now;
        if !self.nodes[index].is_connected(now) {
            return;
        }
        let Some(election) = &mut self.nodes[index].election else {
            return;
        };

        let due = election.next_tick();
        let events = election.receive(frame, now);
        let sooner = election.next_tick() < due;
        if !events.is_empty() {
            self.handle_events(index, events);
        }
        if sooner {
            self.schedule_tick(index);
        }
    }

    pub(super) fn handle_events(&mut self, index: usize, events: Vec<DiscoveryEvent>) {
        for event in events {
            match event {
                DiscoveryEvent::Send(frame) => self.send(index, frame),
                DiscoveryEvent::PhaseChanged(phase) => {
                    self.record(index, &format!("is {} now", phase.name()));
                    if phase == DiscoveryPhase::Founder && !self.nodes[index].is_connected(self.now)
                    {
                        self.fail(&format!(
                            "node {index} becomes the founder while nothing passes its switch port"
                        ));
                    }
                    self.check_founders();
                }
                DiscoveryEvent::Elected => self.begin_setup(index),
                DiscoveryEvent::IdentityRequested(pending) => self.answer_request(index, &pending),
                DiscoveryEvent::OtherSiteRequested(pending, _) => {
                    self.refuse_other_site(index, &pending);
                }
                DiscoveryEvent::Offered(offer) => self.accept_offer(index, offer),
                DiscoveryEvent::Yielded(other) => {
                    self.record_about(index, "is to yield to", other);
                    self.stop_setup(index);
                }
                DiscoveryEvent::Stopped(other) => self.record_about(index, "stops for", other),
                DiscoveryEvent::Rival(other) => self.record_about(index, "has a rival:", other),
                DiscoveryEvent::Retired(reason, _) => {
                    self.fail(&format!("node {index} lost its address: {reason}"));
                }
                DiscoveryEvent::Refused(reason, ..) => {
                    self.record(index, &format!("is refused: {reason}"));
                }
                DiscoveryEvent::MasterMoved(_) => self.record(index, "has another Master"),
                DiscoveryEvent::Confirmed => self.record(index, "has its address confirmed"),
                DiscoveryEvent::DuplicateId => self.fail(&format!("node {index} met itself")),
            }
        }
    }

    pub(super) fn send(&mut self, index: usize, frame: DiscoveryFrame) {
        self.frames += 1;
        if !self.nodes[index].is_connected(self.now) {
            return;
        }
        let frame = Rc::new(frame);

        let is_from_leader =
            matches!(&frame.body, FrameBody::Hello(hello) if hello.rank.is_founder());

        if self.plan.replay_interval.is_some() {
            let slot = self.rng.usize(0..MAX_RECORDED_FRAMES);
            let recorded = &mut self.recorded[usize::from(!is_from_leader)];
            match recorded.get_mut(slot) {
                Some(old) => *old = (self.now, frame.clone()),
                None => recorded.push((self.now, frame.clone())),
            }
        }

        self.queue.broadcast(
            &frame,
            Some(index),
            self.now,
            self.plan.max_delay,
            &mut self.rng,
        );
        if is_from_leader && self.plan.replay_interval.is_some() && self.plan.replays_behind_leaders
        {
            self.replay_behind(&frame);
        }
    }

    /// Replays an old frame of the same sender to all, right behind a new one.
    fn replay_behind(&mut self, new: &DiscoveryFrame) {
        let is_old = |at: Duration| self.now.saturating_sub(at) > MIN_REPLAY_AGE;
        let old = self.recorded[0]
            .iter()
            .filter(|(at, frame)| is_old(*at) && frame.from == new.from);
        let old = self
            .rng
            .choice(old.map(|(_, frame)| frame.clone()).collect::<Vec<_>>());
        if let Some(old) = old {
            let behind = self.now + self.plan.max_delay + Duration::from_millis(1);
            self.queue
                .broadcast(&old, None, behind, Duration::ZERO, &mut self.rng);
        }
    }

    fn check_founders(&mut self) {
        let founders: Vec<usize> = self
            .nodes
            .iter()
            .filter(|node| node.is_founder())
            .map(|node| node.number)
            .collect();
        let apart = self.plan.partitioned_period();
        let may_be_two = apart
            .is_some_and(|(from, to)| self.now >= from && self.now < to + FOUNDERS_MEET_TIMEOUT);
        let all_serve = founders
            .iter()
            .all(|index| self.nodes[*index].phase() == Some(DiscoveryPhase::Serving));
        let were_apart = apart.is_some_and(|(from, _)| self.now >= from);
        let is_excused = may_be_two || (were_apart && all_serve);
        if founders.len() > 1 && !is_excused {
            self.fail(&format!("nodes {founders:?} are founders at the same time"));
        }
    }

    fn record_about(&mut self, index: usize, what: &str, other: MachineId) {
        let name = self
            .by_id
            .get(&other)
            .map_or("nobody".to_owned(), |other| format!("node {other}"));
        self.record(index, &format!("{what} {name}"));
    }

    pub(super) fn record(&mut self, index: usize, what: &str) {
        if let Some(events) = &mut self.events {
            events.push(format!("{} node {index} {what}", format_time(self.now)));
        }
    }

    pub(super) fn fail(&mut self, what: &str) {
        if let Some(events) = &mut self.events {
            events.push(format!("{} {what}", format_time(self.now)));
        }
        self.violation.get_or_insert_with(|| what.to_owned());
    }
}

/// Minutes and seconds since the run began.
fn format_time(at: Duration) -> String {
    format!(
        "{:>3}:{:02}.{:03}",
        at.as_secs() / 60,
        at.as_secs() % 60,
        at.subsec_millis()
    )
}

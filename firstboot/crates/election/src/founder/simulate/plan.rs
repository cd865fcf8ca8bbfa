//! What happens in one run, all of it drawn from its seed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use crate::founder::timing::DiscoveryTiming;

/// The size of the largest address pool (docs/dev/facts.md 12).
pub(crate) const MAX_NODES: u16 = 1270;

const LARGE_SITE_NODES: usize = 256;

/// The sizes of the sites that may get a [`Story`]. A larger one would only take longer.
const STORY_NODES: RangeInclusive<usize> = 3..=8;

/// When a story's first cluster has long been formed.
const STORY_START: Duration = Duration::from_mins(10);

/// The longest time for which spanning tree blocks a port.
pub(super) const BRIEF_CUT_SECONDS: u64 = 50;

/// A bug that is built in on purpose, to show that the simulation would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SeededDefect {
    /// Servers do not listen before they claim.
    NoListening,
    /// Servers use one nonce over and over, so replayed frames count as fresh.
    ReusedNonce,
    /// A Master that restarts has forgotten which addresses it assigned.
    LedgerNotPersisted,
    /// A pinned founder trusts the router's answer, and assigns addresses at once.
    NoProbation,
    /// Servers do not compare the keys that a cluster can never change.
    KeysNotCompared,
}

impl SeededDefect {
    pub const ALL: [Self; 5] = [
        Self::NoListening,
        Self::ReusedNonce,
        Self::LedgerNotPersisted,
        Self::NoProbation,
        Self::KeysNotCompared,
    ];
}

/// A course of events that random failures would hardly ever produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Story {
    /// Two new servers start and hear the router, but a blocking uplink briefly hides their cluster.
    /// If the site pins its founder, that is one of the two, and was reinstalled.
    HiddenCluster,
    /// All servers are reinstalled, one after the other, perhaps with an edited site file.
    SecondAttempt { is_edited: bool },
    /// One or two groups of servers are installed, and the network may be cut at their first boots.
    InstalledTogether { has_quick_steps: bool },
}

/// How a server cuts its first election short. Tests compare such shortcuts with the real election.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Haste {
    pub(crate) listen: Duration,
    /// How long after its boot the server assigns no address.
    pub(crate) probation: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Victim {
    /// A node by its number.
    Node(usize),
    /// The founder or Master of that time, if there is one.
    Leader,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    pub(crate) at: Duration,
    pub(crate) victim: Victim,
    /// When the server is powered on again. A Master always is.
    pub(crate) returns_at: Option<Duration>,
    /// The server comes back with wiped disks and a new installation.
    pub(crate) reinstalled: bool,
}

/// A period in which two parts of the network do not hear each other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partition {
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    /// Nodes below this number are on one side.
    pub(crate) split_at: usize,
}

/// A period in which one server's cable is unplugged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LooseCable {
    pub(crate) node: usize,
    pub(crate) from: Duration,
    pub(crate) to: Duration,
}

#[derive(Clone, Debug)]
pub struct RunPlan {
    pub(crate) seed: u64,
    /// When each server is powered on.
    pub(crate) boots: Vec<Duration>,
    pub(crate) priorities: Vec<u8>,
    /// The share of frames that are lost on their way to one receiver.
    pub(crate) loss: f64,
    /// The share of frames that arrive twice.
    pub(crate) duplication: f64,
    /// Each frame has a delay of its own, so frames overtake each other.
    pub(crate) max_delay: Duration,
    pub(crate) crashes: Vec<Crash>,
    pub(crate) partition: Option<Partition>,
    /// How long a switch port forwards nothing after its link came up.
    pub(crate) port_delay: Duration,
    pub(crate) loose_cable: Option<LooseCable>,
    /// The time between two frames that an attacker replays.
    pub(crate) replay_interval: Option<Duration>,
    /// The attacker also replays an old frame of a leader right behind each new one.
    pub(crate) replays_behind_leaders: bool,
    pub(crate) story: Option<Story>,
    /// The servers that take a shortcut, by their number.
    pub(crate) hasty: BTreeMap<usize, Haste>,
    pub(crate) defect: Option<SeededDefect>,
}

pub(super) fn seconds(rng: &mut fastrand::Rng, from: u64, to: u64) -> Duration {
    Duration::from_millis(rng.u64(from * 1000..=to * 1000))
}

impl RunPlan {
    /// Draws a plan, with `nodes` nodes if given.
    pub(crate) fn draw(seed: u64, nodes: Option<u16>, defect: Option<SeededDefect>) -> Self {
        let mut plan = Self::draw_failures(seed, nodes, defect);
        let mut rng = fastrand::Rng::with_seed(seed.rotate_left(32));
        if STORY_NODES.contains(&plan.boots.len()) && rng.bool() {
            plan.replace_failures_by_story(&mut rng);
        }
        plan
    }

    fn replace_failures_by_story(&mut self, rng: &mut fastrand::Rng) {
        let nodes = self.boots.len();
        self.boots.fill(Duration::ZERO);
        self.crashes.clear();
        self.partition = None;
        self.loose_cable = None;
        // A separate generator, so that this story does not change the other seeds' plans.
        if fastrand::Rng::with_seed(self.seed.rotate_left(16)).u8(0..3) == 0 {
            self.install_together();
            return;
        }

        let is_pinned = rng.bool();
        self.priorities.fill(if is_pinned { 0 } else { 50 });
        if is_pinned {
            self.priorities[0] = 101;
        }
        let reinstallation = |node, done_at: Duration| Crash {
            at: done_at.saturating_sub(Duration::from_mins(1)),
            victim: Victim::Node(node),
            returns_at: Some(done_at),
            reinstalled: true,
        };

        if rng.bool() {
            self.story = Some(Story::HiddenCluster);
            self.boots[1] = STORY_START;
            if is_pinned {
                self.crashes.push(reinstallation(0, STORY_START));
            } else {
                self.boots[0] = STORY_START;
            }
            self.partition = Some(Partition {
                from: STORY_START,
                to: STORY_START + Duration::from_secs(rng.u64(20..=BRIEF_CUT_SECONDS)),
                split_at: 2,
            });
        } else {
            self.story = Some(Story::SecondAttempt {
                is_edited: rng.bool(),
            });
            let mut order: Vec<usize> = (0..nodes).collect();
            rng.shuffle(&mut order);
            let mut done_at = STORY_START;
            for node in order {
                self.crashes.push(reinstallation(node, done_at));
                done_at += Duration::from_secs(rng.u64(61..=150));
            }
        }
    }

    fn draw_failures(seed: u64, nodes: Option<u16>, defect: Option<SeededDefect>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        // Always drawn, so that a seed gives the same plan whether or not the number is given.
        let drawn_nodes = rng.u16(2..=32);
        let nodes = usize::from(nodes.unwrap_or(drawn_nodes));

        // Ten simulated minutes of a large site take minutes to compute and show nothing more.
        let (spreads, speedup) = if nodes > LARGE_SITE_NODES {
            ([0, 1, 1, 10, 60], 4)
        } else {
            ([0, 1, 10, 120, 600], 1)
        };
        let spread = spreads[rng.usize(0..5)];
        let boots = (0..nodes).map(|_| seconds(&mut rng, 0, spread)).collect();
        let mut priorities = match rng.u8(0..4) {
            0 => (0..nodes).map(|_| rng.u8(0..=100)).collect(),
            1 => (0..nodes).map(|_| [0, 50][rng.usize(0..2)]).collect(),
            _ => vec![50; nodes],
        };

        let crashes = if rng.u8(0..10) < 4 {
            rng.usize(1..=3)
        } else {
            0
        };
        let crashes = (0..crashes).map(|_| {
            let victim = if rng.bool() {
                Victim::Leader
            } else {
                Victim::Node(rng.usize(0..nodes))
            };
            // A founder is most vulnerable, and replaced, before it serves.
            let (from, to) = if victim == Victim::Leader && rng.bool() {
                (70, 200)
            } else {
                (0, 600 / speedup)
            };
            let at = seconds(&mut rng, from, to);
            let returns_at = (rng.u8(0..4) > 0).then(|| at + seconds(&mut rng, 1, 400 / speedup));
            Crash {
                at,
                victim,
                returns_at,
                reinstalled: rng.u8(0..4) == 0,
            }
        });
        let crashes = crashes.collect();

        let partition = (rng.u8(0..6) == 0).then(|| {
            let from = seconds(&mut rng, 0, 300 / speedup);
            Partition {
                from,
                to: from + seconds(&mut rng, 5, 600 / speedup),
                split_at: rng.usize(1..nodes.max(2)),
            }
        });

        // A separate generator, so that the cable faults do not change the rest of a seed's plan.
        let mut cable_rng = fastrand::Rng::with_seed(!seed);
        let port_delay = Duration::from_secs([0, 0, 30][cable_rng.usize(0..3)]);
        // Large sites measure how long settling takes, so their ports have no delay.
        let port_delay = if nodes > LARGE_SITE_NODES {
            Duration::ZERO
        } else {
            port_delay
        };
        let loose_cable = (cable_rng.u8(0..6) == 0).then(|| {
            let from = seconds(&mut cable_rng, 0, 200);
            LooseCable {
                node: cable_rng.usize(0..nodes),
                from,
                to: from + seconds(&mut cable_rng, 1, 200),
            }
        });

        // A pin keeps all other servers from creating a cluster.
        if nodes <= LARGE_SITE_NODES && cable_rng.u8(0..8) == 0 {
            priorities.fill(0);
            priorities[0] = 101;
        }

        let plan = Self {
            seed,
            boots,
            priorities,
            loss: [0.0, 0.01, 0.1, 0.3][rng.usize(0..4)],
            duplication: [0.0, 0.1][rng.usize(0..2)],
            max_delay: Duration::from_millis([1, 20, 200, 1000][rng.usize(0..4)]),
            crashes,
            partition,
            port_delay,
            loose_cable: loose_cable.filter(|_| nodes <= LARGE_SITE_NODES),
            replay_interval: (rng.u8(0..3) == 0)
                .then(|| Duration::from_millis(rng.u64(100..=2000))),
            replays_behind_leaders: rng.u8(0..4) == 0,
            story: None,
            hasty: BTreeMap::new(),
            defect,
        };

        // Every other large site is powered on at once and has no failures, to measure how long
        // settling takes.
        if nodes > LARGE_SITE_NODES && seed % 2 == 1 {
            let boots = (0..nodes).map(|_| seconds(&mut rng, 0, 1)).collect();
            return Self {
                boots,
                crashes: Vec::new(),
                partition: None,
                ..plan
            };
        }
        plan
    }

    /// The time of the plan's last event.
    pub(crate) fn last_event(&self) -> Duration {
        let crashes = self
            .crashes
            .iter()
            .map(|crash| crash.returns_at.unwrap_or(crash.at));
        let apart = self.partitioned_period().map(|(_, to)| to);
        self.boots
            .iter()
            .copied()
            .chain(crashes)
            .chain(apart)
            .max()
            .unwrap_or_default()
    }

    /// Does nothing fail in this run? Frames may still be lost or late.
    pub(crate) fn is_quiet(&self) -> bool {
        self.crashes.is_empty() && self.partitioned_period().is_none()
    }

    /// The start and the end of the period in which not all servers hear each other.
    pub(crate) fn partitioned_period(&self) -> Option<(Duration, Duration)> {
        let partition = self
            .partition
            .map(|partition| (partition.from, partition.to));
        let loose_cable = self
            .loose_cable
            .map(|loose_cable| (loose_cable.from, loose_cable.to + self.port_delay));
        let all = || partition.into_iter().chain(loose_cable);
        Some((
            all().map(|(from, _)| from).min()?,
            all().map(|(_, to)| to).max()?,
        ))
    }

    /// Must all servers end up in one cluster? Only a long cut, or a founder that fails at random,
    /// may leave two.
    pub(crate) fn must_leave_one_cluster(&self) -> bool {
        if matches!(self.story, Some(Story::InstalledTogether { .. })) {
            return self.time_apart() <= DiscoveryTiming::default().listen;
        }
        let cut = self
            .partitioned_period()
            .map(|(from, to)| to.saturating_sub(from));
        let is_brief = cut.unwrap_or_default() <= Duration::from_secs(BRIEF_CUT_SECONDS);
        self.story.is_some() || (is_brief && self.crashes.is_empty())
    }

    /// Only a fast founder serves before a blocking uplink forwards.
    pub(crate) fn has_quick_steps(&self) -> bool {
        match self.story {
            Some(Story::InstalledTogether { has_quick_steps }) => has_quick_steps,
            story => story == Some(Story::HiddenCluster),
        }
    }

    /// Are all servers powered on within a second?
    pub(crate) fn boots_together(&self) -> bool {
        self.boots.iter().all(|at| *at <= Duration::from_secs(1))
    }
}

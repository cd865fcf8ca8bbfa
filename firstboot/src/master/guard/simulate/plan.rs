//! What happens in one run, all of it drawn from its seed.

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

/// A thing done wrong on purpose, to show that the simulation would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Defect {
    /// The kernel closes nothing by itself.
    NoLease,
    /// The kernel closes the ports later than a vote is free.
    LongGate,
    /// The kernel's term begins with the answer and not before the question.
    TermFromAnswer,
    /// A guard that restarts votes for anybody at once.
    ForgottenVote,
    /// A machine that restarts has forgotten in which reign it voted.
    ForgottenReign,
    /// Clients get in before another node has the new metadata.
    NoCopy,
}

/// Who fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// A node by its number.
    Node(usize),
    /// The Master of that time, if there is one.
    Master,
    /// All nodes.
    All,
}

/// How it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It loses power.
    Power,
    /// It hears nobody, and nobody hears it.
    Cut,
    /// It is heard, and hears nobody.
    Deaf,
    /// It and the next node do not hear each other.
    Apart,
    /// All that runs on it stands still; its clock goes on.
    Hang,
    /// The guard alone stands still.
    Stall,
    /// The guard is killed again and again; init starts it within a second.
    Kill,
    /// keepalived is killed.
    Keepalived,
}

/// Something that fails for a while.
#[derive(Clone, Copy, Debug)]
pub struct Trouble {
    /// When it begins.
    pub from: Duration,
    /// When it is over.
    pub to: Duration,
    /// Who.
    pub victim: Victim,
    /// How.
    pub fault: Fault,
}

/// A run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything else is drawn from it.
    pub seed: u64,
    /// How many nodes.
    pub nodes: usize,
    /// Share of the messages that are lost.
    pub loss: f64,
    /// The longest delay of a message.
    pub delay: Duration,
    /// Now and then a process stands still for up to so long between two things that it does.
    pub pause: Duration,
    /// What fails.
    pub troubles: Vec<Trouble>,
    /// Only the Master loses power, for good, to measure how long nobody can write.
    pub is_measured: bool,
    /// A Master without the address ends its reign, and does not wait for the address to come back.
    pub resigns: bool,
    /// A defect that is built in on purpose.
    pub defect: Option<Defect>,
}

/// The first Master serves by then.
const FIRST: u64 = 30;

impl Plan {
    /// Draws a plan, with `nodes` nodes if given.
    pub fn draw(seed: u64, nodes: Option<u8>, defect: Option<Defect>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let drawn = [2, 3, 3, 3, 4, 5][rng.usize(0..6)];
        let nodes = nodes.map_or(drawn, usize::from);
        let millis = |rng: &mut fastrand::Rng, from: u64, to: u64| Duration::from_millis(rng.u64(from..=to));
        if rng.u8(0..4) == 0 && nodes > 2 {
            let from = millis(&mut rng, (FIRST + 2) * 1000, (FIRST + 12) * 1000);
            let trouble = Trouble { from, to: Duration::MAX, victim: Victim::Master, fault: Fault::Power };
            return Self {
                seed,
                nodes,
                loss: 0.0,
                delay: Duration::from_millis(2),
                pause: Duration::ZERO,
                troubles: vec![trouble],
                is_measured: true,
                resigns: false,
                defect,
            };
        }
        let count = rng.usize(1..=6);
        let troubles = (0..count).map(|_| {
            let victim = match rng.u8(0..8) {
                0..4 => Victim::Master,
                4..7 => Victim::Node(rng.usize(0..nodes)),
                _ => Victim::All,
            };
            let all = [
                Fault::Power,
                Fault::Cut,
                Fault::Cut,
                Fault::Deaf,
                Fault::Apart,
                Fault::Apart,
                Fault::Hang,
                Fault::Stall,
                Fault::Stall,
                Fault::Kill,
                Fault::Kill,
                Fault::Keepalived,
            ];
            let from = millis(&mut rng, 5_000, (FIRST + 60) * 1000);
            Trouble {
                from,
                to: from + millis(&mut rng, 500, 20_000),
                victim,
                fault: all[rng.usize(0..all.len())],
            }
        });
        let mut troubles: Vec<Trouble> = troubles.collect();
        // Voters that restart while the Master and another node compete for them are rare by chance.
        if rng.u8(0..4) == 0 {
            let from = millis(&mut rng, FIRST * 1000, (FIRST + 30) * 1000);
            let to = from + Duration::from_secs(15);
            troubles.push(Trouble { from, to, victim: Victim::Master, fault: Fault::Apart });
            troubles.push(Trouble { from, to, victim: Victim::Node(nodes - 1), fault: Fault::Kill });
        }
        Self {
            seed,
            nodes,
            loss: [0.0, 0.01, 0.1][rng.usize(0..3)],
            delay: Duration::from_millis([1, 20, 100, 200][rng.usize(0..4)]),
            pause: Duration::from_millis([0, 100, 1000, 10_000][rng.usize(0..4)]),
            troubles,
            is_measured: false,
            resigns: defect.is_none() && rng.bool(),
            defect,
        }
    }

    /// When the last trouble is over, or begins if it lasts for good.
    pub fn calm_after(&self) -> Duration {
        let ends = self.troubles.iter().map(|one| if one.to == Duration::MAX { one.from } else { one.to });
        ends.max().unwrap_or_default()
    }
}

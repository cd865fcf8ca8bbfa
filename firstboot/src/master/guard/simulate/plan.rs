//! What happens in one run, all of it drawn from its seed.

mod dice;

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use self::dice::Dice;
use super::group::name;
use crate::site::RestoreTime;

/// The cluster has formed by then, and the schedule begins.
pub(super) const FORMED: Duration = Duration::from_secs(20);

/// The end of a fault that never ends.
pub(super) const NEVER: Duration = Duration::MAX;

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
    /// Clients get in before another node has the new metadata, and the next Master does not notice.
    NoCopy,
}

/// Whom a fault or a command concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A node or the witness, by its number.
    Server(usize),
    /// The Master of that time, if there is one.
    Master,
    /// All nodes.
    All,
}

/// Something that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It loses power.
    PowerCut,
    /// It shuts down cleanly.
    Shutdown,
    /// It hears nobody, and nobody hears it.
    Cut,
    /// It is heard, and hears nobody.
    Deaf,
    /// It hears all, and nobody hears it.
    Mute,
    /// It and this other server do not hear each other.
    ApartFrom(usize),
    /// It does not hear this other server, which hears it.
    DeafTo(usize),
    /// All that runs on it stands still; its clock goes on.
    Hang,
    /// The election daemon alone stands still.
    DaemonStalls,
    /// The election daemon is killed again and again; init starts it within a second.
    DaemonKilled,
    /// keepalived is killed once.
    KeepalivedKilled,
    /// Only corosync's packets do not pass.
    CorosyncCut,
    /// The daemon cannot save its votes.
    ReadOnlyDisk,
    /// Its site file says `guests.takeover = "leave"`, and those of the others do not.
    TakeoverLeave,
}

/// What the administrator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Switch,
    Release,
    PromoteAlone,
    Dead,
    Remove,
    /// The server is installed, for the first time or again, and joins.
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Fault(Fault),
    Command(Command),
}

/// One entry of the schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub from: Duration,
    /// When the fault is over, or the administrator gives up a command that is refused.
    pub until: Duration,
    pub target: Target,
    pub action: Action,
}

impl Step {
    pub fn fault(from: Duration, until: Duration, target: Target, fault: Fault) -> Self {
        Self {
            from,
            until,
            target,
            action: Action::Fault(fault),
        }
    }

    pub fn command(from: Duration, target: Target, command: Command) -> Self {
        Self {
            from,
            until: from + Duration::from_secs(40),
            target,
            action: Action::Command(command),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.target {
            Target::Server(server) => name(server),
            Target::Master => "the Master",
            Target::All => "all nodes",
        };
        write!(out, "{:>8.2} {target}: ", self.from.as_secs_f64())?;
        match self.action {
            Action::Command(command) => write!(out, "command {command:?}"),
            Action::Fault(fault) if self.until == NEVER => write!(out, "{fault:?} for ever"),
            Action::Fault(fault) => write!(out, "{fault:?} until {:.2}", self.until.as_secs_f64()),
        }
    }
}

/// What goes wrong in the background while the schedule lasts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Noise {
    /// Share of the frames that are lost.
    pub loss: f64,
    /// The longest delay of a frame.
    pub delay: Duration,
    /// Now and then a daemon stands still for up to so long between two things that it does.
    pub stall: Duration,
}

/// A run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything else is drawn from it.
    pub(super) seed: u64,
    /// How many nodes take part.
    pub(super) nodes: usize,
    /// How many of them the cluster begins with. The others may join.
    pub(super) first_nodes: usize,
    pub(super) has_witness: bool,
    /// The site's `guests.restore_minutes`.
    pub(super) restore: RestoreTime,
    pub(super) noise: Noise,
    pub(super) steps: Vec<Step>,
    /// Only the Master loses power, for good, to measure how long nobody can write.
    pub(super) is_measured: bool,
    pub(super) defect: Option<Defect>,
}

impl Plan {
    /// A run with this schedule and nothing else.
    pub(super) fn scripted(nodes: usize, steps: Vec<Step>) -> Self {
        let noise = Noise::default();
        Self {
            seed: 0,
            nodes,
            first_nodes: nodes,
            has_witness: false,
            restore: RestoreTime::Auto,
            noise,
            steps,
            is_measured: false,
            defect: None,
        }
    }

    /// Draws a plan, with `nodes` nodes if given.
    pub fn draw(seed: u64, nodes: Option<u8>, defect: Option<Defect>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let drawn = [2, 2, 3, 3, 3, 4, 5][rng.usize(..7)];
        let nodes = nodes.map_or(drawn, usize::from);
        let has_witness = rng.u8(..5) < 2;
        let mut dice = Dice {
            rng,
            nodes,
            has_witness,
        };
        let mut plan = Self {
            seed,
            has_witness,
            defect,
            ..Self::scripted(nodes, Vec::new())
        };

        match dice.rng.u8(..18) {
            0 if nodes > 2 => {
                plan.steps.push(Step::fault(
                    dice.start(),
                    NEVER,
                    Target::Master,
                    Fault::PowerCut,
                ));
                plan.is_measured = true;
                return plan;
            }
            1..4 => plan.steps = dice.last_node(),
            4..6 => plan.steps = dice.replacement(),
            6..8 if nodes > 2 => {
                plan.first_nodes = dice.rng.usize(2..nodes);
                let join = |node| Step::command(dice.start(), Target::Server(node), Command::Join);
                plan.steps = (plan.first_nodes..nodes).map(join).collect();
            }
            8 => plan.steps = dice.contested_voter(),
            9..11 => plan.steps = dice.shutdowns(),
            11 | 12 => plan.steps = dice.disturbed_election(),
            13 => plan.steps = dice.former_master_returns(),
            _ => plan.steps.push(dice.any_step()),
        }
        for _ in 0..dice.rng.usize(..5) {
            plan.steps.push(dice.any_step());
        }
        plan.steps.sort_by_key(|step| step.from);

        plan.restore = match dice.rng.u8(..6) {
            0 => RestoreTime::Minutes(0),
            1 => RestoreTime::Minutes(2),
            _ => RestoreTime::Auto,
        };
        if dice.rng.bool() {
            plan.noise = Noise {
                loss: [0.0, 0.01, 0.1][dice.rng.usize(..3)],
                delay: Duration::from_millis([0, 100, 200][dice.rng.usize(..3)]),
                stall: Duration::from_millis([0, 1000, 4000, 10_000][dice.rng.usize(..4)]),
            };
        }
        plan
    }

    /// When the last fault is over, or begins if it never ends.
    pub(super) fn calm_after(&self) -> Duration {
        let ends = self.steps.iter().map(|step| {
            if step.until == NEVER {
                step.from
            } else {
                step.until
            }
        });
        ends.max().unwrap_or(FORMED)
    }

    /// How long the site's own setting makes a restore wait. No run lasts as long as the default.
    pub(super) fn restore_time(&self) -> Duration {
        match self.restore {
            RestoreTime::Minutes(minutes) => Duration::from_mins(minutes.into()),
            RestoreTime::Auto | RestoreTime::Never => Duration::ZERO,
        }
    }

    /// The plan as lines of text.
    pub(super) fn schedule(&self) -> Vec<String> {
        let witness = if self.has_witness { "a" } else { "no" };
        let mut lines = vec![format!(
            "{} nodes and {witness} witness at first; restore: {:?}; {:?}",
            self.first_nodes, self.restore, self.noise
        )];
        lines.extend(self.steps.iter().map(Step::to_string));
        lines
    }
}

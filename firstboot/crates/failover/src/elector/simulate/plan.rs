//! What happens in one run, all of it drawn from its seed.

mod generator;

use std::fmt;
use std::time::Duration;

use cias_site::RestoreTime;
use clap::ValueEnum;
use serde::Serialize;

use self::generator::ScheduleGenerator;
use super::group::server_name;

/// By this time the cluster has formed, and the schedule begins.
pub(super) const CLUSTER_FORMED_AT: Duration = Duration::from_secs(20);

/// The end of a fault that never ends.
pub(super) const NEVER: Duration = Duration::MAX;

/// A bug that is built in on purpose, to show that the simulation would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ElectorSeededDefect {
    /// The firewall lease never expires.
    NoLease,
    /// The firewall lease lasts longer than a vote is bound.
    LongGate,
    /// The lease's timer starts with the answer, instead of before the request.
    TermFromAnswer,
    /// An election daemon that restarts votes for anybody at once.
    ForgottenVote,
    /// A server that reboots has forgotten in which term it voted.
    ForgottenReign,
    /// Clients get in before another node has the new metadata, and the next Master does not
    /// notice.
    NoCopy,
}

/// Whom a fault or a command concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepTarget {
    /// A node or the witness, by its index.
    Server(usize),
    /// The Master of that time, if there is one.
    Master,
    All,
}

/// Something that goes wrong with a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut,
    /// The server shuts down cleanly.
    Shutdown,
    /// The server can neither send nor receive.
    Cut,
    /// The server can send, but not receive.
    Deaf,
    /// The server can receive, but not send.
    Mute,
    /// The server and this other one do not hear each other.
    ApartFrom(usize),
    /// The server does not hear this other one, which does hear it.
    DeafTo(usize),
    /// All programs on the server stand still, while its clock runs on.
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
    /// The server's site file says `guests.takeover = "leave"`, and those of the others do not.
    TakeoverLeave,
}

/// What the administrator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdminCommand {
    Switch,
    Release,
    PromoteAlone,
    Dead,
    Remove,
    /// The server is installed, for the first time or again, and joins.
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepAction {
    Fault(Fault),
    Command(AdminCommand),
}

/// One entry of the schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScheduleStep {
    pub(crate) from: Duration,
    /// When the fault is over, or the administrator gives up a command that is refused.
    pub(crate) until: Duration,
    pub(crate) target: StepTarget,
    pub(crate) action: StepAction,
}

impl ScheduleStep {
    pub(crate) fn fault(from: Duration, until: Duration, target: StepTarget, fault: Fault) -> Self {
        Self {
            from,
            until,
            target,
            action: StepAction::Fault(fault),
        }
    }

    pub(crate) fn command(from: Duration, target: StepTarget, command: AdminCommand) -> Self {
        Self {
            from,
            until: from + Duration::from_secs(40),
            target,
            action: StepAction::Command(command),
        }
    }
}

impl fmt::Display for ScheduleStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.target {
            StepTarget::Server(server) => server_name(server),
            StepTarget::Master => "the Master",
            StepTarget::All => "all nodes",
        };
        write!(out, "{:>8.2} {target}: ", self.from.as_secs_f64())?;
        match self.action {
            StepAction::Command(command) => write!(out, "command {command:?}"),
            StepAction::Fault(fault) if self.until == NEVER => write!(out, "{fault:?} for ever"),
            StepAction::Fault(fault) => {
                write!(out, "{fault:?} until {:.2}", self.until.as_secs_f64())
            }
        }
    }
}

/// What goes wrong in the background while the schedule lasts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct BackgroundNoise {
    /// The share of frames that are lost.
    pub(crate) loss: f64,
    pub(crate) max_delay: Duration,
    /// Now and then a daemon stalls for up to this long between two of its effects.
    pub(crate) max_stall: Duration,
}

#[derive(Clone, Debug)]
pub struct ElectorRunPlan {
    pub(super) seed: u64,
    /// How many nodes take part.
    pub(super) nodes: usize,
    /// How many nodes the cluster begins with. The others may join later.
    pub(super) initial_nodes: usize,
    pub(super) has_witness: bool,
    /// Proxmox VE owns the watchdog, so no node is reset and no guest is frozen.
    pub(super) has_ha_manager: bool,
    /// The site's `guests.restore_minutes`.
    pub(super) restore: RestoreTime,
    pub(super) noise: BackgroundNoise,
    /// How long every disk takes to flush its cache.
    pub(super) flush_time: Duration,
    pub(super) steps: Vec<ScheduleStep>,
    /// Only the Master loses power, for good, to measure how long nobody can write.
    pub(super) is_measured: bool,
    pub(super) defect: Option<ElectorSeededDefect>,
}

impl ElectorRunPlan {
    /// A run with this schedule and nothing else.
    pub(super) fn scripted(nodes: usize, steps: Vec<ScheduleStep>) -> Self {
        let noise = BackgroundNoise::default();
        Self {
            seed: 0,
            nodes,
            initial_nodes: nodes,
            has_witness: false,
            has_ha_manager: false,
            restore: RestoreTime::Auto,
            noise,
            flush_time: Duration::ZERO,
            steps,
            is_measured: false,
            defect: None,
        }
    }

    /// Draws a plan, with `nodes` nodes if given.
    pub(crate) fn draw(seed: u64, nodes: Option<u8>, defect: Option<ElectorSeededDefect>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let drawn_nodes = [2, 2, 3, 3, 3, 4, 5][rng.usize(..7)];
        let nodes = nodes.map_or(drawn_nodes, usize::from);
        let has_witness = rng.u8(..5) < 2;
        let mut generator = ScheduleGenerator {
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

        match generator.rng.u8(..18) {
            0 if nodes > 2 => {
                plan.steps.push(ScheduleStep::fault(
                    generator.start_time(),
                    NEVER,
                    StepTarget::Master,
                    Fault::PowerCut,
                ));
                plan.is_measured = true;
                return plan;
            }
            1..4 => plan.steps = generator.last_node(),
            4..6 => plan.steps = generator.replacement(),
            6..8 if nodes > 2 => {
                plan.initial_nodes = generator.rng.usize(2..nodes);
                let join = |node| {
                    ScheduleStep::command(
                        generator.start_time(),
                        StepTarget::Server(node),
                        AdminCommand::Join,
                    )
                };
                plan.steps = (plan.initial_nodes..nodes).map(join).collect();
            }
            8 => plan.steps = generator.contested_voter(),
            9..11 => plan.steps = generator.shutdowns(),
            11 | 12 => plan.steps = generator.disturbed_election(),
            13 => plan.steps = generator.former_master_returns(),
            _ => plan.steps.push(generator.random_step()),
        }

        for _ in 0..generator.rng.usize(..5) {
            plan.steps.push(generator.random_step());
        }
        plan.steps.sort_by_key(|step| step.from);

        plan.restore = match generator.rng.u8(..6) {
            0 => RestoreTime::Minutes(0),
            1 => RestoreTime::Minutes(2),
            _ => RestoreTime::Auto,
        };

        if generator.rng.bool() {
            plan.noise = BackgroundNoise {
                loss: [0.0, 0.01, 0.1][generator.rng.usize(..3)],
                max_delay: Duration::from_millis([0, 100, 200][generator.rng.usize(..3)]),
                max_stall: Duration::from_millis([0, 1000, 4000, 10_000][generator.rng.usize(..4)]),
            };
        }
        plan
    }

    /// When the last fault is over, or begins if it never ends.
    pub(super) fn last_event(&self) -> Duration {
        let ends = self.steps.iter().map(|step| {
            if step.until == NEVER {
                step.from
            } else {
                step.until
            }
        });
        ends.max().unwrap_or(CLUSTER_FORMED_AT)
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
            self.initial_nodes, self.restore, self.noise
        )];
        lines.extend(self.steps.iter().map(ScheduleStep::to_string));
        lines
    }
}

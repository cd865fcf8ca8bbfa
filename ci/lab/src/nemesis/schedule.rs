//! Which faults and commands happen when. A schedule is a pure function of its seed, node count,
//! length and selection.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use fastrand::Rng;

use crate::rack::{Switch, Traffic};

/// The seconds that a schedule plans for the site's recovery after each round.
const PLANNED_RECOVERY: u32 = 40;

/// The steps of a round begin within so many seconds.
const START_SPREAD: u32 = 50;

/// The ranges of a step's length in seconds, each with its weight. A step ends before an election,
/// before guests move, after they have moved, or after MooseFS's default write timeout.
const STEP_LENGTHS: [(RangeInclusive<u32>, u32); 4] =
    [(1..=12, 3), (13..=49, 4), (50..=110, 6), (200..=220, 1)];

/// The seconds for which one of two networks is lost: longer than the watchdog of ha-manager waits.
const NETWORK_LOSS_LENGTH: RangeInclusive<u32> = 80..=100;

/// A daemon of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Daemon {
    Elector,
    FailoverManager,
    Keepalived,
    MetadataServer,
    Chunkserver,
    Metalogger,
    Corosync,
    Pmxcfs,
    Mount,
}

/// The daemons that the product starts again. Guests cannot survive the end of the mount, and the
/// scenario `pmxcfs-dead` covers that of pmxcfs.
const RESTARTED_DAEMONS: [Daemon; 7] = [
    Daemon::Elector,
    Daemon::FailoverManager,
    Daemon::Keepalived,
    Daemon::MetadataServer,
    Daemon::Chunkserver,
    Daemon::Metalogger,
    Daemon::Corosync,
];

/// A fault, or a command of the operator. Each is undone at the end of its step.
///
/// In a schedule, node 0 is the Master at the start of the round, and the other nodes follow in the
/// rack's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    PowerCut(usize),
    /// A power cut, and `cias dead` on another node.
    DeclareDead(usize),
    SitePowerCut,
    Reboot(usize),
    Shutdown(usize),
    PullCable(usize),
    Drop(Traffic),
    StopPmxcfs(usize),
    Kill(usize, Daemon),
    Hang(usize, Daemon),
    FillDisk(usize),
    /// The node's clock steps ahead by so many hours, and back at the end of the step.
    StepClock(usize, i8),
    /// `cias switch`, and later `cias release`.
    Switch(usize),
    Maintenance(usize),
    /// `cias maintenance on --site` on this node.
    SiteMaintenance(usize),
    Backup(usize),
    /// A live migration of a shared guest from the first node to the second.
    Migrate(usize, usize),
    DoctorFix(usize),
    /// `cias site apply` on this node, which moves the weekly backup to this minute.
    SiteApply(usize, u32),
}

/// What the administrator does to a healthy cluster. Unlike an [`Action`], it is never undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    EditStorage,
    EditBackupJob,
    AddBridge,
    EditHostFirewall,
    StopGuest,
    DestroyGuest,
    /// `cias leave`, after which the server is installed again.
    Leave,
    /// A power cut and `cias remove`, after which the server returns.
    Remove,
}

impl Task {
    const ALL: [Self; 8] = [
        Self::EditStorage,
        Self::EditBackupJob,
        Self::AddBridge,
        Self::EditHostFirewall,
        Self::StopGuest,
        Self::DestroyGuest,
        Self::Leave,
        Self::Remove,
    ];

    fn planned_seconds(self) -> u32 {
        match self {
            Self::Leave | Self::Remove => 200,
            _ => 20,
        }
    }
}

/// Which kinds of tasks and actions a schedule has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selection<'a> {
    All,
    /// No task, and no `cias site apply`.
    FaultsOnly,
    /// The same on a rack with two networks, one of which fails in each round.
    TwoNetworks,
    /// Some of the [`kind_names`].
    Only(&'a [String]),
}

impl Selection<'_> {
    fn filter(self, round: &mut Round) {
        match self {
            Self::All => {}
            Self::FaultsOnly | Self::TwoNetworks => {
                round.task = None;
                round
                    .steps
                    .retain(|step| !matches!(step.action, Action::SiteApply(..)));
            }
            Self::Only(names) => {
                round.task = round
                    .task
                    .filter(|(task, _)| names.contains(&kind_name(task)));
                round
                    .steps
                    .retain(|step| names.contains(&kind_name(&step.action)));
            }
        }
    }
}

/// A task or an action as a schedule prints it, without its arguments.
fn kind_name(kind: &impl fmt::Debug) -> String {
    format!("{kind:?}")
        .chars()
        .take_while(char::is_ascii_alphabetic)
        .collect()
}

/// The names of all tasks and actions. The schedule of a day has each of them.
pub(crate) fn kind_names() -> BTreeSet<String> {
    let steps = generate(0, 3, 1440, Selection::All)
        .into_iter()
        .flat_map(|round| round.steps);
    steps
        .map(|step| kind_name(&step.action))
        .chain(Task::ALL.iter().map(kind_name))
        .collect()
}

/// An action, and its time in seconds from the start of its round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) start: u32,
    pub(crate) end: u32,
    pub(crate) action: Action,
}

/// A task, and then up to five steps, which may overlap. The site must recover after both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Round {
    pub(crate) number: u32,
    /// With its node.
    pub(crate) task: Option<(Task, usize)>,
    pub(crate) steps: Vec<Step>,
}

/// The rounds that fill about `minutes`. A longer schedule begins with the rounds of a shorter one.
pub(crate) fn generate(seed: u64, nodes: usize, minutes: u32, selection: Selection) -> Vec<Round> {
    let mut rng = Rng::with_seed(seed);
    // With generators of their own, the administrator's changes and the clock steps do not alter a
    // seed's other faults.
    let mut change_rng = Rng::with_seed(!seed);
    let mut clock_rng = Rng::with_seed(seed.rotate_left(32));
    let mut tasks = Vec::new();
    let mut rounds = Vec::new();
    let mut planned = 0;
    for number in 1.. {
        if planned >= minutes * 60 {
            break;
        }
        // No task is repeated before all have had their turn.
        if tasks.is_empty() {
            tasks.extend(Task::ALL);
            change_rng.shuffle(&mut tasks);
        }

        let mut round = Round {
            number,
            task: tasks.pop().map(|task| (task, change_rng.usize(..nodes))),
            steps: draw_steps(&mut rng, nodes),
        };
        round
            .steps
            .extend(draw_site_apply(&mut change_rng, nodes, number));
        round.steps.extend(draw_clock_step(&mut clock_rng, nodes));
        round.steps.sort_by_key(|step| step.start);

        selection.filter(&mut round);
        if matches!(selection, Selection::TwoNetworks) {
            add_network_loss(&mut round, &mut change_rng, nodes);
        }
        if round.task.is_some() || !round.steps.is_empty() {
            planned += round.planned_seconds();
            rounds.push(round);
        }
    }
    rounds
}

/// Begins the round with the loss of one network. Each kind of loss first has a round to itself, in
/// which nothing excuses a reset.
fn add_network_loss(round: &mut Round, rng: &mut Rng, nodes: usize) {
    let index = round.number as usize - 1;
    // Without the Master's LAN, our election and corosync disagree the most.
    let node = if index == 0 { 0 } else { rng.usize(..nodes) };
    let losses = [
        Traffic::NetworkOf(Switch::Lan, node),
        Traffic::NetworkOf(Switch::Second, node),
        Traffic::Network(Switch::Lan),
        Traffic::Network(Switch::Second),
    ];
    if index < losses.len() {
        round.steps.clear();
    }
    // The other network stays whole.
    round
        .steps
        .retain(|step| !matches!(step.action, Action::Drop(_) | Action::PullCable(_)));

    let loss = Step {
        start: 0,
        end: rng.u32(NETWORK_LOSS_LENGTH),
        action: Action::Drop(losses[index % losses.len()]),
    };
    round.steps.insert(0, loss);
}

/// One round in four gets this step.
fn draw_site_apply(rng: &mut Rng, nodes: usize, round: u32) -> Option<Step> {
    let start = rng.u32(0..=START_SPREAD);
    let action = Action::SiteApply(rng.usize(..nodes), 1 + round % 59);
    (rng.u32(..4) == 0).then_some(Step {
        start,
        end: start,
        action,
    })
}

/// One round in four gets this step, and it hits the Master more often than not.
fn draw_clock_step(rng: &mut Rng, nodes: usize) -> Option<Step> {
    let start = rng.u32(0..=START_SPREAD);
    let length = choose_weighted(rng, &STEP_LENGTHS);
    let end = start + rng.u32(length);
    let node = if rng.bool() { 0 } else { rng.usize(..nodes) };
    let action = Action::StepClock(node, if rng.bool() { 3 } else { -3 });
    (rng.u32(..4) == 0).then_some(Step { start, end, action })
}

fn draw_steps(rng: &mut Rng, nodes: usize) -> Vec<Step> {
    let count = choose_weighted(rng, &[(1, 2), (2, 4), (3, 3)]);
    let mut steps: Vec<Step> = Vec::new();
    while steps.len() < count {
        let action = draw_action(rng, nodes);
        if steps.iter().any(|step| step.action.conflicts_with(action)) {
            continue;
        }

        let start = if steps.is_empty() {
            0
        } else {
            rng.u32(0..=START_SPREAD)
        };
        let length = choose_weighted(rng, &STEP_LENGTHS);
        let end = if action.lasts() {
            start + rng.u32(length)
        } else {
            start
        };
        steps.push(Step { start, end, action });
    }
    steps
}

fn draw_action(rng: &mut Rng, nodes: usize) -> Action {
    // Faults of the Master are the most dangerous, so it is hit more often than the other nodes.
    let node = if rng.u32(0..4) == 0 {
        0
    } else {
        rng.usize(0..nodes)
    };
    let other = (node + rng.usize(1..nodes)) % nodes;
    let killed = RESTARTED_DAEMONS[rng.usize(..RESTARTED_DAEMONS.len())];
    let hung = choose_weighted(rng, &[(killed, 7), (Daemon::Pmxcfs, 1), (Daemon::Mount, 1)]);
    let host_of = |daemon| {
        if daemon == Daemon::MetadataServer {
            0
        } else {
            node
        }
    };

    let choices = [
        (Action::PowerCut(node), 4),
        (Action::DeclareDead(node), 4),
        (Action::SitePowerCut, 1),
        (Action::Reboot(node), 3),
        (Action::Shutdown(node), 2),
        (Action::PullCable(node), 3),
        (Action::Drop(Traffic::Port(node)), 3),
        (Action::Drop(Traffic::To(node)), 2),
        (Action::Drop(Traffic::From(node)), 2),
        (Action::Drop(Traffic::Between(node, other)), 2),
        (Action::Drop(Traffic::All), 2),
        (Action::Drop(Traffic::Corosync), 2),
        (Action::Drop(Traffic::CorosyncOf(node)), 1),
        (Action::StopPmxcfs(node), 2),
        (Action::Kill(host_of(killed), killed), 4),
        (Action::Hang(host_of(hung), hung), 5),
        (Action::FillDisk(node), 2),
        (Action::Switch(other), 3),
        (Action::Maintenance(node), 3),
        (Action::SiteMaintenance(node), 1),
        (Action::Backup(node), 2),
        (Action::Migrate(node, other), 2),
        (Action::DoctorFix(node), 1),
    ];
    choose_weighted(rng, &choices)
}

fn choose_weighted<T: Clone>(rng: &mut Rng, choices: &[(T, u32)]) -> T {
    let mut left = rng.u32(..choices.iter().map(|(_, weight)| weight).sum::<u32>());
    let mut index = 0;
    while left >= choices[index].1 {
        left -= choices[index].1;
        index += 1;
    }
    choices[index].0.clone()
}

impl Round {
    fn planned_seconds(&self) -> u32 {
        let task = self.task.map_or(0, |(task, _)| task.planned_seconds());
        task + self.seconds() + PLANNED_RECOVERY
    }

    /// When its last step ends.
    pub(crate) fn seconds(&self) -> u32 {
        self.steps
            .iter()
            .map(|step| step.end)
            .max()
            .unwrap_or_default()
    }
}

impl Action {
    /// This action, applied to other nodes.
    pub(crate) fn map_nodes(self, to: impl Fn(usize) -> usize) -> Self {
        match self {
            Self::PowerCut(node) => Self::PowerCut(to(node)),
            Self::DeclareDead(node) => Self::DeclareDead(to(node)),
            Self::Reboot(node) => Self::Reboot(to(node)),
            Self::Shutdown(node) => Self::Shutdown(to(node)),
            Self::PullCable(node) => Self::PullCable(to(node)),
            Self::Drop(Traffic::Port(node)) => Self::Drop(Traffic::Port(to(node))),
            Self::Drop(Traffic::To(node)) => Self::Drop(Traffic::To(to(node))),
            Self::Drop(Traffic::From(node)) => Self::Drop(Traffic::From(to(node))),
            Self::Drop(Traffic::Between(one, other)) => {
                Self::Drop(Traffic::Between(to(one), to(other)))
            }
            Self::Drop(Traffic::CorosyncOf(node)) => Self::Drop(Traffic::CorosyncOf(to(node))),
            Self::Drop(Traffic::NetworkOf(switch, node)) => {
                Self::Drop(Traffic::NetworkOf(switch, to(node)))
            }
            Self::StopPmxcfs(node) => Self::StopPmxcfs(to(node)),
            Self::Kill(node, daemon) => Self::Kill(to(node), daemon),
            Self::Hang(node, daemon) => Self::Hang(to(node), daemon),
            Self::FillDisk(node) => Self::FillDisk(to(node)),
            Self::StepClock(node, hours) => Self::StepClock(to(node), hours),
            Self::Switch(node) => Self::Switch(to(node)),
            Self::Maintenance(node) => Self::Maintenance(to(node)),
            Self::SiteMaintenance(node) => Self::SiteMaintenance(to(node)),
            Self::Backup(node) => Self::Backup(to(node)),
            Self::Migrate(source, target) => Self::Migrate(to(source), to(target)),
            Self::DoctorFix(node) => Self::DoctorFix(to(node)),
            Self::SiteApply(node, minute) => Self::SiteApply(to(node), minute),
            Self::SitePowerCut
            | Self::Drop(Traffic::All | Traffic::Corosync | Traffic::Network(_)) => self,
        }
    }

    /// Whether time passes between the action and its undoing.
    fn lasts(self) -> bool {
        !matches!(
            self,
            Self::Reboot(_)
                | Self::Kill(..)
                | Self::Backup(_)
                | Self::Migrate(..)
                | Self::DoctorFix(_)
        )
    }

    pub(super) fn powers_off(self) -> Option<usize> {
        match self {
            Self::PowerCut(node)
            | Self::DeclareDead(node)
            | Self::Reboot(node)
            | Self::Shutdown(node) => Some(node),
            _ => None,
        }
    }

    /// Whether ending one of the two actions would undo the other. Above all, a node that is
    /// declared dead must stay off.
    fn conflicts_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Switch(_), Self::Switch(_))
            | (Self::SiteMaintenance(_), Self::SiteMaintenance(_)) => true,
            (Self::SitePowerCut, action) | (action, Self::SitePowerCut)
                if action.powers_off().is_some() =>
            {
                true
            }
            _ => {
                self == other
                    || (self.powers_off().is_some() && self.powers_off() == other.powers_off())
            }
        }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let task = self
            .task
            .iter()
            .map(|(task, node)| format!("{task:?}({node})"));
        let steps = self
            .steps
            .iter()
            .map(|step| format!("{}-{} s {:?}", step.start, step.end, step.action));
        write!(
            out,
            "round {}: {}",
            self.number,
            task.chain(steps).collect::<Vec<_>>().join("; ")
        )
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use super::*;

    fn generate(seed: u64, nodes: usize, minutes: u32) -> Vec<Round> {
        super::generate(seed, nodes, minutes, Selection::All)
    }

    fn many_rounds(nodes: usize) -> Vec<Round> {
        (0..20)
            .flat_map(|seed| generate(seed, nodes, 120))
            .collect()
    }

    #[test]
    fn the_seed_decides_the_schedule() {
        assert_eq!(generate(7, 4, 30), generate(7, 4, 30));
        assert_ne!(generate(7, 4, 30), generate(8, 4, 30));
    }

    #[test]
    fn a_schedule_fills_its_time_and_begins_like_a_shorter_one() {
        let short = generate(3, 5, 10);
        let long = generate(3, 5, 60);
        assert!(long.starts_with(&short));

        let planned = |rounds: &[Round]| rounds.iter().map(Round::planned_seconds).sum::<u32>();
        assert!(planned(&long) >= 3600 && planned(&long[..long.len() - 1]) < 3600);
    }

    #[test]
    fn every_kind_of_action_is_drawn() {
        let steps = many_rounds(3).into_iter().flat_map(|round| round.steps);
        let kinds: BTreeSet<String> = steps
            .filter(|step| !matches!(step.action, Action::SiteApply(..)))
            .map(|step| format!("{:?}", step.action.map_nodes(|_| 0)))
            .collect();
        // Without the daemons and `SiteApply` there are 23 kinds. Two daemons are only hung, never killed.
        assert_eq!(
            kinds.len(),
            23 + 2 * RESTARTED_DAEMONS.len() + 2,
            "{kinds:#?}"
        );
    }

    #[test]
    fn two_networks_fail_one_at_a_time_and_at_first_alone() {
        for seed in 0..20 {
            let rounds = super::generate(seed, 3, 60, Selection::TwoNetworks);
            for text in rounds.iter().map(Round::to_string) {
                assert!(
                    text.contains("Drop(Network") && !text.contains("PullCable"),
                    "{text}"
                );
                assert_eq!(text.matches("Drop").count(), 1, "{text}");
            }
            assert!(rounds.iter().any(|round| round.steps.len() > 1));

            let short = super::generate(seed, 3, 8, Selection::TwoNetworks);
            let steps = short.iter().flat_map(|round| &round.steps);
            let kinds: BTreeSet<_> = steps
                .map(|step| format!("{:?}", step.action.map_nodes(|_| 0)))
                .collect();
            assert_eq!((short.len(), kinds.len()), (4, 4));
        }
    }

    #[test]
    fn an_hour_has_every_task() {
        for seed in 0..20 {
            let tasks = generate(seed, 3, 60)
                .into_iter()
                .filter_map(|round| round.task);
            let kinds: BTreeSet<_> = tasks.map(|(task, _)| kind_name(&task)).collect();
            assert_eq!(kinds.len(), Task::ALL.len(), "seed {seed}");
        }
    }

    #[test]
    fn each_kind_can_be_run_alone() {
        let names = kind_names();
        assert_eq!(names.len(), 19 + Task::ALL.len(), "{names:?}");

        for name in names {
            let only = [name];
            for round in super::generate(1, 3, 10, Selection::Only(&only)) {
                let text = round.to_string();
                assert!(
                    text.split("; ").all(|part| part.contains(&only[0])),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn all_nodes_are_hit_and_no_others() {
        for nodes in 3..=5 {
            let hit = Cell::new(0_u32);
            for step in many_rounds(nodes).iter().flat_map(|round| &round.steps) {
                step.action.map_nodes(|node| {
                    hit.set(hit.get() | 1 << node);
                    node
                });
            }
            assert_eq!(hit.get(), (1 << nodes) - 1);
        }
    }

    #[test]
    fn nothing_powers_on_a_node_that_is_declared_dead() {
        for round in many_rounds(3) {
            for step in &round.steps {
                let Action::DeclareDead(dead) = step.action else {
                    continue;
                };
                let powers_on = |other: &&Step| {
                    other.action == Action::SitePowerCut || other.action.powers_off() == Some(dead)
                };
                assert_eq!(round.steps.iter().filter(powers_on).count(), 1, "{round}");
            }
        }
    }
}

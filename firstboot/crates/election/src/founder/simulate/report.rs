//! The result of all runs, for people and programs.

use std::fmt::Write;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::plan::SeededDefect;
use super::world::RunOutcome;
use super::{SimulationOptions, trace};

/// How many of a counter-example's last events are shown.
const MAX_SHOWN_EVENTS: usize = 200;

/// Settle times of the quiet runs within a range of node counts, all powered on together.
#[derive(Clone, Debug, Serialize)]
pub struct SettleTimes {
    /// The smallest node count.
    pub from: usize,
    /// The largest node count.
    pub to: usize,
    pub runs: usize,
    /// Seconds from the last boot until every server had an identity, in the fastest run.
    #[serde(rename = "least")]
    pub min: f64,
    pub median: f64,
    #[serde(rename = "most")]
    pub max: f64,
    /// The median over all runs.
    pub(crate) frames_per_node: f64,
}

/// A run that broke a rule.
#[derive(Clone, Debug, Serialize)]
pub struct CounterExample {
    pub seed: u64,
    pub nodes: usize,
    /// The command that repeats the run. It names the number of nodes, which for a large run does
    /// not follow from the seed.
    #[serde(rename = "again")]
    pub command: String,
    /// The rule that was broken.
    #[serde(rename = "broken")]
    pub violation: String,
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct SimulationReport {
    pub runs: usize,
    /// The number of runs in which nothing failed.
    pub quiet: usize,
    /// The number of runs that ended in more than one cluster.
    pub split: usize,
    pub defect: Option<SeededDefect>,
    pub table: Vec<SettleTimes>,
    /// The run with the lowest seed that broke a rule.
    pub counter_example: Option<CounterExample>,
}

impl SimulationReport {
    pub(super) fn new(options: &SimulationOptions, outcomes: &[RunOutcome]) -> Self {
        let broken = outcomes
            .iter()
            .filter(|outcome| outcome.violation.is_some())
            .min_by_key(|outcome| outcome.seed);
        let counter_example = broken.map(|outcome| {
            // Run it again to record its events.
            let failed_run = SimulationOptions {
                seed: outcome.seed,
                nodes: u16::try_from(outcome.nodes).ok(),
                ..*options
            };
            let mut events = trace(&failed_run).events;
            let surplus = events.len().saturating_sub(MAX_SHOWN_EVENTS);
            events.drain(..surplus);
            CounterExample {
                seed: outcome.seed,
                nodes: outcome.nodes,
                command: command_to_repeat(outcome, options.defect),
                violation: outcome.violation.clone().unwrap_or_default(),
                events,
            }
        });

        let timed: Vec<&RunOutcome> = outcomes
            .iter()
            .filter(|outcome| outcome.is_quiet && outcome.booted_together)
            .collect();
        Self {
            runs: outcomes.len(),
            quiet: outcomes.iter().filter(|outcome| outcome.is_quiet).count(),
            split: outcomes.iter().filter(|outcome| outcome.is_split).count(),
            defect: options.defect,
            table: [(2, 3), (4, 8), (9, 16), (17, 32), (33, 300), (301, 1270)]
                .into_iter()
                .filter_map(|(from, to)| settle_times(&timed, from, to))
                .collect(),
            counter_example,
        }
    }

    pub fn to_text(&self) -> String {
        let mut text = format!(
            "{} runs, {} of them quiet (frames lost and late, nothing fails)\n",
            self.runs, self.quiet
        );
        if !self.table.is_empty() {
            text +=
                "seconds from power-on of all together until all have an address, in quiet runs:\n";
            text += "     nodes   runs   least  median    most   frames per node\n";
        }
        for row in &self.table {
            let _ = writeln!(
                text,
                "{:>4}-{:<5} {:>6} {:>7.1} {:>7.1} {:>7.1} {:>17.0}",
                row.from, row.to, row.runs, row.min, row.median, row.max, row.frames_per_node
            );
        }

        match &self.counter_example {
            None => {
                if self.split > 0 {
                    let _ = writeln!(
                        text,
                        "{} of the runs ended in several clusters, as a long cut or a failed server allows",
                        self.split
                    );
                }
                text += "never two founders without a cut, no address twice, everyone settled\n";
            }
            Some(found) => {
                let _ = writeln!(
                    text,
                    "seed {} with {} nodes: {}",
                    found.seed, found.nodes, found.violation
                );
                let _ = writeln!(text, "`{}` repeats it; its last events:", found.command);
                for event in &found.events {
                    let _ = writeln!(text, "  {event}");
                }
            }
        }
        text
    }
}

fn command_to_repeat(run: &RunOutcome, defect: Option<SeededDefect>) -> String {
    let defect = defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map_or(String::new(), |defect| {
        format!(" --defect {}", defect.get_name())
    });
    format!(
        "cias simulate --runs 1 --seed {} --nodes {}{defect}",
        run.seed, run.nodes
    )
}

fn settle_times(outcomes: &[&RunOutcome], from: usize, to: usize) -> Option<SettleTimes> {
    let in_range: Vec<&&RunOutcome> = outcomes
        .iter()
        .filter(|outcome| (from..=to).contains(&outcome.nodes))
        .collect();
    let mut times: Vec<Duration> = in_range
        .iter()
        .filter_map(|outcome| outcome.settle_time)
        .collect();
    times.sort();
    #[expect(clippy::cast_precision_loss, reason = "frames of a run are few")]
    let mut frames: Vec<f64> = in_range
        .iter()
        .map(|outcome| outcome.frames as f64 / outcome.nodes as f64)
        .collect();
    frames.sort_by(f64::total_cmp);
    Some(SettleTimes {
        from,
        to,
        runs: times.len(),
        min: times.first()?.as_secs_f64(),
        median: times.get(times.len() / 2)?.as_secs_f64(),
        max: times.last()?.as_secs_f64(),
        frames_per_node: *frames.get(frames.len() / 2)?,
    })
}

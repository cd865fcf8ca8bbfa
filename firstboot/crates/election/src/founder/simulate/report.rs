//! The result of all runs, for people and programs.

use std::fmt::Write;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::plan::Defect;
use super::world::Outcome;
use super::{Request, trace};

/// How many of a counter-example's last events are shown.
const MOST_EVENTS: usize = 200;

/// Settle times of the quiet runs within a range of node counts, all powered on together.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The smallest node count.
    pub from: usize,
    /// The largest node count.
    pub to: usize,
    pub runs: usize,
    /// Seconds from the last boot until every server had an identity, in the fastest run.
    pub least: f64,
    pub median: f64,
    pub most: f64,
    /// The median over all runs.
    pub frames_per_node: f64,
}

/// A run that broke a rule.
#[derive(Clone, Debug, Serialize)]
pub struct CounterExample {
    pub seed: u64,
    pub nodes: usize,
    /// The command that repeats the run. It names the number of nodes, which for a large run does
    /// not follow from the seed.
    pub again: String,
    /// The rule that was broken.
    pub broken: String,
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub runs: usize,
    /// The number of runs in which nothing failed.
    pub quiet: usize,
    pub defect: Option<Defect>,
    pub table: Vec<Row>,
    /// The run with the lowest seed that broke a rule.
    pub counter_example: Option<CounterExample>,
}

impl Report {
    pub(super) fn of(options: &Request, outcomes: &[Outcome]) -> Self {
        let broken = outcomes
            .iter()
            .filter(|outcome| outcome.broken.is_some())
            .min_by_key(|outcome| outcome.seed);
        let counter_example = broken.map(|outcome| {
            // Run it again to record its events.
            let failed_run = Request {
                seed: outcome.seed,
                nodes: u16::try_from(outcome.nodes).ok(),
                ..*options
            };
            let mut events = trace(&failed_run).events;
            let surplus = events.len().saturating_sub(MOST_EVENTS);
            events.drain(..surplus);
            let broken = outcome.broken.clone().unwrap_or_default();
            let again = again(outcome, options.defect);
            CounterExample {
                seed: outcome.seed,
                nodes: outcome.nodes,
                again,
                broken,
                events,
            }
        });

        let timed: Vec<&Outcome> = outcomes
            .iter()
            .filter(|outcome| outcome.quiet && outcome.together)
            .collect();
        Self {
            runs: outcomes.len(),
            quiet: outcomes.iter().filter(|outcome| outcome.quiet).count(),
            defect: options.defect,
            table: [(2, 3), (4, 8), (9, 16), (17, 32), (33, 300), (301, 1270)]
                .into_iter()
                .filter_map(|(from, to)| row(&timed, from, to))
                .collect(),
            counter_example,
        }
    }

    pub fn show(&self) -> String {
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
                row.from, row.to, row.runs, row.least, row.median, row.most, row.frames_per_node
            );
        }

        match &self.counter_example {
            None => {
                text += "never two founders without a cut, no address twice, everyone settled\n";
            }
            Some(found) => {
                let _ = writeln!(
                    text,
                    "seed {} with {} nodes: {}",
                    found.seed, found.nodes, found.broken
                );
                let _ = writeln!(text, "`{}` repeats it; its last events:", found.again);
                for event in &found.events {
                    let _ = writeln!(text, "  {event}");
                }
            }
        }
        text
    }
}

fn again(run: &Outcome, defect: Option<Defect>) -> String {
    let defect = defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map_or(String::new(), |defect| {
        format!(" --defect {}", defect.get_name())
    });
    format!(
        "cias simulate --runs 1 --seed {} --nodes {}{defect}",
        run.seed, run.nodes
    )
}

fn row(outcomes: &[&Outcome], from: usize, to: usize) -> Option<Row> {
    let in_range: Vec<&&Outcome> = outcomes
        .iter()
        .filter(|outcome| (from..=to).contains(&outcome.nodes))
        .collect();
    let mut times: Vec<Duration> = in_range
        .iter()
        .filter_map(|outcome| outcome.settled)
        .collect();
    times.sort();
    #[expect(clippy::cast_precision_loss, reason = "frames of a run are few")]
    let mut frames: Vec<f64> = in_range
        .iter()
        .map(|outcome| outcome.frames as f64 / outcome.nodes as f64)
        .collect();
    frames.sort_by(f64::total_cmp);
    Some(Row {
        from,
        to,
        runs: times.len(),
        least: times.first()?.as_secs_f64(),
        median: times.get(times.len() / 2)?.as_secs_f64(),
        most: times.last()?.as_secs_f64(),
        frames_per_node: *frames.get(frames.len() / 2)?,
    })
}

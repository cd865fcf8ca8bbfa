//! The result of all runs, for people and programs.

use std::fmt::Write;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::plan::{Defect, Plan};
use super::world::Outcome;
use super::{Request, trace};

/// How long nobody could write after the Master alone had lost power, in seconds.
#[derive(Clone, Debug, Serialize)]
pub struct Gap {
    pub runs: usize,
    pub least: f64,
    pub median: f64,
    pub most: f64,
}

/// A run that broke a rule.
#[derive(Clone, Debug, Serialize)]
pub struct CounterExample {
    pub seed: u64,
    pub nodes: usize,
    /// The command that repeats the run.
    pub again: String,
    /// The rule that was broken.
    pub broken: String,
    /// The faults and commands of the run.
    pub schedule: Vec<String>,
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub runs: usize,
    pub defect: Option<Defect>,
    pub gap: Option<Gap>,
    /// The run with the lowest seed that broke a rule.
    pub counter_example: Option<CounterExample>,
}

impl Report {
    pub(super) fn of(options: &Request, outcomes: &[Outcome]) -> Self {
        let broken = outcomes
            .iter()
            .filter(|outcome| outcome.broken.is_some())
            .min_by_key(|outcome| outcome.seed);
        let counter_example = broken.map(|outcome| CounterExample {
            seed: outcome.seed,
            nodes: outcome.nodes,
            again: again(options, outcome.seed),
            broken: outcome.broken.clone().unwrap_or_default(),
            schedule: Plan::draw(outcome.seed, options.nodes, options.defect).schedule(),
            events: trace(&Request {
                seed: outcome.seed,
                ..*options
            }),
        });

        let mut outages: Vec<Duration> =
            outcomes.iter().filter_map(|outcome| outcome.gap).collect();
        outages.sort();
        let gap = match (outages.first(), outages.last()) {
            (Some(min), Some(max)) => Some(Gap {
                runs: outages.len(),
                least: min.as_secs_f64(),
                median: outages[outages.len() / 2].as_secs_f64(),
                most: max.as_secs_f64(),
            }),
            _ => None,
        };

        Self {
            runs: outcomes.len(),
            defect: options.defect,
            gap,
            counter_example,
        }
    }

    pub fn show(&self) -> String {
        let mut text = format!("{} runs\n", self.runs);
        if let Some(Gap {
            runs,
            least,
            median,
            most,
        }) = &self.gap
        {
            let _ = writeln!(
                text,
                "seconds without a Master after it alone lost power, in {runs} runs: least {least:.1}, median {median:.1}, most {most:.1}"
            );
        }

        match &self.counter_example {
            None => {
                text +=
                    "never two Masters, no term lost, no guest twice, and always a Master again\n";
            }
            Some(found) => {
                let _ = writeln!(
                    text,
                    "seed {} with {} nodes: {}",
                    found.seed, found.nodes, found.broken
                );
                let _ = writeln!(text, "`{}` repeats it; its schedule:", found.again);
                for step in &found.schedule {
                    let _ = writeln!(text, "  {step}");
                }
                text += "its events:\n";
                for event in &found.events {
                    let _ = writeln!(text, "  {event}");
                }
            }
        }
        text
    }
}

fn again(options: &Request, seed: u64) -> String {
    let nodes = options
        .nodes
        .map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
    let defect = options.defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map_or(String::new(), |defect| {
        format!(" --defect {}", defect.get_name())
    });
    format!("cias simulate guard --runs 1 --seed {seed}{nodes}{defect}")
}

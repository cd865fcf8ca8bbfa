//! The result of all runs, for people and programs.

use std::fmt::Write;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::plan::{ElectorRunPlan, ElectorSeededDefect};
use super::world::ElectorRunOutcome;
use super::{ElectorSimulationOptions, trace};

/// How long nobody could write after the Master alone had lost power, in seconds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct OutageTimes {
    pub(crate) runs: usize,
    #[serde(rename = "least")]
    pub(crate) min: f64,
    pub(crate) median: f64,
    #[serde(rename = "most")]
    pub(crate) max: f64,
}

/// A run that broke a rule.
#[derive(Clone, Debug, Serialize)]
pub struct CounterExample {
    pub seed: u64,
    pub(crate) nodes: usize,
    /// The command that repeats the run.
    #[serde(rename = "again")]
    pub(crate) command: String,
    /// The rule that was broken.
    #[serde(rename = "broken")]
    pub violation: String,
    /// The faults and commands of the run.
    pub(crate) schedule: Vec<String>,
    pub(crate) events: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct ElectorSimulationReport {
    pub(crate) runs: usize,
    pub(crate) defect: Option<ElectorSeededDefect>,
    #[serde(rename = "gap")]
    pub(crate) outage: Option<OutageTimes>,
    /// The run with the lowest seed that broke a rule.
    pub counter_example: Option<CounterExample>,
}

impl ElectorSimulationReport {
    pub(super) fn new(options: &ElectorSimulationOptions, outcomes: &[ElectorRunOutcome]) -> Self {
        let broken = outcomes
            .iter()
            .filter(|outcome| outcome.violation.is_some())
            .min_by_key(|outcome| outcome.seed);
        let counter_example = broken.map(|outcome| CounterExample {
            seed: outcome.seed,
            nodes: outcome.nodes,
            command: command_to_repeat(options, outcome.seed),
            violation: outcome.violation.clone().unwrap_or_default(),
            schedule: ElectorRunPlan::draw(outcome.seed, options.nodes, options.defect).schedule(),
            events: trace(&ElectorSimulationOptions {
                seed: outcome.seed,
                ..*options
            }),
        });

        let mut outages: Vec<Duration> = outcomes
            .iter()
            .filter_map(|outcome| outcome.outage)
            .collect();
        outages.sort();
        let outage = match (outages.first(), outages.last()) {
            (Some(min), Some(max)) => Some(OutageTimes {
                runs: outages.len(),
                min: min.as_secs_f64(),
                median: outages[outages.len() / 2].as_secs_f64(),
                max: max.as_secs_f64(),
            }),
            _ => None,
        };

        Self {
            runs: outcomes.len(),
            defect: options.defect,
            outage,
            counter_example,
        }
    }

    pub fn to_text(&self) -> String {
        let mut text = format!("{} runs\n", self.runs);
        if let Some(OutageTimes {
            runs,
            min,
            median,
            max,
        }) = &self.outage
        {
            let _ = writeln!(
                text,
                "seconds without a Master after it alone lost power, in {runs} runs: least {min:.1}, median {median:.1}, most {max:.1}"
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
                    found.seed, found.nodes, found.violation
                );
                let _ = writeln!(text, "`{}` repeats it; its schedule:", found.command);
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

fn command_to_repeat(options: &ElectorSimulationOptions, seed: u64) -> String {
    let nodes = options
        .nodes
        .map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
    let defect = options.defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map_or(String::new(), |defect| {
        format!(" --defect {}", defect.get_name())
    });
    format!("cias simulate guard --runs 1 --seed {seed}{nodes}{defect}")
}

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
    /// In how many runs.
    pub runs: usize,
    /// The shortest.
    pub least: f64,
    /// The median.
    pub median: f64,
    /// The longest.
    pub most: f64,
}

/// A run that broke a rule.
#[derive(Clone, Debug, Serialize)]
pub struct CounterExample {
    /// Its seed.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// The command that repeats it.
    pub again: String,
    /// The rule that was broken.
    pub broken: String,
    /// The faults and commands of the run.
    pub schedule: Vec<String>,
    /// What happened, in its order.
    pub events: Vec<String>,
}

/// The result of all runs.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// How many runs were done.
    pub runs: usize,
    /// The defect that was built in on purpose.
    pub defect: Option<Defect>,
    /// How long nobody could write.
    pub gap: Option<Gap>,
    /// The first run that broke something.
    pub counter_example: Option<CounterExample>,
}

impl Report {
    pub(super) fn of(request: &Request, outcomes: &[Outcome]) -> Self {
        let broken = outcomes
            .iter()
            .filter(|one| one.broken.is_some())
            .min_by_key(|one| one.seed);
        let counter_example = broken.map(|one| CounterExample {
            seed: one.seed,
            nodes: one.nodes,
            again: again(request, one.seed),
            broken: one.broken.clone().unwrap_or_default(),
            schedule: Plan::draw(one.seed, request.nodes, request.defect).schedule(),
            events: trace(&Request {
                seed: one.seed,
                ..*request
            }),
        });
        let mut gaps: Vec<Duration> = outcomes.iter().filter_map(|one| one.gap).collect();
        gaps.sort();
        let at = |index: usize| gaps.get(index).map(Duration::as_secs_f64);
        let gap = at(0)
            .zip(at(gaps.len() / 2))
            .zip(at(gaps.len().saturating_sub(1)));
        let gap = gap.map(|((least, median), most)| Gap {
            runs: gaps.len(),
            least,
            median,
            most,
        });
        Self {
            runs: outcomes.len(),
            defect: request.defect,
            gap,
            counter_example,
        }
    }

    /// As text.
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
                    "never two Masters, no term lost, no guest twice, and always a Master again\n"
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

/// The command that repeats the run with this seed.
fn again(request: &Request, seed: u64) -> String {
    let nodes = request
        .nodes
        .map_or(String::new(), |nodes| format!(" --nodes {nodes}"));
    let defect = request.defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map_or(String::new(), |defect| {
        format!(" --defect {}", defect.get_name())
    });
    format!("cias simulate guard --runs 1 --seed {seed}{nodes}{defect}")
}

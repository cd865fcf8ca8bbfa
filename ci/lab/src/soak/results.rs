//! The figures of the rounds that have passed, and their table.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::workload::RoundFigures;

/// A line of the file of results.
#[derive(Debug, Serialize, Deserialize)]
struct PassedRound {
    fault: String,
    seed: u64,
    #[serde(flatten)]
    figures: RoundFigures,
}

/// The rounds of this run, and of the earlier ones that have used the same file.
pub(crate) struct SoakResults {
    file: Option<PathBuf>,
    rounds: Vec<PassedRound>,
}

impl SoakResults {
    /// Begins with the rounds in `file`, to which new ones are added.
    pub(crate) fn read(file: Option<PathBuf>) -> Self {
        // The file does not exist before the first run, and its last line may be cut off.
        let earlier = file
            .as_ref()
            .and_then(|file| fs::read_to_string(file).ok())
            .unwrap_or_default();
        let rounds = earlier
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        Self { file, rounds }
    }

    pub(crate) fn has_passed(&self, fault: &str, seed: u64) -> bool {
        self.rounds
            .iter()
            .any(|round| round.fault == fault && round.seed == seed)
    }

    pub(crate) fn add(&mut self, fault: &str, seed: u64, figures: RoundFigures) -> Result<()> {
        let round = PassedRound {
            fault: fault.to_owned(),
            seed,
            figures,
        };
        if let Some(file) = &self.file {
            let line = serde_json::to_string(&round)? + "\n";
            let opened = File::options().create(true).append(true).open(file);
            opened
                .and_then(|mut opened| opened.write_all(line.as_bytes()))
                .with_context(|| format!("writing {}", file.display()))?;
        }
        self.rounds.push(round);
        Ok(())
    }

    /// Prints a row for each of the `faults` that has a round.
    pub(crate) fn print_table<'f>(&self, faults: impl Iterator<Item = &'f str>) {
        println!(
            "| fault | rounds | quickest writer, median | slowest writer, most | files | lost | guests, most |\n|---|--:|--:|--:|--:|--:|--:|"
        );
        for name in faults {
            let mut rounds: Vec<RoundFigures> = self
                .rounds
                .iter()
                .filter(|round| round.fault == name)
                .map(|round| round.figures)
                .collect();
            rounds.sort_by(|one, other| one.quickest.total_cmp(&other.quickest));
            let Some(median) = rounds.get(rounds.len() / 2) else {
                continue;
            };

            let slowest = rounds.iter().map(|round| round.slowest).fold(0.0, f64::max);
            let guests = rounds
                .iter()
                .filter_map(|round| round.guests)
                .reduce(f64::max);
            let guests = guests.map_or_default(|seconds| format!("{seconds:.0} s"));
            let files: usize = rounds.iter().map(|round| round.files).sum();
            let lost: usize = rounds.iter().map(|round| round.lost).sum();
            println!(
                "| {name} | {} | {:.1} s | {slowest:.1} s | {files} | {lost} | {guests} |",
                rounds.len(),
                median.quickest
            );
        }
    }
}

//! The pauses and the memory of a cluster in use, beside their goals.

use std::collections::BTreeMap;

use super::faults::SoakFault;
use super::workload::RoundFigures;
use crate::rack::Rack;

/// What each daemon of CIAS must stay below. MooseFS's daemons are only listed.
const MEMORY_GOAL_KIB: u32 = 64 * 1024;

#[derive(Default)]
pub(super) struct InUseReport {
    rows: Vec<String>,
    /// The highest peak of each daemon in KiB, and the fault after which it was seen.
    peaks: BTreeMap<String, (u32, &'static str)>,
}

impl InUseReport {
    /// Adds a round that has just ended on `rack`.
    pub(super) fn add(&mut self, rack: &Rack, fault: &SoakFault, figures: RoundFigures) {
        let goal = fault.pause_limit.map_or(String::new(), |limit| {
            let is_met = figures.slowest <= limit.as_secs_f64();
            let verdict = if is_met { "met" } else { "MISSED" };
            format!("{} s, {verdict}", limit.as_secs())
        });
        self.rows.push(format!(
            "| {} | {:.1} s | {:.1} s | {goal} |",
            fault.name, figures.quickest, figures.slowest
        ));

        for server in &rack.servers {
            for process in server.product_processes() {
                let seen = (process.peak_memory_kib().unwrap_or(0), fault.name);
                let peak = self.peaks.entry(process.name).or_insert(seen);
                if seen.0 > peak.0 {
                    *peak = seen;
                }
            }
        }
    }

    /// One line for each daemon that has missed its goal.
    pub(super) fn memory_failures(&self) -> impl Iterator<Item = String> {
        self.peaks
            .iter()
            .filter(|(name, (kib, _))| name.starts_with("cias ") && *kib >= MEMORY_GOAL_KIB)
            .map(|(name, (kib, fault))| {
                let goal = MEMORY_GOAL_KIB / 1024;
                let mib = kib / 1024;
                format!("{fault}: found `{name}` with {mib} MiB, wanted less than {goal}")
            })
    }

    pub(super) fn print_tables(&self) {
        println!("| event | longest pause of the quickest guest | of the slowest | goal |");
        println!("|---|--:|--:|---|");
        for row in &self.rows {
            println!("{row}");
        }

        println!("\n| daemon | peak memory | after |\n|---|--:|---|");
        for (name, (kib, fault)) in &self.peaks {
            let mib = f64::from(*kib) / 1024.0;
            println!("| `{name}` | {mib:.1} MiB | {fault} |");
        }
    }
}

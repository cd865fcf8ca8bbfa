//! How long each part of a scenario took, as a table for people and a file for programs.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// A phase as the file has it.
#[derive(Serialize, Deserialize)]
struct PhaseRecord {
    what: String,
    seconds: f64,
}

/// Phases, each with the time from the start to its end.
#[derive(Clone, Debug)]
pub(crate) struct PhaseTimes {
    start: Instant,
    rows: Vec<(String, Duration)>,
}

impl PhaseTimes {
    /// Starts the clock.
    pub(crate) fn begin() -> Self {
        Self {
            start: Instant::now(),
            rows: Vec::new(),
        }
    }

    /// How long the phases took that were kept in `file`.
    pub(crate) fn total_duration(file: &Path) -> Result<Duration> {
        let reading = || format!("reading {}", file.display());
        let text = std::fs::read(file).with_context(reading)?;
        let records: Vec<PhaseRecord> = serde_json::from_slice(&text).with_context(reading)?;
        let seconds = records.last().map_or(0.0, |last| last.seconds);
        Ok(Duration::from_secs_f64(seconds))
    }

    /// Notes that something has happened now, unless it was noted before.
    pub(crate) fn note(&mut self, what: &str) {
        if !self.has(what) {
            eprintln!("lab: {what} after {} s", self.start.elapsed().as_secs());
            self.rows.push((what.to_owned(), self.start.elapsed()));
        }
    }

    /// Whether this has been noted.
    fn has(&self, what: &str) -> bool {
        self.rows.iter().any(|(name, _)| name == what)
    }

    /// Prints the phases, and saves them in `file`.
    pub(crate) fn print_and_save(&self, file: &Path) -> Result<()> {
        print!("{}", self.table());
        let row = |(what, at): &(String, Duration)| PhaseRecord {
            what: what.clone(),
            seconds: at.as_secs_f64(),
        };
        let rows: Vec<PhaseRecord> = self.rows.iter().map(row).collect();
        let text = serde_json::to_string_pretty(&rows).context("writing the phases as JSON")?;
        std::fs::write(file, text + "\n").with_context(|| format!("writing {}", file.display()))
    }

    fn table(&self) -> String {
        let width = self
            .rows
            .iter()
            .map(|(what, _)| what.chars().count())
            .max()
            .unwrap_or_default();

        let mut text = String::new();
        let mut previous = Duration::ZERO;
        for (what, at) in &self.rows {
            let step = at.saturating_sub(previous);
            previous = *at;
            let _ = writeln!(
                text,
                "  {what:width$}  {:>6.1} s  (+{:.1} s)",
                at.as_secs_f32(),
                step.as_secs_f32()
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_when_and_how_long() {
        let rows = [("power on", 0), ("identity of a", 61), ("quorum", 90)];
        let rows = rows
            .map(|(what, at)| (what.to_owned(), Duration::from_secs(at)))
            .into();
        let phases = PhaseTimes {
            start: Instant::now(),
            rows,
        };
        assert_eq!(
            phases.table(),
            "  power on          0.0 s  (+0.0 s)\n  identity of a    61.0 s  (+61.0 s)\n  quorum           90.0 s  (+29.0 s)\n"
        );

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("phases.json");
        phases.print_and_save(&file).unwrap();
        let read: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        assert_eq!(
            read[1],
            serde_json::json!({"what": "identity of a", "seconds": 61.0})
        );

        assert_eq!(
            PhaseTimes::total_duration(&file).unwrap(),
            Duration::from_secs(90)
        );
    }

    #[test]
    fn what_has_happened_is_noted_once() {
        let mut phases = PhaseTimes::begin();
        phases.note("x");
        phases.note("x");
        assert_eq!(phases.rows.len(), 1);
        assert!(phases.has("x") && !phases.has("y"));
    }
}

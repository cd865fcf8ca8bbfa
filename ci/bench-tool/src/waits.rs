//! What users of a cluster wait for. `lab waits` measures, and this module compares.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::measurement::{Goal, Measurement, Unit, format_figure, format_range, median};

/// Made by `ci/build`.
const LAB: &str = "target/bin/lab";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Waits")]
pub struct WaitOptions {
    /// The directory with the two programs of the baseline, which `ci/earlier` makes
    #[arg(long, default_value = "target/lab/earlier")]
    earlier: PathBuf,
    /// The releases to measure
    #[arg(long, default_value = "ours,earlier")]
    releases: String,
    /// How often each is measured
    #[arg(long, default_value_t = 1)]
    repeats: usize,
}

/// One run of one contender, as the lab prints it.
#[derive(Deserialize)]
struct Timing {
    what: String,
    contender: String,
    seconds: f64,
}

/// Measures the wait that the lab calls `part`, which should be shorter than `goal` seconds.
pub fn measure_wait(
    part: &'static str,
    goal: f64,
    builder: &Path,
    firstboot: &Path,
    options: &WaitOptions,
) -> Result<Vec<Measurement>> {
    let output = Command::new("ci/in-memory")
        .args([LAB, "waits", part, "--releases", &options.releases])
        .args(["--repeats", &options.repeats.to_string()])
        .args([Path::new("--builder"), builder])
        .args([Path::new("--firstboot"), firstboot])
        .args([Path::new("--earlier"), &options.earlier])
        .stderr(Stdio::inherit())
        .output()
        .context("starting the lab")?;
    ensure!(output.status.success(), "`{LAB} waits {part}` has failed");

    let timings: Vec<Timing> =
        serde_json::from_slice(&output.stdout).context("reading the lab's timings")?;
    Ok(lines(part, goal, &timings))
}

/// A line for each thing that was timed. It has the first contender's median, and its ratio to the
/// second's. The `goal` is that of the first line.
fn lines(part: &'static str, goal: f64, timings: &[Timing]) -> Vec<Measurement> {
    let mut lines = Vec::new();
    for what in distinct(timings.iter().map(|it| it.what.as_str())) {
        let of_line = || timings.iter().filter(|it| it.what == what);
        let mut medians = Vec::new();
        let mut notes = Vec::new();
        for name in distinct(of_line().map(|it| it.contender.as_str())) {
            let runs = of_line().filter(|it| it.contender == name);
            let seconds: Vec<f64> = runs.map(|it| it.seconds).collect();
            medians.push((name, median(&seconds).unwrap_or_default()));
            notes.push(match seconds[..] {
                [once] => format!("{name} {}", format_figure(once, Unit::Seconds)),
                _ => format!("{name} {}", format_range(&seconds, Unit::Seconds)),
            });
        }

        let mut line =
            Measurement::new(part, what, medians[0].1, Unit::Seconds).with_note(notes.join("; "));
        if let Some((baseline, seconds)) = medians.get(1) {
            line = line.relative_to(baseline, *seconds);
        }
        if lines.is_empty() {
            line = line.with_goal(Goal::Below(goal));
        }
        lines.push(line);
    }
    lines
}

/// Each of the `names` once, in their order.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut found = Vec::new();
    for name in names {
        if !found.contains(&name) {
            found.push(name);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_median_is_compared_with_the_first_baseline_and_all_are_in_the_note() {
        let timings = [
            ("empty", "ours", 50.0),
            ("back", "ours", 70.0),
            ("empty", "stock", 110.0),
            ("empty", "ours", 60.0),
            ("empty", "old", 200.0),
        ];
        let timings = timings.map(|(what, contender, seconds)| Timing {
            what: what.to_owned(),
            contender: contender.to_owned(),
            seconds,
        });

        let lines = lines("emptying", 60.0, &timings);

        assert_eq!(lines[0].cells(), ["55.00 s", "0.500 × stock"]);
        let note = "ours 50.00 s to 60.00 s in 2 runs; stock 110.00 s; old 200.00 s";
        assert_eq!(lines[0].note, note);
        assert_eq!(lines[1].cells(), ["70.00 s", ""]);
        assert_eq!([lines[0].met, lines[1].met], [Some(true), None]);
    }
}

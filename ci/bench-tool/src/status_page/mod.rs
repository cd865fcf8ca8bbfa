//! Memory, processor time and speed of the Master's status page, with 128 nodes and 5,000 guests.

mod cluster;
pub mod round;

use std::path::Path;

use anyhow::{Context, Result};

use self::round::{FLOOD_CLIENTS, IDLE_PERIOD, PATHS, ProcessFigures, StatusPageFigures};
use crate::loops::run_program;
use crate::measurement::{Goal, Measurement, Unit, format_range, median};
use crate::programs::ProgramsUnderTest;

const PART: &str = "status-page";

/// Goal: the peak memory of each process, in bytes.
const MEMORY_GOAL: f64 = 20.0 * 1024.0 * 1024.0;
/// Goal: the share of a core that each process uses while nobody watches.
const IDLE_CPU_GOAL: f64 = 0.01;
/// Goal: the time of a request, in seconds.
const TIME_GOAL: f64 = 0.05;

pub fn measure_status_page(programs: &ProgramsUnderTest) -> Result<Vec<Measurement>> {
    let figures = measure_round(programs)?;
    let time = |what: String, seconds| {
        Measurement::new(PART, what, seconds, Unit::Seconds).with_goal(Goal::Below(TIME_GOAL))
    };

    let mut lines = Vec::new();
    lines.extend(process_lines("server", &figures.server));
    lines.extend(process_lines("collector", &figures.collector));
    for (path, runs) in PATHS.iter().zip(&figures.requests) {
        let line = time(
            format!("`{path}`"),
            median(runs).context("finding a median")?,
        );
        lines.push(line.with_note(format_range(runs, Unit::Seconds)));
    }
    lines.push(time(
        "`/`, the first request after an idle time".to_owned(),
        figures.first_request,
    ));
    Ok(lines)
}

/// Runs the round in new namespaces. Its processes and files end with them.
fn measure_round(programs: &ProgramsUnderTest) -> Result<StatusPageFigures> {
    let this_program = std::env::current_exe().context("finding this program")?;
    let [this_program, node, site] =
        [&this_program, &programs.node, &programs.site].map(|path| Path::to_string_lossy(path));

    let namespaces = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
    let command = [&*this_program, "status-page-round", &node, &site];
    let figures = run_program("unshare", &[&namespaces[..], &command].concat())?;
    serde_json::from_str(&figures).context("reading the figures of the status page")
}

fn process_lines(process: &str, figures: &ProcessFigures) -> [Measurement; 3] {
    let line =
        |what, figure, unit| Measurement::new(PART, format!("{process}: {what}"), figure, unit);
    [
        line("peak memory", figures.peak_bytes, Unit::Bytes)
            .with_goal(Goal::Below(MEMORY_GOAL))
            .with_note(format!("after {FLOOD_CLIENTS} clients at once")),
        line("share of a core while idle", figures.idle_cpu, Unit::Cores)
            .with_goal(Goal::Below(IDLE_CPU_GOAL))
            .with_note(format!("over {} s", IDLE_PERIOD.as_secs())),
        line(
            "share of a core while watched",
            figures.watched_cpu,
            Unit::Cores,
        ),
    ]
}

//! Compares formatting several disks at once with formatting one, on disks of limited speed.

use std::path::Path;

use anyhow::{Result, ensure};
use cias_site::Site;

use crate::measurement::{Goal, Measurement, Unit, format_range, median};
use crate::node::LoopNode;
use crate::throttle::WriteThrottle;

const PART: &str = "parallel";
const DISK_COUNT: usize = 4;
const DISK_SIZE: u64 = 16 << 30;
/// The write limit of each disk in bytes per second: so slow that this machine's own disk does not
/// count.
const WRITE_LIMIT: u64 = 16 << 20;
/// Goal: the ratio of the time for all disks to that for one.
const RATIO_GOAL: f64 = 1.5;
const ROUNDS: usize = 3;

/// Both times, or why they can't be measured here.
pub fn measure_parallel_formatting(site: &Site, work: &Path) -> Vec<Measurement> {
    let what = format!("{DISK_COUNT} such disks at once");
    compare_times(site, work, &what).unwrap_or_else(|error| {
        let line = Measurement::missing(PART, what, Unit::Seconds, format!("{error:#}"));
        vec![line.with_goal(Goal::Ratio(RATIO_GOAL))]
    })
}

fn compare_times(site: &Site, work: &Path, what: &str) -> Result<Vec<Measurement>> {
    let mut one = Vec::new();
    let mut all = Vec::new();
    for _ in 0..ROUNDS {
        one.push(time_formatting(site, work, 1)?);
        all.push(time_formatting(site, work, DISK_COUNT)?);
    }

    let line = |what: String, figures: &[f64]| {
        let median_time = median(figures).unwrap_or_default();
        Measurement::new(PART, what, median_time, Unit::Seconds)
            .with_note(format_range(figures, Unit::Seconds))
    };
    let single = line(
        format!(
            "one disk of {} GiB at {} MiB/s",
            DISK_SIZE >> 30,
            WRITE_LIMIT >> 20
        ),
        &one,
    );
    let base = single.figure.unwrap_or_default();
    Ok(vec![
        single,
        line(what.to_owned(), &all)
            .relative_to("one disk", base)
            .with_goal(Goal::Ratio(RATIO_GOAL)),
    ])
}

/// Seconds of one boot with `count` blank disks.
fn time_formatting(site: &Site, work: &Path, count: usize) -> Result<f64> {
    let node = LoopNode::new(work, count, DISK_SIZE)?;
    let throttle = WriteThrottle::new(&node.disks, WRITE_LIMIT)?;
    let (seconds, formats) = node.set_up_disks(site)?;
    drop(throttle);

    // Without this check, a limit that has no effect would pass as a good result.
    let most_bytes = formats
        .iter()
        .map(|format| format.bytes)
        .max()
        .unwrap_or_default();
    #[allow(clippy::cast_precision_loss, reason = "a disk's bytes stay below 2^53")]
    let least = most_bytes as f64 / WRITE_LIMIT as f64 * 0.8;
    ensure!(
        seconds >= least,
        "the I/O controller has no effect: {most_bytes} bytes took {seconds:.2} s, wanted {least:.2} s or more"
    );
    Ok(seconds)
}

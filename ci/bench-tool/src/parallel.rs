//! Compares formatting several disks at once with formatting one, on disks of limited speed.

use std::path::Path;

use anyhow::{Result, ensure};
use cias_site::Site;

use crate::line::{Goal, Line, Unit, median, range};
use crate::node::Node;
use crate::throttle::Throttle;

const PART: &str = "parallel";
const DISKS: usize = 4;
const SIZE: u64 = 16 << 30;
/// The write limit of each disk in bytes per second: so slow that this machine's own disk does not count.
const RATE: u64 = 16 << 20;
/// Goal: the ratio of the time for all disks to that for one.
const GOAL: f64 = 1.5;
const ROUNDS: usize = 3;

/// Both times, or why they can't be measured here.
pub fn lines(site: &Site, work: &Path) -> Vec<Line> {
    let what = format!("{DISKS} such disks at once");
    measured(site, work, &what).unwrap_or_else(|error| {
        let line = Line::missing(PART, what, Unit::Seconds, format!("{error:#}"));
        vec![line.goal(Goal::Ratio(GOAL))]
    })
}

fn measured(site: &Site, work: &Path, what: &str) -> Result<Vec<Line>> {
    let mut one = Vec::new();
    let mut all = Vec::new();
    for _ in 0..ROUNDS {
        one.push(once(site, work, 1)?);
        all.push(once(site, work, DISKS)?);
    }

    let line = |what: String, figures: &[f64]| {
        let median_time = median(figures).unwrap_or_default();
        Line::new(PART, what, median_time, Unit::Seconds).note(range(figures, Unit::Seconds))
    };
    let single = line(
        format!("one disk of {} GiB at {} MiB/s", SIZE >> 30, RATE >> 20),
        &one,
    );
    let base = single.figure.unwrap_or_default();
    Ok(vec![
        single,
        line(what.to_owned(), &all)
            .against("one disk", base)
            .goal(Goal::Ratio(GOAL)),
    ])
}

/// Seconds of one boot with `count` blank disks.
fn once(site: &Site, work: &Path, count: usize) -> Result<f64> {
    let node = Node::new(work, count, SIZE)?;
    let throttle = Throttle::new(&node.disks, RATE)?;
    let (seconds, formats) = node.boot(site)?;
    drop(throttle);

    // Without this check, a limit that has no effect would pass as a good result.
    let most_bytes = formats
        .iter()
        .map(|format| format.bytes)
        .max()
        .unwrap_or_default();
    #[allow(clippy::cast_precision_loss, reason = "a disk's bytes stay below 2^53")]
    let least = most_bytes as f64 / RATE as f64 * 0.8;
    ensure!(
        seconds >= least,
        "the I/O controller has no effect: {most_bytes} bytes took {seconds:.2} s, wanted {least:.2} s or more"
    );
    Ok(seconds)
}

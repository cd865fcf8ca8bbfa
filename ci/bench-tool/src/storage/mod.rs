//! Compares the shipped static `MooseFS` with Debian 13's own programs of the same release.

mod daemons;
pub mod round;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::payload::shipped::{MirrorArgs, ShippedPackage, obtain_packages};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::runner::{Command, HostRunner, Runner};

use self::round::{WORKLOADS, WorkloadSample};
use crate::loops::run_program;
use crate::measurement;
use crate::measurement::{Goal, Measurement, Unit};

const PART: &str = "storage";

/// The shipped programs should reach this share of the speed of Debian's.
const SPEED_GOAL: Goal = Goal::SpeedAtLeast(0.9);

/// The samples of all rounds; each round has one for each workload.
type Rounds = Vec<Vec<WorkloadSample>>;

/// `other_build` is a directory with programs to measure in place of the shipped ones.
pub fn measure_storage(
    work: &Path,
    other_build: Option<&Path>,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let shipped = match other_build {
        Some(directory) => directory.to_owned(),
        None => unpack_shipped(work)?,
    };
    let debian = unpack_debian(work)?;
    let version =
        std::fs::read_to_string(debian.join("version")).context("reading Debian's version")?;

    let mut ours = Rounds::new();
    let mut theirs = Rounds::new();
    for number in 0..rounds {
        // The two alternate in going first, so that a drift in the machine's load affects both
        // alike.
        let mut order = [(&shipped, &mut ours), (&debian, &mut theirs)];
        order.rotate_left(number % 2);
        for (programs, samples) in order {
            samples.push(measure_round(programs)?);
        }
    }
    Ok(compare_builds(&ours, &theirs, version.trim()))
}

/// The directory with the programs that `cias-builder` adds to an ISO.
fn unpack_shipped(work: &Path) -> Result<PathBuf> {
    let tree = work.join("moosefs-shipped");
    files::remove_dir_all(&tree)?;

    for (_, package) in obtain_packages(
        &ShippedPackage::ALL,
        &MirrorArgs::default(),
        &Interrupt::default(),
    )? {
        let extract = Command::new("dpkg-deb").args(["--extract", "-", &tree.to_string_lossy()]);
        HostRunner::unrestricted().run(&extract.stdin(package))?;
    }
    Ok(tree)
}

/// The directory with Debian's programs, which are downloaded once.
fn unpack_debian(work: &Path) -> Result<PathBuf> {
    let tree = work.join("moosefs-debian-13");
    if !tree.exists() {
        run_program(
            "sh",
            &[
                "-c",
                include_str!("debian.sh"),
                "sh",
                &tree.to_string_lossy(),
            ],
        )
        .context("downloading Debian 13's MooseFS")?;
    }
    Ok(tree)
}

/// Runs one round in new namespaces. The daemons, mounts and data end with them.
fn measure_round(programs: &Path) -> Result<Vec<WorkloadSample>> {
    let this_program = std::env::current_exe().context("finding this program")?;
    let programs = programs
        .canonicalize()
        .with_context(|| format!("finding {}", programs.display()))?;

    let namespaces = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
    let command = [
        &*this_program.to_string_lossy(),
        "storage-round",
        &*programs.to_string_lossy(),
    ];
    let samples = run_program("unshare", &[&namespaces[..], &command].concat())?;
    serde_json::from_str(&samples)
        .with_context(|| format!("reading the figures of {}", programs.display()))
}

/// Two lines for each workload: wall time, and the daemons' CPU time.
fn compare_builds(ours: &Rounds, theirs: &Rounds, debian_version: &str) -> Vec<Measurement> {
    type Figure = fn(&WorkloadSample) -> f64;
    let figures: [(&str, Figure); 2] = [
        ("wall time", |sample| sample.seconds),
        ("CPU time", |sample| sample.daemon_cpu),
    ];

    let mut lines = Vec::new();
    for (index, workload) in WORKLOADS.iter().enumerate() {
        for (name, figure) in figures {
            let column = |rounds: &Rounds| {
                rounds
                    .iter()
                    .map(|round| figure(&round[index]))
                    .collect::<Vec<_>>()
            };
            let shipped = column(ours);
            let debian = column(theirs);
            let (Some(median), Some(base)) =
                (measurement::median(&shipped), measurement::median(&debian))
            else {
                continue;
            };

            let note = format!(
                "{}; Debian's {debian_version}: {}",
                measurement::format_range(&shipped, Unit::Seconds),
                measurement::format_range(&debian, Unit::Seconds)
            );
            let what = format!("MooseFS, {}: {name}", workload.name);
            lines.push(
                Measurement::new(PART, what, median, Unit::Seconds)
                    .speed_relative_to("Debian's speed", base)
                    .with_goal(SPEED_GOAL)
                    .with_note(note),
            );
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_that_take_longer_than_debians_have_a_ratio_below_one() {
        let rounds = |seconds, daemon_cpu| {
            vec![vec![
                WorkloadSample {
                    seconds,
                    daemon_cpu
                };
                WORKLOADS.len()
            ]]
        };
        let lines = compare_builds(&rounds(1.0, 2.0), &rounds(0.9, 1.0), "4");

        assert_eq!(lines.len(), 2 * WORKLOADS.len());
        assert_eq!(lines[0].cells()[1], "0.900 × Debian's speed");
        assert_eq!(lines[0].met, Some(true));
        assert_eq!(lines[1].cells()[1], "0.500 × Debian's speed");
        assert_eq!(lines[1].met, Some(false));
    }
}

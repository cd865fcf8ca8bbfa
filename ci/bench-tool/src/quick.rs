//! What must be quick or small: `check`, opening an image, and the node program.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result};
use cias_builder::formats::iso9660::IsoImage;
use cias_builder::source::family;
use cias_site::installed;

use crate::measure;
use crate::measurement::{Goal, Measurement, Unit, format_range, median};
use crate::programs::ProgramsUnderTest;
use crate::standin::StandinImage;

/// Goal: the time of `check` and of opening an image, in seconds.
const TIME_GOAL: f64 = 0.05;
/// Goal: the peak memory of the node program, in bytes.
const MEMORY_GOAL: f64 = 16.0 * 1024.0 * 1024.0;
/// Runs of something that takes milliseconds.
const RUNS: usize = 20;

pub fn measure_quick_commands(
    programs: &ProgramsUnderTest,
    image: &StandinImage,
    work: &Path,
) -> Result<Vec<Measurement>> {
    let site = programs.site.to_string_lossy();
    let iso = image.iso.to_string_lossy();
    let this_program = std::env::current_exe().context("finding this program")?;

    let mut lines = Vec::new();
    let timed = [
        (
            "`check` of a site file against an ISO",
            programs.builder.as_path(),
            vec!["check", &*site, "--iso", &iso],
        ),
        (
            "`inspect` without its probes",
            &this_program,
            vec!["open", &iso],
        ),
    ];
    for (what, program, args) in timed {
        // The first run warms the caches, and is not counted.
        measure::measure_command(program, &args)?;
        let runs = (0..RUNS).map(|_| Ok(measure::measure_command(program, &args)?.seconds));
        let runs = runs.collect::<Result<Vec<f64>>>()?;
        let median_time = median(&runs).context("finding a median")?;
        let line = Measurement::new("quick", what, median_time, Unit::Seconds)
            .with_goal(Goal::Below(TIME_GOAL));
        lines.push(line.with_note(format_range(&runs, Unit::Seconds)));
    }

    let root = create_node_root(programs, work)?;
    for command in ["status", "plan", "facts"] {
        let run = measure::measure_command(
            &programs.node,
            &["--root", &root.to_string_lossy(), command],
        )?;
        #[allow(
            clippy::cast_precision_loss,
            reason = "memory in bytes stays far below 2^53"
        )]
        let peak = run.peak as f64;
        let line = Measurement::new("memory", format!("`cias {command}`"), peak, Unit::Bytes);
        lines.push(line.with_goal(Goal::Below(MEMORY_GOAL)));
    }
    Ok(lines)
}

/// A node's root directory with the site file, and this machine's /sys, /proc and /dev.
fn create_node_root(programs: &ProgramsUnderTest, work: &Path) -> Result<std::path::PathBuf> {
    let root = work.join("node");
    if root.exists() {
        fs::remove_dir_all(&root).with_context(|| format!("removing {}", root.display()))?;
    }

    let site = root.join(installed::SITE_FILE.trim_start_matches('/'));
    let directory = site.parent().unwrap_or(&root);
    fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))?;
    fs::copy(&programs.site, &site).with_context(|| format!("writing {}", site.display()))?;
    fs::write(root.join("etc/fstab"), "").context("writing an empty fstab")?;
    for name in ["sys", "proc", "dev"] {
        symlink(Path::new("/").join(name), root.join(name))
            .with_context(|| format!("linking /{name}"))?;
    }
    Ok(root)
}

/// What `inspect` does before its probes: reads the whole tree, and detects the family. Prints
/// both.
pub fn open_image(iso: &Path) -> Result<()> {
    let image = IsoImage::open(iso)?;
    println!(
        "{}: {}, {} entries",
        iso.display(),
        family::detect(&image)?,
        image.entries().count()
    );
    Ok(())
}

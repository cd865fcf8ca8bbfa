//! Runs at ten times the usual size, to find costs that grow faster than the job.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_site::installed;

use crate::measure::{self, ProcessUsage};
use crate::measurement::{Goal, Measurement, Unit, format_range, median};
use crate::programs::ProgramsUnderTest;

const PART: &str = "scale";
/// The disks of a full server.
const USUAL_DISKS: usize = 24;
const MANY_DISKS: usize = 240;
const PARTITIONS_PER_DISK: usize = 4;
/// Size of a disk in bytes; only its ends are read.
const DISK_SIZE: u64 = 4 << 30;
/// Goal: the ratio of the time with many disks to that with the usual number.
const GROWTH_GOAL: f64 = 12.0;
/// Goal: the peak memory with many disks, in bytes.
const MEMORY_GOAL: f64 = 128.0 * 1024.0 * 1024.0;
/// Lines of the log that `cias support` collects.
const LOG_LINES: usize = 1_000_000;
/// Goal: the ratio of the time of `cias support` to that of gzip, which is a part of its work.
const SUPPORT_RATIO_GOAL: f64 = 3.0;
const ROUNDS: usize = 5;

pub fn measure_at_scale(programs: &ProgramsUnderTest, work: &Path) -> Result<Vec<Measurement>> {
    let mut lines = Vec::new();
    let few = create_node_root(programs, work, USUAL_DISKS)?;
    let many = create_node_root(programs, work, MANY_DISKS)?;
    for command in ["facts", "plan"] {
        let run = |root: &Path| {
            repeat_runs(|| {
                measure::measure_command(
                    &programs.node,
                    &["--root", &root.to_string_lossy(), command],
                )
            })
        };
        let small = run(&few)?;
        let large = run(&many)?;
        let what = |disks: usize| format!("CPU time of `cias {command}` with {disks} disks");
        lines.extend(compare_cpu_times(
            what(USUAL_DISKS),
            &small,
            what(MANY_DISKS),
            &large,
            &format!("{USUAL_DISKS} disks"),
            GROWTH_GOAL,
        ));

        #[allow(
            clippy::cast_precision_loss,
            reason = "memory in bytes stays far below 2^53"
        )]
        let peak = large.iter().map(|run| run.peak).max().unwrap_or_default() as f64;
        let line = Measurement::new(
            PART,
            format!("peak memory of `cias {command}` with {MANY_DISKS} disks"),
            peak,
            Unit::Bytes,
        );
        lines.push(line.with_goal(Goal::Below(MEMORY_GOAL)));
    }

    // This node has no disks, because `cias support` would examine them too.
    let bare = create_node_root(programs, work, 0)?;
    let log = bare.join("var/log/cias/firstboot.log");
    let bundle = work.join("bundle.tar.gz");
    write_log(&log)?;

    let gzip_runs = repeat_runs(|| {
        measure::measure_command(Path::new("gzip"), &["-c", &log.to_string_lossy()])
    })?;
    let support = [
        "--root",
        &bare.to_string_lossy(),
        "support",
        "--out",
        &bundle.to_string_lossy(),
    ];
    let support_runs = repeat_runs(|| {
        files::remove(&bundle)?;
        measure::measure_command(&programs.node, &support)
    })?;
    let what = "CPU time of `cias support` with that log".to_owned();
    lines.extend(compare_cpu_times(
        format!("CPU time of gzip with a log of {LOG_LINES} lines"),
        &gzip_runs,
        what,
        &support_runs,
        "gzip",
        SUPPORT_RATIO_GOAL,
    ));
    Ok(lines)
}

/// Several runs, after one that is not counted.
fn repeat_runs(run: impl Fn() -> Result<ProcessUsage>) -> Result<Vec<ProcessUsage>> {
    run()?;
    (0..ROUNDS).map(|_| run()).collect()
}

/// The median CPU time of both, and the second's ratio to the first, which the ratio calls
/// `baseline`. Other load on the machine affects CPU time less than wall time.
fn compare_cpu_times(
    base: String,
    base_runs: &[ProcessUsage],
    what: String,
    runs: &[ProcessUsage],
    baseline: &str,
    max_ratio: f64,
) -> [Measurement; 2] {
    let line = |what, runs: &[ProcessUsage]| {
        let seconds: Vec<f64> = runs.iter().map(|run| run.cpu).collect();
        let median_time = median(&seconds).unwrap_or_default();
        Measurement::new(PART, what, median_time, Unit::Seconds)
            .with_note(format_range(&seconds, Unit::Seconds))
    };
    let base = line(base, base_runs);
    let compared = line(what, runs)
        .relative_to(baseline, base.figure.unwrap_or_default())
        .with_goal(Goal::Ratio(max_ratio));
    [base, compared]
}

/// A node's root with this many blank disks. All are one sparse file, so that this machine's disk
/// does not count.
fn create_node_root(programs: &ProgramsUnderTest, work: &Path, disks: usize) -> Result<PathBuf> {
    let root = work.join(format!("node-{disks}"));
    if root.exists() {
        fs::remove_dir_all(&root).with_context(|| format!("removing {}", root.display()))?;
    }
    let put = |path: &str, text: &str| {
        let path = root.join(path);
        let made = path.parent().map_or(Ok(()), fs::create_dir_all);
        made.and_then(|()| fs::write(&path, text))
            .with_context(|| format!("writing {}", path.display()))
    };

    fs::create_dir_all(root.join("sys/block")).context("making a directory for disks")?;
    for path in [
        "etc/fstab",
        "proc/swaps",
        "proc/self/mountinfo",
        "var/log/cias/agent.log",
    ] {
        put(path, "")?;
    }
    // This creates the directory. The copy then takes over the site file's mode, which matters too.
    put(installed::SITE_FILE.trim_start_matches('/'), "")?;
    fs::copy(
        &programs.site,
        root.join(installed::SITE_FILE.trim_start_matches('/')),
    )
    .context("copying the site file")?;

    put("dev/blank", "")?;
    let blank = root.join("dev/blank");
    File::options()
        .write(true)
        .open(&blank)
        .and_then(|file| file.set_len(DISK_SIZE))
        .context("making a blank disk")?;

    let sectors = format!("{}\n", DISK_SIZE / 512);
    for disk in 0..disks {
        let name = format!("vd{disk}");
        put(&format!("sys/block/{name}/device/vendor"), "0x1af4\n")?;
        for part in 0..=PARTITIONS_PER_DISK {
            // The first one is the disk itself.
            let (node, directory) = match part {
                0 => (name.clone(), format!("sys/block/{name}")),
                _ => (
                    format!("{name}p{part}"),
                    format!("sys/block/{name}/{name}p{part}"),
                ),
            };
            put(&format!("{directory}/size"), &sectors)?;
            put(
                &format!("{directory}/dev"),
                &format!("4000:{}\n", disk * 16 + part),
            )?;
            fs::hard_link(&blank, root.join("dev").join(&node))
                .with_context(|| format!("making {node}"))?;
        }
    }
    symlink("/sys/class", root.join("sys/class")).context("linking /sys/class")?;
    Ok(root)
}

/// A log like the node's own.
fn write_log(path: &Path) -> Result<()> {
    let writing = || format!("writing {}", path.display());
    let mut log = BufWriter::new(File::create(path).with_context(writing)?);
    for op in 0..LOG_LINES {
        let line = format!(
            "2026-01-01T00:00:00Z op({op}) started: mount -t ext3 -o noatime UUID={op:032x} /data/disk1"
        );
        writeln!(log, "{line}").with_context(writing)?;
    }
    log.flush().with_context(writing)
}

//! Measures whole processes: a command from its start to its end, or a daemon while it runs.
//!
//! The kernel keeps the peak memory of finished children as one maximum for the whole parent, and a
//! child starts with its parent's. So every measured command gets a parent of its own: another
//! instance of this program, which is small and has one child.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde::{Deserialize, Serialize};

/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// What one run took.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct ProcessUsage {
    /// Wall time.
    pub seconds: f64,
    /// CPU time of the command and of all processes that it waited for, in seconds.
    pub cpu: f64,
    /// Peak resident memory of the command or the largest process that it waited for, in bytes.
    pub peak: u64,
    /// Exit code, or -1 after a signal.
    pub code: i32,
}

/// Runs `command` as this process's only child, without its output, and prints the figures as JSON.
pub fn run_as_only_child(command: &[String]) -> Result<()> {
    let (program, args) = command
        .split_first()
        .context("reading the command to measure")?;
    let mut command = Command::new(program);
    command
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::null());

    let started = Instant::now();
    let status = command
        .status()
        .with_context(|| format!("starting {program}"))?;
    let seconds = started.elapsed().as_secs_f64();

    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).context("reading the command's memory")?;
    // Linux counts in KiB: getrusage(2).
    let peak = u64::try_from(usage.max_rss()).context("reading the command's memory")? * 1024;
    let cpu = [usage.user_time(), usage.system_time()].map(|time| {
        #[allow(
            clippy::cast_precision_loss,
            reason = "microseconds of a run stay far below 2^53"
        )]
        let seconds = time.num_microseconds() as f64 / 1e6;
        seconds
    });

    let run = ProcessUsage {
        seconds,
        cpu: cpu.iter().sum(),
        peak,
        code: status.code().unwrap_or(-1),
    };
    println!(
        "{}",
        serde_json::to_string(&run).context("writing the figures")?
    );
    Ok(())
}

/// Measures `program` with `args`. Any exit code but 0 is an error that includes the command's
/// stderr.
pub fn measure_command(program: &Path, args: &[&str]) -> Result<ProcessUsage> {
    let this_program = std::env::current_exe().context("finding this program")?;
    let command_line = format!("{} {}", program.display(), args.join(" "));
    let output = Command::new(this_program)
        .args(["measure", "--"])
        .arg(program)
        .args(args)
        .output()
        .with_context(|| format!("measuring `{command_line}`"))?;

    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        bail!("measuring `{command_line}`: {}", stderr.trim());
    }

    let run: ProcessUsage = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("reading the figures of `{command_line}`"))?;
    if run.code != 0 {
        bail!(
            "`{command_line}` ended with exit code {}: {}",
            run.code,
            stderr.trim()
        );
    }
    Ok(run)
}

/// The CPU time that all threads of a running process have used so far, in seconds.
pub fn cpu_seconds_of(process: u32) -> Result<f64> {
    let stat = read_process_file(process, "stat")?;
    // User and system time are the 12th and 13th field after the name: proc(5).
    let after_name = stat.rsplit(')').next().unwrap_or_default();

    let mut ticks = 0.0;
    for field in after_name.split_whitespace().skip(11).take(2) {
        ticks += field
            .parse::<f64>()
            .with_context(|| format!("reading {stat:?}"))?;
    }
    Ok(ticks / TICKS_PER_SECOND)
}

/// The peak resident memory of a running process so far, in bytes.
pub fn peak_memory_of(process: u32) -> Result<f64> {
    let status = read_process_file(process, "status")?;
    let value = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let value = value.with_context(|| format!("process {process} has ended"))?;

    let kib: f64 = value.trim_end_matches("kB").trim().parse()?;
    Ok(kib * 1024.0)
}

fn read_process_file(process: u32, name: &str) -> Result<String> {
    let path = format!("/proc/{process}/{name}");
    fs::read_to_string(&path).with_context(|| format!("reading {path}"))
}

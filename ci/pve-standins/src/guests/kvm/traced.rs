//! A stand-in for a guest that writes a numbered block to each of its disks once a second, and
//! records what it does in a trace file. The lab reads that file to tell from outside whether a
//! guest ran twice, stood still or lost a block.
//!
//! A line of the trace is `TIME GUEST RUN EVENT`. TIME is in milliseconds since 1970, and RUN is
//! the time at which this process began to run, which tells it from the guest's other processes.
//! The events are:
//!
//! - `alive`: the process is not frozen. It may be waiting for a disk.
//! - `opened DISK PATH RUN:COUNT...`: the blocks on that disk, by the run that wrote them; 0 stands
//!   for a gap.
//! - `wrote DISK NUMBER`: the disk has acknowledged this block.
//! - `failed REASON`: an I/O error, which ends the process.
//!
//! A block is the line `block GUEST DISK NUMBER RUN NODE`, padded with spaces.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

use super::disk::Disk;

const BLOCK_SIZE: usize = 64;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

const ALIVE_INTERVAL: Duration = Duration::from_millis(500);

struct TraceFile {
    file: File,
    guest: String,
    run_id: u128,
}

/// Writes to the disks at `paths` until the process is killed or a disk fails.
pub fn run(trace_path: &str, guest: &str, node: &str, paths: &[String]) -> Result<()> {
    let file = File::options().create(true).append(true).open(trace_path)?;
    let trace = std::sync::Arc::new(TraceFile {
        file,
        guest: guest.to_owned(),
        run_id: unix_millis(),
    });

    let heartbeat = trace.clone();
    std::thread::spawn(move || {
        loop {
            heartbeat.record("alive");
            std::thread::sleep(ALIVE_INTERVAL);
        }
    });
    write_blocks(&trace, node, paths)
        .inspect_err(|error| trace.record(&format!("failed {error:#}")))
}

impl TraceFile {
    /// One write for each line, so that the lines of several guests do not mix.
    fn record(&self, event: &str) {
        let line = format!("{} {} {} {event}\n", unix_millis(), self.guest, self.run_id);
        // The lab notices a guest that records nothing.
        let _ = (&self.file).write_all(line.as_bytes());
    }
}

fn unix_millis() -> u128 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
}

fn write_blocks(trace: &TraceFile, node: &str, paths: &[String]) -> Result<()> {
    let mut disks = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        let (disk, writers) = open_disk(path).with_context(|| format!("reading {path}"))?;
        let mut event = format!("opened {index} {path}");
        for blocks in writers.chunk_by(|one, next| one == next) {
            write!(event, " {}:{}", blocks[0], blocks.len())?;
        }
        trace.record(&event);
        disks.push((disk, writers.len()));
    }

    loop {
        for (index, (disk, number)) in disks.iter_mut().enumerate() {
            let text = format!(
                "block {} {index} {number} {} {node}",
                trace.guest, trace.run_id
            );
            let block = format!("{text:width$.width$}\n", width = BLOCK_SIZE - 1);
            disk.write((*number * BLOCK_SIZE) as u64, block.as_bytes())
                .with_context(|| format!("writing {}", paths[index]))?;
            trace.record(&format!("wrote {index} {number}"));
            *number += 1;
        }
        std::thread::sleep(WRITE_INTERVAL);
    }
}

/// The disk, and the run that wrote each of its blocks, up to the last one.
fn open_disk(path: &str) -> Result<(Disk, Vec<u128>)> {
    let (disk, content) = Disk::open(path)?;

    let writer = |block| str::from_utf8(block).ok()?.split(' ').nth(4)?.parse().ok();
    let mut writers: Vec<u128> = content
        .chunks(BLOCK_SIZE)
        .map(|block| writer(block).unwrap_or(0))
        .collect();
    while writers.last() == Some(&0) {
        writers.pop();
    }
    Ok((disk, writers))
}

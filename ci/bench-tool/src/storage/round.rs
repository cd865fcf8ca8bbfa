//! One round: each workload once, on a new file system.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::daemons::{COLD_MOUNT, MooseFsDaemons, WARM_MOUNT};

const MIB: u32 = 1 << 20;
const LARGE_FILE_MIB: usize = 1024;
const SMALL_WRITE_BYTES: usize = 4096;
const SMALL_WRITES: usize = 2000;
const EMPTY_FILES: usize = 3000;

pub struct StorageWorkload {
    pub name: &'static str,
    /// Runs the workload, with one MiB of data to write or to expect.
    run: fn(&[u8]) -> Result<()>,
}

/// All workloads, in the order in which they run: the read needs the file of the write.
pub const WORKLOADS: [StorageWorkload; 4] = [
    StorageWorkload {
        name: "sequential write",
        run: write_sequentially,
    },
    StorageWorkload {
        name: "sequential read",
        run: read_sequentially,
    },
    StorageWorkload {
        name: "4 KiB writes with fsync",
        run: write_small_blocks,
    },
    StorageWorkload {
        name: "metadata",
        run: change_metadata,
    },
];

/// What one workload took.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct WorkloadSample {
    /// Wall time.
    pub seconds: f64,
    /// The CPU time of metadata server, chunkserver and mounts together, in seconds.
    pub daemon_cpu: f64,
}

/// Measures the build that is unpacked in `programs`, and prints the samples as JSON.
pub fn run_and_print(programs: &Path) -> Result<()> {
    let daemons = MooseFsDaemons::start(programs)?;
    let data: Vec<u8> = (0..MIB / 4)
        .flat_map(|index| index.wrapping_mul(2_654_435_761).to_le_bytes())
        .collect();

    let mut samples = Vec::new();
    for workload in &WORKLOADS {
        let cpu_before = daemons.cpu_seconds()?;
        let start = Instant::now();
        (workload.run)(&data).context(workload.name)?;
        let seconds = start.elapsed().as_secs_f64();
        samples.push(WorkloadSample {
            seconds,
            daemon_cpu: daemons.cpu_seconds()? - cpu_before,
        });
    }

    println!("{}", serde_json::to_string(&samples)?);
    Ok(())
}

fn write_sequentially(data: &[u8]) -> Result<()> {
    let mut file = File::create(format!("{WARM_MOUNT}/large"))?;
    for _ in 0..LARGE_FILE_MIB {
        file.write_all(data)?;
    }
    Ok(file.sync_all()?)
}

fn read_sequentially(expected: &[u8]) -> Result<()> {
    let mut file = File::open(format!("{COLD_MOUNT}/large"))?;
    let mut found = vec![0; expected.len()];
    for number in 0..LARGE_FILE_MIB {
        file.read_exact(&mut found)?;
        ensure!(
            found == expected,
            "MiB {number} differs from what was written"
        );
    }
    Ok(())
}

/// Overwrites blocks all over the large file, as a database in a VM does.
fn write_small_blocks(data: &[u8]) -> Result<()> {
    /// A prime number of blocks between one write and the next.
    const STRIDE: usize = 7919;
    let blocks = LARGE_FILE_MIB * data.len() / SMALL_WRITE_BYTES;

    let file = File::options()
        .write(true)
        .open(format!("{WARM_MOUNT}/large"))?;
    for number in 0..SMALL_WRITES {
        let offset = (number * STRIDE % blocks) * SMALL_WRITE_BYTES;
        file.write_all_at(&data[..SMALL_WRITE_BYTES], u64::try_from(offset)?)?;
        file.sync_all()?;
    }
    Ok(())
}

fn change_metadata(_data: &[u8]) -> Result<()> {
    for number in 0..EMPTY_FILES {
        let first = format!("{WARM_MOUNT}/new-{number}");
        let second = format!("{WARM_MOUNT}/renamed-{number}");
        File::create(&first)?;
        fs::rename(&first, &second)?;
        fs::metadata(&second)?;
        fs::remove_file(&second)?;
    }
    Ok(())
}

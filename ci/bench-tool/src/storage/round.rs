//! One round: each workload once, on a new image.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use storage_lab::Drive;

use super::contender::Contender;
use crate::measure::{cpu_seconds_of, peak_memory_of};

pub const IMAGE_MIB: u32 = 256;
pub const MIB: u32 = 1 << 20;
const BLOCK: u32 = 4096;
const MAX_DEPTH: usize = 16;

/// Neither node has the metadata server, and the reader's caches know nothing of the image.
const WRITING_NODE: usize = 1;
const READING_NODE: usize = 2;

#[derive(Clone, Copy, PartialEq)]
pub enum Request {
    WriteMib,
    ReadMib,
    WriteBlockAndFlush,
}

pub struct StorageWorkload {
    pub name: &'static str,
    pub request: Request,
    pub count: u32,
    /// The number of requests that are under way at a time.
    depth: usize,
}

/// All workloads, in the order in which they run: the read expects the data of the first.
pub const WORKLOADS: [StorageWorkload; 4] = [
    StorageWorkload {
        name: "sequential write",
        request: Request::WriteMib,
        count: IMAGE_MIB,
        depth: MAX_DEPTH,
    },
    StorageWorkload {
        name: "sequential read",
        request: Request::ReadMib,
        count: IMAGE_MIB,
        depth: MAX_DEPTH,
    },
    StorageWorkload {
        name: "4 KiB with flush, depth 1",
        request: Request::WriteBlockAndFlush,
        count: 400,
        depth: 1,
    },
    StorageWorkload {
        name: "4 KiB with flush, depth 16",
        request: Request::WriteBlockAndFlush,
        count: 1600,
        depth: MAX_DEPTH,
    },
];

/// What one workload took.
#[derive(Clone, Copy)]
pub struct Sample {
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub disk_flushes: f64,
}

pub struct Round {
    /// One for each workload.
    pub samples: Vec<Sample>,
    pub peak_memory: f64,
}

pub fn measure_round(contender: &Contender, number: usize) -> Result<Round> {
    let mut data = vec![0; MIB as usize];
    fastrand::Rng::with_seed(number as u64).fill(&mut data);

    let image = format!("round-{number}");
    contender.create_image(WRITING_NODE, &image, IMAGE_MIB)?;
    let mut writer = contender.open_image(WRITING_NODE, &image, MAX_DEPTH)?;
    // The reader opens the image once it is written. It stays, so that no process ends in a sample.
    let mut reader = None;

    let mut samples = Vec::new();
    for workload in &WORKLOADS {
        let queue = match workload.request {
            Request::ReadMib => {
                contender.require_two_copies()?;
                contender.drop_caches()?;
                reader.insert(contender.open_image(READING_NODE, &image, MAX_DEPTH)?)
            }
            Request::WriteMib | Request::WriteBlockAndFlush => &mut writer,
        };
        samples.push(
            workload
                .measure(contender, queue, &data)
                .context(workload.name)?,
        );
        // What is left in the page cache must not be written back in another's time.
        contender.sync()?;
    }
    Ok(Round {
        samples,
        peak_memory: contender.sum_over_processes(peak_memory_of)?,
    })
}

impl StorageWorkload {
    fn measure(&self, contender: &Contender, queue: &mut [Drive], data: &[u8]) -> Result<Sample> {
        let cpu_before = contender.sum_over_processes(cpu_seconds_of)?;
        let flushes_before = contender.disk_flushes()?;
        let start = Instant::now();

        let next = AtomicU32::new(0);
        super::in_parallel(&mut queue[..self.depth], |drive| {
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
                .take_while(|&index| index < self.count)
                .try_for_each(|index| self.request.send(drive, index, data))
        })?;
        if self.request == Request::WriteMib {
            queue[0].flush()?;
            contender.sync()?;
        }

        let seconds = start.elapsed().as_secs_f64();
        let flushes = u32::try_from(contender.disk_flushes()? - flushes_before)?;
        ensure!(
            flushes > 0 || self.request != Request::WriteMib,
            "the loop devices received no flush"
        );
        Ok(Sample {
            seconds,
            cpu_seconds: contender.sum_over_processes(cpu_seconds_of)? - cpu_before,
            disk_flushes: flushes.into(),
        })
    }
}

impl Request {
    fn send(self, drive: &mut Drive, index: u32, data: &[u8]) -> Result<()> {
        /// A prime number of blocks between one small write and the next.
        const STRIDE: u32 = 25_031;
        match self {
            Self::WriteMib => drive.write((index * MIB).into(), data)?,
            Self::ReadMib => {
                let found = drive.read((index * MIB).into(), data.len())?;
                ensure!(found == data, "MiB {index} differs from what was written");
            }
            Self::WriteBlockAndFlush => {
                let block = index * STRIDE % (IMAGE_MIB * MIB / BLOCK);
                drive.write((block * BLOCK).into(), &data[..BLOCK as usize])?;
                drive.flush()?;
            }
        }
        Ok(())
    }
}

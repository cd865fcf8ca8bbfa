//! Sends the requests of a queue to QEMU, and times each.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Result, ensure};
use storage_lab::Drive;

use super::layout::{BLOCK, COLD_REQUESTS, MIB};
use super::workloads::{Image, Pattern, Queue};

/// The MiB that repeats all over each image, so that every read can be checked.
pub struct Content(Vec<u8>);

impl Content {
    pub fn new() -> Self {
        let mut data = vec![0; 1 << 20];
        fastrand::Rng::with_seed(1).fill(&mut data);
        Self(data)
    }

    fn at(&self, offset: u64, length: u64) -> Result<&[u8]> {
        Ok(&self.0[usize::try_from(offset % MIB)?..][..usize::try_from(length)?])
    }

    pub fn write(&self, drive: &mut Drive, offset: u64, length: u64) -> Result<()> {
        Ok(drive.write(offset, self.at(offset, length)?)?)
    }

    fn read(&self, drive: &mut Drive, offset: u64, length: u64) -> Result<()> {
        let wanted = self.at(offset, length)?;
        let found = drive.read(offset, wanted.len())?;
        ensure!(
            found == wanted,
            "the data at {offset} is not what was written"
        );
        Ok(())
    }
}

/// What the connections of one queue share during a run.
pub struct RunningQueue<'a> {
    queue: Queue,
    content: &'a Content,
    /// Counts the requests to the image over all runs, so that each finds other blocks.
    position: &'a AtomicU64,
    requests: AtomicU64,
    /// When the last complete flush began. It is locked during a flush.
    last_flush: Mutex<Instant>,
}

impl<'a> RunningQueue<'a> {
    pub fn new(queue: Queue, content: &'a Content, position: &'a AtomicU64) -> Self {
        Self {
            queue,
            content,
            position,
            requests: AtomicU64::new(0),
            last_flush: Mutex::new(Instant::now()),
        }
    }

    /// Sends one request after the other while `goes_on`, and returns the seconds of each. A stream
    /// always goes through its whole image, and the large image stops before it gets warm.
    pub fn send_requests(&self, drive: &mut Drive, goes_on: impl Fn() -> bool) -> Result<Vec<f64>> {
        let mut latencies = Vec::new();
        loop {
            let number = self.requests.fetch_add(1, Ordering::Relaxed);
            let is_due = match self.queue.image {
                Image::Stream => number * MIB < Image::Stream.bytes(),
                Image::Large => number < COLD_REQUESTS && goes_on(),
                Image::Small(_) | Image::Qcow2 => goes_on(),
            };
            if !is_due {
                return Ok(latencies);
            }

            let start = Instant::now();
            self.send(drive, number)?;
            latencies.push(start.elapsed().as_secs_f64());
        }
    }

    fn send(&self, drive: &mut Drive, number: u64) -> Result<()> {
        let Self { queue, content, .. } = self;
        let position = self.position.fetch_add(1, Ordering::Relaxed);
        let block = queue.image.data_block(position);
        match queue.pattern {
            Pattern::Commit | Pattern::ColdCommit => {
                content.write(drive, block, BLOCK)?;
                Ok(drive.flush()?)
            }
            Pattern::CommitWithMergedFlush => {
                content.write(drive, block, BLOCK)?;
                self.share_flush(drive)
            }
            Pattern::CommitIntoHole => {
                content.write(drive, queue.image.hole_block(position), BLOCK)?;
                Ok(drive.flush()?)
            }
            Pattern::ColdWrite => content.write(drive, block, BLOCK),
            Pattern::Mix if [2, 5, 8].contains(&(number % 10)) => {
                content.write(drive, block, BLOCK)
            }
            Pattern::Mix | Pattern::ColdRead => content.read(drive, block, BLOCK),
            Pattern::SequentialWrite => content.write(drive, number * MIB, MIB),
            Pattern::SequentialRead | Pattern::SequentialReadOnWritersNode => {
                content.read(drive, number * MIB, MIB)
            }
        }
    }

    /// Returns once a flush is complete that began after this call.
    fn share_flush(&self, drive: &mut Drive) -> Result<()> {
        let written_at = Instant::now();
        let mut last_flush = self
            .last_flush
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if *last_flush <= written_at {
            let start = Instant::now();
            drive.flush()?;
            *last_flush = start;
        }
        Ok(())
    }
}

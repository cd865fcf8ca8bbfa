//! A stand-in for a guest: it writes through QEMU's real block layer, and keeps its record outside
//! of the node.

mod check;
mod drive;
mod history;
mod workload;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

pub use self::check::check_copies;
pub(crate) use self::check::check_structure;
pub use self::drive::{Drive, KillSwitch};
pub(crate) use self::drive::{image_options, is_end_of_qemu};
use self::history::{BLOCK_BYTES, History};
pub use self::workload::{DISKS, Workload};
use self::workload::{IMAGE_BYTES, Step};
use crate::host::{Host, PATIENCE, wait_until};

/// What a guest has seen.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The number of acknowledged flushes.
    pub flushes: u64,
    /// The longest time that a completed write took, with its flush.
    pub longest_pause: Duration,
    /// The I/O error or the hang that ended the guest.
    pub error: Option<String>,
    /// Whether QEMU ended under the guest, as it does when its node dies.
    pub was_killed: bool,
    history: History,
}

impl Record {
    fn take_step(&mut self, drive: &mut Drive, step: &Step) -> io::Result<()> {
        let offset = step.blocks.start * BLOCK_BYTES as u64;
        if step.discards {
            drive.discard(offset, self.history.discard(step.blocks.clone()))?;
        } else {
            drive.write(offset, &self.history.write(step.blocks.clone()))?;
        }
        if step.flushes {
            drive.flush()?;
            self.history.flush();
            self.flushes += 1;
        }
        Ok(())
    }

    fn note_end(&mut self, error: &io::Error) {
        if is_end_of_qemu(error) {
            self.was_killed = true;
        } else {
            self.error = Some(error.to_string());
        }
    }
}

/// How fast a guest writes, and how long it waits for its disk.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Pace {
    /// As its [`Workload`] says.
    Busy,
    /// A tenth of that, for runs and faults that last minutes.
    Slow,
}

impl Pace {
    fn stretch(self, time: Duration) -> Duration {
        match self {
            Self::Busy => time,
            Self::Slow => time * 10,
        }
    }
}

/// Writes until it is stopped or dropped, or until a request fails.
pub struct Guest {
    /// The writer stops when this is dropped.
    keep_writing: Sender<()>,
    flushes: Arc<AtomicU64>,
    writer: JoinHandle<Record>,
}

impl Guest {
    /// Creates `image`, and returns once its first data is flushed.
    pub fn start(host: &impl Host, image: &Path, workload: Workload, seed: u64) -> Result<Self> {
        Self::start_at(Pace::Busy, host, image, workload, seed)
    }

    pub fn start_at(
        pace: Pace,
        host: &impl Host,
        image: &Path,
        workload: Workload,
        seed: u64,
    ) -> Result<Self> {
        let mut drive = Drive::create(host, image, IMAGE_BYTES)?;
        drive.set_patience(pace.stretch(PATIENCE))?;
        let mut record = Record {
            history: History::new(seed),
            ..Record::default()
        };
        record
            .take_step(&mut drive, &workload.first_step())
            .with_context(|| format!("writing to {}", image.display()))?;

        let (keep_writing, stop) = mpsc::channel();
        let flushes = Arc::new(AtomicU64::new(record.flushes));
        let progress = Arc::clone(&flushes);
        let writer = std::thread::spawn(move || {
            let mut is_last = false;
            for mut step in workload.steps(seed) {
                // The last step flushes, so that the copies are idle when they are compared.
                step.flushes |= is_last;
                let start = Instant::now();
                if let Err(error) = record.take_step(&mut drive, &step) {
                    record.note_end(&error);
                    break;
                }
                record.longest_pause = record.longest_pause.max(start.elapsed());
                progress.store(record.flushes, Ordering::Relaxed);
                if is_last {
                    break;
                }
                is_last =
                    stop.recv_timeout(pace.stretch(step.rest)) != Err(RecvTimeoutError::Timeout);
            }
            record
        });
        Ok(Self {
            keep_writing,
            flushes,
            writer,
        })
    }

    pub fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Relaxed)
    }

    pub fn has_ended(&self) -> bool {
        self.writer.is_finished()
    }

    /// Waits until `more` further flushes are acknowledged.
    pub fn wait_for_flushes(&self, more: u64) -> Result<()> {
        let wanted = self.flushes() + more;
        wait_until("a guest's flushes", || {
            self.flushes() >= wanted || self.has_ended()
        })?;
        ensure!(
            self.flushes() >= wanted,
            "a guest's disk has failed, or its QEMU has ended"
        );
        Ok(())
    }

    /// Waits for one last write and its flush, unless the guest has ended.
    pub fn stop(self) -> Record {
        drop(self.keep_writing);
        self.writer
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

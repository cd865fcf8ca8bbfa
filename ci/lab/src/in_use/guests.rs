//! Guests that read and write all over the fixture's images through QEMU's block layer, and time
//! each request.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use storage_lab::Drive;

use super::ledger::{BLOCK_BYTES, Ledger};
use super::{CHUNK_BYTES, Fixture, IMAGES, image_path};
use crate::rack::Rack;

/// A guest writes to only so many blocks of each chunk, so that a long run needs no more space.
const SPOTS_PER_CHUNK: u64 = 4;

/// Every tenth transaction is as large as a small checkpoint of a database.
const TRANSACTION_WRITES: [u32; 10] = [1, 4, 2, 8, 1, 4, 2, 8, 1, 32];

const REST_MILLIS: std::ops::Range<u64> = 100..500;

/// A request that takes so long is printed with its time, to find its cause in the nodes' logs.
const LOGGED_PAUSE: Duration = Duration::from_secs(1);

/// Longer than any fault of the nemesis, and the recovery after it.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(20);

/// One guest for each image. Those of a node that goes down stay down.
pub(crate) struct BusyGuests {
    running: Vec<RunningGuest>,
    /// How often each server had booted when the guests began.
    boots: Vec<u32>,
}

struct RunningGuest {
    node: usize,
    longest_micros: Arc<AtomicU64>,
    /// The guest stops when this is dropped.
    keep_running: Option<Sender<()>>,
    thread: JoinHandle<(Ledger, Result<()>)>,
}

impl BusyGuests {
    /// Spreads the guests over `nodes`.
    pub(crate) fn start(
        rack: &Rack,
        fixture: &Fixture,
        nodes: &[usize],
        seed: u64,
    ) -> Result<Self> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut running = Vec::new();
        for (number, &node) in nodes.iter().cycle().take(IMAGES).enumerate() {
            let longest_micros = Arc::default();
            let mut guest = BusyGuest {
                node,
                drive: open_image(rack, node, number)?,
                chunks: fixture.chunks_per_image,
                random: random.fork(),
                ledger: Ledger::new(u64::from_be_bytes(cias_host::random::bytes()?)),
                longest_micros: Arc::clone(&longest_micros),
            };

            let (keep_running, stop) = mpsc::channel();
            let thread = std::thread::spawn(move || {
                let result = guest.run(&stop);
                (guest.ledger, result)
            });
            running.push(RunningGuest {
                node,
                longest_micros,
                keep_running: Some(keep_running),
                thread,
            });
        }

        Ok(Self {
            running,
            boots: rack.boot_counts(),
        })
    }

    /// Forgets the requests that are complete.
    pub(crate) fn measure_from_now(&self) {
        for guest in &self.running {
            guest.longest_micros.store(0, Ordering::Relaxed);
        }
    }

    /// Lets each guest end after its transaction.
    pub(crate) fn stop(&mut self) {
        for guest in &mut self.running {
            guest.keep_running = None;
        }
    }

    /// Fails if a guest has read wrong data, has seen an error on a node that stayed up, or if
    /// another node misses a flushed block. Returns the slowest request of each guest whose node
    /// stayed up.
    pub(crate) fn stop_and_check(mut self, rack: &Rack) -> Result<Vec<Duration>> {
        self.stop();
        rack.retry(|| {
            let have_ended = self.running.iter().all(|guest| guest.thread.is_finished());
            ensure!(have_ended, "a busy guest still waits for its disk");
            Ok(())
        })?;

        let mut pauses = Vec::new();
        for (number, guest) in self.running.into_iter().enumerate() {
            let RunningGuest { node, thread, .. } = guest;
            let name = format!("the busy guest of {} on server {node}", image_path(number));
            let (ledger, result) = thread.join().map_err(|_| anyhow!("{name} panicked"))?;

            let server = &rack.servers[node];
            if server.is_on()? && server.boot_count() == self.boots[node] {
                result.context(name.clone())?;
                let micros = guest.longest_micros.load(Ordering::Relaxed);
                pauses.push(Duration::from_micros(micros));
            } else if !result.as_ref().is_err_and(anyhow::Error::is::<io::Error>) {
                result.context(name.clone())?;
            }
            check_image(rack, node, number, &ledger).context(name)?;
        }
        Ok(pauses)
    }
}

/// Opens an image as Proxmox VE 9 does.
fn open_image(rack: &Rack, node: usize, number: usize) -> Result<Drive> {
    let path = rack.root_of(node)?.path(&image_path(number));
    let options = format!(
        "driver=raw,file.locking=off,file.aio=io_uring,file.filename={}",
        path.display()
    );
    let host = rack.servers[node].host_programs()?;
    let mut drive = Drive::open_queue(&host, &options, 1)?.remove(0);
    drive.set_patience(REQUEST_TIMEOUT)?;
    Ok(drive)
}

/// Reads the flushed blocks on the next node after `writer` that has a mount.
fn check_image(rack: &Rack, writer: usize, number: usize, ledger: &Ledger) -> Result<()> {
    let count = rack.servers.len();
    let reader = (1..=count)
        .map(|distance| (writer + distance) % count)
        .find(|node| rack.has_mount(*node))
        .context("no node has a mount")?;

    let mut drive = open_image(rack, reader, number)?;
    for offset in ledger.flushed_offsets() {
        let block = drive.read(offset, BLOCK_BYTES)?;
        ledger
            .check_stored(offset, &block)
            .with_context(|| format!("reading on server {reader}"))?;
    }
    Ok(())
}

struct BusyGuest {
    node: usize,
    drive: Drive,
    chunks: u64,
    random: fastrand::Rng,
    ledger: Ledger,
    longest_micros: Arc<AtomicU64>,
}

impl BusyGuest {
    fn run(&mut self, stop: &Receiver<()>) -> Result<()> {
        let first = self.random.usize(..TRANSACTION_WRITES.len());
        for writes in TRANSACTION_WRITES.into_iter().cycle().skip(first) {
            self.transact(writes)?;
            let rest = Duration::from_millis(self.random.u64(REST_MILLIS));
            if stop.recv_timeout(rest) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        Ok(())
    }

    /// Reads as many blocks as it writes, and flushes. One read comes while the writes are pending.
    fn transact(&mut self, writes: u32) -> Result<()> {
        for _ in 1..writes {
            self.read_spot()?;
        }
        for _ in 0..writes {
            let offset = self.draw_spot();
            let block = self.ledger.write(offset);
            self.timed("write", |drive| drive.write(offset, &block))?;
        }
        self.read_spot()?;

        self.timed("flush", Drive::flush)?;
        self.ledger.flush();
        Ok(())
    }

    fn read_spot(&mut self) -> Result<()> {
        let offset = self.draw_spot();
        let block = self.timed("read", |drive| drive.read(offset, BLOCK_BYTES))?;
        self.ledger.check_own_read(offset, &block)
    }

    fn draw_spot(&mut self) -> u64 {
        self.random.u64(..self.chunks * SPOTS_PER_CHUNK) * (CHUNK_BYTES / SPOTS_PER_CHUNK)
    }

    fn timed<T>(
        &mut self,
        kind: &str,
        request: impl FnOnce(&mut Drive) -> io::Result<T>,
    ) -> Result<T> {
        let start = Instant::now();
        let answer = request(&mut self.drive)?;
        let pause = start.elapsed();
        if pause >= LOGGED_PAUSE {
            let begin = humantime::format_rfc3339_millis(SystemTime::now() - pause);
            eprintln!(
                "lab: a {kind} on server {} has waited {pause:.1?}, from {begin}",
                self.node
            );
        }

        let micros = pause.as_micros().try_into()?;
        self.longest_micros.fetch_max(micros, Ordering::Relaxed);
        Ok(answer)
    }
}

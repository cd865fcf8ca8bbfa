//! Runs one workload once on one contender.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use storage_lab::Drive;

use super::contender::Contender;
use super::in_parallel;
use super::layout::MIB;
use super::requests::{Content, RunningQueue};
use super::workloads::{Hardware, Image, Pattern, Queue, WorkloadPlan};
use crate::measure::{cpu_seconds_of, peak_memory_of};

/// Neither node has the metadata server.
const GUESTS_NODE: usize = 1;
const OTHER_NODE: usize = 2;

const WARM_UP: Duration = Duration::from_millis(300);

/// What one run took. The measured requests have also paid for those beside them.
#[derive(Clone, Debug)]
pub struct Sample {
    pub seconds: f64,
    /// The seconds of each measured request.
    pub latencies: Vec<f64>,
    pub cpu_seconds: f64,
    pub disk_flushes: f64,
    pub peak_memory: f64,
}

/// A contender, and the images that it has.
pub struct WorkloadRunner {
    contender: Contender,
    content: Content,
    images: BTreeMap<String, StoredImage>,
}

#[derive(Default)]
struct StoredImage {
    /// How many requests it has had.
    position: AtomicU64,
    /// The chunks that creating and filling it have made.
    chunk_ids: BTreeSet<String>,
}

fn image_name(image: Image, hardware: Hardware, round: usize) -> String {
    match image {
        Image::Small(number) => format!("small-{number}"),
        Image::Large => "large".to_owned(),
        Image::Qcow2 => "thin".to_owned(),
        Image::Stream => format!("stream-{hardware:?}-{round}"),
    }
}

/// The MiB of data that the images of these `plans` have in the end.
pub fn stored_mib(plans: &[WorkloadPlan], rounds: usize) -> u64 {
    let mut images = BTreeSet::new();
    for plan in plans {
        for Queue { image, .. } in plan.queues() {
            let names = (0..rounds).map(|round| image_name(image, plan.hardware, round));
            images.extend(names.map(|name| (name, image.data_bytes())));
        }
    }
    images.iter().map(|(_, bytes)| bytes / MIB).sum()
}

impl WorkloadRunner {
    pub fn new(contender: Contender) -> Self {
        Self {
            contender,
            content: Content::new(),
            images: BTreeMap::new(),
        }
    }

    /// Sends requests for about `time`, or one whole stream.
    pub fn measure(&mut self, plan: &WorkloadPlan, round: usize, time: Duration) -> Result<Sample> {
        let name_of = |queue: Queue| image_name(queue.image, plan.hardware, round);
        for queue in plan.queues() {
            let name = name_of(queue);
            if !self.images.contains_key(&name) {
                let image = self.create_image(&name, queue)?;
                self.images.insert(name, image);
            }
        }
        self.prepare_caches(plan)?;

        // Queues on the same image share its QEMU.
        let mut drives: BTreeMap<String, Vec<Drive>> = BTreeMap::new();
        for queue in plan.queues() {
            if let Entry::Vacant(entry) = drives.entry(name_of(queue)) {
                let sharing = plan.queues().filter(|other| other.image == queue.image);
                let depth = sharing.map(|other| other.depth).sum();
                let opened =
                    self.contender
                        .open_image(node_of(queue), entry.key(), queue.image, depth)?;
                entry.insert(opened);
            }
        }
        let mut queues = Vec::new();
        for queue in plan.queues() {
            let name = name_of(queue);
            let connections = drives.get_mut(&name).context("an image is not open")?;
            queues.push((
                RunningQueue::new(queue, &self.content, &self.images[&name].position),
                connections.drain(..queue.depth).collect(),
            ));
        }

        let sample = self.contender.with_hardware(plan.hardware, || {
            if !plan.measured[0].pattern.is_sequential() {
                warm_up(&mut queues)?;
            }
            self.time_queues(plan, &mut queues, time)
        })?;
        drop(queues);
        self.contender.wait_until_images_closed()?;
        self.contender.require_two_copies()?;
        Ok(sample)
    }

    /// Creates the queue's image, and fills it unless the queue does that.
    fn create_image(&self, name: &str, queue: Queue) -> Result<StoredImage> {
        // `qemu-img create` already writes to the first chunk.
        let earlier_chunks = self.contender.chunk_ids();
        self.contender
            .create_image(GUESTS_NODE, name, queue.image)?;
        if queue.pattern == Pattern::SequentialWrite {
            return Ok(StoredImage::default());
        }

        let mut drive = self
            .contender
            .open_image(GUESTS_NODE, name, queue.image, 1)?
            .remove(0);
        for range in queue.image.data_ranges() {
            for offset in range.step_by(usize::try_from(MIB)?) {
                self.content.write(&mut drive, offset, MIB)?;
            }
            drive.flush()?;
        }
        drop(drive);
        self.contender.wait_until_images_closed()?;

        Ok(StoredImage {
            chunk_ids: &self.contender.chunk_ids() - &earlier_chunks,
            ..StoredImage::default()
        })
    }

    /// Leaves nothing to write back. Small images are then in the page cache, and others are not.
    fn prepare_caches(&self, plan: &WorkloadPlan) -> Result<()> {
        self.contender.drop_caches()?;
        for queue in plan.queues() {
            if matches!(queue.image, Image::Small(_)) {
                let name = image_name(queue.image, plan.hardware, 0);
                self.contender.cache_chunks(&self.images[&name].chunk_ids)?;
            }
        }
        Ok(())
    }

    fn time_queues(
        &self,
        plan: &WorkloadPlan,
        queues: &mut [(RunningQueue, Vec<Drive>)],
        time: Duration,
    ) -> Result<Sample> {
        let contender = &self.contender;
        let (measured, beside) = queues.split_at_mut(plan.measured.len());
        let cpu_before = contender.sum_over_processes(cpu_seconds_of)?;
        let flushes_before = contender.disk_flushes()?;

        let is_over = AtomicBool::new(false);
        let (seconds, latencies) = std::thread::scope(|scope| {
            let neighbour = scope.spawn(|| send_all(beside, || !is_over.load(Ordering::Relaxed)));
            let start = Instant::now();
            let latencies = send_all(measured, || start.elapsed() < time)
                .and_then(|latencies| self.complete_writes(plan, measured).map(|()| latencies));
            let seconds = start.elapsed().as_secs_f64();

            is_over.store(true, Ordering::Relaxed);
            neighbour
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            anyhow::Ok((seconds, latencies?))
        })?;

        let flushes = u32::try_from(contender.disk_flushes()? - flushes_before)?;
        ensure!(
            flushes > 0 || plan.measured[0].pattern != Pattern::SequentialWrite,
            "the loop devices received no flush"
        );
        Ok(Sample {
            seconds,
            latencies,
            cpu_seconds: contender.sum_over_processes(cpu_seconds_of)? - cpu_before,
            disk_flushes: flushes.into(),
            peak_memory: contender.sum_over_processes(peak_memory_of)?,
        })
    }

    /// Writes that were not flushed count only once they are on the disks.
    fn complete_writes(
        &self,
        plan: &WorkloadPlan,
        measured: &mut [(RunningQueue, Vec<Drive>)],
    ) -> Result<()> {
        let drive = &mut measured[0].1[0];
        match plan.measured[0].pattern {
            Pattern::ColdWrite | Pattern::Mix => Ok(drive.flush()?),
            Pattern::SequentialWrite => {
                drive.flush()?;
                // An unpatched MooseFS acknowledges a flush from memory.
                self.contender.sync()
            }
            _ => Ok(()),
        }
    }
}

/// Keeps what happens only once after an image is opened, such as Ceph's locking, out of a short run.
fn warm_up(queues: &mut [(RunningQueue, Vec<Drive>)]) -> Result<()> {
    let start = Instant::now();
    send_all(queues, || start.elapsed() < WARM_UP)?;
    for (_, drives) in queues {
        drives[0].flush()?;
    }
    Ok(())
}

fn node_of(queue: Queue) -> usize {
    if queue.pattern == Pattern::SequentialRead {
        OTHER_NODE
    } else {
        GUESTS_NODE
    }
}

/// Keeps all connections of the `queues` busy, and returns the seconds of each request.
fn send_all(
    queues: &mut [(RunningQueue, Vec<Drive>)],
    goes_on: impl Fn() -> bool + Sync,
) -> Result<Vec<f64>> {
    let connections = queues.iter_mut().flat_map(|(queue, drives)| {
        let queue = &*queue;
        drives.iter_mut().map(move |drive| (queue, drive))
    });
    let latencies = in_parallel(connections, |(queue, drive)| {
        queue.send_requests(drive, &goes_on)
    })?;
    Ok(latencies.concat())
}

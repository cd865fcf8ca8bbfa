//! Guests that write to images on `a_mfs` through QEMU's block layer. The host's `qemu-nbd` runs on
//! a node's mount and ends with that node, and the lab records each acknowledged flush.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use storage_lab::{DISKS, Guest, Pace, Record, Workload, check_copies};

use super::Rack;

/// Writers that go on until [`Self::stop_and_check`]. Those of a node that goes down stay down.
pub(crate) struct DiskWriters {
    /// Where the nodes have the images.
    directory: String,
    /// How often each server had booted when the writers began.
    boots: Vec<u32>,
    writers: Vec<DiskWriter>,
}

struct DiskWriter {
    node: usize,
    image: String,
    workload: Workload,
    guest: Guest,
}

/// What the writers have seen.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriterFigures {
    pub(crate) flushes: u64,
    /// The slowest write on a node that stayed up; `None` if none did.
    pub(crate) longest_pause: Option<Duration>,
}

impl DiskWriters {
    /// Starts a writer for each kind of disk on each of `nodes`. Their directory is named after
    /// `seed`.
    pub(crate) fn start(rack: &Rack, nodes: &[usize], pace: Pace, seed: u64) -> Result<Self> {
        let directory = format!("/mnt/mfs/a/writers-{seed}");
        rack.servers[nodes[0]].run(&format!(
            "mkdir {directory} && mfssettrashtime 0 {directory}"
        ))?;

        let mut random = fastrand::Rng::with_seed(seed);
        let mut writers = Vec::new();
        for &node in nodes {
            let host = rack.servers[node].host_programs()?;
            for (name, workload) in DISKS {
                let image = format!("{directory}/{node}-{name}");
                let path = host_path(rack, node, &image)?;
                let guest = Guest::start_at(pace, &host, &path, workload, random.u64(..))?;
                writers.push(DiskWriter {
                    node,
                    image,
                    workload,
                    guest,
                });
            }
        }

        Ok(Self {
            directory,
            boots: rack.boot_counts(),
            writers,
        })
    }

    /// Waits until the writers that have not ended get new writes flushed.
    pub(crate) fn wait_for_flushes(&self, rack: &Rack) -> Result<()> {
        // A stream seldom flushes, and the next flush of any writer may be under way already.
        let goals: Vec<(&DiskWriter, u64)> = self
            .writers
            .iter()
            .filter(|writer| writer.workload != Workload::Stream)
            .map(|writer| (writer, writer.guest.flushes() + 2))
            .collect();
        rack.retry(|| {
            for (DiskWriter { guest, image, .. }, goal) in &goals {
                ensure!(
                    guest.has_ended() || guest.flushes() >= *goal,
                    "the writer of {image} stands still"
                );
            }
            Ok(())
        })
    }

    /// Fails if a writer saw an error, a flushed block is missing, a qcow2 image is damaged, or two
    /// copies differ. Otherwise removes the images. All nodes must have their mounts.
    pub(crate) fn stop_and_check(self, rack: &Rack) -> Result<WriterFigures> {
        let boots = rack.boot_counts();
        let has_rebooted = |node: usize| boots[node] != self.boots[node];
        let stopped: Vec<(usize, String, Record)> = self
            .writers
            .into_iter()
            .map(|writer| (writer.node, writer.image, writer.guest.stop()))
            .collect();

        let mut figures = WriterFigures::default();
        let mut faults = Vec::new();
        for (node, image, mut record) in stopped {
            figures.flushes += record.flushes;
            if has_rebooted(node) {
                // The mount of a node that goes down may end before QEMU does.
                record.error = None;
            } else {
                ensure!(!record.was_killed, "the QEMU of {image} has ended");
                figures.longest_pause = figures.longest_pause.max(Some(record.longest_pause));
            }

            // A mount prefers its own node's copy, and a node that was down may have missed writes.
            let count = self.boots.len();
            let reader = (1..=count)
                .map(|distance| (node + distance) % count)
                .find(|other| has_rebooted(*other))
                .unwrap_or((node + 1) % count);
            if let Err(error) = check_image(rack, reader, &image, &record) {
                let fault = format!("{image}, read on server {reader}: {error:#}");
                // The next image may hang for minutes.
                rack.note(&fault);
                faults.push(fault);
            }
        }
        ensure!(faults.is_empty(), "{}", faults.join("\n"));

        rack.servers[0].run(&format!("rm -r {}", self.directory))?;
        Ok(figures)
    }
}

fn check_image(rack: &Rack, reader: usize, image: &str, record: &Record) -> Result<()> {
    let server = &rack.servers[reader];
    let blocks = record.check(&server.host_programs()?, &host_path(rack, reader, image)?);
    // A copy that is still being made is listed as valid, but has no checksum yet.
    let file_info = rack.retry(|| {
        let text = server
            .output(&format!("mfsfileinfo -c {image} 2>&1"))?
            .stdout;
        ensure!(
            text.contains("!!!") || !text.contains("can't get checksum"),
            "{text}"
        );
        Ok(text)
    })?;
    check_copies(&file_info).and(blocks)
}

fn host_path(rack: &Rack, node: usize, path: &str) -> Result<PathBuf> {
    rack.servers[node]
        .path(path)
        .with_context(|| format!("server {node} is off"))
}

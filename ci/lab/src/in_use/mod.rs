//! A cluster that is in use: large images, ordinary links and disks, the change log of a busy hour,
//! and guests that read and write all over their images (docs/dev/testing-failover.md).

mod change_log;
mod guests;
mod ledger;

use std::cell::Cell;

use anyhow::{Result, anyhow, ensure};
use storage_lab::Drive;

pub(crate) use self::guests::BusyGuests;
use self::ledger::BLOCK_BYTES;
use crate::cache;
use crate::rack::{Rack, reach_metadata_server};

const IMAGE_DIRECTORY: &str = "/mnt/mfs/a/in-use";

/// Each has its own guest.
const IMAGES: usize = 4;

const CHUNK_BYTES: u64 = 64 << 20;

/// The scale at which the images have 100 GiB, and the log is that of an hour.
const FULL_SCALE_PERCENT: u64 = 100;
const CHUNKS_AT_FULL_SCALE: u64 = 1600;
const WRITES_AT_FULL_SCALE: u64 = 2000 * 3600;

/// The option of the soak, the power cuts and the nemesis.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct InUseOption {
    /// Run on a cluster in use: 100 GiB of images, the log of a busy hour, links of 1 Gbit/s, flushes
    /// of 8 ms, and busy guests; PERCENT scales the images and the log
    #[arg(
        long = "in-use",
        id = "in_use",
        value_name = "PERCENT",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "100",
        value_parser = clap::value_parser!(u64).range(1..=1000)
    )]
    pub(crate) percent: Option<u64>,
}

impl InUseOption {
    /// Like [`Rack::form_cluster`]. With the option, the cluster has the images and slow hardware.
    pub(crate) fn form_cluster(self, rack: &mut Rack, nodes: usize) -> Result<Option<Fixture>> {
        let Some(percent) = self.percent else {
            rack.form_cluster(nodes)?;
            return Ok(None);
        };
        let fixture = Fixture {
            chunks_per_image: CHUNKS_AT_FULL_SCALE * percent / FULL_SCALE_PERCENT / IMAGES as u64,
            logged_writes: WRITES_AT_FULL_SCALE * percent / FULL_SCALE_PERCENT,
            filled_log: Cell::new(None),
        };
        reach_metadata_server(rack.net)?;

        let mut directory = rack.saved_directory(nodes);
        directory
            .as_mut_os_string()
            .push(format!("-in-use-{percent}"));
        cache::ensure(&directory, &[include_str!("mod.rs").into()], || {
            rack.form_cluster(nodes)?;
            fixture.create_images(rack)?;
            rack.use_exact_timers()?;
            rack.save_cluster(&directory)
        })?;

        rack.use_slow_hardware();
        rack.boot_saved_cluster(&directory, nodes)?;
        Ok(Some(fixture))
    }
}

/// What makes a rack's cluster one that is in use.
pub(crate) struct Fixture {
    chunks_per_image: u64,
    logged_writes: u64,
    /// The term and the Master's boot in which the log was filled. Either ends with a new log.
    filled_log: Cell<Option<(u64, u32)>>,
}

impl Fixture {
    /// Writes the last block of each chunk. The chunk then has its full length, and is copied like
    /// a full one, but its file is sparse, and so are those of its copies.
    fn create_images(&self, rack: &Rack) -> Result<()> {
        rack.wait_until_settled()?;
        rack.servers[0].run(&format!("mkdir {IMAGE_DIRECTORY}"))?;

        let chunks = self.chunks_per_image;
        let mut writers = Vec::new();
        for number in 0..IMAGES {
            let node = number % rack.servers.len();
            let host = rack.servers[node].host_programs()?;
            let path = rack.root_of(node)?.path(&image_path(number));
            let mut drive = Drive::create(&host, &path, chunks * CHUNK_BYTES)?;
            writers.push(std::thread::spawn(move || {
                (1..=chunks).try_for_each(|chunk| {
                    drive.write(chunk * CHUNK_BYTES - BLOCK_BYTES as u64, &[1; BLOCK_BYTES])?;
                    drive.flush()
                })
            }));
        }
        for writer in writers {
            writer.join().map_err(|_| anyhow!("a writer panicked"))??;
        }

        wait_for_copies(rack)?;
        rack.note(&format!("{IMAGES} images of {chunks} chunks each"));
        Ok(())
    }

    /// Gives the Master the log of the busy time, unless it still has that.
    pub(crate) fn fill_log(&self, rack: &Rack) -> Result<()> {
        let (master, term) = rack.wait_until_settled()?;
        let log = Some((term, rack.servers[master].boot_count()));
        if self.filled_log.get() == log {
            return Ok(());
        }

        change_log::fill(rack, master, self.logged_writes)?;
        self.filled_log.set(log);
        let (_, later_term) = rack.wait_until_settled()?;
        ensure!(later_term == term, "the Master has changed under the load");
        Ok(())
    }
}

fn image_path(number: usize) -> String {
    format!("{IMAGE_DIRECTORY}/{number}.raw")
}

/// Waits until no chunk lacks a copy, for as long as their number falls.
pub(crate) fn wait_for_copies(rack: &Rack) -> Result<()> {
    let mut left = rack.retry(|| rack.chunks_lacking_a_copy())?;
    if left > 0 {
        rack.note(&format!("{left} chunks still lack a copy"));
    }
    while left > 0 {
        left = rack.retry(|| {
            let now = rack.chunks_lacking_a_copy()?;
            ensure!(now < left, "{now} chunks lack a copy, and none is made");
            Ok(now)
        })?;
    }
    Ok(())
}

//! Many requests at a time, to one image and to several.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Result, bail, ensure};
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Drive, Node, wait_until};

use super::{
    CHUNK, IMAGE_BYTES, MIB, PAGE, create_image, leave_waiting, noise, on_each_drive, open_queue,
};

/// The first chunk belongs to `damaged.raw`, and the second to `whole.raw`.
fn start_with_two_images() -> Result<Option<Cluster>> {
    let Some(plan) = crate::plan(1) else {
        return Ok(None);
    };
    let cluster = plan.setting(Mount, "mfswritecachesize=16").start()?;
    let node = cluster.node(0);
    create_image(node, "damaged.raw", &[1; PAGE])?;
    create_image(node, "whole.raw", &[1; PAGE])?;
    Ok(Some(cluster))
}

/// QEMU reads the start of an image when it opens it, so this has to come afterwards.
fn lose_first_chunk(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(0);
    node.stop(Chunkserver)?;
    fs::remove_file(&node.chunk_files()[0])?;
    fs::remove_file(node.data().join(".chunkdb"))?;
    cluster.power_on(&[0])
}

fn use_whole_image(node: &Node) -> Result<()> {
    let [mut drive] = open_queue(node, "whole.raw")?;
    let data = noise(1, 2 * MIB);
    drive.write(0, &data)?;
    drive.flush()?;
    ensure!(drive.read(0, data.len())? == data, "the data differ");
    Ok(())
}

#[test]
fn reads_that_wait_for_a_lost_chunk_hold_up_no_other_image() -> Result<()> {
    let Some(cluster) = start_with_two_images()? else {
        return Ok(());
    };
    let mut drives: [Drive; 40] = open_queue(cluster.node(0), "damaged.raw")?;
    lose_first_chunk(&cluster)?;

    on_each_drive(&mut drives, |number, drive| {
        leave_waiting(drive, |drive| drive.read(CHUNK / 64 * (number + 8), PAGE))
    })?;
    use_whole_image(cluster.node(0))
}

#[test]
fn writes_that_wait_for_a_lost_chunk_hold_up_no_other_image() -> Result<()> {
    let Some(cluster) = start_with_two_images()? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let [mut drive] = open_queue(node, "damaged.raw")?;
    lose_first_chunk(&cluster)?;

    // Each of these takes a block of the cache, until the image gets no more.
    let is_held_up = |block: u64| {
        leave_waiting(&mut drive, |drive| drive.write(block << 16, &[2; PAGE])).is_ok()
    };
    assert!((0..1024).any(is_held_up));
    use_whole_image(node)
}

#[test]
fn writers_that_each_flush_share_their_syncs() -> Result<()> {
    const DEPTH: usize = 16;
    const WRITES: u64 = 400;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Master, "WRITES_DELAY_INIT = 0").start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &vec![1; DEPTH * PAGE])?;
    node.stop(Chunkserver)?;
    let slow_syncs =
        "strace -Dfqq --seccomp-bpf --trace=fdatasync -einject=fdatasync:delay_enter=30ms";
    node.start_under(Chunkserver, &slow_syncs.split(' ').collect::<Vec<_>>())?;
    cluster.wait_for_chunkservers(1)?;
    let mut drives: [Drive; DEPTH] = open_queue(node, "disk.raw")?;

    // Each writer counts in a page of its own until the power fails, and returns its last flush.
    let writes = AtomicU64::new(0);
    let count = |number: u64, drive: &mut Drive| {
        let is_flushed = |count: &u64| {
            let page = count.to_be_bytes().repeat(PAGE / 8);
            let result = drive.write(number * PAGE as u64, &page);
            writes.fetch_add(1, Relaxed);
            result.and_then(|()| drive.flush()).is_ok()
        };
        Ok((1..u64::MAX).take_while(is_flushed).last())
    };
    let syncs = || node.log(Chunkserver).matches("fdatasync(").count() as u64;
    let (flushed, syncs) = std::thread::scope(|scope| {
        let queue = scope.spawn(|| on_each_drive(&mut drives, count));
        let waited = wait_until("the writes", || writes.load(Relaxed) >= WRITES);
        let syncs = syncs();
        cluster.cut_power(&[0])?;
        waited?;
        anyhow::Ok((queue.join().expect("the writers do not panic")?, syncs))
    })?;
    assert!(syncs < WRITES / 2, "{syncs} syncs");

    cluster.power_on(&[0])?;
    let [mut drive] = open_queue(node, "disk.raw")?;
    for (page, flushed) in drive.read(0, DEPTH * PAGE)?.chunks(PAGE).zip(flushed) {
        let found = page.first_chunk().copied().map(u64::from_be_bytes);
        let newest = flushed.map(|count| count + 1);
        assert!(found == flushed || found == newest, "{found:?} {flushed:?}");
    }
    Ok(())
}

#[test]
fn blocks_that_are_ready_together_share_their_syncs_on_each_copy() -> Result<()> {
    /// Two whole blocks, and the start of a third.
    const LENGTH: usize = MIB / 8 + PAGE;
    const SYNCS_PER_BATCH: u64 = 2;

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &vec![1; LENGTH])?;
    node.stop(Mount)?;
    let slow_sender = "strace -Dfqq --seccomp-bpf --trace=writev -einject=writev:delay_enter=20ms";
    node.start_under(Mount, &slow_sender.split(' ').collect::<Vec<_>>())?;
    let [mut drive] = open_queue(node, "disk.raw")?;
    let syncs = || anyhow::Ok(node.data_flushes()? + cluster.node(1).data_flushes()?);

    // A probe of a disk, or a stall of the machine, can add syncs to a round.
    let mut counts = Vec::new();
    for seed in 0..20 {
        let data = noise(seed, LENGTH);
        let has_last_page = |copy: &Node| {
            let chunk = fs::read(&copy.chunk_files()[0]).unwrap_or_default();
            chunk.chunks(PAGE).any(|page| data.ends_with(page))
        };
        let before = syncs()?;
        drive.write(0, &data)?;
        // An earlier flush would hurry the last block.
        wait_until("both copies", || cluster.nodes().iter().all(has_last_page))?;
        drive.flush()?;

        counts.push(syncs()? - before);
        if counts.contains(&(2 * SYNCS_PER_BATCH)) {
            return Ok(());
        }
    }
    bail!("the rounds took {counts:?} syncs")
}

#[test]
fn a_flush_passes_the_writes_that_wait_until_they_are_stored() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &[1; PAGE])?;
    let [mut first, mut second, mut flusher] = open_queue(node, "disk.raw")?;
    flusher.write(0, &[2; PAGE])?;
    flusher.flush()?;

    // One write after the first flush is a trial, and a flush beside it lets more writes wait.
    node.pause(Chunkserver)?;
    leave_waiting(&mut first, |drive| drive.write(0, &[3; PAGE]))?;
    // This ends when the mount has logged its third write.
    let history = node.mount().join(".ophistory");
    node.run(
        "timeout",
        &[&"120", &"grep", &"-m3", &"cmd:write", &history],
    )?;

    // QEMU skips a flush unless a change has ended, and this one queues nothing in the mount.
    flusher.discard(CHUNK, MIB)?;
    flusher.flush()?;
    leave_waiting(&mut second, |drive| drive.write(MIB as u64, &[4; PAGE]))?;
    node.resume(Chunkserver)
}

#[test]
fn on_a_2_6_kernel_no_write_waits_for_the_disk() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;
    let node = cluster.node(0);
    node.start_under(Mount, &["setarch", "--uname-2.6"])?;
    create_image(node, "disk.raw", &[1; PAGE])?;
    let [mut drive] = open_queue(node, "disk.raw")?;
    drive.write(0, &[2; PAGE])?;
    drive.flush()?;

    node.pause(Chunkserver)?;
    drive.write(0, &[3; PAGE])?;
    node.resume(Chunkserver)
}

const SECTOR: usize = 512;
const WORKERS: usize = 8;

/// Neighbouring stripes share a block of MooseFS, and belong to different workers.
const STRIPE_SECTORS: usize = 300;

/// Stripes begin in these places: across the end of a chunk, and in a chunk of their own.
const AREAS: [u64; 2] = [CHUNK - 500_000 / 512 * 512, 5 * CHUNK];

/// What one worker's stripes must contain.
struct Stripes {
    worker: u64,
    content: [Vec<u8>; AREAS.len()],
}

impl Stripes {
    fn offset(&self, area: usize) -> u64 {
        AREAS[area] + self.worker * (STRIPE_SECTORS * SECTOR) as u64
    }

    fn check(&self, drive: &mut Drive) -> Result<()> {
        for (area, wanted) in self.content.iter().enumerate() {
            let offset = self.offset(area);
            let found = drive.read(offset, wanted.len())?;
            ensure!(found == *wanted, "the stripe at {offset} differs");
        }
        Ok(())
    }

    fn send_random_request(&mut self, drive: &mut Drive, random: &mut fastrand::Rng) -> Result<()> {
        let area = random.usize(..AREAS.len());
        let start = random.usize(..STRIPE_SECTORS);
        let longest = if random.bool() { 8 } else { STRIPE_SECTORS };
        let end = STRIPE_SECTORS.min(start + random.usize(1..=longest));
        let offset = self.offset(area) + (start * SECTOR) as u64;
        let bytes = &mut self.content[area][start * SECTOR..end * SECTOR];

        match random.u8(..10) {
            0..3 => {
                random.fill(bytes);
                drive.write(offset, bytes)?;
            }
            3 => {
                bytes.fill(0);
                drive.discard(offset, bytes.len())?;
            }
            4 => drive.flush()?,
            _ => ensure!(
                drive.read(offset, bytes.len())? == bytes,
                "the read at {offset} differs"
            ),
        }
        Ok(())
    }
}

#[test]
fn concurrent_reads_writes_discards_and_flushes_keep_every_byte() -> Result<()> {
    const REQUESTS: u64 = 150;

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.file_system("ext3").start()?;
    let (node, other) = (cluster.node(0), cluster.node(1));

    for (seed, name) in [(100, "disk.raw"), (200, "disk.qcow2")] {
        let image = node.mount().join(name);
        Drive::create(node, &image, IMAGE_BYTES)?;
        let mut drives: [Drive; WORKERS] = open_queue(node, name)?;
        let all = on_each_drive(&mut drives, |worker, drive| {
            let mut random = fastrand::Rng::with_seed(seed + worker);
            let content = AREAS.map(|_| vec![0; STRIPE_SECTORS * SECTOR]);
            let mut stripes = Stripes { worker, content };
            for request in 0..REQUESTS {
                // After a snapshot, the next write moves the chunk.
                if (worker, request) == (0, REQUESTS / 2) {
                    node.run(
                        "mfsmakesnapshot",
                        &[&image, &image.with_extension(seed.to_string())],
                    )?;
                }
                stripes.send_random_request(drive, &mut random)?;
            }
            drive.flush()?;
            Ok(stripes)
        })?;

        let mut reader = Drive::open_read_only(other, &other.mount().join(name))?;
        for stripes in all {
            stripes.check(&mut reader)?;
        }
        node.check_copies(&image)?;
    }
    Ok(())
}

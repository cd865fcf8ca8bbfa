//! What a read costs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result};
use nix::fcntl::{PosixFadviseAdvice::POSIX_FADV_DONTNEED, posix_fadvise};
use storage_lab::Daemon::{Chunkserver, Mount};
use storage_lab::{Node, wait_until};

use super::{MIB, PAGE, create_image, io_counter, noise, open_queue};

// Columns of `/sys/block/*/stat`.
const READ_REQUESTS: usize = 0;
const READ_SECTORS: usize = 2;

fn disk_counter(node: &Node, column: usize) -> Result<usize> {
    let device = node.data_device()?;
    let name = device.file_name().context("the device has no name")?;
    let counters = fs::read_to_string(Path::new("/sys/block").join(name).join("stat"))?;
    let counter = counters.split_whitespace().nth(column);
    Ok(counter.unwrap_or_default().parse()?)
}

#[test]
fn a_cold_small_read_is_one_request_to_the_disk() -> Result<()> {
    const READS: usize = 40;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Chunkserver, "HDD_TEST_SPEED = 0").start()?;
    let node = cluster.node(0);
    let data = noise(1, 12 * MIB);
    create_image(node, "disk.raw", &data)?;
    let [mut drive] = open_queue(node, "disk.raw")?;
    let chunk = File::open(&node.chunk_files()[0])?;
    posix_fadvise(chunk, 0, 0, POSIX_FADV_DONTNEED)?;

    // Going backwards keeps the kernel from reading ahead.
    let before = disk_counter(node, READ_REQUESTS)?;
    for number in (0..READS).rev() {
        let offset = MIB + (64 * number + 7) * PAGE;
        assert!(drive.read(offset as u64, PAGE)? == data[offset..][..PAGE]);
    }
    let requests = disk_counter(node, READ_REQUESTS)? - before;
    assert!((READS..READS * 5 / 4).contains(&requests), "{requests}");
    Ok(())
}

#[test]
fn the_disk_reads_ahead_only_of_a_sequential_reader() -> Result<()> {
    const REQUEST: usize = MIB / 8;
    const POSITIONS: [usize; 5] = [40, 10, 30, 20, 21];

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Chunkserver, "HDD_TEST_SPEED = 0").start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &noise(1, 8 * MIB))?;
    let [mut drive] = open_queue(node, "disk.raw")?;
    let chunk = File::open(&node.chunk_files()[0])?;
    posix_fadvise(chunk, 0, 0, POSIX_FADV_DONTNEED)?;

    let before = disk_counter(node, READ_SECTORS)?;
    for position in POSITIONS {
        drive.read((position * REQUEST) as u64, REQUEST)?;
    }
    let fetched = || anyhow::Ok((disk_counter(node, READ_SECTORS)? - before) * 512 / REQUEST);
    wait_until("the disk to read ahead", || {
        fetched().is_ok_and(|requests| requests > POSITIONS.len())
    })?;
    assert_eq!(fetched()?, POSITIONS.len() + 1);
    Ok(())
}

#[test]
fn a_small_read_costs_the_chunkserver_at_most_two_writes() -> Result<()> {
    const READS: usize = 200;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &noise(1, 8 * MIB))?;
    let [mut drive] = open_queue(node, "disk.raw")?;

    // The second write wakes the main thread, if the next read does not come soon enough.
    let before = io_counter(node, Chunkserver, "syscw")?;
    for number in 0..READS {
        drive.read((number * 257 % 2048 * PAGE) as u64, PAGE)?;
    }
    let writes = io_counter(node, Chunkserver, "syscw")? - before;
    assert!((READS..READS * 5 / 2).contains(&writes), "{writes}");
    Ok(())
}

#[test]
fn reading_backwards_fetches_nothing_twice() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Mount, "mfscachemode=DIRECT").start()?;
    let node = cluster.node(0);
    create_image(node, "file", &noise(1, 8 * MIB))?;
    let file = File::open(node.mount().join("file"))?;
    let read = |offset: usize| file.read_exact_at(&mut [0; PAGE], offset as u64);

    // The mount goes on reading ahead as long as the steps are short.
    let before = io_counter(node, Mount, "rchar")?;
    (0..4 * MIB).step_by(MIB / 4).try_for_each(read)?;
    (0..4 * MIB).step_by(4 * PAGE).rev().try_for_each(read)?;
    let fetched = io_counter(node, Mount, "rchar")? - before;
    assert!(fetched < 12 * MIB, "{fetched} bytes");
    Ok(())
}

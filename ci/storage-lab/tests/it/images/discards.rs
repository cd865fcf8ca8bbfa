//! A guest's discard frees space, and is as safe as a write.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Guest, Workload, wait_until};

use super::{MIB, PAGE, create_image, io_counter, noise, open_queue};

#[test]
fn a_discard_frees_space_and_sends_no_zeros() -> Result<()> {
    const KEPT: usize = PAGE + 512;

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.file_system("ext3").start()?;
    let (node, other) = (cluster.node(0), cluster.node(1));
    let mut data = noise(1, 8 * MIB);
    create_image(node, "disk.raw", &data)?;
    let [mut drive] = open_queue(node, "disk.raw")?;

    let before = io_counter(node, Mount, "wchar")?;
    drive.discard(KEPT as u64, 500 * MIB - KEPT)?;
    drive.flush()?;
    let sent = io_counter(node, Mount, "wchar")? - before;
    assert!(sent < MIB / 4, "{sent} bytes");

    for node in [node, other] {
        let chunks = node.chunk_files();
        assert_eq!(chunks.len(), 1);
        let sectors = fs::metadata(&chunks[0])?.blocks();
        assert!(sectors < 128, "{sectors} sectors");
    }
    data[KEPT..].fill(0);
    let [mut reader] = open_queue(other, "disk.raw")?;
    assert!(reader.read(0, data.len())? == data);
    node.check_copies(&node.mount().join("disk.raw"))
}

/// A chunkserver of an earlier release ends the chain in the same way.
#[test]
fn a_discard_whose_chain_breaks_is_repeated_as_zeros() -> Result<()> {
    /// What a MiB of discards takes on the wire.
    const DISCARD_BYTES: usize = 16 * 32;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &noise(1, MIB))?;
    let [mut drive] = open_queue(node, "disk.raw")?;

    let before = io_counter(node, Mount, "wchar")?;
    node.pause(Chunkserver)?;
    drive.discard(0, MIB)?;
    wait_until("the discards on the wire", || {
        let sockets = node.run("ss", &[&"-Htn", &"sport = 9422"]);
        let unread = |line: &str| line.split_whitespace().nth(1)?.parse::<usize>().ok();
        sockets.is_ok_and(|text| text.lines().map(unread).max() >= Some(Some(DISCARD_BYTES)))
    })?;
    node.kill(Chunkserver)?;
    node.start(Chunkserver)?;
    drive.flush()?;

    let sent = io_counter(node, Mount, "wchar")? - before;
    assert!(sent > MIB, "{sent} bytes");
    assert!(drive.read(0, MIB)? == vec![0; MIB]);
    Ok(())
}

#[test]
fn power_cuts_during_discards_lose_nothing_that_was_flushed() -> Result<()> {
    const GUESTS: u64 = 3;

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan
        .file_system("ext3")
        .setting(Master, "WRITES_DELAY_INIT = 0\nREPLICATIONS_DELAY_INIT = 0")
        .start()?;
    let (writer, reader) = (cluster.node(0), cluster.node(1));

    for seed in 1..=2 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut guests = Vec::new();
        for number in 0..GUESTS {
            let name = format!("{seed}-{number}.raw");
            let image = writer.mount().join(&name);
            let guest = Guest::start(writer, &image, Workload::Discards, random.u64(..))?;
            guests.push((name, guest));
        }
        guests[0].1.wait_for_flushes(random.u64(3..10))?;
        std::thread::sleep(Duration::from_millis(random.u64(..60)));

        cluster.cut_power(&[0, 1])?;
        cluster.power_on(&[0, 1])?;
        for (name, guest) in guests {
            let image = reader.mount().join(name);
            guest.stop().check(reader, &image)?;
            reader.check_copies(&image)?;
        }
    }
    Ok(())
}

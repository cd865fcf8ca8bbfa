//! A missing copy is made in the background, while guests go on writing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Guest, Node, Workload, wait_until};

use crate::copies::{HEADER_BYTES, shell, write};
use crate::master::{chunks_with_one_copy, lock_chunk};

const MIB: u64 = 1 << 20;

/// Node 0 has the Master and a mount. Of the other nodes, the first `running` have a chunkserver.
fn start(nodes: usize, running: usize) -> Result<Option<Cluster>> {
    let Some(mut plan) = crate::plan(nodes) else {
        return Ok(None);
    };
    plan = plan.daemons(0, &[Master, Mount]);
    for node in 1..nodes {
        plan = plan.daemons(node, if node <= running { &[Chunkserver] } else { &[] });
    }
    plan.setting(Master, "WRITES_DELAY_INIT = 0")
        .setting(Master, "REPLICATIONS_DELAY_INIT = 0")
        .setting(Master, "CHUNK_PROTECTION_SECONDS = 0")
        .start()
        .map(Some)
}

/// Writes through the Master's mount. `text` may have the escapes of `printf`.
fn write_at(cluster: &Cluster, file: &str, offset: u64, text: &str) -> Result<()> {
    let script = format!("{} oflag=seek_bytes seek={offset}", write(file, text));
    shell(cluster.node(0), &script).map(drop)
}

/// Gives the first chunk of a file this length. It needs no space, but is copied like a full one.
fn lengthen(cluster: &Cluster, file: &str, length: u64) -> Result<()> {
    write_at(cluster, file, length - 1, "x")
}

/// Limits what `node` sends.
fn limit_link(node: &Node, rate: &str) -> Result<()> {
    let limit = format!("tc qdisc replace dev eth0 root tbf rate {rate} burst 128k latency 20ms");
    node.run("sh", &[&"-c", &limit]).map(drop)
}

fn bytes_received(node: &Node) -> Result<u64> {
    let table = node.run("cat", &[&"/proc/net/dev"])?;
    let (_, counters) = table.split_once("eth0:").context("no eth0")?;
    let first = counters.split_whitespace().next();
    Ok(first.context("no counters")?.parse()?)
}

fn is_unfinished(chunk_file: &Path) -> bool {
    chunk_file.to_string_lossy().ends_with("_00000000.mfs")
}

/// The length of the data in the node's unfinished copy, if it has one.
fn unfinished_length(node: &Node) -> Option<u64> {
    let files = node.chunk_files();
    let file = files.iter().find(|file| is_unfinished(file))?;
    file.metadata().ok()?.len().checked_sub(HEADER_BYTES as u64)
}

/// Waits until nodes 1 and 2 have the same chunks with the same versions, and compares their data.
fn assert_copies_become_equal(cluster: &Cluster) -> Result<()> {
    let files = |node| cluster.node(node).chunk_files();
    let names = |node| -> Vec<_> {
        let name = |file: &PathBuf| file.file_name().map(ToOwned::to_owned);
        files(node).iter().map(name).collect()
    };
    wait_until("two copies of each chunk", || {
        names(1) == names(2) && chunks_with_one_copy(cluster).is_ok_and(|count| count == 0)
    })?;
    for (one, other) in files(1).iter().zip(files(2)) {
        let is_equal = fs::read(one)?[HEADER_BYTES..] == fs::read(other)?[HEADER_BYTES..];
        assert!(is_equal, "the copies of {} differ", one.display());
    }
    Ok(())
}

#[test]
fn a_write_does_not_wait_for_a_missing_copy() -> Result<()> {
    let Some(cluster) = start(4, 2)? else {
        return Ok(());
    };
    let (master, stopped, spare) = (cluster.node(0), cluster.node(2), cluster.node(3));
    shell(master, &write("written", "old"))?;
    shell(master, &write("untouched", "old"))?;
    // The Master knows the times of the last write and of the stop only in seconds.
    let later = SystemTime::now() + Duration::from_secs(2);
    wait_until("a later second", || SystemTime::now() > later)?;
    stopped.stop(Chunkserver)?;
    spare.start(Chunkserver)?;
    cluster.wait_for_chunkservers(2)?;

    // The only server that could take a copy takes none yet.
    spare.pause(Chunkserver)?;
    shell(master, &write("written", "new"))?;
    assert_eq!(chunks_with_one_copy(&cluster)?, 2);

    // After a clean stop, only the chunk that has changed is worth copying.
    spare.resume(Chunkserver)?;
    wait_until("the new copy", || {
        chunks_with_one_copy(&cluster).unwrap() < 2
    })?;
    assert_eq!(spare.chunk_files().len(), 1);

    cluster.node(1).stop(Chunkserver)?;
    stopped.start(Chunkserver)?;
    stopped.start(Mount)?;
    assert_eq!(shell(stopped, "cat written untouched")?, "newold");
    Ok(())
}

#[test]
fn a_write_waits_for_a_copy_if_the_only_one_is_on_a_read_only_disk() -> Result<()> {
    let Some(cluster) = start(3, 1)? else {
        return Ok(());
    };
    let (master, failing) = (cluster.node(0), cluster.node(1));
    shell(master, &write("file", "old"))?;
    failing.stop(Chunkserver)?;
    failing.run("mount", &[&"-oremount,ro", &"/run/node1/data"])?;
    let marked = format!("*{}\n", failing.data().display());
    fs::write(failing.disks_file(), marked)?;

    // The limit leaves only the copying that a writer waits for.
    master.set(Master, "CHUNKS_WRITE_REP_LIMIT = 0,0,0,0,4")?;
    master.reload(Master)?;
    cluster.node(2).start(Chunkserver)?;
    cluster.wait_for_chunkservers(1)?;
    failing.start(Chunkserver)?;

    shell(master, &write("file", "n"))?;
    cluster.node(2).start(Mount)?;
    assert_eq!(shell(cluster.node(2), "cat file")?, "nld");
    Ok(())
}

#[test]
fn writes_go_on_while_their_chunk_is_copied() -> Result<()> {
    /// Flipping these bits leaves the CRC32 of a block as it was.
    const SAME_CHECKSUM: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];
    assert_eq!(crc32fast::hash(&SAME_CHECKSUM), crc32fast::hash(&[0; 5]));

    let Some(cluster) = start(3, 1)? else {
        return Ok(());
    };
    let (master, source, target) = (cluster.node(0), cluster.node(1), cluster.node(2));
    let (image, other) = (master.mount().join("disk.raw"), 6 * MIB);
    let guest = Guest::start(master, &image, Workload::Overwrites, 1)?;
    lengthen(&cluster, "disk.raw", 64 * MIB)?;

    limit_link(source, "20mbit")?;
    target.start(Chunkserver)?;
    wait_until("the copy of the first blocks", || {
        unfinished_length(target) > Some(other)
    })?;
    limit_link(source, "2mbit")?;
    let escapes = SAME_CHECKSUM.map(|byte| format!(r"\\{byte:o}"));
    write_at(&cluster, "disk.raw", other, &escapes.concat())?;
    guest.wait_for_flushes(10)?;
    assert!(bytes_received(target)? < 32 * MIB);
    assert_eq!(chunks_with_one_copy(&cluster)?, 1);

    // The copy arrives although the guest never stops, and then gets its writes.
    limit_link(source, "10gbit")?;
    wait_until("the second copy", || {
        chunks_with_one_copy(&cluster).unwrap() == 0
    })?;
    guest.wait_for_flushes(3)?;
    let record = guest.stop();
    assert_copies_become_equal(&cluster)?;
    assert!(!master.log(Master).contains("status:"), "a copy has failed");

    source.stop(Chunkserver)?;
    target.start(Mount)?;
    record.check(target, &target.mount().join("disk.raw"))
}

#[test]
fn a_locked_chunk_is_copied_at_half_speed_and_then_only_caught_up() -> Result<()> {
    const LENGTH: u64 = 16 * MIB;
    /// What the link needs for that length.
    const LINK_TIME: Duration = Duration::from_millis(1340);

    let Some(cluster) = start(3, 1)? else {
        return Ok(());
    };
    let target = cluster.node(2);
    lengthen(&cluster, "file", LENGTH)?;
    let writer = lock_chunk(&cluster, "file")?;

    limit_link(cluster.node(1), "100mbit")?;
    target.start(Chunkserver)?;
    let mut began = Instant::now();
    wait_until("all blocks", || {
        let before = Instant::now();
        let length = unfinished_length(target);
        if length.is_none() {
            began = before;
        }
        length == Some(LENGTH)
    })?;
    // A slow machine can only make it longer.
    assert!(began.elapsed() > LINK_TIME * 3 / 2);

    let before = bytes_received(target)?;
    drop(writer);
    assert_copies_become_equal(&cluster)?;
    assert!(bytes_received(target)? - before < MIB);
    Ok(())
}

#[test]
fn a_chunk_that_is_truncated_while_it_is_copied_gets_an_equal_copy() -> Result<()> {
    let Some(cluster) = start(3, 1)? else {
        return Ok(());
    };
    let (master, source, target) = (cluster.node(0), cluster.node(1), cluster.node(2));
    shell(master, "yes | head -c 1M >file")?;
    lengthen(&cluster, "file", 32 * MIB)?;

    limit_link(source, "20mbit")?;
    target.start(Chunkserver)?;
    wait_until("the first blocks", || unfinished_length(target) > Some(MIB))?;
    shell(master, "truncate -s 100000 file")?;
    lengthen(&cluster, "file", 32 * MIB)?;
    limit_link(source, "10gbit")?;

    assert_copies_become_equal(&cluster)?;
    assert!(!master.log(Master).contains("status:"), "a copy has failed");
    Ok(())
}

#[test]
fn an_unfinished_copy_is_deleted_when_the_master_is_gone() -> Result<()> {
    let Some(cluster) = start(3, 1)? else {
        return Ok(());
    };
    let (master, target) = (cluster.node(0), cluster.node(2));
    lengthen(&cluster, "file", MIB)?;
    let _writer = lock_chunk(&cluster, "file")?;
    target.start(Chunkserver)?;
    wait_until("all blocks", || unfinished_length(target) == Some(MIB))?;

    master.kill(Master)?;
    wait_until("the deletion", || target.chunk_files().is_empty())
}

/// `CIAS_COPY_CUTS` asks for more rounds than one of each kind.
#[test]
fn power_cuts_during_a_copy_lose_no_flushed_block() -> Result<()> {
    const LENGTH: u64 = 8 * MIB;
    // The target, the source, the Master with the guest, and the whole site.
    const CUTS: [&[usize]; 4] = [&[2], &[1], &[0], &[0, 1, 2]];

    let Some(cluster) = start(3, 2)? else {
        return Ok(());
    };
    let (master, target) = (cluster.node(0), cluster.node(2));
    let rounds = std::env::var("CIAS_COPY_CUTS").map_or(Ok(CUTS.len()), |text| text.parse())?;
    for (seed, victims) in (1..).zip(CUTS.into_iter().cycle().take(rounds)) {
        let name = format!("{seed}.raw");
        let image = master.mount().join(&name);
        let guest = Guest::start(master, &image, Workload::Overwrites, seed)?;
        lengthen(&cluster, &name, LENGTH)?;
        target.kill(Chunkserver)?;
        guest.wait_for_flushes(3)?;
        let stale = target.chunk_files().pop().context("no chunk")?;

        // A progress beyond the length puts the cut near the catch-up, or just after it.
        let progress = fastrand::Rng::with_seed(seed).u64(..LENGTH * 3 / 2);
        println!("seed {seed}: cutting {victims:?} after {progress} bytes");
        limit_link(cluster.node(1), "100mbit")?;
        target.start(Chunkserver)?;
        wait_until("the progress of the copy", || {
            let newest = target.chunk_files().pop();
            let length = newest.as_ref().and_then(|file| file.metadata().ok());
            let has_replaced =
                target.chunk_files().len() as u64 == seed && newest != Some(stale.clone());
            has_replaced && length.is_some_and(|file| file.len() >= progress.min(LENGTH))
        })?;
        cluster.cut_power(victims)?;
        cluster.power_on(victims)?;

        let record = guest.stop();
        record.check(master, &image)?;
        assert_copies_become_equal(&cluster)?;
    }
    Ok(())
}

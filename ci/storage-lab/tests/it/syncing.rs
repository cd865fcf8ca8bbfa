//! What a chunkserver has acknowledged is on its disk.

mod added_disks;
mod peers;
mod requests;
mod torn;
mod zeros;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use storage_lab::{Cluster, Daemon::Chunkserver, Node, wait_until};

use self::peers::{BLOCK, Master, WHOLE, Writer, read};

/// Where the checksums and the data begin in a chunk's file.
const CHECKSUMS: usize = 4096;
const DATA: usize = 8192;

const NEVER_ENDS: &str = "delay_enter=3600s";

/// Nodes on which nothing syncs or reads chunks in the background.
fn quiet_nodes(count: usize, file_system: &'static str) -> Result<Option<Cluster>> {
    let settings = "HDD_HANG_TIMEOUT = 0\nHDD_TEST_SPEED = 0\nHDD_FSYNC_BEFORE_CLOSE = 0";
    crate::plan(count)
        .map(|plan| {
            plan.file_system(file_system)
                .setting(Chunkserver, settings)
                .create()
        })
        .transpose()
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut data = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut data);
    data
}

fn old_data() -> Vec<u8> {
    noise(0, 2 * BLOCK)
}

fn file_of(node: &Node, chunk: usize, version: usize) -> PathBuf {
    node.data()
        .join(format!("00/chunk_{chunk:016X}_{version:08X}.mfs"))
}

/// Starts a chunkserver with old data in the chunks 1 to `count`.
fn start_with_chunks(node: &Node, count: usize) -> Result<Master> {
    let mut master = Master::start(node, &[])?;
    for chunk in 1..=count {
        master.create(chunk)?;
        Writer::send(&[node], chunk, &[(0, &old_data())])?.acknowledged()?;
    }
    node.sync()?;
    Ok(master)
}

/// Starts the chunkserver again, with a `fault` of strace in the syncs of these files.
fn restart_with_fault(node: &Node, fault: &str, files: &[PathBuf]) -> Result<Master> {
    restart_with_injection(node, &[], "fsync,fdatasync", fault, files)
}

/// Starts the chunkserver again under `wrapper`, with a `fault` of strace in these system calls on
/// these files.
fn restart_with_injection(
    node: &Node,
    wrapper: &[&str],
    calls: &str,
    fault: &str,
    files: &[PathBuf],
) -> Result<Master> {
    node.stop(Chunkserver)?;
    node.sync()?;
    let trace = format!("--trace={calls}");
    let injection = format!("--inject={calls}:{fault}");
    let mut wrapper = [wrapper, &["strace", "-Dfqq", &trace, &injection]].concat();
    for file in files {
        // strace compares the names that the node's own processes see.
        let name = file.to_str().and_then(|name| name.split_once("/root"));
        wrapper.extend(["-P", name.context("the file is not on a node")?.1]);
    }
    Master::start(node, &wrapper)
}

fn wait_for_syncs(node: &Node, count: usize) -> Result<()> {
    wait_until(&format!("sync number {count}"), || {
        node.log(Chunkserver).matches("sync(").count() >= count
    })
}

#[test]
fn acknowledged_writes_survive_a_power_cut_along_the_chain() -> Result<()> {
    let Some(cluster) = quiet_nodes(2, "ext4")? else {
        return Ok(());
    };
    let chain = [cluster.node(0), cluster.node(1)];
    let _masters = [
        start_with_chunks(chain[0], 1)?,
        start_with_chunks(chain[1], 1)?,
    ];
    let mut data = noise(1, 100 * BLOCK);

    let _open = Writer::send(&chain, 1, &[(0, &data), (700, b"later")])?.acknowledged()?;
    cluster.cut_power(&[0, 1])?;

    data[700..705].copy_from_slice(b"later");
    for node in chain {
        // Nothing that was acknowledged may depend on the intent log, which stock MooseFS ignores.
        fs::write(node.data().join(".intents"), "")?;
        Master::start(node, &[])?;
        assert!(read(node, 1, 1, data.len())? == data);
    }
    Ok(())
}

#[test]
fn writes_that_arrive_during_a_sync_share_the_next() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    let _master = restart_with_fault(node, "delay_enter=1s", &[file_of(node, 1, 1)])?;

    Writer::send(&[node], 1, &[(0, &b"again"[..]); 60])?.acknowledged()?;

    let syncs = node.log(Chunkserver).matches("sync(").count();
    assert!((1..20).contains(&syncs), "{syncs} syncs");
    Ok(())
}

#[test]
fn a_burst_of_small_writes_is_one_batch_and_starts_no_thread() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    // After a restart, no earlier write is left to close a pipe or to sync its cleared intent.
    node.stop(Chunkserver)?;
    let _master = Master::start(node, &[])?;
    node.sync()?;
    let pid = node.pid(Chunkserver).context("the chunkserver has ended")?;
    // A chain's second thread reports through a pipe.
    let pipes = || -> Result<usize> {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
        let targets = descriptors.flat_map(|entry| fs::read_link(entry.path()));
        Ok(targets
            .filter(|target| target.to_string_lossy().starts_with("pipe:"))
            .count())
    };

    let idle_pipes = pipes()?;
    let mut writer = Writer::send(&[node], 1, &[])?;
    node.pause(Chunkserver)?;
    writer.send_more(&[(0, &b"again"[..]); 8])?;
    let before = node.data_flushes()?;
    node.resume(Chunkserver)?;
    let _open = writer.acknowledged()?;

    assert_eq!(pipes()?, idle_pipes);
    assert_eq!(node.data_flushes()? - before, 2);
    Ok(())
}

#[test]
fn a_slow_disk_takes_in_a_stream_during_the_sync_of_a_small_write() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let _master = start_with_chunks(node, 1)?;
    let write_to_frozen_disk = |keep_alives| -> Result<Writer> {
        let mut writer = Writer::send(&[node], 1, &[])?;
        node.freeze_data_disk()?;
        writer.send_more(&[(0, b"small")])?;
        for _ in 0..keep_alives {
            assert!(writer.keep_alive_comes_first()?);
        }
        Ok(writer)
    };

    // Keep-alives come once a second, so this write shows that the disk is slow.
    let first = write_to_frozen_disk(5)?;
    node.thaw_data_disk()?;
    let _open = first.acknowledged()?;

    // The sockets hold less than these 16 MiB. A server before this one would give up on them.
    let mut second = write_to_frozen_disk(1)?;
    let sent = second.send_more(&[(0, &old_data()[..BLOCK]); 256]);
    node.thaw_data_disk()?;
    sent?;
    second.acknowledged()?;
    Ok(())
}

#[test]
fn a_sync_holds_up_only_the_reads_of_its_own_blocks() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    start_with_chunks(node, 1)?;
    let _master = restart_with_fault(node, NEVER_ENDS, &node.chunk_files())?;

    // While the intent waits for the disk, all blocks still have their old content.
    let mut writer = Writer::send(&[node], 1, &[])?;
    node.freeze_data_disk()?;
    writer.send_more(&[(BLOCK, b"new")])?;
    assert!(writer.keep_alive_comes_first()?);
    assert!(read(node, 1, 1, 2 * BLOCK)? == old_data());

    node.thaw_data_disk()?;
    wait_for_syncs(node, 1)?;
    std::thread::scope(|scope| {
        let unsynced = scope.spawn(|| read(node, 1, 1, 2 * BLOCK));
        assert!(read(node, 1, 1, BLOCK)? == old_data()[..BLOCK]);
        assert!(writer.keep_alive_comes_first()?);
        cluster.cut_power(&[0])?;
        assert!(unsynced.join().is_ok_and(|result| result.is_err()));
        Ok(())
    })
}

#[test]
fn a_failed_sync_is_never_acknowledged() -> Result<()> {
    let Some(cluster) = quiet_nodes(2, "ext4")? else {
        return Ok(());
    };
    let (bad, good) = (cluster.node(0), cluster.node(1));
    start_with_chunks(bad, 4)?;
    let _other = start_with_chunks(good, 7)?;
    let files = [(1, 1), (2, 1), (3, 1), (5, 0), (6, 0), (7, 0)]
        .map(|(chunk, version)| file_of(bad, chunk, version));
    // After three times EIO the whole disk would be out of service, and refuse everything anyway.
    let mut master = restart_with_fault(bad, "error=EREMOTEIO", &files)?;
    let write = |chain: &[&Node], chunk| Writer::send(chain, chunk, &[(0, b"new")])?.acknowledged();

    assert!(write(&[bad, good], 1).is_err());
    assert!(write(&[good, bad], 2).is_err());
    assert!(master.change(3, 2, None, WHOLE).is_err());
    assert!(master.create(5).is_err());
    assert!(master.change(4, 1, Some(6), WHOLE).is_err());
    assert!(master.replicate(7, good).is_err());
    write(&[bad, good], 4)?;

    // Linux reports a lost page only once. Under another name, the open file's syncs succeed again.
    let _open = Writer::send(&[bad], 1, &[])?;
    fs::rename(&files[0], bad.data().join("renamed"))?;
    assert!(write(&[bad], 1).is_err());
    Ok(())
}

#[test]
fn acknowledged_chunk_operations_survive_a_power_cut() -> Result<()> {
    let Some(cluster) = quiet_nodes(2, "ext4")? else {
        return Ok(());
    };
    let (node, source) = (cluster.node(0), cluster.node(1));
    let _other = start_with_chunks(source, 4)?;
    let mut master = start_with_chunks(node, 3)?;
    let files = || {
        node.chunk_files()
            .into_iter()
            .map(|file| (fs::read(&file).ok(), file))
            .collect::<Vec<_>>()
    };

    for operation in [
        "create",
        "version",
        "truncate",
        "duplicate",
        "duplicate a part",
        "replicate",
        "delete",
    ] {
        match operation {
            "create" => master.create(5),
            "version" => master.change(1, 2, None, WHOLE),
            "truncate" => master.change(2, 2, None, 1000),
            "duplicate" => master.change(3, 1, Some(6), WHOLE),
            "duplicate a part" => master.change(3, 1, Some(7), 1000),
            "replicate" => master.replicate(4, source),
            _ => master.delete(3),
        }?;
        let acknowledged = files();
        cluster.cut_power(&[0])?;
        assert!(files() == acknowledged, "{operation}");
        master = Master::start(node, &[])?;
    }

    for (chunk, version, length) in [
        (1, 2, WHOLE),
        (2, 2, 1000),
        (4, 1, WHOLE),
        (5, 1, 0),
        (6, 1, WHOLE),
        (7, 1, 1000),
    ] {
        let mut wanted = old_data();
        wanted.truncate(length);
        wanted.resize(2 * BLOCK, 0);
        assert!(
            read(node, chunk, version, 2 * BLOCK)? == wanted,
            "chunk {chunk}"
        );
    }
    Ok(())
}

#[test]
fn a_chunk_that_moved_between_disks_survives_a_power_cut() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let _master = start_with_chunks(node, 1)?;
    let second = node.state(Chunkserver).join("disk");
    fs::create_dir(&second)?;

    // The default reserve would take the whole system disk.
    fs::write(
        node.disks_file(),
        format!("<{}\n{} =-1MiB\n", node.data().display(), second.display()),
    )?;
    node.reload(Chunkserver)?;
    wait_until("the move", || node.chunk_files().is_empty())?;
    // A read waits for the end of the move.
    read(node, 1, 1, BLOCK)?;
    cluster.cut_power(&[0])?;

    assert_eq!(node.chunk_files(), Vec::<PathBuf>::new());
    Master::start(node, &[])?;
    assert!(read(node, 1, 1, 2 * BLOCK)? == old_data());
    Ok(())
}

#[test]
fn a_power_cut_keeps_the_ids_and_no_stale_list_of_chunks() -> Result<()> {
    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    Master::start(node, &[])?;
    cluster.cut_power(&[0])?;
    assert_eq!(fs::read(node.data().join(".metaid"))?, 9_u64.to_be_bytes());
    assert_eq!(
        fs::read(node.state(Chunkserver).join("chunkserverid.mfs"))?[..2],
        [0, 7]
    );

    start_with_chunks(node, 1)?;
    node.stop(Chunkserver)?;
    let list = node.data().join(".chunkdb");
    assert!(list.exists());
    node.sync()?;
    let scans = || node.log(Chunkserver).matches(": complete").count();
    let earlier_scans = scans();
    node.start(Chunkserver)?;
    wait_until("the scan", || scans() > earlier_scans)?;
    cluster.cut_power(&[0])?;
    assert!(!list.exists());
    Ok(())
}

#[test]
fn checksums_by_multiplication_are_plain_crc32() -> Result<()> {
    const FOLDING_CONSTANT: [u8; 8] = 0x1_5444_2bd4_u64.to_le_bytes();

    let Some(cluster) = quiet_nodes(1, "ext4")? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let _master = start_with_chunks(node, 1)?;
    let pid = node.pid(Chunkserver).context("the chunkserver has ended")?;
    let program = fs::read(format!("/proc/{pid}/exe"))?;
    assert!(program.windows(8).any(|bytes| bytes == FOLDING_CONSTANT));

    // The chunkserver refuses a write if it computes another checksum than the writer.
    let data = noise(1, 600);
    let writes: Vec<_> = (1..600)
        .map(|length| (length * 7, &data[..length]))
        .collect();
    Writer::send(&[node], 1, &writes)?.acknowledged()?;

    let file = fs::read(file_of(node, 1, 1))?;
    assert_eq!(
        file[CHECKSUMS..][..4],
        crc32fast::hash(&file[DATA..][..BLOCK]).to_be_bytes()
    );
    Ok(())
}

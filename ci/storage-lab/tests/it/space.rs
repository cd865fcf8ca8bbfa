//! Full, hung and failed disks damage nothing.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Child;

use anyhow::{Result, ensure};
use nix::sys::statvfs::{Statvfs, statvfs};
use storage_lab::Daemon::{Chunkserver, Master};
use storage_lab::{Cluster, Drive, Guest, Host, Node, Plan, Workload, wait_until};
use tempfile::{NamedTempFile, TempPath};

use crate::images::{create_image, leave_waiting, open_queue};

const PAGE: usize = 4096;
const BLOCK: usize = 64 << 10;

/// Where the data begin in a chunk's file.
const CHUNK_HEADER: usize = 8192;

const HANG_MESSAGE: &str = "has written nothing for";

fn start_with_small_disks(plan: Plan) -> Result<Cluster> {
    plan.data_mib(120)
        .setting(Chunkserver, "HDD_LEAVE_SPACE_DEFAULT = 1MiB")
        .setting(Master, "REPLICATIONS_DELAY_INIT = 0")
        .start()
}

fn write_flushed(path: &Path, data: &[u8]) -> Result<()> {
    let mut file = File::create(path)?;
    file.write_all(data)?;
    Ok(file.sync_all()?)
}

/// Takes every free block of the data disk for a file that is not MooseFS's.
fn fill_disk(node: &Node) -> Result<()> {
    let mut file = File::create(node.data().join("filler"))?;
    for size in [1 << 20, PAGE, PAGE] {
        while file.write_all(&vec![1; size]).is_ok() {}
        node.sync()?;
    }
    Ok(())
}

/// Leaves the only data disk less than its reserve until the result is dropped. Chunks that exist
/// can still be written.
pub fn leave_no_space_for_chunks(node: &Node) -> Result<TempPath> {
    let free = |path: &Path| statvfs(path).map(|it| it.blocks_available() * it.fragment_size());
    // A new Master reports no space until it has added it up.
    wait_until("free space", || free(&node.mount()) != Ok(0))?;
    let filler = NamedTempFile::new_in(node.data())?.into_temp_path();
    let length = free(&node.data())? - (32 << 20);
    node.run("fallocate", &[&"-l", &length.to_string(), &filler])?;
    wait_until("a full storage", || free(&node.mount()) == Ok(0))?;
    Ok(filler)
}

/// Starts a process that fills a block of the file with `n`, and flushes it.
fn start_writer(node: &Node, name: &str, block: usize) -> Result<Child> {
    let line = format!(
        "tr '\\0' n </dev/zero | dd of=\"$0\" bs={BLOCK} seek={block} count=1 iflag=fullblock \
         conv=notrunc,fsync status=none"
    );
    let mut shell = node.command("sh");
    Ok(shell
        .args(["-c", &line])
        .arg(node.mount().join(name))
        .spawn()?)
}

fn wait_for_success(mut process: Child) -> Result<()> {
    wait_until("the end of a process that uses the mount", || {
        !matches!(process.try_wait(), Ok(None))
    })?;
    ensure!(
        process.wait()?.success(),
        "a process got an error from the mount"
    );
    Ok(())
}

/// Waits until so many chunks on the node have an `n` at `offset`.
fn wait_for_new_data(node: &Node, chunks: usize, offset: usize) -> Result<()> {
    let is_new = |data: &Vec<u8>| data.get(CHUNK_HEADER + offset) == Some(&b'n');
    wait_until("the new data on a disk", || {
        node.chunk_files()
            .iter()
            .flat_map(fs::read)
            .filter(is_new)
            .count()
            == chunks
    })
}

fn valid_copies(node: &Node, name: &str) -> usize {
    let info = node.run("mfsfileinfo", &[&node.mount().join(name)]);
    info.unwrap_or_default().matches("status:VALID").count()
}

#[test]
fn a_write_to_full_disks_waits_and_damages_nothing() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = start_with_small_disks(plan.file_system("ext3"))?;
    let nodes = [cluster.node(0), cluster.node(1)];
    for name in ["grows", "sparse"] {
        write_flushed(&nodes[0].mount().join(name), &[b'o'; PAGE])?;
    }
    nodes.into_iter().try_for_each(fill_disk)?;

    // The second write stores its first page, and stops at the hole after it.
    let mut writers = [
        start_writer(nodes[0], "grows", 1)?,
        start_writer(nodes[0], "sparse", 0)?,
    ];
    wait_for_new_data(nodes[0], 1, 0)?;
    for name in ["grows", "sparse"] {
        let mut reader = nodes[1].command("cp");
        wait_for_success(
            reader
                .arg(nodes[1].mount().join(name))
                .arg("/dev/null")
                .spawn()?,
        )?;
    }

    // One copy is not enough.
    fs::remove_file(nodes[0].data().join("filler"))?;
    nodes[0].sync()?;
    wait_for_new_data(nodes[0], 1, BLOCK)?;
    for writer in &mut writers {
        assert!(writer.try_wait()?.is_none());
    }

    fs::remove_file(nodes[1].data().join("filler"))?;
    nodes[1].sync()?;
    writers.into_iter().try_for_each(wait_for_success)?;
    let grown = [vec![b'o'; PAGE], vec![0; BLOCK - PAGE], vec![b'n'; BLOCK]].concat();
    for (name, wanted) in [("grows", &grown[..]), ("sparse", &grown[BLOCK..])] {
        let path = nodes[0].mount().join(name);
        assert!(fs::read(&path)? == wanted, "{name}");
        assert_eq!(valid_copies(nodes[0], name), 2, "{name}");
        nodes[0].check_copies(&path)?;
    }
    Ok(())
}

#[test]
fn space_can_be_freed_through_a_mount_on_which_many_writers_wait() -> Result<()> {
    const WRITERS: usize = 14;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = start_with_small_disks(plan)?;
    let node = cluster.node(0);
    let ballast = node.mount().join("ballast");
    write_flushed(&ballast, &vec![1; 2 << 20])?;
    for number in 0..WRITERS {
        write_flushed(&node.mount().join(number.to_string()), &[b'o'; PAGE])?;
    }
    fill_disk(node)?;

    let mut writers = Vec::new();
    for number in 0..WRITERS {
        writers.push(start_writer(node, &number.to_string(), 0)?);
        wait_for_new_data(node, number + 1, 0)?;
    }
    assert!(writers[0].try_wait()?.is_none());
    // MooseFS deletes unused chunks within minutes, but shortens one at once.
    wait_for_success(node.command("truncate").arg("-s1").arg(&ballast).spawn()?)?;
    wait_for_success(node.command("rm").arg(ballast).spawn()?)?;
    writers.into_iter().try_for_each(wait_for_success)
}

#[test]
fn a_read_passes_a_write_and_a_flush_that_wait_for_space() -> Result<()> {
    const HOLE: u64 = 1 << 20;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = start_with_small_disks(plan)?;
    let node = cluster.node(0);
    create_image(node, "disk.raw", &[b'o'; PAGE])?;
    let [mut writer, mut reader, mut overlapping] = open_queue(node, "disk.raw")?;
    fill_disk(node)?;

    writer.write(HOLE, &vec![b'n'; BLOCK])?;
    leave_waiting(&mut writer, Drive::flush)?;
    assert_eq!(reader.read(0, PAGE)?, [b'o'; PAGE]);
    assert_eq!(reader.read(2 * HOLE, PAGE)?, [0; PAGE]);

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| overlapping.read(HOLE, PAGE));
        reader.read(0, PAGE)?;
        fs::remove_file(node.data().join("filler"))?;
        node.sync()?;
        assert_eq!(
            waiting.join().expect("a read does not panic")?,
            [b'n'; PAGE]
        );
        Ok(())
    })
}

#[test]
fn a_new_cluster_shows_its_size_and_what_other_files_take() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    let gib = |blocks: fn(&Statvfs) -> u64| {
        statvfs(&node.mount()).map_or(0, |space| (blocks(&space) * space.fragment_size()) >> 30)
    };
    wait_until("a size", || gib(Statvfs::blocks) > 0)?;
    assert_eq!(gib(Statvfs::blocks), 15);

    node.run("fallocate", &[&"-l", &"10G", &node.data().join("other")])?;
    wait_until("less free space", || gib(Statvfs::blocks_available) == 5)
}

#[test]
fn writers_go_on_without_a_disk_that_hangs() -> Result<()> {
    hang_disk_of_node_1(1)
}

/// A write goes to the writer's own chunkserver first, so here the last one in its chain hangs.
#[test]
fn writers_go_on_when_another_nodes_disk_hangs() -> Result<()> {
    hang_disk_of_node_1(0)
}

fn hang_disk_of_node_1(writer_node: usize) -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.setting(Chunkserver, "HDD_HANG_TIMEOUT = 4").start()?;
    let node = cluster.node(writer_node);
    let image = node.mount().join("disk.raw");
    let guest = Guest::start(&node, &image, Workload::Overwrites, 1)?;
    guest.wait_for_flushes(3)?;

    cluster.node(1).freeze_data_disk()?;
    guest.wait_for_flushes(5)?;
    let record = guest.stop();
    // A mount gives a chunkserver up only after 80 s, if that keeps the connection alive.
    assert!(record.longest_pause.as_secs() < 60);

    cluster.node(1).thaw_data_disk()?;
    cluster.wait_for_chunkservers(2)?;
    let reader = cluster.node(1 - writer_node);
    record.check(&reader, &reader.mount().join("disk.raw"))
}

#[test]
fn the_only_copy_serves_again_when_its_disk_stops_hanging() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Chunkserver, "HDD_HANG_TIMEOUT = 3").start()?;
    let node = cluster.node(0);
    let image = node.mount().join("disk.raw");
    let guest = Guest::start(&node, &image, Workload::Overwrites, 1)?;
    guest.wait_for_flushes(3)?;

    node.freeze_data_disk()?;
    wait_until("the hang to be noticed", || {
        node.log(Chunkserver).contains(HANG_MESSAGE)
    })?;
    node.thaw_data_disk()?;
    cluster.wait_for_chunkservers(1)?;
    guest.wait_for_flushes(5)?;
    guest.stop().check(&node, &image)
}

#[test]
fn a_disk_that_is_busy_with_other_writes_stays_in_service() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.create()?;
    let (busy, hanging) = (cluster.node(0), cluster.node(1));
    busy.set(Chunkserver, "HDD_HANG_TIMEOUT = 6")?;
    hanging.set(Chunkserver, "HDD_HANG_TIMEOUT = 10")?;
    cluster.power_on(&[0, 1])?;

    // A stand-in for the kernel's statistics of the device, seen only inside this cluster.
    let statistics = File::create(busy.disks_file().with_file_name("stat"))?;
    let mount = "mount --bind /run/node0/stat /sys/dev/block/$(mountpoint -d /run/node0/data)/stat";
    busy.run("sh", &[&"-c", &mount])?;

    hanging.freeze_data_disk()?;
    busy.freeze_data_disk()?;
    let mut sectors = 0;
    wait_until("the idle disk to be given up", || {
        sectors += 8;
        let written = statistics.write_all_at(format!("0 0 0 0 0 0 {sectors} 0").as_bytes(), 0);
        written.is_ok() && hanging.log(Chunkserver).contains(HANG_MESSAGE)
    })?;
    assert!(!busy.log(Chunkserver).contains(HANG_MESSAGE));
    Ok(())
}

#[test]
fn an_idle_disk_that_fails_is_taken_out_of_service() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan
        .setting(Chunkserver, "HDD_HANG_TIMEOUT = 6\nHDD_TEST_SPEED = 0")
        .start()?;
    let node = cluster.node(0);
    write_flushed(&node.mount().join("file"), &[b'o'; PAGE])?;
    assert_eq!(valid_copies(node, "file"), 2);

    cluster.node(1).fail_data_disk()?;
    wait_until("the disk to be given up", || {
        cluster
            .node(1)
            .log(Chunkserver)
            .contains("errors occurred in")
    })?;
    wait_until("the loss of its copy", || valid_copies(node, "file") == 1)?;
    wait_for_success(start_writer(node, "file", 1)?)
}

#[test]
fn the_background_test_finds_a_decayed_copy_of_a_busy_chunk() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan
        .setting(Chunkserver, "HDD_MIN_TEST_INTERVAL = 3")
        .start()?;
    let node = cluster.node(0);
    let path = node.mount().join("file");
    write_flushed(&path, &vec![b'o'; 2 * BLOCK])?;

    let copy = File::options()
        .write(true)
        .open(&cluster.node(1).chunk_files()[0])?;
    copy.write_all_at(b"decay", (CHUNK_HEADER + BLOCK).try_into()?)?;
    let file = File::options().write(true).open(&path)?;
    wait_until("the test to find the decay", || {
        let written = file
            .write_all_at(&[b'o'; PAGE], 0)
            .and_then(|()| file.sync_data());
        written.is_ok()
            && cluster
                .node(1)
                .log(Chunkserver)
                .contains("crc error (data block 1)")
    })?;
    assert!(fs::read(cluster.node(1).mount().join("file"))? == vec![b'o'; 2 * BLOCK]);
    Ok(())
}

#[test]
fn a_writer_goes_on_without_a_copy_whose_disk_refuses_changes() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let (node, refusing) = (cluster.node(0), cluster.node(1));
    write_flushed(&node.mount().join("file"), &[b'o'; PAGE])?;

    // Like a read-only disk that is being drained, this one stays in service.
    refusing.run("chattr", &[&"+i", &refusing.data().join(".intents")])?;
    let drained = format!("*{}\n", refusing.data().display());
    fs::write(refusing.disks_file(), drained)?;
    refusing.reload(Chunkserver)?;
    wait_for_success(start_writer(node, "file", 1)?)
}

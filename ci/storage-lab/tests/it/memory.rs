//! How much memory the daemons take from the kernel.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use anyhow::{Context, Result};
use storage_lab::Daemon::Master;
use storage_lab::{Daemon, Node, output_of, wait_until};

use crate::connection::{CLIENT_PORT, Connection, KEEP_ALIVE};
use crate::images::freshness::{open_direct, read_byte};
use crate::replay::saves::with_tools;

const MIB: usize = 1 << 20;
const PAGE: usize = 4096;

// Columns of `/proc/PID/stat`.
const PAGE_FAULTS: usize = 9;
const RESIDENT_PAGES: usize = 23;

fn counter(node: &Node, daemon: Daemon, column: usize) -> Result<usize> {
    let pid = node.pid(daemon).context("the daemon has ended")?;
    let line = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    Ok(line.split(' ').nth(column).unwrap_or_default().parse()?)
}

#[test]
fn a_large_block_is_used_again_without_page_faults() -> Result<()> {
    const PACKETS: usize = 100;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);
    let mut client = Connection::open(node, CLIENT_PORT)?;

    // The server allocates a block for each packet, and frees it before it answers the next.
    let before = counter(node, Master, PAGE_FAULTS)?;
    for _ in 0..PACKETS {
        client.send(KEEP_ALIVE, &vec![0; MIB])?;
        client.setting("WORKING_USER")?;
    }
    let faults = counter(node, Master, PAGE_FAULTS)? - before;
    assert!(faults < PACKETS * MIB / PAGE / 4, "{faults} page faults");
    Ok(())
}

#[test]
fn the_servers_of_a_small_file_system_need_little_memory() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let node = cluster.node(0);
    fs::write(node.mount().join("file"), "data")?;

    // The limits leave room for a build without optimisation, and for huge pages.
    for (daemon, most_mib) in [(Master, 300), (Daemon::Chunkserver, 120)] {
        let mib = counter(node, daemon, RESIDENT_PAGES)? * PAGE / MIB;
        assert!(mib < most_mib, "{daemon:?} has {mib} MiB");
    }
    Ok(())
}

#[test]
fn a_busy_metadata_server_stays_below_64_mib() -> Result<()> {
    // This uses each of the server's tables, and logs 12 MB.
    const WORK: &str = r#"echo >file && mfssetfacl -m u:7:r file && mfsmakesnapshot -p file copy
        python3 -Sc 'import os
for n in range(100): os.setxattr("file", "user.a", bytes(40000 + n))'"#;

    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    with_tools(node, WORK)?;
    let mib = counter(node, Master, RESIDENT_PAGES)? * PAGE / MIB;
    assert!(mib < 64, "the server has {mib} MiB");
    Ok(())
}

/// The compiler turns `malloc` with `memset` into `calloc`, so any table may come from there.
#[test]
fn calloc_clears_a_large_block_that_was_used_before() -> Result<()> {
    const PATCHES: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../builder/storage/patches/moosefs"
    );
    const PROGRAM: &str = "int main(void) {
        for (size_t size = 10; size < 9000000; size *= 3) {
            free(memset(malloc(size), 1, size));
            if (memchr(calloc(size, 1), 1, size)) return 1;
        }
    }";
    const SCRIPT: &str = r#"cat "$0"/*-Reuse-large-blocks-* | patch -p1
        musl-gcc --static -include stdlib.h -include string.h -Wl,--wrap=malloc,--wrap=free *.c
        ./a.out"#;

    // A machine that has built MooseFS has the compiler.
    if crate::plan(1).is_none() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("main.c"), PROGRAM)?;
    let mut shell = Command::new("sh");
    output_of(shell.args(["-ec", SCRIPT, PATCHES]).current_dir(&directory)).map(drop)
}

#[test]
fn a_chunkserver_keeps_no_block_for_each_chunk_that_is_read() -> Result<()> {
    // A block for each of these would take 62 MiB.
    const CHUNKS: u64 = 1000;

    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(1);
    let before = counter(node, Daemon::Chunkserver, RESIDENT_PAGES)?;
    let file = fs::File::create(node.mount().join("disk"))?;
    for chunk in 0..CHUNKS {
        file.write_all_at(b"x", chunk << 26)?;
    }
    file.sync_all()?;

    let file = open_direct(node)?;
    for chunk in 0..CHUNKS {
        assert_eq!(read_byte(&file, chunk << 26)?, Some(b'x'));
    }
    let pages = counter(node, Daemon::Chunkserver, RESIDENT_PAGES)?.saturating_sub(before);
    let mib = pages * PAGE / MIB;
    assert!(mib < 45, "the chunkserver has grown by {mib} MiB");
    Ok(())
}

#[test]
fn a_chunkserver_does_not_keep_the_checksums_of_all_idle_chunks() -> Result<()> {
    const KEPT: u64 = 2048;
    const EXCESS: u64 = 200;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Daemon::Mount]).start()?;
    let node = cluster.node(0);
    let tracer = ["strace", "-Df", "--seccomp-bpf", "--trace=pread64"];
    node.start_under(Daemon::Chunkserver, &tracer)?;
    cluster.wait_for_chunkservers(1)?;
    let file = fs::File::create(node.mount().join("disk"))?;
    for chunk in 0..KEPT + EXCESS {
        file.write_all_at(b"x", chunk << 26)?;
    }
    file.sync_all()?;

    let pid = node.pid(Daemon::Chunkserver).context("it has ended")?;
    // The background test always has a few open.
    wait_until("the chunks to be closed", || {
        let open = output_of(Command::new("ls").args(["-l", &format!("/proc/{pid}/fd")]));
        open.is_ok_and(|files| files.matches("chunk_").count() < 50)
    })?;

    // A chunk's header is read along with its checksums.
    let headers_read = || node.log(Daemon::Chunkserver).matches("\"MFSC 1.").count() as u64;
    let before = headers_read();
    let file = open_direct(node)?;
    for chunk in 0..KEPT + EXCESS {
        assert_eq!(read_byte(&file, chunk << 26)?, Some(b'x'));
    }
    let read_again = headers_read() - before;
    assert!(read_again >= EXCESS / 2, "{read_again}");
    Ok(())
}

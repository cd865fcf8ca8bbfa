//! How much memory the daemons take from the kernel.

use std::fs;

use anyhow::{Context, Result};
use storage_lab::Daemon::Master;
use storage_lab::{Daemon, Node};

use crate::connection::{CLIENT_PORT, Connection, KEEP_ALIVE};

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

//! Without a fault, a request costs as many packets and syncs as it did in CIAS 0.4.0, also with
//! the storage key.

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::Duration;

use anyhow::Result;
use nix::fcntl::{FallocateFlags, OFlag, fallocate};
use nix::sys::statvfs::statvfs;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, detach_descriptors};

use super::freshness::{LEASE, Page, read_byte};
use super::{CHUNK, IMAGE_BYTES, PAGE, create_image};

const PAGE_BYTES: u64 = PAGE as u64;

/// Timers add packets now and then, so the median of so many rounds counts.
const ROUNDS: u64 = 7;

/// What a read costs depends on the handle's lease, so each round begins without one. And after
/// half a second a chunkserver closes an idle chunk and syncs `.intents`, which no request waits for.
const PAUSE: Duration = LEASE.saturating_add(Duration::from_millis(500));

// The types of packets, from `MFSCommunication.h`.
/// The mount's requests to the Master, without `STATFS` and the periodic reports.
const MASTER_REQUESTS: RangeInclusive<u32> = 404..=699;
const DATA_REQUESTS: RangeInclusive<u32> = 200..=255;
/// The Master's orders and questions to chunkservers.
const ORDERS: RangeInclusive<u32> = 100..=399;
const GREETING: u32 = u32::from_be_bytes(*b"KEY1");

/// The packets from the mount to the Master, from the mount to chunkservers, and from the Master to
/// chunkservers. Then the syncs of the Master, and those of both chunkservers together. Last, the
/// greetings with which the mount and the chunkservers begin a proof of the storage key.
type Cost = [usize; 6];

/// Gets the number of the round.
type Request<'a> = &'a dyn Fn(u64) -> Result<()>;

/// How many of the buffers in strace's output begin with one of these types.
fn count_packets(trace: &str, types: RangeInclusive<u32>) -> usize {
    let buffers = trace.split('"').filter_map(|text| text.get(..16));
    buffers
        .filter_map(|start| u32::from_str_radix(&start.replace(r"\x", ""), 16).ok())
        .filter(|kind| types.contains(kind))
        .count()
}

fn count_syncs(trace: &str) -> usize {
    ["sync(", "syncfs(", "sync_file_range("]
        .map(|call| trace.matches(call).count())
        .iter()
        .sum()
}

/// Node 0 has the Master and the mount, and the other two have the copies.
fn start_traced() -> Result<Option<Cluster>> {
    let Some(plan) = crate::plan(3) else {
        return Ok(None);
    };
    let cluster = plan
        .with_key()
        .daemons(0, &[])
        .daemons(1, &[])
        .daemons(2, &[])
        .setting(Master, "WRITES_DELAY_INIT = 0")
        .setting(Chunkserver, "HDD_HANG_TIMEOUT = 0\nHDD_TEST_SPEED = 0")
        .start()?;
    let strace = [
        "strace",
        "-Dfqqxx",
        "--seccomp-bpf",
        "--trace=write,writev,sendto,/sync",
    ];
    for (node, daemon) in [(0, Master), (1, Chunkserver), (2, Chunkserver), (0, Mount)] {
        cluster.node(node).start_under(daemon, &strace)?;
    }
    cluster.wait_for_chunkservers(2)?;
    Ok(Some(cluster))
}

fn total_cost(cluster: &Cluster) -> Result<Cost> {
    let node = cluster.node(0);
    // The Master answers only when it has handled and synced all that came before.
    statvfs(&node.mount())?;
    let (mount, master) = (node.log(Mount), node.log(Master));
    let chunkservers = cluster.node(1).log(Chunkserver) + &cluster.node(2).log(Chunkserver);
    Ok([
        count_packets(&mount, MASTER_REQUESTS),
        count_packets(&mount, DATA_REQUESTS),
        count_packets(&master, ORDERS),
        count_syncs(&master),
        count_syncs(&chunkservers),
        count_packets(&(mount + &chunkservers), GREETING..=GREETING),
    ])
}

fn median_cost(cluster: &Cluster, request: Request) -> Result<Cost> {
    let mut columns: [Vec<usize>; 6] = Default::default();
    for round in 1..=ROUNDS {
        std::thread::sleep(PAUSE);
        let before = total_cost(cluster)?;
        request(round)?;
        let after = total_cost(cluster)?;
        for (index, column) in columns.iter_mut().enumerate() {
            column.push(after[index] - before[index]);
        }
    }
    Ok(columns.map(|mut column| {
        column.sort_unstable();
        column[column.len() / 2]
    }))
}

fn check_costs(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(0);
    let open = |name: &str, flags: OFlag| {
        create_image(node, name, &vec![0xaa; 16 * PAGE])?;
        let mut options = File::options();
        options.read(true).write(true).custom_flags(flags.bits());
        anyhow::Ok(options.open(node.mount().join(name))?)
    };
    let direct = open("direct", OFlag::O_DIRECT)?;
    let cached = open("cached", OFlag::empty())?;
    let growing = open("growing", OFlag::O_DIRECT)?;
    growing.set_len(PAGE_BYTES)?;
    let closed = node.mount().join("closed");
    fs::write(&closed, [0xaa; PAGE])?;

    let write = |file: &File, offset: u64| {
        file.write_all_at(&Page([0xaa; PAGE]).0, offset)?;
        Ok(file.sync_data()?)
    };
    let discard = |round: u64| {
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(
            &direct,
            mode,
            (round * PAGE_BYTES).try_into()?,
            PAGE.try_into()?,
        )?;
        Ok(direct.sync_data()?)
    };
    let overwrite = |_| write(&direct, 0);
    let cached_overwrite = |_| write(&cached, 0);
    let append = |round| write(&growing, round * PAGE_BYTES);
    let begin_chunk = |round| write(&direct, round * CHUNK);
    let flush = |_| Ok(direct.sync_data()?);
    let read = |_| read_byte(&direct, 0).map(drop);
    let read_hole = |_| read_byte(&direct, (ROUNDS + 1) * CHUNK).map(drop);
    let resize = |round| Ok(direct.set_len(IMAGE_BYTES + round * CHUNK)?);
    let stat = |_| Ok(fs::metadata(&closed).map(drop)?);
    let read_file = |_| Ok(fs::read(&closed).map(drop)?);
    let list_and_read = |round| {
        for entry in node.mount().read_dir()? {
            entry?.metadata()?;
        }
        read_file(round)
    };
    // Each write and each discard is followed by a flush.
    let requests: [(&str, Request, Cost); 12] = [
        ("overwrite", &overwrite, [2, 3, 0, 0, 4, 0]),
        ("cached overwrite", &cached_overwrite, [2, 3, 0, 0, 4, 0]),
        ("append", &append, [2, 3, 0, 1, 4, 0]),
        ("new chunk", &begin_chunk, [2, 3, 2, 2, 8, 0]),
        ("discard", &discard, [4, 3, 0, 0, 4, 0]),
        ("idle flush", &flush, [0, 0, 0, 0, 0, 0]),
        ("read", &read, [1, 1, 0, 0, 0, 0]),
        ("read of a hole", &read_hole, [2, 0, 0, 0, 0, 0]),
        ("resize", &resize, [1, 0, 0, 1, 0, 0]),
        ("stat", &stat, [1, 0, 0, 0, 0, 0]),
        ("cat", &read_file, [2, 0, 0, 0, 0, 0]),
        ("ls -l and cat", &list_and_read, [4, 0, 0, 0, 0, 0]),
    ];

    let [.., greetings] = total_cost(cluster)?;
    assert!(greetings > 0, "the trace shows no proof of the key");

    let mut changes = Vec::new();
    for (name, request, wanted) in requests {
        let found = median_cost(cluster, request)?;
        if found != wanted {
            changes.push(format!("{name}: found {found:?}, wanted {wanted:?}"));
        }
    }
    assert!(changes.is_empty(), "{changes:#?}");
    Ok(())
}

#[test]
fn the_usual_requests_cost_no_further_packet_or_sync() -> Result<()> {
    let Some(cluster) = start_traced()? else {
        return Ok(());
    };
    // A program of another test would flush the files that it inherits.
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| detach_descriptors().and_then(|()| check_costs(&cluster)));
        thread.join().expect("the test's assertions hold")
    })
}

//! What the metadata server tells its clients and its chunkservers.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Node, wait_until};

use crate::connection::{CLIENT_PORT, Connection, STATFS};
use crate::copies::{shell, write};

const CHUNKSERVER_PORT: u16 = 9420;
const DATA_PORT: u16 = 9422;

const REGISTER: u32 = 100;
const CURRENT_LOAD: u32 = 103;
const MASTER_ACK: u32 = 104;
const CREATE: u32 = 110;
const REPLICATE: u32 = 150;
const CHUNK_OPERATION: u32 = 152;
const READ_CHUNK: u32 = 432;
const WRITE_CHUNK: u32 = 434;
const TRUNCATE: u32 = 464;

// The first byte of a `REGISTER`.
const BEGIN: u8 = 60;
const END: u8 = 62;
const LEAVE: u8 = 63;

/// Connects a stand-in for an empty chunkserver.
fn register(node: &Node, port: u16) -> Result<Connection> {
    const VERSION: [u8; 4] = [0, 4, 57, 10];
    const TOTAL_SPACE: [u8; 8] = (1_u64 << 40).to_be_bytes();

    let mut server = Connection::open(node, CHUNKSERVER_PORT)?;
    let fields: [&[u8]; 7] = [
        &[BEGIN],
        &VERSION,
        &node.address().octets(),
        &port.to_be_bytes(),
        &[0; 12],
        &TOTAL_SPACE,
        &[0; 24],
    ];
    server.send(REGISTER, &fields.concat())?;
    server.wait_for(&[MASTER_ACK])?;
    server.send(REGISTER, &[END])?;
    Ok(server)
}

/// Asks for the first chunk of a file. A refusal would come before the answer to a later question.
fn is_write_accepted(client: &mut Connection, inode: u32) -> Result<bool> {
    client.send(
        WRITE_CHUNK,
        [2, inode, 0].map(u32::to_be_bytes).as_flattened(),
    )?;
    client.send(STATFS, &[0, 0, 0, 3])?;
    let is_refused = client.wait_for(&[WRITE_CHUNK + 1, STATFS + 1])?.0 != STATFS + 1;
    if is_refused {
        client.answer_to(STATFS)?;
    }
    Ok(!is_refused)
}

/// Asks to write the first chunk of `file`, and does not wait for the answer.
pub fn begin_write(cluster: &Cluster, file: &str) -> Result<Connection> {
    // Without this flag, the server refuses until it has added up the free space.
    const MAY_USE_RESERVE: u8 = 4;

    let inode = cluster.node(0).mount().join(file).metadata()?.ino();
    let head = [2, inode.try_into()?, 0].map(u32::to_be_bytes);
    let request = [head.as_flattened(), &[MAY_USE_RESERVE]].concat();
    let mut client = Connection::change_and_ask(cluster, "writer")?;
    client.send(WRITE_CHUNK, &request)?;
    Ok(client)
}

/// Asks to write the first chunk of `file`. Returns the connection, which has the chunk's lock if
/// there is no refusal, and the answer without its id.
pub fn ask_to_write(cluster: &Cluster, file: &str) -> Result<(Connection, Vec<u8>)> {
    let mut client = begin_write(cluster, file)?;
    let answer = client.answer_to(WRITE_CHUNK)?.split_off(4);
    Ok((client, answer))
}

/// Locks the first chunk of `file` for as long as the connection lasts.
pub fn lock_chunk(cluster: &Cluster, file: &str) -> Result<Connection> {
    let (client, answer) = ask_to_write(cluster, file)?;
    assert!(answer.len() > 1, "refused with {answer:?}");
    Ok(client)
}

/// How many chunks with a goal of two copies have only one, as the server reports it to CIAS.
pub fn chunks_with_one_copy(cluster: &Cluster) -> Result<u32> {
    const CHUNK_MATRIX: u32 = 516;
    // A byte of status comes first. Each goal has a row of 11 counts.
    const CELL: usize = 1 + (2 * 11 + 1) * 4;

    let mut query = Connection::open(cluster.node(0), CLIENT_PORT)?;
    query.send(CHUNK_MATRIX, &[])?;
    let matrix = query.answer_to(CHUNK_MATRIX)?;
    Ok(u32::from_be_bytes(matrix[CELL..CELL + 4].try_into()?))
}

#[test]
fn an_unfinished_copy_is_not_counted() -> Result<()> {
    const UNKNOWN_OPERATION: u8 = 6;

    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    shell(cluster.node(0), &write("file", "data"))?;

    // The stand-in answers as an unpatched chunkserver does, and so gets an ordinary replication.
    let mut target = register(cluster.node(0), DATA_PORT)?;
    target.send(CURRENT_LOAD, &[0; 6])?;
    let order = loop {
        let (kind, body) = target.wait_for(&[CHUNK_OPERATION, REPLICATE])?;
        if kind == REPLICATE {
            break body;
        }
        target.send(kind + 1, &[&body[..], &[UNKNOWN_OPERATION]].concat())?;
    };
    assert_eq!(chunks_with_one_copy(&cluster)?, 1);

    target.send(REPLICATE + 1, &[&order[..12], &[0]].concat())?;
    wait_until("the second copy", || {
        chunks_with_one_copy(&cluster).unwrap() == 0
    })
}

#[test]
fn a_write_waits_for_a_scan_only_after_the_start() -> Result<()> {
    const TRY_AGAIN: u8 = 45;

    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    shell(master, &write("file", "old"))?;
    let _scanning = register(master, DATA_PORT)?;
    shell(master, &write("file", "new"))?;

    // The scan may find the second copy, which a write would make stale.
    master.set(Master, "REPLICATIONS_DELAY_INIT = 600")?;
    master.reload(Master)?;
    assert_eq!(ask_to_write(&cluster, "file")?.1, [TRY_AGAIN]);
    Ok(())
}

#[test]
fn a_busy_chunkserver_with_little_space_gets_its_copy() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    // No copy may be made up for later.
    let plan = plan.setting(Master, "CHUNKS_WRITE_REP_LIMIT = 0,0,0,0,0");
    let cluster = plan.data_mib(768).daemons(1, &[]).start()?;
    shell(cluster.node(0), &write("busy", "data"))?;
    let _writer = lock_chunk(&cluster, "busy")?;
    cluster.node(1).start(Chunkserver)?;
    cluster.wait_for_chunkservers(2)?;

    shell(cluster.node(0), &write("new", "data"))?;
    assert_eq!(cluster.node(0).chunk_files().len(), 2);
    Ok(())
}

#[test]
fn a_writer_is_also_sent_to_a_chunkserver_that_is_just_leaving() -> Result<()> {
    const HEAD_BYTES: usize = 25;
    const SERVER_BYTES: usize = 14;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Master, "WRITES_DELAY_INIT = 0");
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    let node = cluster.node(0);
    // The metadata server reads from the newer connection first.
    let (mut staying, mut leaving) = (register(node, 1)?, register(node, 2)?);
    let file = File::create(node.mount().join("file"))?;
    let inode = file.metadata()?.ino().try_into()?;
    let mut client = Connection::change_and_ask(&cluster, "writer")?;
    client.answer_to(STATFS)?;
    wait_until("a new chunk", || {
        is_write_accepted(&mut client, inode).unwrap()
    })?;
    leaving.wait_for(&[CREATE])?;
    let success = [&staying.wait_for(&[CREATE])?.1[..8], &[0]].concat();

    // The pause brings the last answer and the departure into one turn of the server's loop.
    node.pause(Master)?;
    staying.send(CREATE + 1, &success)?;
    leaving.send(CREATE + 1, &success)?;
    leaving.send(REGISTER, &[LEAVE])?;
    node.resume(Master)?;

    assert_eq!(
        client.answer_to(WRITE_CHUNK)?.len(),
        HEAD_BYTES + 2 * SERVER_BYTES
    );
    Ok(())
}

#[test]
fn no_chunk_is_called_lost_while_its_server_scans() -> Result<()> {
    const CHUNK_LOST: u8 = 8;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Master, "WRITES_DELAY_INIT = 0").start()?;
    let node = cluster.node(0);
    let path = node.mount().join("file");
    fs::write(&path, "data")?;
    let request = [2, path.metadata()?.ino().try_into()?, 0].map(u32::to_be_bytes);
    node.kill(Chunkserver)?;
    wait_until("the removal of the chunkserver", || {
        node.log(Master).contains("fully removed")
    })?;
    let mut client = Connection::change_and_ask(&cluster, "reader")?;
    let mut is_lost = || {
        client.send(READ_CHUNK, request.as_flattened()).unwrap();
        client.answer_to(READ_CHUNK).unwrap()[4..] == [CHUNK_LOST]
    };

    let mut scanning = register(node, DATA_PORT)?;
    // The first question may overtake the end of the registration.
    for _ in 0..2 {
        assert!(!is_lost());
    }

    // The scan has ended, and found nothing.
    scanning.send(CURRENT_LOAD, &[0; 6])?;
    wait_until("the loss of the chunk", is_lost)
}

#[test]
fn a_copy_counts_although_it_was_requested_before_its_disk_was_scanned() -> Result<()> {
    const COUNT_BLOCKS: u32 = 250;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.setting(Master, "WRITES_DELAY_INIT = 0").start()?;
    let node = cluster.node(0);
    shell(node, &write("file", "data"))?;
    node.kill(Master)?;
    node.kill(Chunkserver)?;

    // The disk is added later, which stands for a slow scan.
    let disks = fs::read(node.disks_file())?;
    fs::write(node.disks_file(), "")?;
    node.start(Chunkserver)?;
    wait_until("the chunkserver's port", || {
        Connection::open(node, DATA_PORT).is_ok()
    })?;
    let mut reader = Connection::open(node, DATA_PORT)?;
    let mut has_chunk = || {
        // The first chunk, in any version.
        let request = [0, 1, 0].map(u32::to_be_bytes);
        reader.send(COUNT_BLOCKS, request.as_flattened()).unwrap();
        reader.answer_to(COUNT_BLOCKS).unwrap().ends_with(&[0])
    };
    assert!(!has_chunk());
    fs::write(node.disks_file(), disks)?;
    node.reload(Chunkserver)?;
    wait_until("the scan", has_chunk)?;

    node.start(Master)?;
    cluster.wait_for_chunkservers(1)?;
    // The chunkserver confirms a new chunk only after its earlier reports.
    shell(node, &write("later", "data"))?;
    let log = node.log(Master);
    assert!(!log.contains("reported nonexistent chunk"), "{log}");
    node.check_copies(&node.mount().join("file"))
}

#[test]
fn a_request_can_wait_for_a_chunk_right_after_the_start() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Master, "WRITES_DELAY_INIT = 0");
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    let node = cluster.node(0);
    let inode = File::create(node.mount().join("file"))?
        .metadata()?
        .ino()
        .try_into()?;
    node.kill(Mount)?;

    // The chunk stays locked, because its server never answers.
    let _silent = register(node, DATA_PORT)?;
    let mut writer = Connection::change_and_ask(&cluster, "writer")?;
    writer.answer_to(STATFS)?;
    wait_until("a new chunk", || {
        is_write_accepted(&mut writer, inode).unwrap()
    })?;

    // Only a request before the clock's next full second shows the fault.
    for _ in 0..4 {
        node.kill(Master)?;
        node.start(Master)?;
        let mut client = Connection::change_and_ask(&cluster, "truncater")?;
        // No flags, the user and group root, and a length of one byte.
        let head = [2, inode].map(u32::to_be_bytes);
        client.send(TRUNCATE, &[head.as_flattened(), &[0; 16], &[1]].concat())?;
        client.send(STATFS, &[0, 0, 0, 3])?;
        while client.answer_to(STATFS)?[3] != 3 {}
    }
    Ok(())
}

#[test]
fn the_authentication_code_is_not_told_like_other_settings() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Master, "AUTH_CODE = secret");
    let cluster = plan.daemons(0, &[Master]).start()?;

    let mut query = Connection::open(cluster.node(0), CLIENT_PORT)?;
    assert_eq!(query.setting("WORKING_USER")?, "root");
    assert_eq!(query.setting("AUTH_CODE")?, "");
    Ok(())
}

#[test]
fn a_write_over_the_quota_leaves_no_lock() -> Result<()> {
    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    node.run("mfssetquota", &[&"-L4", &node.mount()])?;
    assert!(shell(node, &write("file", "excess")).is_err());

    // The answer to this change comes when all earlier ones are in the log.
    shell(node, "chmod 600 file")?;
    let log = crate::replay::recent_changes(node);
    assert!(log.rfind("|UNLOCK(") > log.rfind("|WRITE("), "{log}");
    Ok(())
}

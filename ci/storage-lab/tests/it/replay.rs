//! Whatever the metadata server saves and logs, a server can start from it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use storage_lab::Daemon::{Master, Mount};
use storage_lab::{Cluster, Node};

use crate::connection::{CLIENT_BLOB, Connection, REGISTER_CLIENT, STATFS};
use crate::locks::{FLOCK, GRANTED, LockClient, POSIX_LOCK};

/// Starts a metadata server that has no client and one empty file, whose inode is returned.
fn start() -> Result<Option<(Cluster, u32)>> {
    let Some(plan) = crate::plan(1) else {
        return Ok(None);
    };
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    let node = cluster.node(0);
    let inode = File::create(node.mount().join("file"))?.metadata()?.ino();
    node.kill(Mount)?;
    Ok(Some((cluster, inode.try_into()?)))
}

/// The last two change logs, because a full hour may have begun a new one.
pub fn recent_changes(node: &Node) -> String {
    let read = |name| fs::read_to_string(node.state(Master).join(name)).unwrap_or_default();
    read("changelog.1.mfs") + &read("changelog.0.mfs")
}

pub fn crash_and_replay(node: &Node) -> Result<()> {
    node.kill(Master)?;
    node.start(Master)
}

/// Closes the newest session as an unmount does, and returns its id.
fn close_session(node: &Node, mut client: Connection) -> Result<u32> {
    const CLOSE: u8 = 6;

    // Unlike the answer to a registration, this one comes only when the session is in the log.
    client.send(STATFS, &[0, 0, 0, 9])?;
    client.answer_to(STATFS)?;
    let log = recent_changes(node);
    let line = log.lines().rfind(|line| line.contains("|SESADD("));
    let id = line.and_then(|line| line.rsplit(':').next());
    let id: u32 = id.context("no session")?.parse()?;
    let request = [CLIENT_BLOB, &[CLOSE], &id.to_be_bytes()].concat();
    client.send(REGISTER_CLIENT, &request)?;
    assert_eq!(client.answer_to(REGISTER_CLIENT)?, [0]);
    Ok(id)
}

/// Stops the server, and returns the number of the first change that its metadata lacks.
fn stop_and_save(node: &Node) -> Result<u64> {
    node.stop(Master)?;
    let metadata = fs::read(node.state(Master).join("metadata.mfs"))?;
    Ok(u64::from_be_bytes(metadata[8..16].try_into()?))
}

/// Saves the metadata, and has a server replay `change` as if it had been logged after that.
fn save_and_replay(node: &Node, change: &str) -> Result<()> {
    let number = stop_and_save(node)?;
    let path = node.state(Master).join("changelog.0.mfs");
    let mut log = File::options().create(true).append(true).open(path)?;
    writeln!(log, "{number}: 1|{change}")?;
    drop(log);

    node.start(Master)?;
    assert!(stop_and_save(node)? > number, "{change} was skipped");
    node.start(Master)
}

#[test]
fn a_log_that_names_a_closed_session_is_replayed() -> Result<()> {
    let Some((cluster, inode)) = start()? else {
        return Ok(());
    };
    let node = cluster.node(0);

    // The server itself would log the session's end only two minutes after its start.
    let id = close_session(node, Connection::change_and_ask(&cluster, "closer")?)?;
    save_and_replay(node, &format!("SESDEL({id})"))?;

    // The session is now unknown, as it is in the metadata of an unpatched server.
    save_and_replay(node, &format!("SESDISCONNECTED({id})"))?;
    save_and_replay(node, &format!("SESDEL({id})"))?;

    // A lock can be loaded only with its session.
    let mut holder = LockClient::open(&cluster, FLOCK, inode)?;
    assert_eq!(holder.lock()?, GRANTED);
    let id = close_session(node, holder.connection)?;
    save_and_replay(node, &format!("FLOCK({inode},{id},1,U)"))
}

#[test]
fn a_lock_that_a_waiter_inherits_is_replayed() -> Result<()> {
    const OPEN_FILES: u32 = 700;

    let Some((cluster, inode)) = start()? else {
        return Ok(());
    };
    for kind in [FLOCK, POSIX_LOCK] {
        let mut holder = LockClient::open(&cluster, kind, inode)?;
        let mut waiter = LockClient::open(&cluster, kind, inode)?;
        assert_eq!(holder.lock()?, GRANTED);
        assert_eq!(waiter.lock()?, None);

        holder.connection.send(OPEN_FILES, &[])?;
        assert_eq!(holder.status()?, None);
        assert_eq!(waiter.status()?, GRANTED);
        crash_and_replay(cluster.node(0))?;
        assert_eq!(LockClient::open(&cluster, kind, inode)?.lock()?, None);
    }
    Ok(())
}

#[test]
fn a_flock_that_changes_its_type_is_replayed() -> Result<()> {
    const TRY_SHARED: u8 = 1;
    const TRY_EXCLUSIVE: u8 = 3;
    const REFUSED: Option<u8> = Some(45);

    let Some((cluster, inode)) = start()? else {
        return Ok(());
    };
    let open = || LockClient::open(&cluster, FLOCK, inode);
    let (mut first, mut second) = (open()?, open()?);
    assert_eq!(first.lock()?, GRANTED);
    assert_eq!(first.request(TRY_SHARED, 0)?, GRANTED);
    assert_eq!(second.request(TRY_SHARED, 0)?, GRANTED);
    assert_eq!(first.unlock()?, GRANTED);
    assert_eq!(second.request(TRY_EXCLUSIVE, 0)?, GRANTED);

    crash_and_replay(cluster.node(0))?;
    assert_eq!(open()?.request(TRY_SHARED, 0)?, REFUSED);
    Ok(())
}

#[test]
fn a_late_end_of_a_write_is_replayed() -> Result<()> {
    const WRITE_CHUNK_END: u32 = 436;

    let Some((cluster, inode)) = start()? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let mut writer = Connection::change_and_ask(&cluster, "writer")?;
    writer.answer_to(STATFS)?;
    // The message's id, chunk 1, the file, and its length. A deleted chunk leaves no trace, so
    // one that never existed stands in for it.
    let request = [2, 0, 1, inode, 0, 0].map(u32::to_be_bytes);
    writer.send(WRITE_CHUNK_END, request.as_flattened())?;
    writer.answer_to(WRITE_CHUNK_END)?;
    crash_and_replay(node)
}

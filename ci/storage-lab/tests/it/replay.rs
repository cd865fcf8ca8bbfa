//! Whatever the metadata server saves and logs, a server can start from it.

mod random;
pub mod saves;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Node, wait_until};

use self::saves::{Save, check_scripts, with_tools};
use crate::connection::{CLIENT_BLOB, Connection, REGISTER_CLIENT, STATFS};
use crate::copies::{self, shell, write};
use crate::locks::{FLOCK, GRANTED, LockClient, POSIX_LOCK};
use crate::master::{ask_to_write, begin_write};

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
    first_unsaved_change(node)
}

fn first_unsaved_change(node: &Node) -> Result<u64> {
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
    // The server answers before this kind of change is in the log.
    wait_until("the logged end of the write", || {
        recent_changes(node).contains("|UNLOCK(1)")
    })?;
    crash_and_replay(node)
}

#[test]
fn a_replay_can_begin_at_a_report_of_progress() -> Result<()> {
    const REPORTED_CHANGE: u64 = 2497;

    let Some((cluster, _)) = start()? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let mut first = stop_and_save(node)?;
    for end in [REPORTED_CHANGE, REPORTED_CHANGE + 2] {
        let mut log = File::create(node.state(Master).join("changelog.0.mfs"))?;
        for number in first..end {
            writeln!(log, "{number}: 1|IDLE()")?;
        }
        let settings = node.settings_file(Master);
        node.run("mfsmaster", &[&"-f", &"-c", &settings, &"restore"])?;
        first = first_unsaved_change(node)?;
        assert_eq!(first, end);
    }
    Ok(())
}

#[test]
fn holes_at_the_end_of_a_file_are_replayed() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let saved = "echo | dd of=shrunk bs=64M seek=1 status=none
        truncate -s 64M shrunk grown";
    check_scripts(node, saved, "mfsmakesnapshot -o shrunk grown")?;

    cluster.node(1).kill(Chunkserver)?;
    cluster.wait_for_chunkservers(0)?;
    let save = Save::take(node)?;
    shell(node, "touch refused empty")?;
    assert_eq!(ask_to_write(&cluster, "refused")?.1.len(), 1);
    with_tools(node, "mfsmakesnapshot -o refused empty")?;
    save.check_replay(node).map(drop)
}

#[test]
fn a_late_rollback_spares_the_chunk_of_another_writer() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let wait_for = |change| wait_until(change, || recent_changes(node).contains(change));
    shell(node, &write("source", "flushed"))?;
    shell(node, "touch file")?;

    cluster.node(1).pause(Chunkserver)?;
    let writer = begin_write(&cluster, "file")?;
    wait_for("|WRITE(3,")?;
    // Unlike a write, this gives the file a chunk without the help of a chunkserver.
    with_tools(node, "truncate -s 0 file && mfsappendchunks file source")?;
    let save = Save::take(node)?;
    drop(writer);
    wait_for("|SESDISCONNECTED(")?;

    cluster.node(1).resume(Chunkserver)?;
    assert_eq!(shell(cluster.node(1), "cat file")?, "flushed");
    save.check_replay(node).map(drop)
}

#[test]
fn a_sparse_file_grows_far_beyond_its_last_chunk() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let growth = "for size in 1 16 32 64 96 127; do truncate -s ${size}P file; done";
    check_scripts(node, &write("file", "data"), growth)
}

#[test]
fn a_file_that_is_recovered_under_another_name_is_replayed() -> Result<()> {
    const TRASH_RECOVER: u32 = 382;

    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    // The server tries nine numbers, and then a random one.
    let saved = r#"echo >file; rm file; touch file; for n in $(seq 9); do touch "file ($n)"; done"#;
    shell(node, saved)?;
    let save = Save::take(node)?;

    // The message's id, the file, the root directory and no path; no umask, and root with one group.
    let head = [2, 2, 1, 0].map(u32::to_be_bytes).concat();
    let user = [0, 1, 0].map(u32::to_be_bytes).concat();
    let mut client = Connection::change_and_ask(&cluster, "recoverer")?;
    client.send(TRASH_RECOVER, &[&head[..], &[0, 0], &user, &[0]].concat())?;
    client.answer_to(TRASH_RECOVER)?;
    assert_eq!(node.mount().read_dir()?.count(), 11);
    save.check_replay(node).map(drop)
}

#[test]
fn a_refused_storage_class_is_replayed() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let as_administrator = "touch one other && mfssetsclass reserved one";
    check_scripts(node, "mfscreatesclass -a 1 -K 1 reserved", as_administrator)?;

    let exports = node.settings_file(Master).with_file_name("mfsexports.cfg");
    fs::write(exports, "* / rw,maproot=0:0\n")?;
    node.kill(Mount)?;
    crash_and_replay(node)?;
    node.start(Mount)?;
    check_scripts(node, "", "mfssetsclass -r 3CP .")?;
    let classes = with_tools(node, "mfsgetsclass one other")?;
    assert_eq!(classes, "one: reserved\nother: 3CP\n");
    Ok(())
}

#[test]
fn archive_flags_of_shared_chunks_are_replayed() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let saved = "mfscreatesclass -K 1 -A 1 -d 1 -o MR reversible && mfssetsclass reversible .
        echo >file && mfsmakesnapshot file copy && mfsclrarchive file && mfssetarchive copy";
    check_scripts(node, saved, "touch file && mfssetarchive file")?;

    // The server logs these only in its hourly round, and for a chunk with erasure coding.
    node.kill(Mount)?;
    save_and_replay(node, "AUTOARCH(2,4294967295,0):1,0")?;
    save_and_replay(node, "CHUNKFLAGSCLR(1)")
}

#[test]
fn a_change_that_is_too_long_for_the_log_is_refused() -> Result<()> {
    const SET_ACL: u32 = 490;
    const OUT_OF_RANGE: u8 = 40;

    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    let save = Save::take(node)?;
    let mut client = Connection::change_and_ask(&cluster, "owner")?;
    for (users, status) in [(10_900, 0), (11_200, OUT_OF_RANGE)] {
        // The message's id, the root directory, its owner, and the type of the ACL.
        let mut request = [2, 1, 0].map(u32::to_be_bytes).concat();
        request.push(1);
        request.extend([7, 7, 7, 7, users, 0].map(u16::to_be_bytes).concat());
        request.extend([0, 0, 0, 1, 0, 7].repeat(users.into()));
        client.send(SET_ACL, &request)?;
        let answer = client.answer_to(SET_ACL)?;
        save.check_replay(node)?;
        assert_eq!(answer[4], status);
    }
    Ok(())
}

#[test]
fn a_pattern_for_a_user_or_a_group_is_replayed() -> Result<()> {
    let Some(cluster) = copies::start(1)? else {
        return Ok(());
    };
    let saved = "mfscreatepattern -n user -u 7 -t 1h && mfscreatepattern -n group -g 8 -t 2h
        mfscreatepattern -n root -u 0 -t 3h && mkdir -m 2777 shared";
    let logged = "setpriv --reuid 7 --regid 8 --clear-groups sh -ec '
        touch shared/group; for name in user group root; do touch new; mv new $name; done'";
    check_scripts(cluster.node(0), saved, logged)
}

//! The metadata server answers only after a change is synced, on its own disk and by metaloggers.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Metalogger, Mount};
use storage_lab::{Cluster, Host, Node, Plan, wait_until};

use crate::connection::{CLIENT_PORT, Connection, STATFS};

const METALOGGER_PORT: u16 = 9419;
const REGISTER_METALOGGER: u32 = 50;
const CHANGE: u32 = 51;

/// Version 4.57.5, and a timeout that no test reaches.
const UNPATCHED_METALOGGER: &[u8] = b"\x01\0\x04\x39\x0a\xff\xff";

fn confirm_change(cluster: &Cluster, name: &str) -> Result<()> {
    Connection::change_and_ask(cluster, name)?.answer_to(STATFS)?;
    Ok(())
}

/// The id, whether the quorum is settled, the needed version, and the version of each member.
fn quorum_status(cluster: &Cluster) -> Result<Vec<String>> {
    let mut query = Connection::open(cluster.node(0), CLIENT_PORT)?;
    let status = query.setting("CHANGELOG_QUORUM_STATUS")?;
    Ok(status.split(' ').map(str::to_owned).collect())
}

/// Makes the server wait for so many of the other nodes.
fn require(cluster: &Cluster, count: usize) -> Result<()> {
    let mut lines = vec![format!("7 {count} 0.0.0.0")];
    lines.extend(
        cluster.nodes()[1..]
            .iter()
            .map(|node| format!("{} 1", node.address())),
    );
    let directory = cluster.node(0).state(Master);
    fs::write(directory.join("quorum.new"), lines.join("\n"))?;
    fs::rename(directory.join("quorum.new"), directory.join("quorum"))?;
    assert_eq!(quorum_status(cluster)?[0], "7");
    Ok(())
}

/// Starts only the metadata server, from a file that a metalogger can restore from.
fn start_master(plan: Plan) -> Result<Cluster> {
    let cluster = plan
        .setting(Master, "CHANGELOG_QUORUM_FILE = quorum")
        .create()?;
    cluster.node(0).start(Master)?;
    confirm_change(&cluster, "first")?;
    restart_master(&cluster)?;
    Ok(cluster)
}

/// The server saves its metadata, and forgets the changes that it could send again.
fn restart_master(cluster: &Cluster) -> Result<()> {
    cluster.node(0).stop(Master)?;
    cluster.node(0).start(Master)
}

fn text_of(node: &Node, daemon: storage_lab::Daemon, file: &str) -> String {
    let bytes = fs::read(node.state(daemon).join(file)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn saved_metadata_survives_a_power_cut() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    confirm_change(&cluster, "saved-change")?;
    cluster.node(0).stop(Master)?;
    cluster.cut_power(&[0])?;

    let saved = text_of(cluster.node(0), Master, "metadata.mfs");
    assert!(saved.contains("saved-change") && saved.ends_with("[MFS EOF MARKER]"));
    Ok(())
}

#[test]
fn a_confirmed_change_survives_the_masters_power_cut() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Mount]).start()?;
    fs::create_dir(cluster.node(0).mount().join("confirmed"))?;
    cluster.cut_power(&[0])?;
    assert!(text_of(cluster.node(0), Master, "changelog.0.mfs").contains("confirmed"));
    Ok(())
}

#[test]
fn answers_wait_for_enough_metaloggers() -> Result<()> {
    let Some(plan) = crate::plan(3) else {
        return Ok(());
    };
    let cluster = start_master(plan)?;
    cluster.node(1).start(Metalogger)?;
    require(&cluster, 1)?;
    let mut other_client = Connection::change_and_ask(&cluster, "one is enough")?;
    other_client.answer_to(STATFS)?;
    assert_eq!(quorum_status(&cluster)?[1], "1");

    require(&cluster, 2)?;
    assert_eq!(quorum_status(&cluster)?[1], "0");
    let mut client = Connection::change_and_ask(&cluster, "two are needed")?;
    other_client.send(STATFS, &[0, 0, 0, 2])?;
    client.assert_held()?;
    other_client.assert_held()?;

    // A stand-in for an unpatched metalogger, which nobody waits for.
    let mut unpatched = Connection::open(cluster.node(2), METALOGGER_PORT)?;
    unpatched.send(REGISTER_METALOGGER, UNPATCHED_METALOGGER)?;
    client.answer_to(STATFS)?;
    assert_eq!(quorum_status(&cluster)?[4], "?");
    Ok(())
}

#[test]
fn a_metalogger_has_on_disk_what_it_confirms() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = start_master(plan)?;
    let node = cluster.node(1);
    let log = || text_of(node, Metalogger, "changelog_ml.0.mfs");
    node.start(Metalogger)?;
    require(&cluster, 1)?;
    confirm_change(&cluster, "downloaded")?;
    confirm_change(&cluster, "logged")?;
    cluster.cut_power(&[1])?;
    assert!(log().contains("logged"));

    // The metalogger returns with a torn line and a gap, and cannot store a download.
    let directory = node.state(Metalogger);
    fs::write(directory.join("changelog_ml.0.mfs"), log() + "99: torn\0\0")?;
    fs::create_dir(directory.join("metadata_ml.tmp"))?;
    require(&cluster, 0)?;
    confirm_change(&cluster, "missed")?;
    restart_master(&cluster)?;
    require(&cluster, 1)?;
    node.restore_link()?;
    node.start(Metalogger)?;
    wait_until("the failed download", || {
        node.log(Metalogger).contains("error opening metafile")
    })?;
    let mut client = Connection::change_and_ask(&cluster, "behind-the-gap")?;
    client.assert_held()?;

    fs::remove_dir(directory.join("metadata_ml.tmp"))?;
    client.answer_to(STATFS)?;
    cluster.cut_power(&[1])?;
    assert!(text_of(node, Metalogger, "metadata_ml.mfs.back").contains("missed"));
    // The download has rotated the log.
    let logs = text_of(node, Metalogger, "changelog_ml.1.mfs") + &log();
    assert!(logs.contains("behind-the-gap") && !logs.contains("torn"));
    Ok(())
}

#[test]
fn an_overwrite_needs_no_sync_and_a_new_chunk_waits_for_one() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Master, "CHANGELOG_QUORUM_FILE = quorum");
    let cluster = plan.daemons(0, &[Master, Chunkserver, Mount]).start()?;
    let node = cluster.node(0);
    let path = node.mount().join("disk");
    let write_at = |offset| -> Result<()> {
        let file = File::options().write(true).open(&path)?;
        file.write_all_at(b"data", offset)?;
        Ok(file.sync_all()?)
    };
    fs::write(&path, "data")?;

    // The server's own housekeeping may log a change during one of the attempts.
    wait_until("an overwrite without a sync", || {
        let before = quorum_status(&cluster).unwrap();
        write_at(0).unwrap();
        quorum_status(&cluster).unwrap()[2] == before[2]
    })?;

    let mut client = Connection::change_and_ask(&cluster, "observer")?;
    client.answer_to(STATFS)?;
    require(&cluster, 1)?;
    let needed = quorum_status(&cluster)?.remove(2);
    let mut writer = node.command("dd");
    writer.args([
        "if=/dev/zero",
        "bs=1M",
        "count=1",
        "seek=64",
        "conv=notrunc,fsync",
        "status=none",
    ]);
    let mut writer = writer.arg(format!("of={}", path.display())).spawn()?;
    wait_until("the change", || {
        quorum_status(&cluster).unwrap()[2] != needed
    })?;
    client.send(STATFS, &[0, 0, 0, 2])?;
    client.assert_held()?;
    assert_eq!(node.chunk_files().len(), 1);

    require(&cluster, 0)?;
    assert!(writer.wait()?.success());
    assert_eq!(node.chunk_files().len(), 2);
    Ok(())
}

#[test]
fn the_takeovers_mount_waits_for_nobody() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = start_master(plan.setting(Mount, "mfsmaster=127.0.0.1,mfstimeout=100"))?;
    let node = cluster.node(0);
    fs::write(node.state(Master).join("quorum"), "7 1 127.0.0.1\n")?;
    assert_eq!(quorum_status(&cluster)?[0], "7");

    node.start(Mount)?;
    fs::create_dir(node.mount().join("unconfirmed"))?;
    Connection::change_and_ask(&cluster, "other address")?.assert_held()
}

/// The size of the logs of `daemon` that have changes which its metadata file `base` lacks.
fn bytes_to_replay(node: &Node, daemon: storage_lab::Daemon, base: &str) -> Result<usize> {
    let mut version = [0; 8];
    File::open(node.state(daemon).join(base))?.read_exact_at(&mut version, 8)?;

    let mut bytes = 0;
    for entry in node.state(daemon).read_dir()? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with("changelog") {
            let log = text_of(node, daemon, &name);
            let last = log.lines().last().and_then(|line| line.split(':').next());
            if last.and_then(|number| number.parse().ok()) >= Some(u64::from_be_bytes(version)) {
                bytes += log.len();
            }
        }
    }
    Ok(bytes)
}

#[test]
fn a_long_log_is_replaced_by_saved_metadata() -> Result<()> {
    // A link's target is logged with three bytes for each of these. So they make a log of 15 MiB.
    const LINKS: usize = 1300;
    let target = "%".repeat(4000);

    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = start_master(plan)?;
    let (master, follower) = (cluster.node(0), cluster.node(1));
    follower.start(Metalogger)?;
    master.start(Mount)?;
    require(&cluster, 1)?;
    let mut unpatched = Connection::open(master, METALOGGER_PORT)?;
    unpatched.send(REGISTER_METALOGGER, UNPATCHED_METALOGGER)?;

    // Nothing but the full hour may make a metalogger rotate that does not fetch each save.
    let mut rotations = 0;
    for number in 0..LINKS {
        symlink(&target, master.mount().join(number.to_string()))?;
        rotations += usize::from(unpatched.wait_for(&[CHANGE])?.1.len() == 1);
    }
    assert!(rotations <= 1);
    wait_until("short logs", || {
        bytes_to_replay(master, Master, "metadata.mfs.back").is_ok_and(|bytes| bytes < 5 << 20)
            && bytes_to_replay(follower, Metalogger, "metadata_ml.mfs.back")
                .is_ok_and(|bytes| bytes < 10 << 20)
    })?;

    // Both the server's own files and the metalogger's have every confirmed change.
    cluster.cut_power(&[0, 1])?;
    fs::remove_dir_all(follower.state(Master))?;
    fs::rename(follower.state(Metalogger), follower.state(Master))?;
    fs::remove_file(master.state(Master).join("quorum"))?;
    for node in [master, follower] {
        node.start(Master)?;
        node.start(Mount)?;
        assert_eq!(node.mount().read_dir()?.count(), LINKS);
    }
    Ok(())
}

//! Every node reads the same bytes, whatever was interrupted.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::{Result, ensure};
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Guest, Host, Node, Workload, wait_until};

/// Where the checksums and the data begin in a chunk file.
const CHECKSUMS: usize = 4096;
pub const HEADER_BYTES: usize = 8192;

/// Node 0 has the Master and a mount, and each of the others a chunkserver and a mount.
pub fn start(chunkservers: usize) -> Result<Option<Cluster>> {
    let Some(plan) = crate::plan(chunkservers + 1) else {
        return Ok(None);
    };
    plan.daemons(0, &[Master, Mount])
        .setting(Master, "WRITES_DELAY_INIT = 0")
        .setting(Master, "REPLICATIONS_DELAY_INIT = 0")
        .start()
        .map(Some)
}

fn command_in_mount(node: &Node, script: &str) -> std::process::Command {
    let mut command = node.command("timeout");
    command.args(["-s", "KILL", "90", "sh", "-ec"]);
    command.arg(format!("cd '{}'; {script}", node.mount().display()));
    command
}

/// The output goes to a file, because a killed writer that still waits would keep a pipe open.
pub fn shell(node: &Node, script: &str) -> Result<String> {
    let output = tempfile::NamedTempFile::new()?;
    let mut command = command_in_mount(node, script);
    let status = command.stdout(output.reopen()?).status()?;
    ensure!(status.success(), "`{script}` ended with {status}");
    Ok(fs::read_to_string(output)?)
}

pub fn write(file: &str, text: &str) -> String {
    format!("printf {text} | dd of={file} conv=fsync,notrunc status=none")
}

/// Starts `script`, and waits until the Master has logged its operation on a chunk.
fn begin(cluster: &Cluster, node: usize, script: &str) -> Result<Child> {
    let log = cluster.node(0).state(Master).join("changelog.0.mfs");
    let logged = || fs::read_to_string(&log).unwrap_or_default();

    // The log is written in the background, so a marker separates earlier operations.
    let marker = format!("marker-{}-", logged().len());
    fs::create_dir(cluster.node(node).mount().join(&marker))?;

    let child = command_in_mount(cluster.node(node), script)
        .stderr(Stdio::null())
        .spawn()?;
    wait_until(script, || {
        logged().split_once(&marker).is_some_and(|(_, later)| {
            ["|WRITE(", "|TRUNC(", "|SETVERSION(", "|CHUNKADD("]
                .iter()
                .any(|operation| later.contains(operation))
        })
    })?;
    Ok(child)
}

fn wait_for_log(cluster: &Cluster, text: &str) -> Result<()> {
    wait_until(text, || cluster.node(0).log(Master).contains(text))
}

/// Waits until a chunk begins with `text` on both chunkservers.
fn wait_for_both_copies(cluster: &Cluster, text: &str) -> Result<()> {
    let has_text = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes
            .get(HEADER_BYTES..)
            .is_some_and(|data| data.starts_with(text.as_bytes()))
    };
    wait_until("two equal copies", || {
        (1..=2).all(|node| cluster.node(node).chunk_files().iter().any(has_text))
    })
}

/// Leaves "new" in `file` on node 1. Node 2 is stopped, and has "old" with the same version, as if
/// the write had not reached it.
fn make_copies_differ(cluster: &Cluster) -> Result<()> {
    shell(cluster.node(0), &write("file", "old"))?;
    let copy = || cluster.node(2).chunk_files().remove(0);
    let old = fs::read(copy())?;

    shell(cluster.node(0), &write("file", "new"))?;
    cluster.node(2).stop(Chunkserver)?;
    // The name and the header stay, because the overwrite may have raised the version.
    let file = File::options().write(true).open(copy())?;
    Ok(file.write_all_at(&old[CHECKSUMS..], CHECKSUMS.try_into()?)?)
}

#[test]
fn a_stale_copy_waits_for_the_current_one() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    // Of so many chunks, the chunk loop soon reaches one.
    let write_all = |text| format!("for n in $(seq 20); do {}; done", write("$n", text));
    shell(cluster.node(0), &write_all("old"))?;
    cluster.node(2).stop(Chunkserver)?;
    shell(cluster.node(0), &write_all("new"))?;
    cluster.node(1).stop(Chunkserver)?;

    cluster.node(0).set(Master, "CHUNKS_LOOP_MIN_TIME = 60")?;
    cluster.node(0).reload(Master)?;
    cluster.node(2).start(Chunkserver)?;
    wait_for_log(&cluster, "has only copies")?;
    assert!(!cluster.node(0).log(Master).contains("fixing it"));

    cluster.node(1).start(Chunkserver)?;
    assert_eq!(shell(cluster.node(2), "cat *")?, "new".repeat(20));
    wait_for_both_copies(&cluster, "new")
}

#[test]
fn a_returning_copy_that_differs_is_replaced() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    make_copies_differ(&cluster)?;
    cluster.node(2).start(Chunkserver)?;
    cluster.wait_for_chunkservers(2)?;

    assert_eq!(shell(cluster.node(2), "cat file")?, "new");
    wait_for_both_copies(&cluster, "new")
}

#[test]
fn a_returning_chunkserver_costs_no_copy() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    let write_all = format!("for n in $(seq 20); do {}; done", write("$n", "old"));
    shell(cluster.node(0), &write_all)?;
    // The open files show a deletion even after MooseFS has made the copy again.
    let paths = cluster.node(1).chunk_files();
    let copies: Vec<File> = paths.iter().map(File::open).collect::<Result<_, _>>()?;
    assert_eq!(copies.len(), 20);

    for _ in 0..3 {
        cluster.node(2).stop(Chunkserver)?;
        fs::remove_file(cluster.node(2).data().join(".chunkdb"))?;
        cluster.node(2).start(Chunkserver)?;
        cluster.wait_for_chunkservers(2)?;
        assert_eq!(shell(cluster.node(2), "cat *")?, "old".repeat(20));
    }
    for copy in copies {
        assert_eq!(copy.metadata()?.nlink(), 1, "a good copy was deleted");
    }
    Ok(())
}

#[test]
fn copies_that_nobody_reads_are_made_equal_after_a_cut_of_the_site() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    make_copies_differ(&cluster)?;
    // Otherwise the Master would not wait for the second copy.
    cluster
        .node(0)
        .set(Master, "REPLICATIONS_DELAY_INIT = 10")?;
    cluster.sync()?;
    cluster.cut_power(&[0, 1, 2])?;
    cluster.power_on(&[0, 1, 2])?;

    let data = |node| {
        let bytes = fs::read(cluster.node(node).chunk_files().first()?).ok()?;
        Some(bytes.get(HEADER_BYTES..HEADER_BYTES + 3)?.to_vec())
    };
    wait_until("equal copies", || data(1).is_some() && data(1) == data(2))
}

#[test]
fn a_decayed_copy_does_not_win() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    shell(cluster.node(0), "yes | head -c 200000 >file; sync file")?;
    make_copies_differ(&cluster)?;
    let preferred = cluster.node(1).chunk_files().remove(0);
    File::options()
        .write(true)
        .open(preferred)?
        .write_all_at(b"decay", 100_000)?;
    cluster.node(2).start(Chunkserver)?;

    wait_for_both_copies(&cluster, "old")?;
    let text = shell(cluster.node(1), "cat file")?;
    assert!(text.starts_with("old") && !text.contains("decay"));
    Ok(())
}

#[test]
fn the_lock_of_a_dead_writer_ends_with_its_connection() -> Result<()> {
    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    shell(cluster.node(1), &write("file", "old"))?;
    cluster.node(1).pause(Chunkserver)?;
    let mut writer = begin(&cluster, 1, &write("file", "cut"))?;
    cluster.node(1).kill(Mount)?;
    writer.wait()?;
    cluster.node(1).resume(Chunkserver)?;

    // The lock would last for two minutes, which is longer than `shell` waits.
    shell(cluster.node(0), &write("file", "new"))?;
    assert_eq!(shell(cluster.node(0), "cat file")?, "new");
    Ok(())
}

#[test]
fn operations_that_no_chunkserver_carried_out_lose_nothing() -> Result<()> {
    const FILES: &str = "raised truncated shared shared-truncated";
    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    for file in FILES.split(' ') {
        shell(master, &write(file, "old"))?;
    }
    for file in ["shared", "shared-truncated"] {
        let path = master.mount().join(file);
        master.run("mfsmakesnapshot", &[&path, &path.with_extension("snap")])?;
    }
    shell(master, "truncate -s 3 hole")?;

    // After a restart of the chunkserver, a write raises the version.
    cluster.node(1).stop(Chunkserver)?;
    cluster.node(1).start(Chunkserver)?;
    shell(cluster.node(1), &format!("cat {FILES}"))?;
    shell(master, &write("ready", "yes"))?;

    cluster.node(1).pause(Chunkserver)?;
    let writers = [
        // The new chunk comes first, because the Master sets space aside for each write in progress.
        begin(&cluster, 0, &write("hole", "cut"))?,
        begin(&cluster, 0, &write("raised", "cut"))?,
        begin(&cluster, 0, "truncate -s 1 truncated")?,
        begin(&cluster, 0, &write("shared", "cut"))?,
        begin(&cluster, 0, "truncate -s 1 shared-truncated")?,
    ];
    // The Master must not see the writers die, or it would undo their operations itself.
    master.kill(Master)?;
    master.kill(Mount)?;
    cluster.node(1).kill(Chunkserver)?;
    for mut writer in writers {
        writer.wait()?;
    }

    // The first start replays the log, and the second has only the metadata file.
    master.start(Master)?;
    master.stop(Master)?;
    master.start(Master)?;
    cluster.node(1).start(Chunkserver)?;
    master.start(Mount)?;
    let read_all = format!("cat {FILES} hole *.snap");
    assert_eq!(shell(master, &read_all)?, "oldoldoldold\0\0\0oldold");

    shell(master, "truncate -s 1 truncated shared-truncated")?;
    for file in ["raised", "shared", "hole"] {
        shell(master, &write(file, "new"))?;
    }

    // The records of the recovery and of the finished operations must replay too.
    begin(&cluster, 0, &write("ready", "end"))?.wait()?;
    cluster.sync()?;
    cluster.cut_power(&[0, 1])?;
    cluster.power_on(&[0, 1])?;
    assert_eq!(shell(master, &read_all)?, "newonewonewoldold");
    Ok(())
}

#[test]
fn an_operation_ends_when_the_only_chunkserver_returns() -> Result<()> {
    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    shell(cluster.node(0), &write("file", "old"))?;
    cluster.node(1).pause(Chunkserver)?;
    let mut truncate = begin(&cluster, 0, "truncate -s 2 file")?;
    cluster.node(1).kill(Chunkserver)?;
    cluster.node(1).start(Chunkserver)?;

    assert!(truncate.wait()?.success());
    assert_eq!(shell(cluster.node(1), "cat file")?, "ol");
    Ok(())
}

#[test]
fn a_dead_host_is_dropped_early_and_a_stalled_server_is_not() -> Result<()> {
    let Some(plan) = crate::plan(3) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    cluster.node(1).pause(Chunkserver)?;
    cluster.cut_power(&[2])?;

    let dropped = |node| {
        let address = cluster.node(node).address();
        format!("{address}:9422: its host is unreachable")
    };
    wait_for_log(&cluster, &dropped(2))?;
    assert!(!cluster.node(0).log(Master).contains(&dropped(1)));
    Ok(())
}

#[test]
fn guests_go_on_when_a_node_dies_and_its_copies_end_up_equal() -> Result<()> {
    let Some(cluster) = start(3)? else {
        return Ok(());
    };
    let mut guests = Vec::new();
    for (seed, index) in (1..).zip(0..4) {
        let node = cluster.node(index);
        let name = format!("{index}.raw");
        let guest = Guest::start(node, &node.mount().join(&name), Workload::Overwrites, seed)?;
        guest.wait_for_flushes(3)?;
        guests.push((name, guest));
    }

    cluster.cut_power(&[3])?;
    for (_, guest) in &guests[..3] {
        guest.wait_for_flushes(5)?;
    }
    let records: Vec<_> = guests
        .into_iter()
        .map(|(name, guest)| (name, guest.stop()))
        .collect();

    cluster.power_on(&[3])?;
    let returned = cluster.node(3);
    for (name, record) in records {
        println!("{name} paused for {:?}", record.longest_pause);
        let image = returned.mount().join(name);
        record.check(returned, &image)?;
        wait_until("equal copies", || returned.check_copies(&image).is_ok())?;
    }
    Ok(())
}

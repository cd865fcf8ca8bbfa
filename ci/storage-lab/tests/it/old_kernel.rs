//! What MooseFS asks of kernel 2.6.32. This machine's kernel stands in for it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master, Metalogger, Mount};
use storage_lab::{Plan, wait_until};

use crate::connection::{CLIENT_PORT, Connection};

/// Parts of the paths that the servers sync. The last three are directories.
const SYNCED_PATHS: [&str; 10] = [
    "/changelog.0.mfs",
    "/changelog_ml.0.mfs",
    "/metadata.mfs.back.tmp",
    "/metadata_ml.tmp",
    "/chunkserverid.mfs",
    "/chunk_",
    "/.intents",
    "/mfsmaster>",
    "/mfsmetalogger>",
    "/data/00>",
];

/// A system call, with its first argument as `DESCRIPTOR<PATH>`.
#[derive(Debug)]
struct FileCall {
    name: String,
    file: String,
}

impl FileCall {
    /// Reads a line of strace, unless it is a signal or an `ioctl`.
    fn parse(line: &str) -> Option<Self> {
        let (name, arguments) = line.split_once('(')?;
        let file = arguments.split_inclusive('>').next()?;
        ["fsync", "fdatasync", "fchown"]
            .contains(&name)
            .then(|| Self {
                name: name.to_owned(),
                file: file.to_owned(),
            })
    }
}

/// Runs the servers under strace with these `arguments` while a file is written, and returns the
/// calls of each thread.
fn trace_syncs(plan: Plan, arguments: &[&str]) -> Result<Vec<Vec<FileCall>>> {
    const SERVERS: [storage_lab::Daemon; 3] = [Master, Metalogger, Chunkserver];

    let cluster = plan
        .file_system("ext3")
        .setting(
            Master,
            "WRITES_DELAY_INIT = 0\nCHANGELOG_QUORUM_FILE = quorum",
        )
        // A probe of the disk could be cut short by the server's end.
        .setting(Chunkserver, "HDD_HANG_TIMEOUT = 0")
        .create()?;
    let node = cluster.node(0);
    // A metalogger cannot start from the empty metadata.
    node.start(Master)?;
    node.start(Mount)?;
    node.stop(Master)?;

    let traces = tempfile::tempdir()?;
    let output = format!("--output={}/thread", traces.path().display());
    let strace = [
        "strace",
        "-Dffqqy",
        "--trace=fsync,fdatasync,fchown,ioctl",
        &output,
    ];
    for server in SERVERS {
        node.start_under(server, &[&strace, arguments].concat())?;
    }
    cluster.wait_for_chunkservers(1)?;
    let quorum = format!("7 1 0.0.0.0\n{} 1\n", node.address());
    fs::write(node.state(Master).join("quorum"), quorum)?;
    wait_until("the quorum", || {
        Connection::open(node, CLIENT_PORT)
            .and_then(|mut query| query.setting("CHANGELOG_QUORUM_STATUS"))
            .is_ok_and(|status| status.starts_with("7 "))
    })?;

    // The second write fills a hole, and leaves the chunk's length as it is.
    let file = File::create(node.mount().join("image"))?;
    for offset in [1 << 20, 0] {
        file.write_all_at(b"data", offset)?;
        file.sync_all()?;
    }
    drop(file);
    for server in SERVERS.into_iter().rev() {
        node.stop(server)?;
    }

    let mut threads: Vec<Vec<FileCall>> = Vec::new();
    for entry in traces.path().read_dir()? {
        let trace = fs::read_to_string(entry?.path())?;
        threads.push(trace.lines().filter_map(FileCall::parse).collect());
    }
    for path in SYNCED_PATHS {
        let is_synced = threads
            .iter()
            .flatten()
            .any(|call| call.file.contains(path));
        assert!(is_synced, "{path} was not synced");
    }
    Ok(threads)
}

/// Asserts that these `calls` on the same file follow each sync.
fn assert_after_each_sync(threads: Vec<Vec<FileCall>>, calls: &[&str]) {
    for mut thread in threads {
        // The directory above the node's disks is in memory.
        thread.retain(|call| !call.file.ends_with("/node0>"));
        let mut rest = thread.iter();
        while let Some(sync) = rest.next() {
            assert_ne!(sync.name, "fchown", "{sync:?}");
            // The log of intents is overwritten in place.
            if sync.name == "fdatasync" && sync.file.ends_with("/.intents>") {
                continue;
            }
            for name in calls {
                let next = rest.next();
                assert!(
                    next.is_some_and(|call| call.name == *name && call.file == sync.file),
                    "{next:?} instead of {name} after {sync:?}"
                );
            }
        }
    }
}

#[test]
fn every_sync_waits_for_the_journal_of_the_old_ext3_driver() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    // The servers recognise that driver by an ioctl that it lacks.
    let threads = trace_syncs(plan, &["--inject=ioctl:error=ENOTTY"])?;
    assert_after_each_sync(threads, &["fchown", "fsync"]);
    Ok(())
}

#[test]
fn every_sync_is_repeated_on_the_old_ext4_driver() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let mut threads = trace_syncs(plan, &["setarch", "--uname-2.6"])?;
    for thread in &mut threads {
        // A directory is committed by changing and syncing a file in it instead.
        while let Some(index) = thread.iter().position(|call| call.file.contains("/.sync")) {
            thread.drain(index - 1..=index + 1);
        }
    }
    assert_after_each_sync(threads, &["fdatasync"]);
    Ok(())
}

#[test]
fn a_directory_is_committed_through_a_file_on_the_old_ext4_driver() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    for thread in trace_syncs(plan, &["setarch", "--uname-2.6"])? {
        let mut rest = thread.iter();
        while let Some(sync) = rest.next() {
            let Some(directory) = SYNCED_PATHS.iter().find(|path| sync.file.ends_with(**path))
            else {
                continue;
            };
            let file = directory.replace('>', "/.sync");
            for name in ["fchown", "fsync"] {
                let next = rest.next();
                assert!(
                    next.is_some_and(|call| call.name == name && call.file.contains(&file)),
                    "{next:?} instead of {name} after {sync:?}"
                );
            }
        }
    }
    Ok(())
}

#[test]
fn on_another_driver_one_fsync_stores_a_change_log() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    for call in trace_syncs(plan, &[])?.iter().flatten() {
        assert_ne!(call.name, "fchown", "{call:?}");
        // On old kernels, fdatasync can leave out the new length.
        if call.file.contains("/changelog") {
            assert_eq!(call.name, "fsync", "{call:?}");
        }
    }
    Ok(())
}

#[test]
fn the_option_direct_enable_reaches_the_kernel() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Mount, "direct_enable");
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);

    // Only an OpenVZ kernel accepts the option.
    node.start_under(Mount, &["strace", "-Dqq", "-s999", "--trace=mount"])
        .unwrap_err();
    let is_the_call = |line: &str| line.contains("mount(") && line.contains("direct_enable");
    assert!(node.log(Mount).lines().any(is_the_call));
    Ok(())
}

#[test]
fn a_2_6_kernel_is_not_told_to_forget_a_name() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);
    node.start_under(Mount, &["setarch", "--uname-2.6"])?;

    // A removed snapshot causes at once what an idle directory causes after 30 s.
    let [file, copy] = ["file", "copy"].map(|name| node.mount().join(name));
    fs::write(&file, "")?;
    node.run("mfsmakesnapshot", &[&file, &copy])?;
    node.run("mfsrmsnapshot", &[&copy])?;
    let history = node.mount().join(".ophistory");
    let line = node.run(
        "timeout",
        &[&"120", &"grep", &"-m1", &"invalidate entry", &history],
    )?;
    assert!(line.contains("copy): not supported"), "{line}");
    Ok(())
}

/// That kernel crashes if a file is closed or written while its attributes are being listed.
#[test]
fn a_2_6_kernel_gets_listings_without_attributes() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);
    node.start_under(Mount, &["setarch", "--uname-2.6"])?;
    fs::write(node.mount().join("image"), "")?;

    assert_eq!(fs::read_dir(node.mount())?.count(), 1);
    let history = node.mount().join(".ophistory");
    let line = node.run("timeout", &[&"120", &"grep", &"-m1", &"readdir", &history])?;
    assert!(line.contains("readdir ("), "{line}");
    Ok(())
}

/// That kernel crashes after a hole that ends within a page, if the file has cached pages.
#[test]
fn a_2_6_kernel_is_refused_a_discard() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;
    let node = cluster.node(0);
    node.start_under(Mount, &["setarch", "--uname-2.6"])?;
    let image = node.mount().join("image");
    fs::write(&image, [1; 4096])?;

    let refusal = node
        .run("fallocate", &[&"--punch-hole", &"--length=512", &image])
        .unwrap_err();
    assert!(format!("{refusal:#}").contains("supported"), "{refusal:#}");
    assert_eq!(fs::read(&image)?, [1; 4096]);
    Ok(())
}

#[test]
fn a_chunkserver_on_a_2_6_kernel_uses_its_saved_list_of_chunks() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;
    let node = cluster.node(0);
    node.stop(Chunkserver)?;

    // Times are compared in whole seconds, so the stop is moved into the past.
    let script = r#"touch -d 2020-01-01 "$0" "$0"/?? "$0"/.chunkdb"#;
    node.run("sh", &[&"-c", &script, &node.data()])?;
    let scans = || node.log(Chunkserver).matches(": complete").count();
    let earlier_scans = scans();
    node.start_under(Chunkserver, &["setarch", "--uname-2.6"])?;
    wait_until("the scan", || scans() > earlier_scans)?;

    let log = node.log(Chunkserver);
    assert!(log.contains("full scan not needed"), "{log}");
    Ok(())
}

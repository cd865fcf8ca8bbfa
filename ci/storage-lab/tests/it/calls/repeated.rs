//! A request that a takeover interrupts is carried out once, and reports what has happened.

use std::fs;

use anyhow::Result;
use storage_lab::Daemon::{Chunkserver, Master};
use storage_lab::{Cluster, wait_until};

use super::{CALLER, Caller, MASTER, STORAGE, start, take_over};
use crate::copies::shell;

// The types of requests, from `MFSCommunication.h`. Each answer has the next number.
const SYMLINK: u32 = 414;
const MKNOD: u32 = 416;
const MKDIR: u32 = 418;
const UNLINK: u32 = 420;
const RMDIR: u32 = 422;
const RENAME: u32 = 424;
const LINK: u32 = 426;
const SETXATTR: u32 = 480;
const CREATE: u32 = 482;

/// Runs `script` on the caller's node, whose first packet of this type is lost. The Master dies,
/// and `meanwhile` runs on the other node before the caller reaches the next Master.
fn interrupt(cluster: &Cluster, packet: u32, script: &str, meanwhile: &str) -> Result<String> {
    let node = cluster.node(CALLER);
    // The type follows TCP's header of 32 bytes.
    let rule = format!("meta l4proto tcp @th,256,32 {packet} counter drop");
    let rules = format!(
        "add table loss; add chain loss in {{ type filter hook input priority 0; {rule}; }}
        add chain loss out {{ type filter hook output priority 0; {rule}; }}"
    );
    node.run("nft", &[&rules])?;

    std::thread::scope(|scope| {
        let caller = scope.spawn(|| shell(node, script));
        wait_until(&format!("the packet of `{script}`"), || {
            let rules = node.run("nft", &[&"list table loss"]).unwrap_or_default();
            rules.matches("packets 0 ").count() == 1
        })?;
        node.cut_link()?;
        take_over(cluster)?;
        if !meanwhile.is_empty() {
            shell(cluster.node(STORAGE), meanwhile)?;
        }
        node.run("nft", &[&"delete table loss"])?;
        node.restore_link()?;
        caller.join().expect("the caller does not panic")
    })
}

#[test]
fn a_request_whose_answer_was_lost_reports_its_true_outcome() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    shell(cluster.node(CALLER), ": >old; setfattr -n user.mark old")?;
    for (request, script, meanwhile) in [
        (CREATE, "set -C; printf data >created", ""),
        (MKDIR, "mkdir directory", ""),
        (RMDIR, "rmdir directory", ""),
        (MKNOD, "mkfifo fifo", ""),
        (SYMLINK, "ln -sT old symlink", ""),
        (LINK, "ln -T created link", ""),
        (SETXATTR, "setfattr -x user.mark old", ""),
        // A repetition would hit the newer file of that name.
        (RENAME, "mv -T link renamed", "printf newer >link"),
        (UNLINK, "unlink old", "printf newest >old"),
    ] {
        interrupt(&cluster, request + 1, script, meanwhile)?;
    }

    let other = cluster.node(STORAGE);
    assert_eq!(
        shell(other, "echo *; cat created renamed link old")?,
        "created fifo link old renamed symlink\ndatadatanewernewest"
    );
    Ok(())
}

#[test]
fn a_request_that_was_lost_does_not_claim_another_nodes_work() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let script = "mkdir first; mkfifo lock 2>&1 || true";
    let said = interrupt(&cluster, MKNOD, script, "mkfifo lock")?;
    assert!(said.contains("File exists"), "{said}");
    Ok(())
}

#[test]
fn appended_bytes_that_wait_during_a_takeover_are_not_overwritten() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    shell(node, "printf 0 >log")?;
    let mut writer = Caller::xfs_io(node, "log", "-a")?;

    cluster.node(STORAGE).pause(Chunkserver)?;
    writer.call("pwrite -S 0x61 0 2")?;
    let log = cluster.node(MASTER).state(Master).join("changelog.0.mfs");
    wait_until("the write's lock", || {
        fs::read_to_string(&log).is_ok_and(|log| log.matches("|WRITE(").count() > 1)
    })?;
    take_over(&cluster)?;
    writer.call("pwrite -S 0x62 0 2")?;

    cluster.node(STORAGE).resume(Chunkserver)?;
    writer.call("fsync")?;
    assert_eq!(shell(cluster.node(STORAGE), "cat log")?, "0aabb");
    Ok(())
}

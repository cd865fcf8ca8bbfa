//! The waiting writes of a killed process never land, and those of a living one always do.

use std::time::{Duration, Instant};
use std::{fs, slice};

use anyhow::Result;
use nix::sys::signal::Signal;
use storage_lab::Daemon::{Master, Mount};
use storage_lab::{Node, wait_until};

use super::{CALLER, Caller, PATTERN, STORAGE, bytes_at, ensure_waiting, start, take_over};
use crate::copies::{HEADER_BYTES, shell, write};
use crate::master::lock_chunk;
use crate::space::leave_no_space_for_chunks;

const PAGE: usize = 4096;
const DROPPED: &str = "dropped the waiting writes of killed process";

/// Proxmox VE calls a VM stopped one second after the signal, even if its process still waits.
fn stop_like_proxmox(vm: &Caller, signal: Signal) -> Result<()> {
    vm.signal(signal)?;
    std::thread::sleep(Duration::from_secs(1));
    Ok(())
}

/// Drops the large packets to chunkservers at this hook of the node, until the table `loss` is deleted.
fn lose_data_for_chunkservers(node: &Node, hook: &str) -> Result<()> {
    let rules = format!(
        "add table loss; add chain loss data {{ type filter hook {hook} priority 0; }}
        add rule loss data tcp dport 9422 meta length > 500 drop"
    );
    node.run("nft", &[&rules]).map(drop)
}

fn default_vm(node: &Node, name: &str) -> Result<Caller> {
    Caller::qemu(node, name, "none", "io_uring")
}

#[test]
fn a_killed_vm_does_not_write_after_a_full_storage() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    shell(node, "truncate -s 1G disk")?;
    let mut cached = Caller::qemu(node, "disk", "writeback", "threads")?;
    let mut flooding = default_vm(node, "disk")?;
    let mut living = default_vm(node, "disk")?;
    let filler = leave_no_space_for_chunks(other)?;

    // These two writes lie in one block of the mount's cache.
    cached.call("write -P 0x61 0 4k")?;
    living.call("write -P 0x61 4k 4k")?;
    // This one is larger than the image's share of that cache, so part of it waits outside.
    flooding.begin("write -P 0x61 1M 100M")?;
    ensure_waiting(slice::from_ref(&flooding))?;
    cached.signal(Signal::SIGKILL)?;
    stop_like_proxmox(&flooding, Signal::SIGKILL)?;

    drop(filler);
    living.call("flush")?;
    cached.wait_for_exit()?;
    flooding.wait_for_exit()?;
    // The kernel of the first node has had the dropped bytes in its cache.
    for reader in [other, node] {
        let stored = bytes_at(reader, "disk", 0, 101 << 20)?;
        assert!(stored[PAGE..2 * PAGE] == [PATTERN; PAGE]);
        for killed in [&stored[..PAGE], &stored[2 * PAGE..]] {
            assert!(!killed.contains(&PATTERN), "on {}", reader.address());
        }
    }
    Ok(())
}

#[test]
fn a_killed_vm_does_not_write_after_its_node_was_cut_off() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    let mut stopped = Vec::new();
    for (aio, signal) in [
        ("io_uring", Signal::SIGKILL),
        ("native", Signal::SIGKILL),
        ("threads", Signal::SIGKILL),
        ("io_uring", Signal::SIGABRT),
    ] {
        let name = format!("{aio}-{signal}");
        shell(node, &format!("truncate -s 1M {name}"))?;
        let mut vm = Caller::qemu(node, &name, "none", aio)?;
        // The first write needs the Master.
        vm.call("write 8k 4k")?;
        stopped.push((name, vm, signal));
    }

    node.cut_link()?;
    for (_, vm, signal) in &mut stopped {
        vm.call("write -P 0x61 0 4k")?;
        stop_like_proxmox(vm, *signal)?;
    }
    take_over(&cluster)?;
    for (name, _, _) in &stopped {
        shell(other, &write(name, "new"))?;
    }

    node.restore_link()?;
    for (name, vm, _) in &mut stopped {
        vm.wait_for_exit()?;
        assert_eq!(bytes_at(other, name, 0, 4)?, b"new\0", "{name}");
    }
    Ok(())
}

#[test]
fn a_successor_reads_only_after_the_last_chain_of_a_killed_vm() -> Result<()> {
    const READ: &str = "dd iflag=direct bs=4k count=1 status=none <>disk | head -c 3";

    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    // The other node's mount now knows where the chunk is.
    let old = write("disk", "old");
    shell(other, &format!("truncate -s 1M disk; {old}; {READ}"))?;
    let mut vm = default_vm(node, "disk")?;

    // The chain gets its lock and its connection, but its data are lost for a while.
    lose_data_for_chunkservers(node, "output")?;
    vm.call("write -P 0x61 0 4k")?;
    stop_like_proxmox(&vm, Signal::SIGKILL)?;

    let first_read = std::thread::scope(|scope| {
        let successor = scope.spawn(|| shell(other, READ));
        let start = Instant::now();
        wait_until("the successor's read", || {
            successor.is_finished() || start.elapsed() > Duration::from_millis(300)
        })?;
        node.run("nft", &[&"delete table loss"])?;
        successor.join().expect("the successor does not panic")
    })?;
    vm.wait_for_exit()?;
    assert_eq!(shell(other, READ)?, first_read);
    Ok(())
}

#[test]
fn a_migrations_target_does_not_wait_for_a_source_that_never_flushes() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    shell(node, "truncate -s 1M disk")?;
    let mut source = default_vm(node, "disk")?;
    source.call("write 0 4k")?;

    // A chain whose writes keep coming would hold its lock for a minute.
    let start = Instant::now();
    std::thread::scope(|scope| {
        let target = scope.spawn(|| default_vm(other, "disk")?.call("read 0 4k"));
        while !target.is_finished() {
            source.call("write 0 4k")?;
        }
        target.join().expect("the target does not panic")
    })?;
    assert!(start.elapsed() < Duration::from_secs(40));
    source.call("flush")
}

#[test]
fn a_migrations_target_does_not_wait_for_a_mount_that_cannot_end_its_chain() -> Result<()> {
    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let node = cluster.node(1);
    shell(node, &write("disk", "old"))?;
    // This client stands for a stock mount. Its lock lasts for two minutes.
    let _source = lock_chunk(&cluster, "disk")?;

    assert_eq!(shell(node, "dd iflag=direct status=none <>disk")?, "old");
    Ok(())
}

#[test]
fn a_killed_process_neither_discards_nor_truncates_later() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    shell(node, "printf old >discarded; printf old >truncated")?;
    let mut callers = Vec::new();
    for name in ["discarded", "truncated"] {
        callers.push(Caller::xfs_io(node, name, "")?);
    }

    // The node reaches the Master, but no chunkserver.
    let rules = "add table cut; add chain cut out { type filter hook output priority 0; }
        add rule cut out tcp dport 9422 reject with tcp reset";
    node.run("nft", &[&rules])?;
    callers[0].begin("fpunch 0 3\nfsync")?;
    callers[1].begin("pwrite 0 1\ntruncate 0")?;
    ensure_waiting(&callers)?;
    for caller in &callers {
        stop_like_proxmox(caller, Signal::SIGKILL)?;
        shell(other, &write(&caller.name, "new"))?;
    }

    node.run("nft", &[&"delete table cut"])?;
    for caller in &mut callers {
        caller.wait_for_exit()?;
        let name = &caller.name;
        assert_eq!(shell(other, &format!("cat {name}"))?, "new", "{name}");
    }
    Ok(())
}

/// How many chunks on these nodes begin with `bytes`.
fn copies_with(nodes: &[&Node], bytes: &[u8]) -> usize {
    let files = nodes.iter().flat_map(|node| node.chunk_files());
    let chunks = files.flat_map(fs::read);
    chunks
        .filter(|chunk| {
            chunk
                .get(HEADER_BYTES..)
                .is_some_and(|data| data.starts_with(bytes))
        })
        .count()
}

#[test]
fn a_dropped_write_leaves_equal_copies() -> Result<()> {
    let Some(cluster) = crate::copies::start(2)? else {
        return Ok(());
    };
    let (node, second) = (cluster.node(1), cluster.node(2));
    shell(
        node,
        &format!("truncate -s 1M disk; {}", write("disk", "old")),
    )?;
    let mut vm = default_vm(node, "disk")?;

    // A chain begins at the writer's own chunkserver, so only that gets the data.
    lose_data_for_chunkservers(second, "input")?;
    vm.call("write -P 0x61 0 4k")?;
    wait_until("the first copy", || copies_with(&[node], b"aaa") == 1)?;
    vm.signal(Signal::SIGKILL)?;
    wait_until("the end of the write", || node.log(Mount).contains(DROPPED))?;
    second.run("nft", &[&"delete table loss"])?;

    let read = bytes_at(cluster.node(0), "disk", 0, 3)?;
    // A copy that differed is replaced in the background.
    wait_until("two equal copies", || {
        copies_with(&[node, second], &read) == 2
    })?;
    assert!(cluster.node(0).log(Master).contains("copies differ"));
    Ok(())
}

#[test]
fn a_living_writer_loses_nothing_whoever_else_uses_its_file() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(CALLER), cluster.node(STORAGE));
    shell(
        node,
        "truncate -s 1M shared migrated saved log base; chmod a-w base
        qemu-img create -q -f qcow2 -b base -F raw clone
        qemu-img create -q -f qcow2 -b base -F raw second-clone",
    )?;
    let clone = |node, name| {
        let options = "driver=qcow2,file.locking=off,backing.file.locking=off";
        Caller::open(
            node,
            &format!("qemu-io -t none --image-opts {options},file.filename="),
            name,
        )
    };
    let mut vms = Vec::new();
    for name in ["shared", "migrated", "saved"] {
        vms.push(default_vm(node, name)?);
    }
    vms.push(clone(node, "clone")?);
    for vm in &mut vms {
        vm.call("write -f 0 64k")?;
    }
    let mut exiting = Caller::xfs_io(node, "log", "")?;
    exiting.call("pwrite 0 1")?;

    node.cut_link()?;
    for vm in &mut vms {
        vm.begin("write -P 0x61 0 4k")?;
    }
    // It ends by itself with an open file, so the kernel flushes that.
    exiting.call("pwrite -S 0x61 0 4k")?;
    drop(exiting.child.stdin.take());

    // Meanwhile, the other node writes to the shared disk and to a linked clone of the same base,
    // backs a disk up, and has a migration's target that is killed.
    take_over(&cluster)?;
    shell(other, "xfs_io -d -c 'pwrite -S 0x62 4k 4k' -c fsync shared")?;
    clone(other, "second-clone")?.call("write -f 0 4k")?;
    shell(other, "cat saved clone >/dev/null")?;
    stop_like_proxmox(&default_vm(other, "migrated")?, Signal::SIGKILL)?;

    node.restore_link()?;
    exiting.wait_for_exit()?;
    for vm in &mut vms {
        vm.finish()?;
        vm.call("flush")?;
    }
    for name in ["shared", "migrated", "saved", "log"] {
        assert!(bytes_at(other, name, 0, PAGE)? == [PATTERN; PAGE], "{name}");
    }
    assert_eq!(bytes_at(other, "shared", PAGE as u64, 1)?, b"b");
    clone(other, "clone")?.call("read -P 0x61 0 4k")?;
    assert!(!node.log(Mount).contains(DROPPED));
    Ok(())
}

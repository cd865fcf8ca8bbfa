//! A call that promises durability returns only when a power cut can no longer undo it.

use std::slice;

use anyhow::Result;
use storage_lab::Daemon::Chunkserver;
use storage_lab::{Node, wait_until};

use super::{CALLER, Caller, PATTERN, STORAGE};
use super::{bytes_at, cut_power_of_the_site, ensure_waiting, start, take_over};
use crate::copies::shell;
use crate::space::leave_no_space_for_chunks;

const CHUNK: u64 = 64 << 20;
const PAGE: usize = 4096;
const ACROSS_TWO_CHUNKS: u64 = CHUNK - PAGE as u64;

/// A caller with a file of its own for each way to force a write. Its command still lacks the
/// offset and the length.
fn open_forcing_callers(node: &Node) -> Result<Vec<(Caller, &'static str)>> {
    let create = |name: &str| shell(node, &format!("truncate -s 128M {name}"));
    let mut callers = Vec::new();
    // `-f` is FUA. A guest forces no write to a disk that has no write cache.
    for (cache, kinds_of_aio, write) in [
        ("none", "io_uring native threads", "write -f -P 0x61"),
        ("writeback", "io_uring threads", "write -f -P 0x61"),
        ("directsync", "io_uring native threads", "write -P 0x61"),
        ("writethrough", "io_uring threads", "write -P 0x61"),
    ] {
        for aio in kinds_of_aio.split(' ') {
            let name = format!("{cache}-{aio}");
            create(&name)?;
            callers.push((Caller::qemu(node, &name, cache, aio)?, write));
        }
    }
    for (name, options, write) in [
        ("O_SYNC", "-s", "pwrite -b 8k -S 0x61"),
        ("O_SYNC-direct", "-s -d", "pwrite -b 8k -S 0x61"),
        ("RWF_DSYNC", "", "pwrite -b 8k -V 1 -D -S 0x61"),
        ("RWF_DSYNC-direct", "-d", "pwrite -b 8k -V 1 -D -S 0x61"),
    ] {
        create(name)?;
        callers.push((Caller::xfs_io(node, name, options)?, write));
    }
    Ok(callers)
}

#[test]
fn a_forced_write_survives_a_power_cut_with_each_kind_of_io() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let opened = open_forcing_callers(cluster.node(CALLER))?;
    cluster.node(STORAGE).pause(Chunkserver)?;
    let mut callers = Vec::new();
    for (mut caller, write) in opened {
        caller.begin(&format!("{write} {ACROSS_TWO_CHUNKS} 8k"))?;
        callers.push(caller);
    }
    ensure_waiting(&callers)?;

    take_over(&cluster)?;
    cluster.node(STORAGE).resume(Chunkserver)?;
    callers.iter().try_for_each(Caller::finish)?;

    cut_power_of_the_site(&cluster)?;
    for Caller { name, .. } in &callers {
        let stored = bytes_at(cluster.node(STORAGE), name, ACROSS_TWO_CHUNKS, 2 * PAGE)?;
        assert!(stored == [PATTERN; 2 * PAGE], "{name}");
    }
    Ok(())
}

#[test]
fn a_forced_write_waits_for_each_of_its_chunks_and_for_no_other() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    shell(node, "truncate -s 128M disk; xfs_io -c 'pwrite 0 1' disk")?;
    let mut across = Caller::qemu(node, "disk", "none", "io_uring")?;
    let mut beside = Caller::qemu(node, "disk", "none", "io_uring")?;
    // From now on, only the first chunk can be written.
    let filler = leave_no_space_for_chunks(cluster.node(STORAGE))?;

    across.begin(&format!("write -f {ACROSS_TWO_CHUNKS} 8k"))?;
    ensure_waiting(slice::from_ref(&across))?;
    beside.call("write -f 0 4k")?;

    drop(filler);
    across.finish()
}

#[test]
fn an_fsync_covers_the_writes_of_every_handle() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    shell(node, "truncate -s 1M disk")?;
    let mut writer = Caller::xfs_io(node, "disk", "")?;
    let mut other = Caller::xfs_io(node, "disk", "-r")?;

    cluster.node(STORAGE).pause(Chunkserver)?;
    writer.call("pwrite -S 0x61 0 4k")?;
    other.begin("fdatasync")?;
    ensure_waiting(slice::from_ref(&other))?;

    take_over(&cluster)?;
    cluster.node(STORAGE).resume(Chunkserver)?;
    other.finish()?;
    cut_power_of_the_site(&cluster)?;
    assert!(bytes_at(cluster.node(STORAGE), "disk", 0, PAGE)? == [PATTERN; PAGE]);
    Ok(())
}

/// This test stops no Master: each `mount -o loop` of this machine would wait for it.
#[test]
fn a_flush_of_a_containers_volume_waits_for_the_storage() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    let device = shell(node, "truncate -s 1M volume; losetup -f --show volume")?;
    let container = Caller::xfs_io(node, device.trim(), "-d");
    // The device stays until its last user has ended.
    node.run("losetup", &[&"--detach", &device.trim()])?;
    let mut container = container?;

    cluster.node(STORAGE).pause(Chunkserver)?;
    container.begin("pwrite -S 0x61 0 4k\nfsync")?;
    ensure_waiting(slice::from_ref(&container))?;

    cluster.node(STORAGE).resume(Chunkserver)?;
    container.finish()?;
    assert!(bytes_at(cluster.node(STORAGE), "volume", 0, PAGE)? == [PATTERN; PAGE]);
    Ok(())
}

#[test]
fn a_write_is_appended_only_if_it_has_that_flag() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    shell(node, "printf one >file")?;
    // `dd` changes the flags of its standard output with `fcntl`.
    shell(
        node,
        "printf two | dd oflag=append conv=notrunc status=none 1<>file",
    )?;
    // The kernel writes the pages of a mapping without flags, through the handle that has mapped them.
    let commands = "-c 'mmap -w 0 6' -c 'mwrite -S 0x61 0 1' -c 'msync -s'";
    shell(node, &format!("xfs_io -a {commands} file"))?;

    assert_eq!(shell(cluster.node(STORAGE), "cat file")?, "anetwo");
    Ok(())
}

/// The name of a file that holds `0123456789`, the commands of `xfs_io` that change it and ask for
/// durability, and what it holds afterwards, with `_` for a zero.
const CHANGES: [(&str, &str, &str); 10] = [
    ("fsync", "pwrite -S 0x61 8 4\nfsync", "01234567aaaa"),
    ("fdatasync", "pwrite -S 0x61 8 4\nfdatasync", "01234567aaaa"),
    ("close", "pwrite -S 0x61 8 4\nclose", "01234567aaaa"),
    (
        "msync",
        "mmap -w 0 10\nmwrite -S 0x61 2 2\nmsync -s",
        "01aa456789",
    ),
    ("shrink", "truncate 4", "0123"),
    ("grow", "truncate 12", "0123456789__"),
    ("regrow", "truncate 2\ntruncate 4", "01__"),
    ("punch", "fpunch 2 2\nfsync", "01__456789"),
    ("zero", "fzero 2 2\nfsync", "01__456789"),
    (
        "copy",
        "copy_range -s 0 -d 8 -l 4 /proc/self/fd/3\nfsync",
        "012345670123",
    ),
];

/// Scripts that change something else, each with a script that succeeds if it has been done.
const OTHER_CHANGES: [(&str, &str); 5] = [
    ("echo old >empty; : >empty", "test -e empty -a ! -s empty"),
    (
        ": >mode; chmod 604 mode; chown 7:8 mode; touch -d @99 mode",
        "test $(stat -c %a,%u,%g,%Y mode) = 604,7,8,99",
    ),
    (
        ": >marked; setfattr -n user.mark -v 1 marked",
        "getfattr -n user.mark marked",
    ),
    (
        "echo old >state; echo new >next; mv next state",
        "grep -x new state; test ! -e next",
    ),
    (
        "mkdir made gone; ln -s x made/link; ln state made/name; rmdir gone; : >file; rm file",
        "test -L made/link -a made/name -ef state -a ! -e gone -a ! -e file",
    ),
];

#[test]
fn each_confirmed_change_survives_a_takeover_and_a_power_cut() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    let mut callers = Vec::new();
    for (name, _, _) in CHANGES {
        shell(node, &format!("printf 0123456789 >{name}"))?;
        callers.push(Caller::xfs_io(node, name, "")?);
    }

    cluster.node(STORAGE).pause(Chunkserver)?;
    for (caller, (_, commands, _)) in callers.iter_mut().zip(CHANGES) {
        caller.begin(commands)?;
    }
    ensure_waiting(&callers)?;
    take_over(&cluster)?;
    cluster.node(STORAGE).resume(Chunkserver)?;
    for (script, _) in OTHER_CHANGES {
        shell(node, script)?;
    }
    for caller in &callers {
        caller.finish()?;
    }

    cut_power_of_the_site(&cluster)?;
    let reader = cluster.node(STORAGE);
    for (name, _, content) in CHANGES {
        assert_eq!(shell(reader, &format!(r"tr '\0' _ <{name}"))?, content);
    }
    for (_, check) in OTHER_CHANGES {
        shell(reader, check)?;
    }
    Ok(())
}

#[test]
fn a_reader_sees_what_a_dead_node_has_flushed_since_a_takeover() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let (node, reader) = (cluster.node(CALLER), cluster.node(STORAGE));
    shell(node, "printf old >file; truncate -s 1M disk")?;
    let mut vm = Caller::qemu(reader, "disk", "none", "io_uring")?;
    vm.call("read -P 0 0 4k")?;
    assert_eq!(shell(reader, "ls; cat file")?, "disk\nfile\nold");

    // The reader's node gets none of the Master's notices.
    take_over(&cluster)?;
    let rules = "add table deaf; add chain deaf in { type filter hook input priority 0; }
        add rule deaf in tcp sport 9421 drop";
    reader.run("nft", &[&rules])?;
    shell(
        node,
        "printf newer >file; xfs_io -s -c 'pwrite -S 0x61 0 4k' disk; : >name",
    )?;
    cluster.cut_power(&[CALLER])?;
    take_over(&cluster)?;
    reader.run("nft", &[&"delete table deaf"])?;

    vm.call("read -P 0x61 0 4k")?;
    wait_until("the new name and length", || {
        shell(reader, "ls; stat -c %s file").is_ok_and(|said| said == "disk\nfile\nname\n5\n")
    })?;
    assert_eq!(shell(reader, "cat file")?, "newer");
    Ok(())
}

#[test]
fn a_call_that_the_mount_lacks_fails_or_claims_no_hole() -> Result<()> {
    let Some(cluster) = start()? else {
        return Ok(());
    };
    let node = cluster.node(CALLER);
    shell(node, "printf 0123456789 >file")?;
    for command in ["falloc 0 20", "fzero 8 4", "fcollapse 0 4k", "reflink file"] {
        let mut caller = Caller::xfs_io(node, "file", "")?;
        caller.begin(&command.replace("file", &node.mount().join("file").to_string_lossy()))?;
        wait_until(command, || caller.has_returned())?;
        assert!(caller.said().contains("not supported"), "{}", caller.said());
    }
    assert_eq!(shell(node, "cat file")?, "0123456789");

    // `qemu-img convert` and backups skip what `lseek` calls a hole.
    shell(node, "truncate -s 128M file")?;
    let hole = shell(node, "xfs_io -c 'seek -h 0' file")?;
    assert!(hole.ends_with(&format!("{}\n", 2 * CHUNK)), "{hole}");
    Ok(())
}

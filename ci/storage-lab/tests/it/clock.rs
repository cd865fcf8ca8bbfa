//! A step of the Master's clock pauses no writer, and ends nothing early.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master};
use storage_lab::{Node, output_of, wait_until};

use crate::copies::{shell, start, write};
use crate::master::lock_chunk;
use crate::replay::{crash_and_replay, recent_changes};

const HOURS: i32 = 3 * 3600;

fn hexadecimal(text: &str) -> Result<u64> {
    Ok(u64::from_str_radix(text.trim_start_matches("0x"), 16)?)
}

/// Where a process has the kernel's vDSO, through which it reads the clocks.
fn vdso_of(process: &str) -> Result<Range<u64>> {
    let maps = fs::read_to_string(format!("{process}/maps"))?;
    let line = maps.lines().find(|line| line.ends_with("[vdso]"));
    let bounds: Vec<&str> = line.context("no vDSO")?.split(['-', ' ']).collect();
    Ok(hexadecimal(bounds[0])?..hexadecimal(bounds[1])?)
}

/// The address of `clock_gettime` in the `vdso` of the process with this `memory`.
fn find_clock_function(memory: &File, vdso: &Range<u64>) -> Result<u64> {
    let mut library = vec![0; usize::try_from(vdso.end - vdso.start)?];
    memory.read_exact_at(&mut library, vdso.start)?;
    let copy = tempfile::NamedTempFile::new()?;
    fs::write(&copy, library)?;

    let symbols = output_of(Command::new("nm").arg("--dynamic").arg(copy.path()))?;
    let mut lines = symbols.lines();
    let line = lines.find(|line| line.contains(" __vdso_clock_gettime"));
    Ok(vdso.start + hexadecimal(&line.context("no clock_gettime")?[..16])?)
}

/// Makes the wall clock of the metadata server differ from the machine's by `seconds`.
///
/// No library can be preloaded into a static program, and no namespace has its own wall clock. So
/// this replaces `clock_gettime` in that one process, in the way that a debugger sets a breakpoint.
fn shift_clock(node: &Node, seconds: i32) -> Result<()> {
    // mov eax, SYS_clock_gettime; syscall; test edi, edi; jnz +7; add qword [rsi], seconds; ret
    const CODE: &[u8] = b"\xb8\xe4\0\0\0\x0f\x05\x85\xff\x75\x07\x48\x81\x06";
    let code = [CODE, &seconds.to_le_bytes(), b"\xc3"].concat();

    let process = format!("/proc/{}", node.pid(Master).context("no server")?);
    let vdso = vdso_of(&process)?;
    let mut options = File::options();
    let memory = options
        .read(true)
        .write(true)
        .open(format!("{process}/mem"))?;
    let function = find_clock_function(&memory, &vdso)?;

    // The process must not be stopped inside the code that is replaced.
    loop {
        node.pause(Master)?;
        let registers = fs::read_to_string(format!("{process}/syscall"))?;
        let counter = registers.split_whitespace().last().unwrap_or_default();
        if hexadecimal(counter).is_ok_and(|address| !vdso.contains(&address)) {
            break;
        }
        node.resume(Master)?;
    }
    memory.write_all_at(&code, function)?;
    node.resume(Master)
}

/// The Master's time, as a new file gets it.
fn time_of(master: &Node) -> Result<i64> {
    let time = shell(master, "stat -c %Z $(mktemp -p .)")?;
    Ok(time.trim().parse()?)
}

#[test]
fn writers_go_on_when_the_clock_steps() -> Result<()> {
    let Some(cluster) = start(2)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    let real_time = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?;
    shell(master, &write("file", "old"))?;

    shift_clock(master, -HOURS)?;
    assert!(time_of(master)? < real_time - i64::from(HOURS / 2));
    shell(master, &write("file", "new"))?;

    // A step forward ends neither the lock of a writer, nor the maintenance of a chunkserver.
    cluster.node(2).stop(Chunkserver)?;
    let _writer = lock_chunk(&cluster, "file")?;
    let locked_chunk = cluster.node(1).chunk_files().remove(0);
    shift_clock(master, HOURS)?;
    let stepped = time_of(master)?;
    assert!(stepped > real_time + i64::from(HOURS / 2));
    wait_until("the Master's timers", || {
        time_of(master).unwrap() > stepped + 1
    })?;
    assert_eq!(shell(cluster.node(1), "cat file")?, "new");
    assert!(locked_chunk.exists(), "the chunk has a new version");
    let log = fs::read_to_string(master.state(Master).join("changelog.0.mfs"))?;
    assert!(!log.contains("|CSDBOP(5,"), "the maintenance has ended");

    // The log goes back and forth in time, and still replays.
    master.kill(Master)?;
    master.start(Master)?;
    shell(master, &write("file", "end"))?;
    assert_eq!(shell(master, "cat file")?, "end");
    Ok(())
}

#[test]
fn a_step_of_the_clock_does_not_empty_the_trash() -> Result<()> {
    const DAYS: i32 = 3 * 86400;
    // In second N after its start, the server looks for inode N in the trash. The root is inode 1.
    const LAST_INODE: i64 = 6;

    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    for inode in 2..=LAST_INODE {
        shell(master, &write(&inode.to_string(), "data"))?;
    }
    shell(master, "rm *")?;
    master.kill(Master)?;
    master.start(Master)?;

    shift_clock(master, DAYS)?;
    let stepped = time_of(master)?;
    wait_until("the turn of the last file", || {
        time_of(master).unwrap() > stepped + LAST_INODE + 2
    })?;
    let log = fs::read_to_string(master.state(Master).join("changelog.0.mfs"))?;
    assert!(!log.contains("|EMPTYTRASH("));
    Ok(())
}

/// Shifts the clock by about `seconds`, and waits until the timers of a full minute have run.
fn pass_a_full_minute(master: &Node, seconds: i32) -> Result<()> {
    // Only after a step forward do the timers run at the very next full minute.
    shift_clock(master, seconds - 120)?;
    let second = i32::try_from(time_of(master)? % 60)?;
    shift_clock(master, seconds + 55 - second)?;
    wait_until("a full minute", || {
        time_of(master).is_ok_and(|time| (1..55).contains(&(time % 60)))
    })
}

#[test]
fn inodes_that_a_step_of_the_clock_frees_are_replayed() -> Result<()> {
    // The server keeps the inode of a deleted file for one day.
    const DAYS: i32 = 3 * 86400;

    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    // A save would spare the replay.
    master.set(Master, "METADATA_SAVE_FREQ = 168")?;
    master.reload(Master)?;
    shell(master, "mkdir directory && rmdir directory")?;

    pass_a_full_minute(master, -DAYS)?;
    pass_a_full_minute(master, 0)?;
    let log = recent_changes(master);
    assert!(log.contains("|FREEINODES(86400):1,"), "{log}");

    crash_and_replay(master)
}

#[test]
fn a_step_of_the_clock_does_not_end_the_wait_for_a_chunkserver() -> Result<()> {
    // The server forgets a chunkserver after seven days, in the fifth minute of every ten.
    const DAYS: i32 = 8 * 86400;

    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let master = cluster.node(0);
    cluster.node(1).kill(Chunkserver)?;
    cluster.wait_for_chunkservers(0)?;

    let second = i32::try_from(time_of(master)? % 600)?;
    shift_clock(master, DAYS + 295 - second)?;
    wait_until("the fifth minute", || {
        time_of(master).is_ok_and(|time| time % 600 > 300)
    })?;
    assert!(!recent_changes(master).contains("|CSDBOP(1,"));
    Ok(())
}

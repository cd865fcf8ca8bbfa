//! A stand-in for the process of a running guest. Like QEMU it holds a lock on the file with its
//! process id.
//!
//! With `-journal FILE` it appends numbered blocks to its disk, and records each in that file
//! first. Two processes that run at once thus overwrite each other's blocks, and the journal shows
//! it. With `-trace FILE` it writes to all its disks: see [`traced`]. With `-S` it does nothing until
//! it gets the signal [`RESUME_SIGNAL`].

mod disk;
mod qmp;
mod traced;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{SigSet, Signal};
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::args::Args;

/// Stands for the monitor's command `cont`.
pub const RESUME_SIGNAL: Signal = Signal::SIGUSR1;

/// The length of a block, which is one line.
const BLOCK_SIZE: u64 = 32;

/// The pause after each block.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until it is killed. Prints an empty line once it holds the lock.
pub fn run(mut args: Args) -> Result<u8> {
    let pid_file = PathBuf::from(args.take_value("-pidfile").context("-pidfile is missing")?);
    // As in QEMU, only the holder of the lock empties the file.
    let mut file = File::options().create(true).append(true).open(&pid_file)?;
    fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)
        .context("Could not acquire pid file")?;
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;

    let resume = SigSet::from(RESUME_SIGNAL);
    resume.thread_block()?;
    qmp::listen(&pid_file.with_extension("qmp"))?;
    if let Some(address) = args.take_value("-qmp") {
        let socket = address.split([':', ',']).nth(1);
        qmp::listen(socket.context("-qmp has no path")?.as_ref())?;
        let signals = crate::daemon::catch_stop_signals()?;
        std::thread::spawn(move || {
            signals.wait();
            qmp::exit_cleanly()
        });
    }
    println!();
    if args.take_flag("-S") {
        resume.wait()?;
    }
    qmp::announce_running();

    let node = crate::host::Host::new().name();
    if let Some(trace) = args.take_value("-trace") {
        let guest = pid_file
            .file_stem()
            .context("-pidfile has no name")?
            .to_string_lossy();
        let disks: Vec<String> = std::iter::from_fn(|| args.take_value("-drive")).collect();
        traced::run(&trace, &guest, &node, &disks)?;
        return Ok(0);
    }

    let Some((journal, disk)) = args.take_value("-journal").zip(args.take_value("-drive")) else {
        loop {
            std::thread::park();
        }
    };

    let mut journal = File::options().create(true).append(true).open(journal)?;
    let disk = File::options().write(true).open(disk)?;
    for number in disk.metadata()?.len() / BLOCK_SIZE..u64::MAX {
        let block = format!("{number:08} {node:22.22}\n");
        journal.write_all(block.as_bytes())?;
        disk.write_all_at(block.as_bytes(), number * BLOCK_SIZE)?;
        disk.sync_all()?;
        std::thread::sleep(WRITE_INTERVAL);
    }
    Ok(0)
}

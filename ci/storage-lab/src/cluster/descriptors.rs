//! Threads that share no open files with the rest of their process.

use std::fs;
use std::os::fd::RawFd;

use anyhow::Result;
use nix::sched::{CloneFlags, unshare};

/// Gives this thread an empty table of file descriptors. No program that another thread starts
/// inherits its files, and it keeps none of the other threads' files open.
pub fn detach_descriptors() -> Result<()> {
    unshare(CloneFlags::CLONE_FILES)?;
    let descriptors: Vec<RawFd> = fs::read_dir("/proc/thread-self/fd")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|descriptor| *descriptor > nix::libc::STDERR_FILENO)
        .collect();
    for descriptor in descriptors {
        // The listing's own descriptor is closed already.
        let _ = nix::unistd::close(descriptor);
    }
    Ok(())
}

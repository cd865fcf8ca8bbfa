//! The lock on the disks: only one process at a time inspects file systems or writes to disks.
//!
//! Without the lock, one process could inspect a file system that another is just formatting.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::wait::within;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// How long to wait for another process. An inspection takes seconds, and formatting much longer.
pub const DISK_LOCK_TIMEOUT: Duration = Duration::from_mins(1);

/// The lock, held until it is dropped or the process ends.
#[derive(Debug)]
pub struct DiskLock(#[expect(dead_code, reason = "held only to be dropped")] Flock<File>);

impl DiskLock {
    /// Waits at most `timeout` for the lock. It is taken on the parent directory of `path`, so that
    /// no lock file is left behind.
    pub fn acquire(path: &Path, timeout: Duration) -> Result<Self> {
        let directory = path.parent().unwrap_or(path);
        if !directory.is_dir() {
            files::create_dir(directory, 0o700)?;
        }
        let file =
            File::open(directory).with_context(|| format!("opening {}", directory.display()))?;

        // flock has no timeout. A lock that comes too late is dropped at once.
        let lock = within(timeout, || lock_blocking(file)).ok_or_else(|| {
            ErrorClass::TryLater.error(format!(
                "another cias is at work on the disks (it has locked {}): wait until it is done, then try again",
                directory.display()
            ))
        })?;
        lock.map(Self)
            .with_context(|| format!("locking {}", directory.display()))
    }
}

fn lock_blocking(mut file: File) -> Result<Flock<File>, Errno> {
    loop {
        match Flock::lock(file, FlockArg::LockExclusive) {
            Ok(lock) => return Ok(lock),
            Err((again, Errno::EINTR)) => file = again,
            Err((_, error)) => return Err(error),
        }
    }
}

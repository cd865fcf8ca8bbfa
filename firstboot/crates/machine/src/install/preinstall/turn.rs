//! The lock on the disks: one process at a time looks into file systems or writes to disks.
//!
//! Without it, one process could judge a file system that another is just formatting.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use cias_host::files;
use cias_host::outcome::Class;
use cias_host::wait::within;

/// How long another process may be at the disks before this one gives up; a look takes seconds, formatting
/// much longer.
pub const LIMIT: Duration = Duration::from_mins(1);

/// The lock, held until it is dropped or the process ends.
#[derive(Debug)]
pub struct Turn(#[expect(dead_code, reason = "it is the lock, as long as it lives")] Flock<File>);

impl Turn {
    /// Waits for the lock, at most for `limit`. It is on the folder around `place`, so no lock file is left
    /// behind.
    pub fn take(place: &Path, limit: Duration) -> Result<Self> {
        let around = place.parent().unwrap_or(place);
        if !around.is_dir() {
            files::make_folder(around, 0o700)?;
        }
        let file = File::open(around).with_context(|| format!("opening {}", around.display()))?;
        // flock has no timeout. A lock that comes too late is dropped at once.
        let lock = within(limit, || lock(file)).ok_or_else(|| {
            Class::TryLater.error(format!(
                "another cias is at work on the disks (it has locked {}): wait until it is done, then try again",
                around.display()
            ))
        })?;
        lock.map(Self)
            .with_context(|| format!("locking {}", around.display()))
    }
}

fn lock(mut file: File) -> Result<Flock<File>, Errno> {
    loop {
        match Flock::lock(file, FlockArg::LockExclusive) {
            Ok(lock) => return Ok(lock),
            Err((again, Errno::EINTR)) => file = again,
            Err((_, error)) => return Err(error),
        }
    }
}

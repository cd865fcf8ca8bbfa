//! A stand-in for the cluster-wide locks of Proxmox's programs. Read in the source.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail};

use crate::etc_pve;
use crate::host::Host;

const LOCK_DIRECTORY: &str = "/etc/pve/priv/lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The directory that is the lock `name` while it exists.
pub fn path(host: &Host, name: &str) -> PathBuf {
    host.path(&format!("{LOCK_DIRECTORY}/{name}"))
}

/// Tries once to take a lock. If that fails, asks pmxcfs to remove the lock if it has expired.
pub fn try_take(host: &Host, name: &str) -> bool {
    // Fails if the directory exists, as it does after the first lock.
    let _ = std::fs::create_dir(host.path(LOCK_DIRECTORY));
    let lock = path(host, name);
    if std::fs::create_dir(&lock).is_ok() {
        return true;
    }
    // This fails unless the lock has expired.
    let _ = etc_pve::set_time(&lock, SystemTime::UNIX_EPOCH);
    false
}

/// Releases a lock. One that cannot be removed, as after a loss of quorum, expires by itself.
pub fn release(host: &Host, name: &str) {
    let _ = std::fs::remove_dir(path(host, name));
}

/// Runs `job` under a lock such as `file-storage_cfg`.
pub fn with_lock<T>(host: &Host, name: &str, job: impl FnOnce() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    while !try_take(host, name) {
        if !host.path(LOCK_DIRECTORY).is_dir() {
            bail!("cfs-lock '{name}' error: pve cluster filesystem not online.");
        }
        if started.elapsed() >= LOCK_TIMEOUT {
            let why = if etc_pve::is_quorate(host) {
                "got lock request timeout"
            } else {
                "no quorum!"
            };
            bail!("cfs-lock '{name}' error: {why}");
        }
        eprintln!("trying to acquire cfs lock '{name}' ...");
        std::thread::sleep(Duration::from_secs(1));
    }

    let result = job();
    release(host, name);
    result
}

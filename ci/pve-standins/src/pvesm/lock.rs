//! The stand-in's cluster-wide lock of storage.cfg (after `$cfs_lock` in PVE/Cluster.pm of March
//! 2014; docs/dev/facts.md 15).

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow};

use crate::etc_pve::{NO_QUORUM_MESSAGE, is_quorate, set_time};
use crate::failure::die;
use crate::host::Host;

const LOCK_DIRECTORY: &str = "/etc/pve/priv/lock";
const LOCK_NAME: &str = "file-storage_cfg";

const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `job` under the lock, and returns its result or why the lock could not be taken. The outer
/// error is the lack of quorum, on which the real program dies before its caller can add to the
/// message.
pub fn with_storage_lock(host: &Host, job: impl FnOnce() -> Result<()>) -> Result<Result<()>> {
    let directory = host.path(LOCK_DIRECTORY);
    let lock = host.path(&format!("{LOCK_DIRECTORY}/{LOCK_NAME}"));
    let message = format!("can't aquire cfs lock '{LOCK_NAME}'");
    // Fails if the directory exists, as it does after the first lock.
    let _ = std::fs::create_dir(&directory);
    if !directory.is_dir() {
        return Ok(Err(anyhow!(
            "{message}: pve cluster filesystem not online."
        )));
    }

    let start = Instant::now();
    let mut is_waiting = false;
    while std::fs::create_dir(&lock).is_err() {
        if !is_waiting {
            is_waiting = true;
            eprint!("trying to aquire cfs lock '{LOCK_NAME}' ...");
        }
        if start.elapsed() >= LOCK_TIMEOUT {
            if !is_quorate(host) {
                return Err(die(4, NO_QUORUM_MESSAGE));
            }
            // Like the real program, remove the lock even if somebody still holds it.
            let _ = std::fs::remove_dir(&lock);
            return Ok(Err(anyhow!("got lock request timeout")));
        }
        // Setting the time to 0 asks pmxcfs to remove the lock if it has expired. It fails otherwise.
        let _ = set_time(&lock, SystemTime::UNIX_EPOCH);
        std::thread::sleep(Duration::from_secs(1));
    }

    let result = job();
    // A lock that cannot be removed, as after a loss of quorum, expires by itself.
    let _ = std::fs::remove_dir(&lock);
    Ok(result)
}

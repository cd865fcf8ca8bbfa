//! The stand-in's cluster-wide lock of storage.cfg (PC data/PVE/Cluster.pm `$cfs_lock` of March 2014, read;
//! docs/facts.md 15).

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow};

use crate::etc_pve::{NO_QUORUM, is_quorate};
use crate::failure::die;
use crate::host::Host;

const LOCKS: &str = "/etc/pve/priv/lock";
const NAME: &str = "file-storage_cfg";

/// How long the lock is waited for.
const LIMIT: Duration = Duration::from_secs(10);

/// Runs `job` with the lock, and returns its result or why the lock was not to be had. The outer error is the lack of
/// quorum, of which the real program dies before its caller can add to the message.
pub fn held(host: &Host, job: impl FnOnce() -> Result<()>) -> Result<Result<()>> {
    let folder = host.path(LOCKS);
    let lock = host.path(&format!("{LOCKS}/{NAME}"));
    let message = format!("can't aquire cfs lock '{NAME}'");
    // Fails if the folder exists, as it does after the first lock.
    let _ = std::fs::create_dir(&folder);
    if !folder.is_dir() {
        return Ok(Err(anyhow!(
            "{message}: pve cluster filesystem not online."
        )));
    }
    let start = Instant::now();
    let mut is_waiting = false;
    while std::fs::create_dir(&lock).is_err() {
        if !is_waiting {
            is_waiting = true;
            eprint!("trying to aquire cfs lock '{NAME}' ...");
        }
        if start.elapsed() >= LIMIT {
            if !is_quorate(host) {
                return Err(die(4, NO_QUORUM));
            }
            // As the vendor's, this removes the lock even if somebody still holds it.
            let _ = std::fs::remove_dir(&lock);
            return Ok(Err(anyhow!("got lock request timeout")));
        }
        // Setting the time to 0 asks the cluster to remove a lock that nobody renews.
        let _ =
            std::fs::File::open(&lock).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH));
        std::thread::sleep(Duration::from_secs(1));
    }
    let done = job();
    let _ = std::fs::remove_dir(&lock);
    Ok(done)
}

//! What the stand-ins for Proxmox's Perl programs share in their use of /etc/pve
//! (docs/dev/facts.md 15).

use std::fs::{File, FileTimes};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Result, anyhow};

use crate::failure::{die, strerror};
use crate::host::Host;

/// The error of a command that needs quorum.
pub const NO_QUORUM_MESSAGE: &str = "cluster not ready - no quorum?";

/// Whether pmxcfs is mounted.
pub fn is_mounted(host: &Host) -> bool {
    host.path("/etc/pve/local").is_symlink()
}

/// Fails unless pmxcfs is mounted.
pub fn require_mounted(host: &Host) -> Result<()> {
    if is_mounted(host) {
        Ok(())
    } else {
        Err(die(2, "pve configuration filesystem not mounted"))
    }
}

/// Without pmxcfs, `qm`, `pvectl` and `pvesm` only warn, and go on as if /etc/pve were empty.
pub fn warn_unless_mounted(host: &Host) {
    if !is_mounted(host) {
        eprint!("{}", "ipcc_send_rec failed: Connection refused\n".repeat(3));
    }
}

/// Proxmox's own test for quorum: the owner may write to the link.
pub fn is_quorate(host: &Host) -> bool {
    let link = host.path("/etc/pve/local").symlink_metadata();
    link.is_ok_and(|found| found.permissions().mode() & 0o200 != 0)
}

/// Fails without quorum.
pub fn require_quorum(host: &Host) -> Result<()> {
    if is_quorate(host) {
        Ok(())
    } else {
        Err(die(2, NO_QUORUM_MESSAGE))
    }
}

/// Perl's `utime`, with which a lock is renewed. The time 0 asks for its removal if it has expired.
pub fn set_time(path: &Path, time: SystemTime) -> std::io::Result<()> {
    File::open(path)?.set_times(FileTimes::new().set_accessed(time).set_modified(time))
}

/// Replaces a file by renaming a temporary file over it.
pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let temporary = format!("{}.tmp.{}", path.display(), std::process::id());
    std::fs::write(&temporary, bytes).map_err(|error| {
        die(
            2,
            format!("unable to open file '{temporary}' - {}", strerror(&error)),
        )
    })?;

    std::fs::rename(&temporary, path).map_err(|error| {
        // The failed rename is the error to report.
        let _ = std::fs::remove_file(&temporary);
        anyhow!(
            "close (rename) atomic file '{}' failed: {}",
            path.display(),
            strerror(&error)
        )
    })
}

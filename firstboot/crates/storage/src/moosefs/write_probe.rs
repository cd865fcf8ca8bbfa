//! `cias write-probe`: one synced write to `MooseFS`. It has a process of its own, because a process
//! that waits there cannot end.
//!
//! Each node has one file, which is empty between two probes. So the probes leave nothing in the
//! trash, and no chunk that could lack copies. `MooseFS` deletes the unused chunks within minutes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_state::journal;
use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;

use super::chunk_file::BLOCK_BYTES;
use super::daemon::services_were_stopped;
use super::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use super::old_mount;

const PROBE_DIR: &str = "/mnt/mfs/.cias-probes";

const PROBE_TEXT: &[u8] = b"written by cias write-probe\n";

/// The inodes of [`PROBE_DIR`] and its files, by which a change log names them.
/// Without a readable record, the probes' changes count as a user's.
pub(super) static INODES_FILE: JsonFile<BTreeSet<u64>, Lenient> =
    JsonFile::local("/var/lib/cias/probe-inodes.json", 0o644);

/// Held by the probe's process, so that a new collector starts none beside one that hangs.
const PROBE_LOCK_FILE: &str = "/run/cias/write-probe.lock";

/// A file that has not changed for so long is of a node that is gone, or whose probe hangs.
const ABANDONED_AGE: Duration = Duration::from_mins(1);

/// How long a shutdown waits for a probe that is under way.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// A dry run only tidies up, and proves that the mount answers.
pub fn run(root: &Sysroot, is_dry_run: bool) -> Result<()> {
    let busy = || "an earlier write still hangs".to_owned();
    let _lock = files::try_lock(&root.path(PROBE_LOCK_FILE), busy)?;
    ensure!(
        is_moosefs_mounted(root) && !services_were_stopped(root),
        "{MFS_MOUNT_POINT} is not mounted"
    );

    // Whoever can write to the storage must not get this node's own files emptied.
    ensure!(
        !root.path(PROBE_DIR).is_symlink(),
        "{PROBE_DIR} is a symbolic link: remove it"
    );

    if let Err(error) = tidy_files(root) {
        log::debug!("tidying {PROBE_DIR}: {error:#}");
    }
    if is_dry_run {
        statvfs(&root.path(MFS_MOUNT_POINT))?;
        return Ok(());
    }

    files::create_dir(&root.path(PROBE_DIR), 0o700)?;
    write_and_empty(
        &root
            .path(PROBE_DIR)
            .join(journal::read_identity(root)?.name),
        PROBE_TEXT,
    )
}

#[expect(
    clippy::disallowed_methods,
    reason = "a replaced file would go to the trash"
)]
fn write_and_empty(path: &Path, bytes: &[u8]) -> Result<()> {
    let write = |mut file: File| {
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        written.and(file.set_len(0))
    };
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(path)
        .and_then(write)
        .with_context(|| format!("writing {}", path.display()))
}

/// Drops the chunks of probes that were cut short, and records the inodes. The time 0 marks a file
/// that needs no more care.
fn tidy_files(root: &Sysroot) -> Result<()> {
    let directory = root.path(PROBE_DIR);
    let mut inodes = BTreeSet::from([directory.metadata()?.ino()]);
    for name in root.try_list_dir(PROBE_DIR)? {
        let path = directory.join(name);
        let file = path.symlink_metadata()?;
        let is_abandoned = file
            .modified()?
            .elapsed()
            .is_ok_and(|age| age > ABANDONED_AGE);
        if file.is_file() && is_abandoned && file.mtime() != 0 {
            write_and_empty(&path, b"")?;
            File::open(&path)?.set_modified(UNIX_EPOCH)?;
        }
        inodes.insert(file.ino());
    }
    INODES_FILE.write_if_changed(root, &inodes)?;
    Ok(())
}

/// Whether a chunk's file on a data disk has only the one block of a probe.
pub fn is_probe_chunk(path: &Path) -> bool {
    read_single_block(path).is_some_and(|block| block.starts_with(PROBE_TEXT))
}

/// The data in a chunk's file; `None` if that has several blocks, or is unreadable.
pub fn read_single_block(path: &Path) -> Option<Vec<u8>> {
    if path.metadata().ok()?.len() >= 2 * BLOCK_BYTES as u64 {
        return None;
    }
    let mut bytes = std::fs::read(path).ok()?;
    Some(bytes.split_off(bytes.len().saturating_sub(BLOCK_BYTES)))
}

/// Whether a probe uses the mount, and no other process, loop device or container does.
pub(super) fn is_only_user(root: &Sysroot) -> bool {
    let locks = root.read_trimmed("/proc/locks").unwrap_or_default();
    let lock = root.path(PROBE_LOCK_FILE).metadata().ok();
    let Some(probe) = lock.and_then(|lock| files::parse_flock_holder(&locks, &lock)) else {
        return false;
    };

    old_mount::paths_held_by_kernel(root).is_empty()
        && old_mount::processes_on_mount(root) == [probe.to_string()]
}

/// Waits briefly, and returns whether no probe uses the mount any more. None begins once the
/// services are marked as stopped.
pub(super) fn wait_for_end(system: &System) -> Result<bool> {
    let lock = system.root.path(PROBE_LOCK_FILE);
    Wait::fast(system.runner, END_TIMEOUT)
        .until(|| Ok(!lock.exists() || files::try_lock(&lock, String::new).is_ok()))
}

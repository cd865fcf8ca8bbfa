//! Syncs that also hold on kernel 2.6.32.
//!
//! Its ext3 driver waits for the transaction with a file's last change only while that is open. If
//! another writer's commit has taken it, fsync returns before it is on disk. Its fdatasync also
//! forgets a new length that needs no new block.
//!
//! Its ext4 driver does not flush the disk's cache if a commit ends during the sync, although that
//! commit may have flushed before the data arrived. And it ignores the sync of a directory.

use std::fs::File;
use std::io;

use nix::errno::Errno;
use nix::sys::statfs::{EXT3_SUPER_MAGIC, fstatfs};
use nix::sys::utsname::uname;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};

use crate::syscalls;

/// It is named like the temporary file of a write, which readers of a directory expect.
const COMMIT_FILE: &str = ".sync.cias-new";

/// Returns once the content, the length and the other attributes of `file` are on disk.
pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()?;
    if is_on_ext3_driver(file) {
        wait_for_earlier_commits(file)
    } else {
        repeat_on_old_kernel(|| {
            if is_on_ext(file) && file.metadata()?.is_dir() {
                commit_directory(file)
            } else {
                file.sync_data()
            }
        })
    }
}

/// Commits the journal, and so the changes of `directory`, by syncing a file that has changed later.
fn commit_directory(directory: &File) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(file) = openat(directory, COMMIT_FILE, flags, Mode::RUSR | Mode::WUSR) else {
        // The disk may be full. Only OpenVZ's kernel has the fault, and it has this call.
        return match nix::unistd::syncfs(directory) {
            Ok(()) | Err(Errno::ENOSYS) => Ok(()),
            Err(error) => Err(error.into()),
        };
    };

    // Another process may share the file, and may have removed it.
    let _ = unlinkat(directory, COMMIT_FILE, AtFlags::empty());
    wait_for_earlier_commits(&file.into())
}

/// Returns once the bytes that were overwritten in `file` are on disk.
pub(super) fn sync_overwritten(file: &File) -> io::Result<()> {
    file.sync_data()?;
    repeat_on_old_kernel(|| file.sync_data())
}

/// The second sync flushes the cache, or sees the end of a commit that began after the data arrived.
fn repeat_on_old_kernel(sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if uname()?.release().as_encoded_bytes().starts_with(b"2.6.") {
        sync()?;
    }
    Ok(())
}

fn is_on_ext(file: &File) -> bool {
    fstatfs(file).is_ok_and(|found| found.filesystem_type() == EXT3_SUPER_MAGIC)
}

/// Both drivers report the same magic number, but only that of ext4 knows this request.
fn is_on_ext3_driver(file: &File) -> bool {
    is_on_ext(file) && syscalls::allocate_delayed_blocks(file) == Err(Errno::ENOTTY)
}

/// After one fsync, the file's transaction is no longer open. So a change of its ctime goes into a
/// later one. The second fsync waits for that one, or finds that its commit has begun, and the
/// journal commits one transaction at a time.
fn wait_for_earlier_commits(file: &File) -> io::Result<()> {
    std::os::unix::fs::fchown(file, None, None)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn only_a_2_6_kernel_repeats_a_sync() {
        const IS_OLD: &str = "TEST_KERNEL_IS_2_6";

        let is_old = std::env::var_os(IS_OLD).is_some();
        let repeated = repeat_on_old_kernel(|| Err(Errno::EIO.into()));
        assert_eq!(repeated.is_err(), is_old);

        if !is_old {
            let again = std::process::Command::new("setarch")
                .arg("--uname-2.6")
                .arg(std::env::current_exe().unwrap())
                .arg("only_a_2_6_kernel_repeats_a_sync")
                .env(IS_OLD, "1")
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&again.stdout);
            assert!(report.contains("ok. 1 passed"), "{again:?}");
        }
    }

    #[test]
    fn the_commit_of_a_directory_leaves_no_file_and_succeeds_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let opened = File::open(directory.path()).unwrap();
        let leftover = directory.path().join(COMMIT_FILE);

        crate::files::write(&leftover, "", 0o600).unwrap();
        commit_directory(&opened).unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);

        crate::files::create_dir(&leftover, 0o700).unwrap();
        commit_directory(&opened).unwrap();
    }

    #[test]
    fn the_second_sync_changes_only_the_ctime_of_a_file_or_directory_that_is_open_for_reading() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vote");
        crate::files::write(&path, "1", 0o640).unwrap();

        for path in [&path, directory.path()] {
            let file = File::open(path).unwrap();
            let state = || {
                let found = file.metadata().unwrap();
                let kept = (found.modified().unwrap(), found.mode(), found.uid());
                ((found.ctime(), found.ctime_nsec()), kept)
            };
            let (first_ctime, kept) = state();

            // The file system's clock has coarse ticks.
            let deadline = Instant::now() + Duration::from_secs(30);
            while state().0 == first_ctime {
                assert!(Instant::now() < deadline, "the inode has not changed");
                wait_for_earlier_commits(&file).unwrap();
            }
            assert_eq!(state().1, kept);
            assert!(!is_on_ext3_driver(&file), "today's kernels have none");
        }
    }
}

//! Marker files that outlast a piece of work only if it is cut short.

use std::fs::File;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use nix::fcntl::{Flock, FlockArg};

/// Keeps `marker` locked during `work`. It stays if this process is killed or interrupted, but not
/// after another error, which the caller reports.
pub fn marked<T>(root: &Sysroot, marker: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let path = root.path(marker);
    if let Some(directory) = path.parent().filter(|it| !it.exists()) {
        files::create_dir(directory, 0o755)?;
    }
    let _lock = files::lock_blocking(&path)?;
    let done = work();
    if done.as_ref().err().map(ErrorClass::of) != Some(ErrorClass::Interrupted) {
        files::remove(&path)?;
    }
    done
}

/// Whether the work that has left `marker` was cut short.
pub fn has_happened(root: &Sysroot, marker: &str) -> bool {
    File::open(root.path(marker))
        .is_ok_and(|file| Flock::lock(file, FlockArg::LockSharedNonblock).is_ok())
        // The work may have ended since the file was opened.
        && root.exists(marker)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_work_that_is_cut_short_leaves_its_marker() {
        let tree = Tree::from_text("");
        let root = tree.root();
        for (class, wanted) in [
            (Some(ErrorClass::Interrupted), true),
            (None, false),
            (Some(ErrorClass::Refused), false),
        ] {
            let done = marked(&root, "/run/cias/work", || {
                assert!(!has_happened(&root, "/run/cias/work"));
                class.map_or(Ok(()), |class| Err(class.error("ended")))
            });
            assert_eq!(done.is_ok(), class.is_none());
            assert_eq!(root.exists("/run/cias/work"), wanted);
        }
    }
}

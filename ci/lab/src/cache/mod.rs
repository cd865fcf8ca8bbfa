//! Directories that are kept from run to run until their inputs change.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use nix::fcntl::Flock;
use sha2::{Digest, Sha256};

use crate::wait;

/// The file with the key of the inputs. It is written last, so a directory without it is half-made.
const KEY_FILE: &str = "made-from";

/// How long to wait for another process that makes the same entry, which may mean forming a
/// cluster.
const LOCK_TIMEOUT: Duration = Duration::from_hours(1);

/// Fills `directory` by `make`, unless it was made from the same `parts` before. If another lab is
/// making it, waits for that one.
pub(crate) fn ensure(
    directory: &Path,
    parts: &[Vec<u8>],
    make: impl FnOnce() -> Result<()>,
) -> Result<()> {
    if let Some(parent) = directory.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("making {}", parent.display()))?;
    }

    let _locked = lock(directory)?;
    let file = directory.join(KEY_FILE);
    let wanted = key(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>());
    if std::fs::read_to_string(&file).is_ok_and(|found| found == wanted) {
        return Ok(());
    }

    remove(directory)?;
    std::fs::create_dir_all(directory)
        .with_context(|| format!("making {}", directory.display()))?;
    make()?;
    std::fs::write(&file, wanted).with_context(|| format!("writing {}", file.display()))
}

/// Locks `path` against other labs until the lock is dropped; waits while another lab holds it.
pub(crate) fn lock(path: &Path) -> Result<Flock<File>> {
    let busy = || format!("{} is being made by another lab", path.display());
    let lock = path.with_extension("lock");
    let locked = wait::until(LOCK_TIMEOUT, || match files::try_lock(&lock, busy) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(None),
        locked => locked.map(Some),
    })?;
    locked.with_context(busy)
}

/// Removes a file or a directory tree, if it exists.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        std::fs::remove_dir_all(path)
    } else {
        std::fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// The first 16 hexadecimal digits of the SHA-256 of `parts`.
pub(crate) fn key(parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        // Lengths keep two lists with the same concatenation apart.
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    cias_host::hex::encode(&hash.finalize()[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_labs_make_an_entry_once() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("x");
        let made = std::sync::atomic::AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    ensure(&directory, &[vec![1]], || {
                        made.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                        std::fs::write(directory.join("content"), "x").map_err(Into::into)
                    })
                    .unwrap();
                    assert!(directory.join("content").exists());
                });
            }
        });
        assert_eq!(made.into_inner(), 1);
    }

    #[test]
    fn an_entry_is_remade_only_after_a_change_or_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("x");
        let made = |parts: &[&str], ok: bool| {
            let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.as_bytes().to_vec()).collect();
            let mut made = false;
            let result = ensure(&directory, &parts, || {
                assert!(
                    std::fs::read_dir(&directory).unwrap().next().is_none(),
                    "leftovers"
                );
                std::fs::write(directory.join("content"), "x").unwrap();
                made = true;
                anyhow::ensure!(ok, "failed");
                Ok(())
            });
            assert_eq!(result.is_ok(), ok);
            made
        };
        for (parts, ok, wanted) in [
            (&["a", "b"][..], true, true),
            (&["a", "b"], true, false),
            (&["ab"], false, true),
            (&["ab"], true, true),
            (&["ab"], true, false),
        ] {
            assert_eq!(made(parts, ok), wanted, "{parts:?}");
        }
    }
}

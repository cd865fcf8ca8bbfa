//! The copies of chunks that a repair takes out of service while the chunkserver is stopped.
//!
//! A chunkserver that starts reports each copy that it finds as valid. So if the repair is cut short
//! after the stop, whoever starts the chunkserver removes these copies first.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use serde::{Deserialize, Serialize};

static RECORD: JsonFile<Vec<OldCopy>, Strict> =
    JsonFile::local("/var/lib/cias/old-copies.json", 0o600);

/// On each data disk, the list of its chunks that the chunkserver writes at a stop, and trusts at a
/// start.
pub const CHUNK_LIST: &str = ".chunkdb";

#[derive(Serialize, Deserialize)]
pub struct OldCopy {
    pub disk: String,
    pub path: String,
    pub inode: u64,
}

/// Call this before the chunkserver is stopped.
pub fn record(root: &Sysroot, copies: impl IntoIterator<Item = OldCopy>) -> Result<()> {
    RECORD.write(root, &Vec::from_iter(copies))
}

/// Call this before the chunkserver is started. A failure is only logged, because one faulty disk
/// must not keep the others out of service.
pub(super) fn remove_recorded(root: &Sysroot) {
    if !root.exists(RECORD.path()) {
        return;
    }
    let warn = |result: Result<()>| {
        if let Err(error) = result {
            log::warn!("an old copy of a chunk may pass for valid: {error:#}");
        }
    };
    match RECORD.read_or_default(root) {
        Ok(copies) => {
            for copy in copies {
                warn(remove(root, &copy));
            }
        }
        Err(error) => warn(Err(error)),
    }
    warn(RECORD.remove(root));
}

/// Removes only a file that the repair has given a second name, so that no data is lost.
fn remove(root: &Sysroot, copy: &OldCopy) -> Result<()> {
    let path = root.path(&copy.path);
    let file = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found.with_context(|| format!("reading {}", copy.path))?,
    };
    if file.ino() == copy.inode && file.nlink() > 1 {
        files::remove(&root.path(&copy.disk).join(CHUNK_LIST))?;
        files::remove(&path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_the_recorded_file_is_removed_and_never_its_last_name() {
        for (is_same_file, is_kept, stays) in [
            (true, true, false),
            (true, false, true),
            (false, true, true),
        ] {
            let tree = Tree::from_text("/var/lib/cias/\n/disk/copy = x\n");
            let root = tree.root();
            let path = root.path("/disk/copy");
            if is_kept {
                files::hard_link(&path, &root.path("/disk/original")).unwrap();
            }
            let copy = OldCopy {
                disk: "/disk".to_owned(),
                path: "/disk/copy".to_owned(),
                inode: path.metadata().unwrap().ino() + u64::from(!is_same_file),
            };
            record(&root, [copy]).unwrap();

            remove_recorded(&root);
            assert_eq!(path.exists(), stays);
            assert!(!root.exists(RECORD.path()));
        }
    }
}
